//! The picture in ARCHITECTURE.md: a module of `src/` imports only modules below it.

use std::fs;
use std::path::{Path, PathBuf};

/// Modules from the top down. Those on one line do not import each other.
const LAYERS: &[&[&str]] = &[
    &["parsers", "deprecated", "stream"],
    &["cli"],
    &["testing"],
    &["http"],
    &["settings", "locks", "dial", "compat", "backup", "cluster", "traffic"],
    &["store"],
    &["engine"],
    &["mirror", "lineage"],
    &["replica", "error", "voters"],
    &["tree", "watch", "raft", "wal", "net"],
    &["tls", "node"],
    &["model", "os", "problem"],
];

/// Imports that point up: the file, and the module that it imports.
const EXCEPTIONS: &[(&str, &str)] = &[
    // A change has nodes, and a node has keys and indexes. Both modules are plain data.
    ("model/event.rs", "node"),
];

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&module))
}

/// Returns each source file with its path below `src/`, without comments and unit tests.
fn sources() -> Vec<(String, String)> {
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
            sources.push((path.strip_prefix(&root).unwrap().display().to_string(), code.join("\n")));
        }
    }
    sources
}

/// Returns the name after each `prefix` in `code`. It is empty for a list in braces.
fn names_after<'a>(code: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    code.split(prefix).skip(1).flat_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next())
}

#[test]
fn imports_point_down() {
    let mut faults = Vec::new();
    for (file, code) in sources().iter().filter(|(file, _)| !["lib.rs", "main.rs"].contains(&file.as_str())) {
        let module = file.split(['/', '.']).next().unwrap();
        let own = layer(module).unwrap_or_else(|| panic!("add {module} to LAYERS and to ARCHITECTURE.md"));
        let to_root = "super::".repeat(file.split('/').count() - usize::from(file.ends_with("/mod.rs")));
        let relative = names_after(code, &to_root).filter(|name| layer(name).is_some());
        for import in names_after(code, "crate::").chain(relative) {
            // A name that is no module comes from `lib.rs`, which is above all.
            let points_down = layer(import).is_some_and(|other| other > own);
            if !points_down && import != module && !EXCEPTIONS.contains(&(file, import)) {
                faults.push(format!("{file} imports crate::{import}"));
            }
        }
    }
    assert!(faults.is_empty(), "move the type down, or the decision up:\n{}", faults.join("\n"));
}

#[test]
fn the_http_transport_knows_no_route() {
    let transport: Vec<_> =
        sources().into_iter().filter(|(file, _)| file.starts_with("http/transport/")).collect();
    assert!(!transport.is_empty());
    for (file, code) in transport {
        assert!(!code.contains("::api") && !code.contains("api::"), "{file} imports http/api");
    }
}
