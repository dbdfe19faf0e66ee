//! The rules that turn the values of a JSON, TOML or YAML file into keys.
//!
//! A program can also read these formats as the file layer of its settings. An imported file should mean the same
//! to that program, so `null` is no value, and a map key such as `/api/v1` becomes one percent-encoded name.
//!
//! That is not always possible, because `import` also reads exports, and files for programs that read values as text.
//! There, `a/b` is a path, `a%2Fb` is already encoded, and the version `1.10` must not become `1.1`. The
//! [`Converter`] leaves those as they are, and tells the user which keys differ from the file layer.

use std::collections::{BTreeMap, BTreeSet};

use crate::cli::output::count;
use crate::cli::terminal::list;
use crate::cli::transfer::document::{Document, FormatError, below, children_of};
use crate::settings::{decode_name, encode_name};
use crate::state::tree::v3::ESCAPE;

/// A value as the parser of its format has found it. The parser has limited its depth.
pub(super) enum Parsed {
    Null,
    Text(Vec<u8>),
    /// A value without quotes, as it was typed. It may be a number or a bool.
    Unquoted(String),
    /// A date or time of TOML, as it was typed.
    Date(String),
    List(Vec<Self>),
    Map(Vec<(String, Self)>),
}

/// Something that the user should know about a key of the file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Remark {
    Null,
    Path,
    EncodedName,
    Spelling,
    Date,
}

/// Converts one file, and collects remarks about its keys.
#[derive(Default)]
pub(super) struct Converter {
    /// Names from the top of the file down to the current value.
    path: Vec<String>,
    /// The paths that each remark applies to.
    remarks: BTreeMap<Remark, Vec<String>>,
    /// Path of the first `null` in a list.
    null_item: Option<String>,
}

impl Converter {
    /// Converts a value with everything below it.
    pub(super) fn document(&mut self, parsed: Parsed) -> Result<Document, FormatError> {
        match parsed {
            // Lists and maps skip their nulls, so this is a whole file. The caller rejects it as a single value.
            Parsed::Null => Ok(Document::text("")),
            Parsed::Text(bytes) => Ok(Document::Value(bytes)),
            Parsed::Unquoted(typed) => {
                if is_respelled_by_parsers(&typed) {
                    self.remark(Remark::Spelling);
                }
                Ok(Document::text(typed))
            }
            Parsed::Date(typed) => {
                self.remark(Remark::Date);
                Ok(Document::text(typed))
            }
            Parsed::List(items) => self.list(items),
            Parsed::Map(fields) => self.directory(fields),
        }
    }

    fn list(&mut self, items: Vec<Parsed>) -> Result<Document, FormatError> {
        let mut documents = Vec::new();
        for (number, item) in items.into_iter().enumerate() {
            self.path.push(number.to_string());
            if matches!(item, Parsed::Null) {
                self.null_item.get_or_insert_with(|| self.path.join("/"));
            } else {
                documents.push(self.document(item).map_err(|error| error.below(&number.to_string()))?);
            }
            self.path.pop();
        }
        Ok(Document::list(documents))
    }

    fn directory(&mut self, fields: Vec<(String, Parsed)>) -> Result<Document, FormatError> {
        let mut children = Vec::new();
        let mut nulls = BTreeSet::new();
        for (name, value) in fields {
            let name = self.enter(name);
            if matches!(value, Parsed::Null) {
                self.remark(Remark::Null);
                nulls.insert(name);
            } else {
                let child = self.document(value).map_err(|error| error.below(&name))?;
                children.push((name, child));
            }
            self.path.pop();
        }

        // `children_of` finds the other duplicates, but does not see the nulls.
        if let Some((name, _)) = children.iter().find(|(name, _)| nulls.contains(name)) {
            return Err(FormatError::new("occurs twice; remove one").below(name));
        }
        children_of(children).map(Document::Directory)
    }

    /// Appends a name of the file to the current path. Returns the name or path that it gets in the store.
    fn enter(&mut self, name: String) -> String {
        // At the top, `/db/url` is a path, as in a flat list of keys. Further down, a path can only be relative,
        // so `/api/v1` or `https://example.com` must be the key of a map. `//` is a misplaced comment.
        let is_relative_path = name.split('/').all(|part| !matches!(part, "" | "." | ".."));
        if !self.path.is_empty() && !is_relative_path && name != "//" {
            let encoded = encode_name(&name).into_owned();
            self.path.push(encoded.clone());
            return encoded;
        }

        self.path.push(name.trim_start_matches('/').to_owned());
        if name.contains('/') {
            self.remark(Remark::Path);
        } else if decode_name(&name) != name && !name.starts_with(ESCAPE) {
            self.remark(Remark::EncodedName);
        }
        name
    }

    fn remark(&mut self, remark: Remark) {
        self.remarks.entry(remark).or_default().push(self.path.join("/"));
    }

    /// Rejects `null` in a list, as the file layer does. Leaving it out would move the items after it.
    pub(super) fn check_lists(&self) -> Result<(), FormatError> {
        let Some(path) = &self.null_item else { return Ok(()) };
        Err(FormatError::new("a list cannot contain null; remove the item, or write it in quotes")
            .below(path))
    }

    /// Returns the notes for an import into `dir`. They name keys but no values, because a value can be a secret.
    pub(super) fn notes(&self, dir: &str, is_export: bool) -> Vec<String> {
        let mut notes = Vec::new();
        for (remark, paths) in &self.remarks {
            let number = count(paths.len(), "key", "keys");
            let keys = list(&paths.iter().map(|path| below(dir, path)).collect::<Vec<_>>());
            notes.push(match remark {
                // An export contains the names of the store, so they are meant to be encoded.
                Remark::EncodedName if is_export => continue,
                Remark::Null => format!(
                    "omitted {number} with null or no value ({keys}): write \"\" for an empty value"
                ),
                Remark::Path => format!(
                    "read / as a path in {number} ({keys}): in a settings file, such a name is one key of a map; \
                     write %2F for each / to import it as one"
                ),
                Remark::EncodedName => format!(
                    "kept the percent-encoding of {number} ({keys}): settings decode such a name in the store, \
                     but not in a settings file; write %25 if you mean the character %"
                ),
                Remark::Spelling => format!(
                    "kept the spelling of {number} ({keys}): in a settings file, 1_000 would become 1000, 2.0 \
                     would become 2, and True would become true; write that form, or use quotes for text"
                ),
                Remark::Date => format!(
                    "kept the date in {number} as text ({keys}): in a settings file, a date is text only in quotes"
                ),
            });
        }
        notes
    }
}

/// Whether `typed` is a number or a bool that comes out as other text after it is parsed, such as `0x10` or `1.10`.
/// Parsers of YAML disagree about some forms, such as `1_000`. Those count, too.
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
