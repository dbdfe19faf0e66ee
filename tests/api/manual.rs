//! References in the manual: linked files and sections, and named paths of sources and tests, exist.

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns the paths of all pages.
fn pages() -> Vec<PathBuf> {
    let mut pages = [
        "README.md",
        "ARCHITECTURE.md",
        "CHANGELOG.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        ".ci/README.md",
        "benches/README.md",
        "src/http/ui/README.md",
        "tests/README.md",
    ]
    .map(|page| root().join(page))
    .to_vec();
    for folder in ["docs", "docs/guides", "docs/operations", "docs/reference"] {
        let files = fs::read_dir(root().join(folder)).unwrap().map(|file| file.unwrap().path());
        pages.extend(files.filter(|file| file.extension().is_some_and(|extension| extension == "md")));
    }
    pages
}

/// Returns the anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let heading = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[test]
fn linked_files_and_sections_exist() {
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for target in text.split("](").skip(1).map(|rest| rest.split(')').next().unwrap()) {
            if target.starts_with("https://") {
                continue;
            }
            let (file, section) = target.split_once('#').unwrap_or((target, ""));
            let file = if file.is_empty() { page.clone() } else { page.parent().unwrap().join(file) };
            assert!(file.exists(), "{} links to {target}", page.display());
            if !section.is_empty() {
                let headings = fs::read_to_string(&file).unwrap();
                let found = headings.lines().any(|line| line.starts_with('#') && anchor(line) == section);
                assert!(found, "{} links to {target}", page.display());
            }
        }
    }
}

/// Paths in backquotes are relative to the root, `src` or `tests`.
#[test]
fn named_sources_and_tests_exist() {
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        let quoted = text.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
        let is_path = |word: &&str| {
            (word.ends_with(".rs") || word.ends_with('/'))
                && word.starts_with(|c: char| c.is_ascii_lowercase())
                && word.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '/' | '_' | '.' | '-'))
        };
        for path in quoted.filter(is_path) {
            let exists = ["", "src", "tests"].iter().any(|folder| root().join(folder).join(path).exists());
            assert!(exists, "{} names {path}", page.display());
        }
    }
}

/// Checks each "`Type::function` in `file`".
#[test]
fn the_path_of_a_write_names_real_functions() {
    let page = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    let parts: Vec<_> = page.split('`').collect();
    let calls: Vec<_> =
        parts.windows(3).filter(|parts| parts[1] == " in " && parts[0].contains("::")).collect();
    assert!(calls.len() >= 10, "{calls:?}");
    for call in calls {
        let (owner, function) = call[0].split_once("::").unwrap();
        let code = fs::read_to_string(root().join("src").join(call[2])).unwrap();
        assert!(code.contains(&format!(" {owner}")) && code.contains(&format!("fn {function}(")), "{call:?}");
    }
}

/// rustdoc hides lines that begin with `# `. GitHub and crates.io show them, and they do not compile.
#[test]
fn examples_can_be_copied() {
    for page in pages() {
        let text = fs::read_to_string(&page).unwrap();
        for example in text.split("\n```rust").skip(1).map(|rest| rest.split("\n```").next().unwrap()) {
            let hidden = example.lines().find(|line| line.starts_with("# "));
            assert_eq!(hidden, None, "{}", page.display());
        }
    }
}

/// `src/manual/links.js` derives the name of a page's module from the name of its file.
#[test]
fn rustdoc_has_each_page() {
    let modules = fs::read_to_string(root().join("src/manual/mod.rs")).unwrap();
    for page in pages().iter().filter(|page| !page.ends_with("README.md")) {
        let Ok(path) = page.strip_prefix(root().join("docs")) else { continue };
        let module = path.file_stem().unwrap().to_str().unwrap().replace('-', "_");
        let path = path.to_str().unwrap().replace('\\', "/");
        let is_declared_by_macro = modules.contains(&format!("page!({module}, {path:?}"));
        let is_written_out =
            modules.contains(&format!("docs/{path}")) && modules.contains(&format!("pub mod {module} "));
        assert!(is_declared_by_macro || is_written_out, "src/manual/mod.rs lacks page!({module}, {path:?})");
    }
}

#[test]
fn the_index_links_to_each_page() {
    let index = fs::read_to_string(root().join("docs/README.md")).unwrap();
    for page in pages().iter().filter(|page| !page.ends_with("README.md")) {
        let Ok(path) = page.strip_prefix(root().join("docs")) else { continue };
        let path = path.to_str().unwrap().replace('\\', "/");
        assert!(index.contains(&format!("]({path})")), "docs/README.md lacks {path}");
    }
}
