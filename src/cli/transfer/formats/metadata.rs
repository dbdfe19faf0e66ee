//! The metadata that `export --all` writes in addition to the keys: TTLs, the index of the exported store,
//! and the keys that had to be omitted. It is written as comments, so that other programs ignore it.
//!
//! ```text
//!   JSON             {"//": {"index": 1234, "ttl": {"lock": 300}}, "lock": "me"}
//!   other formats    # spinney: {"index":1234}              comments at the start of the file
//!                    # spinney: {"ttl":{"lock":300}}
//!                    # The export ends with "# end".        an ordinary comment for versions that do not know it
//!                    …
//!                    # end
//! ```
//! A JSON field with the name `//` is a comment by convention, and no key can have this name.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::cli::transfer::document::FormatError;

/// The name of the top-level field that holds the metadata in a JSON export.
pub(super) const FIELD: &str = "//";

/// The prefix of the comment lines that hold the metadata in all formats except JSON.
const COMMENT: &str = "# spinney: ";

/// The last line of a full export in a format other than JSON. Such a file still parses if it is truncated
/// after any line, so this marker is needed to detect truncation.
const END: &str = "# end";
/// A comment at the start of an export which announces that the file ends with [`END`]. Exports of older
/// versions contain neither line, and must not be mistaken for truncated files.
const END_NOTICE: &str = "# The export ends with \"# end\".";

/// What `export --all` records about a store in addition to its keys and values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Metadata {
    /// The index of the exported store at the time its keys were read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) index: Option<u64>,
    /// Remaining TTLs in seconds, by path below the exported directory. Other keys have no TTL.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) ttl: BTreeMap<String, u64>,
    /// The paths of the keys that were left out because their name or value is not UTF-8. Invalid bytes in a
    /// path are replaced with U+FFFD, so different keys may have the same path here.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) omitted: Vec<String>,
    /// The paths of the keys that a process was keeping alive, such as service
    /// registrations. They are recorded only in exports from Spinney.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) renewed: Vec<String>,
}

/// Parses metadata from the `//` field of a JSON file, or from one `# spinney:` comment of another format.
pub(super) fn parse(json: &str) -> Result<Metadata, FormatError> {
    serde_json::from_str(json)
        .map_err(|error| FormatError::new(format_args!("the index or the TTLs are invalid: {error}")))
}

/// Returns the metadata in the comments at the start of a file, if there are any.
pub(super) fn from_comments(text: &str) -> Result<Option<Metadata>, FormatError> {
    let mut found = None;
    for json in text.lines().map_while(|line| line.strip_prefix(COMMENT)) {
        let Metadata { index, ttl, omitted, renewed } = parse(json)?;
        let metadata: &mut Metadata = found.get_or_insert_default();
        metadata.index = index.or(metadata.index);
        metadata.ttl.extend(ttl);
        metadata.omitted.extend(omitted);
        metadata.renewed.extend(renewed);
    }
    Ok(found)
}

/// Returns the length in bytes of the comments with metadata at the start of a file.
pub(super) fn comments_len(text: &str) -> usize {
    text.split_inclusive('\n').take_while(|line| line.starts_with(COMMENT)).map(str::len).sum()
}

/// Returns whether the file was truncated: its opening comments announce an `# end` line, but there is none.
pub(super) fn lacks_end(text: &str) -> bool {
    text.lines().take_while(|line| line.starts_with('#')).any(|line| line == END_NOTICE)
        && !text.lines().any(|line| line == END)
}

/// Assembles an exported file from the `metadata` as comments, further `comments`, and the formatted `keys`.
/// A file with metadata also gets an end marker.
pub(super) fn assemble_file(metadata: Option<&Metadata>, comments: &str, keys: &str) -> String {
    match metadata {
        Some(metadata) => format!("{}{comments}{END_NOTICE}\n{keys}{END}\n", to_comments(metadata)),
        None => format!("{comments}{keys}"),
    }
}

/// Formats the metadata as comment lines: one for the index, and one for each TTL, omitted key and renewed
/// key.
fn to_comments(metadata: &Metadata) -> String {
    let mut comments = String::new();
    let mut add_line = |part: Metadata| {
        let json = serde_json::to_string(&part).expect("numbers and names can be written as JSON");
        comments.push_str(&format!("{COMMENT}{json}\n"));
    };

    add_line(Metadata { index: metadata.index, ..Metadata::default() });
    for (path, ttl) in &metadata.ttl {
        add_line(Metadata { ttl: [(path.clone(), *ttl)].into(), ..Metadata::default() });
    }
    for path in &metadata.omitted {
        add_line(Metadata { omitted: vec![path.clone()], ..Metadata::default() });
    }
    for path in &metadata.renewed {
        add_line(Metadata { renewed: vec![path.clone()], ..Metadata::default() });
    }
    comments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_contain_all_metadata() {
        let ttl = [("lock".to_owned(), 300), ("a\nb/é \"".to_owned(), 1)].into();
        let metadata = Metadata {
            index: Some(1234),
            ttl,
            omitted: vec!["a/b".to_owned(); 2],
            renewed: vec!["lock".to_owned()],
        };
        let text = to_comments(&metadata) + "lock = 1\n# spinney: not at the start of the file\n";
        assert!(text.starts_with("# spinney: {\"index\":1234}\n# spinney: {\"ttl\":{"), "{text}");
        assert_eq!(from_comments(&text), Ok(Some(metadata)));
        assert_eq!(from_comments("a = 1\n"), Ok(None));
        let error = from_comments("# spinney: {\"colour\": 1}\n").unwrap_err().at("/");
        assert!(error.contains("unknown field `colour`"), "{error}");
    }
}
