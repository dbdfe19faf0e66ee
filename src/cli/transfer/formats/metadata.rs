//! TTLs, the index of the source and the omitted keys in a file of `export --all`. Other programs ignore them.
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

/// Name of the field in JSON.
pub(super) const FIELD: &str = "//";

/// Prefix of the comments in other formats.
const COMMENT: &str = "# spinney: ";

/// Last line of a file in these formats, which are still valid if they are cut off after any line.
const END: &str = "# end";
/// Last comment at the start of a file that has [`END`]. Files of older versions have neither.
const END_NOTICE: &str = "# The export ends with \"# end\".";

/// TTLs, the index of the source, and its keys that the file lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Metadata {
    /// Index of the source when the keys were read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) index: Option<u64>,
    /// Remaining TTLs in seconds, by path below the exported directory. Other keys have no TTL.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) ttl: BTreeMap<String, u64>,
    /// Paths of the keys that the file cannot represent, since they are not UTF-8. Invalid bytes are U+FFFD, so a path
    /// may occur twice.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) omitted: Vec<String>,
    /// Paths of the keys whose TTL a client of Spinney renews, such as registrations.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) renewed: Vec<String>,
}

/// Parses the value of the field in JSON, or of a comment.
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

/// Returns whether the file has lost the last line that its first comments announce.
pub(super) fn lacks_end(text: &str) -> bool {
    text.lines().take_while(|line| line.starts_with('#')).any(|line| line == END_NOTICE)
        && !text.lines().any(|line| line == END)
}

/// Returns a file with the `metadata`, other `comments` and the lines of the `keys`.
pub(super) fn around(metadata: Option<&Metadata>, comments: &str, keys: &str) -> String {
    match metadata {
        Some(metadata) => format!("{}{comments}{END_NOTICE}\n{keys}{END}\n", to_comments(metadata)),
        None => format!("{comments}{keys}"),
    }
}

/// Formats the metadata as comments: one for the index, and one for each TTL and each other path.
fn to_comments(metadata: &Metadata) -> String {
    let index = Metadata { index: metadata.index, ..Metadata::default() };
    let ttls = metadata
        .ttl
        .iter()
        .map(|(path, ttl)| Metadata { ttl: [(path.clone(), *ttl)].into(), ..Metadata::default() });
    let omitted =
        metadata.omitted.iter().map(|path| Metadata { omitted: vec![path.clone()], ..Metadata::default() });
    let renewed =
        metadata.renewed.iter().map(|path| Metadata { renewed: vec![path.clone()], ..Metadata::default() });
    let comment = |metadata| {
        let json = serde_json::to_string(&metadata).expect("numbers and names can be written as JSON");
        format!("{COMMENT}{json}\n")
    };
    std::iter::once(index).chain(ttls).chain(omitted).chain(renewed).map(comment).collect()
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
