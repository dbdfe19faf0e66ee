//! The rules that turn the values of a JSON, TOML or YAML file into keys.
//!
//! An application can also load a file in these formats directly as its settings. Importing the file into the
//! store should give that application the same settings. Therefore, `null` creates no key, and a map key such
//! as `/api/v1` becomes a single percent-encoded name.
//!
//! The same result is not always possible, because `import` also reads exports, and files for applications
//! that read values as text. In those files, `a/b` is a path, `a%2Fb` is already encoded, and the version
//! `1.10` must not become `1.1`. The [`Converter`] leaves such names and values unchanged, and tells the user
//! which keys would be read differently from a settings file.

use std::collections::{BTreeMap, BTreeSet};

use crate::cli::output::count;
use crate::cli::terminal::list;
use crate::cli::transfer::document::{Document, FormatError, below, children_of};
use crate::state::tree::v3::ESCAPE;
use crate::typed::convert::names::{decode as decode_name, encode as encode_name};

/// A value parsed from JSON, TOML or YAML, before it is converted into keys. The parsers limit the nesting
/// depth, so it is safe to recurse over it.
pub(super) enum ParsedNode {
    Null,
    Text(Vec<u8>),
    /// An unquoted value in its original spelling. It may be a number or a bool.
    Unquoted(String),
    /// A TOML date or time in its original spelling.
    Date(String),
    List(Vec<Self>),
    Map(Vec<(String, Self)>),
}

/// A reason to warn the user that a key may not be imported as they expect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ImportWarning {
    /// The value is null, so the key was omitted.
    Null,
    /// The name contains `/`, and was read as a path.
    Path,
    /// The name contains percent-encoding, which was kept.
    EncodedName,
    /// The value is a number or bool that a parser would normalise, such as `1_000`. Its spelling was kept.
    Spelling,
    /// The value is a TOML date, and was kept as text.
    Date,
}

/// Converts the parsed values of one file into a tree of keys, and collects warnings about them for the user.
#[derive(Default)]
pub(super) struct Converter {
    /// Names from the top of the file down to the current value.
    path: Vec<String>,
    /// For each kind of warning, the paths of the keys that it applies to.
    warnings: BTreeMap<ImportWarning, Vec<String>>,
    /// The path of each list.
    lists: Vec<Vec<String>>,
    /// Path of the first `null` in a list.
    null_item: Option<String>,
}

impl Converter {
    /// Converts a value with everything below it.
    pub(super) fn document(&mut self, parsed: ParsedNode) -> Result<Document, FormatError> {
        match parsed {
            // Lists and maps handle null children themselves, so this case means that the whole file is
            // `null`. The caller then rejects it, like any file that consists of a single value.
            ParsedNode::Null => Ok(Document::text("")),
            ParsedNode::Text(bytes) => Ok(Document::Value(bytes)),
            ParsedNode::Unquoted(typed) => {
                if is_respelled_by_parsers(&typed) {
                    self.warn(ImportWarning::Spelling);
                }
                Ok(Document::text(typed))
            }
            ParsedNode::Date(typed) => {
                self.warn(ImportWarning::Date);
                Ok(Document::text(typed))
            }
            ParsedNode::List(items) => self.list(items),
            ParsedNode::Map(fields) => self.directory(fields),
        }
    }

    fn list(&mut self, items: Vec<ParsedNode>) -> Result<Document, FormatError> {
        self.lists.push(self.path.clone());
        let mut documents = Vec::new();
        for (number, item) in items.into_iter().enumerate() {
            self.path.push(number.to_string());
            if matches!(item, ParsedNode::Null) {
                self.null_item.get_or_insert_with(|| self.path.join("/"));
            } else {
                documents.push(self.document(item).map_err(|error| error.below(&number.to_string()))?);
            }
            self.path.pop();
        }
        Ok(Document::list(documents))
    }

    fn directory(&mut self, fields: Vec<(String, ParsedNode)>) -> Result<Document, FormatError> {
        let mut children = Vec::new();
        let mut nulls = BTreeSet::new();
        for (name, value) in fields {
            let name = self.enter(name);
            if matches!(value, ParsedNode::Null) {
                self.warn(ImportWarning::Null);
                nulls.insert(name);
            } else {
                let child = self.document(value).map_err(|error| error.below(&name))?;
                children.push((name, child));
            }
            self.path.pop();
        }

        // Reject a name that occurs both with null and with a value. `children_of` detects all other
        // duplicates, but is not given the null fields.
        if let Some((name, _)) = children.iter().find(|(name, _)| nulls.contains(name)) {
            return Err(FormatError::new("occurs twice; remove one").below(name));
        }
        children_of(children).map(Document::Directory)
    }

    /// Descends into the field `name` by appending it to the current path. Returns the name or path under
    /// which the field is stored, percent-encoded if necessary.
    fn enter(&mut self, name: String) -> String {
        // At the top level, `/db/url` is a path, as in a flat list of keys. Further down, a path can only be
        // relative, so a name such as `/api/v1` or `https://example.com` must be a map key, and is encoded.
        // The name `//` is a misplaced JSON comment. It stays unencoded, so that it is rejected later.
        let is_relative_path = name.split('/').all(|part| !matches!(part, "" | "." | ".."));
        if !self.path.is_empty() && !is_relative_path && name != "//" {
            let encoded = encode_name(&name).into_owned();
            self.path.push(encoded.clone());
            return encoded;
        }

        self.path.push(name.trim_start_matches('/').to_owned());
        if name.contains('/') {
            self.warn(ImportWarning::Path);
        } else if decode_name(&name) != name && !name.starts_with(ESCAPE) {
            self.warn(ImportWarning::EncodedName);
        }
        name
    }

    fn warn(&mut self, warning: ImportWarning) {
        self.warnings.entry(warning).or_default().push(self.path.join("/"));
    }

    /// Fails if a list in the file contained `null`, which is also an error in a settings file. Skipping the
    /// item would renumber the items after it.
    pub(super) fn check_lists(&self) -> Result<(), FormatError> {
        let Some(path) = &self.null_item else { return Ok(()) };
        Err(FormatError::new("a list cannot contain null; remove the item, or write it in quotes")
            .below(path))
    }

    /// Returns the keys below `dir` that were omitted, because their value is null.
    pub(super) fn null_keys(&self, dir: &str) -> Vec<String> {
        self.warnings.get(&ImportWarning::Null).into_iter().flatten().map(|path| below(dir, path)).collect()
    }

    /// Returns the keys that the file's lists get in an import into `dir`.
    pub(super) fn list_keys(&self, dir: &str) -> BTreeSet<String> {
        self.lists
            .iter()
            .map(|path| path.iter().fold(dir.to_owned(), |key, name| below(&key, name)))
            .collect()
    }

    /// Formats the collected warnings for an import into `dir`. They mention keys but never values, because a
    /// value may be a secret.
    pub(super) fn notes(&self, dir: &str, is_export: bool) -> Vec<String> {
        let mut notes = Vec::new();
        for (warning, paths) in &self.warnings {
            let number = count(paths.len(), "key", "keys");
            let keys = list(&paths.iter().map(|path| below(dir, path)).collect::<Vec<_>>());
            notes.push(match warning {
                // An export contains names exactly as they were stored, so their percent-encoding is
                // intended.
                ImportWarning::EncodedName if is_export => continue,
                ImportWarning::Null => format!(
                    "omitted {number} with null or no value ({keys}): write \"\" for an empty value"
                ),
                ImportWarning::Path => format!(
                    "read / as a path in {number} ({keys}): in a settings file, such a name is one key of a map; \
                     write %2F for each / to import it as one"
                ),
                ImportWarning::EncodedName => format!(
                    "kept the percent-encoding of {number} ({keys}): settings decode such a name in the store, \
                     but not in a settings file; write %25 if you mean the character %"
                ),
                ImportWarning::Spelling => format!(
                    "kept the spelling of {number} ({keys}): in a settings file, 1_000 would become 1000, 2.0 \
                     would become 2, and True would become true; write that form, or use quotes for text"
                ),
                ImportWarning::Date => format!(
                    "kept the date in {number} as text ({keys}): in a settings file, a date is text only in quotes"
                ),
            });
        }
        notes
    }
}

/// Returns whether `typed` is a number or bool whose spelling would change if it were parsed and printed
/// again, such as `0x10` or `1.10`. This includes forms that only some YAML parsers read as numbers, such as
/// `1_000`.
fn is_respelled_by_parsers(typed: &str) -> bool {
    let unsigned = typed.trim_start_matches(['+', '-']);
    if matches!(typed, "True" | "TRUE" | "False" | "FALSE" | "+inf") {
        return true;
    }
    if matches!(unsigned, "nan" | ".nan" | ".NaN" | ".NAN" | ".inf" | ".Inf" | ".INF") {
        return true;
    }
    if !unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return false;
    }

    for (prefix, radix) in [("0x", 16), ("0o", 8), ("0b", 2)] {
        if let Some(digits) = unsigned.strip_prefix(prefix) {
            return u128::from_str_radix(&digits.replace('_', ""), radix).is_ok();
        }
    }
    let digits = typed.replace('_', "");
    if let Ok(number) = digits.parse::<u64>() {
        number.to_string() != typed
    } else if let Ok(number) = digits.parse::<i64>() {
        number.to_string() != typed
    } else {
        digits.parse::<f64>().is_ok_and(|number| number.to_string() != typed)
    }
}
