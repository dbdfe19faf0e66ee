//! The picture in ARCHITECTURE.md: a module of `src/` imports only modules below it.

use std::fs;
use std::path::{Path, PathBuf};

/// Modules from the top down. Those on one line do not import each other.
const LAYERS: &[&[&str]] = &[
    &["internals", "stream"],
    &["cli"],
    &["testing", "store_url"],
    &["http"],
    &["queue"],
    &["settings", "locks", "dial", "compat", "backup", "cluster", "traffic"],
    &["typed"],
    &["store"],
    &["engine"],
    &["engine::mirror::protocol", "lineage"],
    &["state::replica", "error", "consensus::voters"],
    &["state::revisions"],
    &["state::tree", "state::watch", "consensus::raft", "consensus::wal", "consensus::net"],
    &["tls", "state::wheel", "base::node"],
    &["base::diagnostics", "base::options", "base::problem"],
    &["base::model", "base::os"],
    &["base::collections"],
];

/// Files that only declare and export the modules below them.
const DECLARATIONS: &[&str] =
    &["lib.rs", "main.rs", "base/mod.rs", "consensus/mod.rs", "manual/mod.rs", "state/mod.rs"];

/// Imports that point up: the file, and the module that it imports.
const EXCEPTIONS: &[(&str, &str)] = &[
    // A change contains nodes, and a node contains keys and indexes. Both modules are plain data.
    ("base/model/event.rs", "base::node"),
    // Only a re-export, because `spinney::locks::Queue` is a public path.
    ("locks/mod.rs", "queue"),
];

/// Returns the innermost module of `LAYERS` that contains the item at `path`, and the number of its line.
fn layer(path: &[&str]) -> Option<(String, usize)> {
    for length in (1..=path.len()).rev() {
        let module = path[..length].join("::");
        if let Some(line) = LAYERS.iter().position(|layer| layer.contains(&module.as_str())) {
            return Some((module, line));
        }
    }
    None
}

/// Returns each source file with its path below `src/`, without comments and unit tests.
pub(crate) fn sources() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut open, mut sources): (Vec<PathBuf>, _) = (vec![root.clone()], Vec::new());
    while let Some(path) = open.pop() {
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        }
        if path.is_dir() {
            open.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().take_while(|line| *line != "mod tests {");
            let code: Vec<_> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
            let file = path.strip_prefix(&root).unwrap().display().to_string().replace('\\', "/");
            sources.push((file, code.join("\n")));
        }
    }
    sources
}

/// Returns the path of the module in `file`, such as `["state", "tree"]` for `state/tree/mod.rs`.
fn module_path(file: &str) -> Vec<&str> {
    file.trim_end_matches(".rs").trim_end_matches("/mod").split('/').collect()
}

/// Returns each path in `code` that starts with `crate` or `super`, as a path from the root of the crate.
///
/// A path ends before a list in braces, so import each module of `LAYERS` by a `use` of its own.
fn imports<'a>(file: &'a str, code: &'a str) -> Vec<Vec<&'a str>> {
    let mut imports = Vec::new();
    for word in code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':') {
        if !word.starts_with("crate::") && !word.starts_with("super::") {
            continue;
        }
        let mut path = module_path(file);
        for part in word.split("::") {
            match part {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                name => path.push(name),
            }
        }
        imports.push(path);
    }
    imports
}

#[test]
fn imports_point_down() {
    let mut violations = Vec::new();
    for (file, code) in sources().iter().filter(|(file, _)| !DECLARATIONS.contains(&file.as_str())) {
        let Some((own_module, own_line)) = layer(&module_path(file)) else {
            panic!("add the module of {file} to LAYERS and to ARCHITECTURE.md");
        };
        for import in imports(file, code) {
            // An item that is in no layer comes from `lib.rs`, which is above all.
            let is_allowed = layer(&import).is_some_and(|(module, line)| {
                line > own_line || module == own_module || EXCEPTIONS.contains(&(file, &module))
            });
            if !is_allowed {
                violations.push(format!("{file} imports crate::{}", import.join("::")));
            }
        }
    }
    assert!(violations.is_empty(), "move the type down, or the decision up:\n{}", violations.join("\n"));
}

#[test]
fn the_http_transport_knows_no_route() {
    let transport: Vec<_> =
        sources().into_iter().filter(|(file, _)| file.starts_with("http/transport/")).collect();
    assert!(!transport.is_empty());
    for (file, code) in transport {
        for import in imports(&file, &code) {
            if let ["http", module, ..] = import[..] {
                assert!(["transport", "metrics"].contains(&module), "{file} imports http::{module}");
            }
        }
    }
}

/// The modules of `src/engine/cluster/` from the top down, as in the table of its `mod.rs`.
const CLUSTER_MODULES: &[&str] = &[
    "open",
    "driver",
    "join",
    "discovery",
    "local",
    "status",
    "lifecycle",
    "rpc",
    "system",
    "host",
    "blocking",
    "config",
    "first_start",
    "join_place",
    "join_protocol",
];

#[test]
fn imports_within_the_cluster_engine_point_down() {
    let row_of = |module: &str| CLUSTER_MODULES.iter().position(|listed| *listed == module);

    for (file, code) in sources() {
        let ["engine", "cluster", own_module, ..] = module_path(&file)[..] else { continue };
        let Some(own_row) = row_of(own_module) else { panic!("add {own_module} to CLUSTER_MODULES") };

        for import in imports(&file, &code) {
            if let ["engine", "cluster", module, ..] = import[..]
                && let Some(row) = row_of(module)
            {
                assert!(row >= own_row, "{file} imports {module}, which is above it");
            }
        }
    }
}

/// The modules of `src/settings/` from the top down, as in the list in its `mod.rs`.
const SETTINGS_MODULES: &[&str] = &["live", "guard", "edit", "reports", "reader", "layers"];

#[test]
fn imports_within_settings_point_down() {
    let row_of = |module: &str| SETTINGS_MODULES.iter().position(|listed| *listed == module);

    for (file, code) in sources() {
        let ["settings", own_module, ..] = module_path(&file)[..] else { continue };
        let Some(own_row) = row_of(own_module) else { panic!("add {own_module} to SETTINGS_MODULES") };

        for import in imports(&file, &code) {
            if let ["settings", name, ..] = import[..] {
                // An item that is in no row comes from `mod.rs`, which is above all.
                let is_allowed = row_of(name).is_some_and(|row| row >= own_row);
                assert!(is_allowed, "{file} imports settings::{name}, which is above it");
            }
        }
    }
}
