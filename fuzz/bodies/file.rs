//! Reads files as `import` does. The keys of a file survive a round trip, and so do any name and value.

use std::collections::BTreeMap;

use spinney::internals::parsers::{Document, read_file, write_file, write_variables};

pub(crate) fn env(bytes: &[u8]) {
    for document in documents(bytes, "env") {
        if let Ok(text) = write_file(&document, "env", false) {
            assert_eq!(read_written(&text, "env").as_ref(), Some(&document), "{text}");
        }
        if let Ok((text, is_exact)) = write_variables(&document, "APP") {
            assert_eq!(read_written(&text, "env").as_ref() == Some(&document), is_exact, "{text}");
        }
    }
}

pub(crate) fn properties(bytes: &[u8]) {
    for document in documents(bytes, "properties") {
        if let Ok(text) = write_file(&document, "properties", false) {
            assert!(text.is_ascii(), "{text}");
            assert_eq!(read_written(&text, "properties"), Some(document), "{text}");
        }
    }
}

pub(crate) fn yaml(bytes: &[u8]) {
    for document in documents(bytes, "yaml") {
        for lists in [false, true] {
            let text = write_file(&document, "yaml", lists).unwrap();
            assert_eq!(read_written(&text, "yaml").as_ref(), Some(&document), "{text}");
        }
    }
    let (merged, written_out) = merges(bytes);
    assert_eq!(read_written(&merged, "yaml"), read_written(&written_out, "yaml"), "{merged}");
}

pub(crate) fn json(bytes: &[u8]) {
    for document in documents(bytes, "json") {
        // At the top of a file, some names would make the file look like a dump.
        let document = field("top", document);
        let Ok(text) = write_file(&document, "json", true) else { continue };
        let comma = |line: &str| if line.ends_with([',', '[', '{']) || line == "}" { "" } else { "," };
        let commented: String =
            text.lines().map(|line| format!("/* \" */{line}{} // ]\n", comma(line))).collect();
        for text in [text, commented] {
            assert_eq!(read_written(&text, "json").as_ref(), Some(&document), "{text}");
        }
    }
}

/// Returns the keys of `bytes` as a file, and of `bytes` as a name, `=` and a value.
fn documents(bytes: &[u8], format: &str) -> impl Iterator<Item = Document> {
    let pair = str::from_utf8(bytes).ok().and_then(|text| text.rsplit_once('='));
    let pair = pair.filter(|(name, _)| !["", ".", ".."].contains(name) && !name.contains(['/', '\0']));
    let pair = pair.map(|(name, value)| field(name, Document::Value(value.into())));
    read_file(bytes, format).ok().flatten().into_iter().chain(pair)
}

fn field(name: &str, child: Document) -> Document {
    Document::Directory([(name.to_owned(), child)].into())
}

/// Reads a valid file. The empty line keeps a name from looking like the start of a compressed file.
fn read_written(text: &str, format: &str) -> Option<Document> {
    let start = if text.starts_with('#') { "" } else { "\n" };
    read_file(format!("{start}{text}").as_bytes(), format).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Returns YAML whose mappings merge earlier ones, and the same mappings written out. Three bytes make a mapping: the
/// set of its own names, and two mappings to merge.
fn merges(bytes: &[u8]) -> (String, String) {
    const NAMES: [&str; 6] = ["0", "1", "a/b", "a/c", "a/d/e", "f.g/h"];
    const MAPPINGS_MAX: usize = 6;
    let fields = |mapping: &BTreeMap<&str, usize>| -> String {
        mapping.iter().map(|(name, value)| format!("{name}: {value}, ")).collect()
    };
    let (mut merged, mut written_out) = ("m0: &m0 {}\n".to_owned(), "m0: {}\n".to_owned());
    let mut mappings = vec![BTreeMap::new()];
    for &[names, first, second] in bytes.as_chunks().0.iter().take(MAPPINGS_MAX) {
        let number = mappings.len();
        let own = NAMES.iter().enumerate().filter(|(bit, _)| names >> bit & 1 == 1);
        let own: BTreeMap<_, _> = own.map(|(_, name)| (*name, number)).collect();
        let [first, second] = [first, second].map(|byte| usize::from(byte) % number);
        let sources = if first == second { format!("*m{first}") } else { format!("[*m{first}, *m{second}]") };
        merged += &format!("m{number}: &m{number} {{\n{}<<: {sources}\n}}\n", fields(&own));
        let mapping =
            [&mappings[second], &mappings[first], &own].into_iter().flat_map(Clone::clone).collect();
        written_out += &format!("m{number}: {{{}}}\n", fields(&mapping));
        mappings.push(mapping);
    }
    (merged, written_out)
}
