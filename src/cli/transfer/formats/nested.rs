//! The rules that turn the values of a JSON, TOML or YAML file into keys.
//!
//! An application can also load a file in these formats directly as its settings. Importing the file into the
//! store should give that application the same settings. Therefore, `null` stands for no key, and the key of a map,
//! such as `image/png`, becomes [one encoded name](super::names).
//!
//! The same result is not always possible, because `import` also reads flat lists of keys, and files for applications
//! that read values as text. In those files, `a/b` at the top level is a path, and the version `1.10` must not become
//! `1.1`. The [`Converter`] tells the user which keys would be read differently from a settings file.

use std::collections::{BTreeMap, BTreeSet};

use super::names::{Shape, Spelling};
use crate::cli::output::count;
use crate::cli::terminal::list;
use crate::cli::transfer::document::{Document, FormatError, below, children_of};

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

impl ParsedNode {
    fn shape(&self) -> Shape<'_> {
        let is_empty_value = |child: &Self| matches!(child, Self::Text(text) if text.is_empty());
        match self {
            Self::Text(text) => Shape::Text(text),
            Self::Unquoted(text) => Shape::Text(text.as_bytes()),
            Self::List(items) if !items.is_empty() && items.iter().all(is_empty_value) => Shape::EmptyValues,
            Self::Map(fields)
                if !fields.is_empty() && fields.iter().all(|(_, field)| is_empty_value(field)) =>
            {
                Shape::EmptyValues
            }
            _ => Shape::Other,
        }
    }
}

/// A reason to warn the user that a key may not be imported as they expect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ImportWarning {
    /// The value is null, so the key was omitted.
    Null,
    /// The name contains `/`, and was read as a path.
    Path,
    /// The value is a number or bool that a parser would normalise, such as `1_000`. Its spelling was kept.
    Spelling,
    /// The value is a TOML date, and was kept as text.
    Date,
}

/// Converts the parsed values of one file into a tree of keys, and collects warnings about them for the user.
#[derive(Default)]
pub(super) struct Converter {
    pub(super) spelling: Spelling,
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
    /// Converts the content of a whole file.
    pub(super) fn file(&mut self, parsed: ParsedNode) -> Result<Document, FormatError> {
        let document = self.document(parsed)?;

        // `children_of` detects all other duplicates, but is not given the null fields.
        match self.null_paths().find(|path| document.contains(path)) {
            Some(path) => Err(FormatError::new("occurs twice; remove one").below(path)),
            None => Ok(document),
        }
    }

    /// Converts a value with everything below it.
    fn document(&mut self, parsed: ParsedNode) -> Result<Document, FormatError> {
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
        // A whole file `[]` is also an empty dump of Consul, which must not leave a mark.
        if items.is_empty() && !self.path.is_empty() {
            return Ok(Document::empty_list());
        }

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
        for (name, value) in fields {
            let name = self.enter(&name, value.shape());
            if matches!(value, ParsedNode::Null) {
                self.warn(ImportWarning::Null);
            } else {
                let child = self.document(value).map_err(|error| error.below(&name))?;
                children.push((name, child));
            }
            self.path.pop();
        }
        children_of(children).map(Document::Directory)
    }

    /// Descends into the field `name` by appending it to the current path. Returns the name or path under
    /// which the field is stored.
    fn enter(&mut self, name: &str, shape: Shape<'_>) -> String {
        let stored = if self.path.is_empty() {
            self.spelling.stored_path(name, shape)
        } else {
            self.spelling.stored_name(name, shape)
        };
        self.path.push(stored.trim_start_matches('/').to_owned());

        // `export` writes paths for hidden and encoded names, so those are intended.
        if stored.contains('/') && !stored.contains('%') && !stored.contains("/_") && !stored.starts_with('_')
        {
            self.warn(ImportWarning::Path);
        }
        stored.into_owned()
    }

    fn null_paths(&self) -> impl Iterator<Item = &String> {
        self.warnings.get(&ImportWarning::Null).into_iter().flatten()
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
    pub(super) fn null_keys(&self, dir: &str) -> BTreeSet<String> {
        self.null_paths().map(|path| below(dir, path)).collect()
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
    pub(super) fn notes(&self, dir: &str) -> Vec<String> {
        let mut notes = Vec::new();
        for (warning, paths) in &self.warnings {
            let number = count(paths.len(), "key", "keys");
            let keys = list(&paths.iter().map(|path| below(dir, path)).collect::<Vec<_>>());
            notes.push(match warning {
                ImportWarning::Null => format!(
                    "omitted {number} with null or no value ({keys}): this removes a stored key; write \"\" for an empty value"
                ),
                ImportWarning::Path => format!(
                    "read / as a path in {number} ({keys}): in a settings file, such a name is one key of a map; \
                     write it as /a%2Fb to import a/b as one"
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
