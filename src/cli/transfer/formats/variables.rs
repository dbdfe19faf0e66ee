//! Converts between keys and environment variables. With the prefix `APP`, the key `db/url` corresponds to
//! the variable `APP__DB__URL`.
//!
//! The rules are the same as in `SettingsBuilder::environment`: names are compared without regard to case,
//! `_` in a variable also matches `-` in a key, and an empty variable counts as unset.
//!
//! A variable cannot show every name, so `export` records the others in comments, for `import` to read:
//!
//! ```text
//!   # spinney key: "db/maxConns"
//!   APP__DB__MAXCONNS=5
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::names::{Shape, Spelling};
use super::{Metadata, text_of};
use crate::base::model::key::Key;
use crate::cli::output::count;
use crate::cli::terminal::{self, list};
use crate::cli::transfer::document::{Children, Document, FormatError, add, below, name};
use crate::cli::transfer::queues;
use crate::cli::transfer::stored::{StoredContent, StoredNode};
use crate::cli::transfer::stored_spelling::FileKeys;
use crate::settings::variable_key;
use crate::typed::convert::names::{decode, variable_part};
use crate::typed::write::BINDING_NAME;

/// The start of the comment line in which `export` records the prefix of the variables, so that `import` can
/// read the file without `--env-prefix`.
const COMMENT: &str = "# spinney --env-prefix ";

/// The start of a comment line with the path of a key whose name cannot be derived from its variable.
const KEY_COMMENT: &str = "# spinney key: ";

/// The keys of a directory, converted into environment variables.
#[derive(Default)]
pub(crate) struct ExportedVariables {
    /// Maps the name of each variable to its value.
    pub(super) values: Children,
    /// The paths of empty values and empty directories. They are left out, because an empty variable counts
    /// as unset.
    pub(crate) empty: Vec<String>,
    /// The paths of the keys whose names need a comment, such as `maxConns`, which would become `maxconns`.
    respelled: Vec<String>,
    spelling: Spelling,
}

impl ExportedVariables {
    /// Converts the keys in `document` into variables, for a file with this `metadata`. Fails if a key cannot be
    /// written as a variable, or if two keys would get the same variable.
    pub(crate) fn of(
        document: &Document,
        prefix: &str,
        metadata: Option<&Metadata>,
    ) -> Result<Self, FormatError> {
        let mut variables = Self { spelling: Spelling::of(metadata), ..Self::default() };
        if let Document::Directory(children) = document {
            variables.add_directory(children, prefix, &mut Vec::new())?;
        }
        Ok(variables)
    }

    /// Converts each of `children` into a variable of the same name, without a prefix.
    pub(super) fn flat(children: &Children, spelling: Spelling) -> Result<Self, FormatError> {
        let mut variables = Self { spelling, ..Self::default() };
        for (name, child) in children {
            let variable = if spelling == Spelling::Stored { name.into() } else { decode(name) };
            if spelling.stored_path(&variable, Shape::Other) != *name {
                variables.respelled.push(name.clone());
            }
            if variables.values.insert(variable.into_owned(), child.clone()).is_some() {
                let reason = "has the same variable as another key; rename one, or use --format yaml";
                return Err(FormatError::new(reason).below(name));
            }
        }
        Ok(variables)
    }

    /// Returns the comment lines that record the names which the variables do not show.
    pub(super) fn comments(&self) -> String {
        let comment = |path: &String| format!("{KEY_COMMENT}{}\n", serde_json::Value::from(path.as_str()));
        self.respelled.iter().map(comment).collect()
    }

    fn add_directory<'a>(
        &mut self,
        children: &'a Children,
        prefix: &str,
        path: &mut Vec<&'a str>,
    ) -> Result<(), FormatError> {
        let mut parts = BTreeMap::new();
        for (name, child) in children {
            let part = variable_part(name);
            let is_respelled = self.spelling.stored_name(&part.to_lowercase(), Shape::Other) != *name;
            if let Some(other) = parts.insert(part, name) {
                let other = terminal::name(other);
                let reason =
                    format_args!("has the same variable as {other}; rename one, or use --format yaml");
                return Err(FormatError::new(reason).below(name));
            }

            path.push(name);
            if is_respelled {
                self.respelled.push(path.join("/"));
            }
            let added = match child {
                Document::Value(value) if !value.is_empty() => self.add_value(value, prefix, path),
                Document::Directory(below) if !below.is_empty() => self.add_directory(below, prefix, path),
                _ => {
                    self.empty.push(path.join("/"));
                    Ok(())
                }
            };
            added.map_err(|error| error.below(name))?;
            path.pop();
        }
        Ok(())
    }

    fn add_value(&mut self, value: &[u8], prefix: &str, path: &[&str]) -> Result<(), FormatError> {
        let parts = Vec::from_iter(path.iter().map(|name| variable_part(name)));
        let variable = format!("{prefix}__{}", parts.join("__"));

        // The variable must split into the same parts again. For example, the key `a__b` would come back as `a/b`.
        let stands_for_path =
            |key: &Key| key.parts().map(str::to_ascii_uppercase).eq(parts.iter().map(String::as_str));
        let key = if super::env::is_valid_name(&variable) {
            variable_key(&Key::root(), prefix, &variable)
        } else {
            None
        };
        if !key.as_ref().is_some_and(stands_for_path) {
            let variable = terminal::name(&variable);
            return Err(FormatError::new(format_args!(
                "{variable} would not be read back as this key; rename the key, or use --format yaml"
            )));
        }

        self.values.insert(variable, Document::text(text_of(value)?));
        Ok(())
    }
}

/// Derives a prefix for variables from the name of the directory `key`, such as `MY_APP` for `/my-app`.
/// Returns `None` if the result is not a valid variable name in a shell.
pub(crate) fn default_prefix(key: &str) -> Option<String> {
    let prefix = name(key).to_ascii_uppercase().replace(['-', '.'], "_");
    crate::cli::args::env_prefix(&prefix).ok()
}

pub(super) fn to_comment(prefix: &str) -> String {
    format!("{COMMENT}{prefix}\n")
}

/// Returns the variable prefix that `export` recorded in the comments at the start of a file, if there is
/// one.
pub(super) fn from_comments(text: &str) -> Option<&str> {
    let mut comments = text.lines().take_while(|line| line.starts_with('#'));
    comments.find_map(|line| line.strip_prefix(COMMENT)).map(str::trim)
}

/// Returns the paths that `export` has recorded in the comments at the start of a file.
pub(super) fn recorded_keys(text: &str) -> Vec<String> {
    let comments = text.lines().take_while(|line| line.starts_with('#'));
    comments.filter_map(|line| serde_json::from_str(line.strip_prefix(KEY_COMMENT)?).ok()).collect()
}

/// Converts the variables that start with `prefix` into keys. Also returns notes for the user about the
/// variables that were skipped. Fails if there are variables but none starts with the prefix, or if two of
/// them conflict.
pub(super) fn keys(
    variables: Vec<(String, String)>,
    prefix: &str,
    recorded: &[String],
    spelling: Spelling,
) -> Result<(Children, Vec<String>), FormatError> {
    let parts_of = |path: &str| Vec::from_iter(path.split('/').map(variable_part));
    let recorded = BTreeMap::from_iter(recorded.iter().map(|path| (parts_of(path), name(path))));
    let path_of = |key: &Key| {
        let mut parts = Vec::new();
        let mut path = String::new();
        for part in key.parts() {
            parts.push(part.to_ascii_uppercase());
            path.push('/');
            match recorded.get(&parts) {
                Some(name) => path.push_str(name),
                None => path.push_str(&spelling.stored_name(part, Shape::Other)),
            }
        }
        path
    };

    let mut children = Children::new();
    let mut foreign = Vec::new();
    let mut empty = Vec::new();
    for (name, value) in variables {
        match variable_key(&Key::root(), prefix, &name).filter(|key| !key.is_root()) {
            None => foreign.push(name),
            Some(_) if value.is_empty() => empty.push(name),
            Some(key) => add(&mut children, path_of(&key), Document::text(value))?,
        }
    }

    let form = format!("the form {}__NAME", terminal::name(prefix));
    if children.is_empty() && empty.is_empty() && !foreign.is_empty() {
        return Err(FormatError::new(format_args!("no variable has {form}; check --env-prefix")));
    }

    let omitted = [(foreign, format!("without {form}")), (empty, "without a value, as if unset".to_owned())];
    let mut notes = Vec::new();
    for (names, why) in &omitted {
        if !names.is_empty() {
            let variables = count(names.len(), "variable", "variables");
            notes.push(format!("omitted {variables} {why} ({})", list(names)));
        }
    }
    Ok((children, notes))
}

/// Restores what was lost when the keys in `wanted` were written as environment variables, using the store's
/// `current` keys.
///
/// A key takes the spelling of the existing key that it matches, so that `maxconns` updates `maxConns`.
/// Existing empty values and directories are added to `wanted`, because variables cannot express them and
/// `--prune` would otherwise remove them.
pub(crate) fn adapt(wanted: &mut Document, current: &StoredNode, keys: &mut FileKeys<'_>) {
    let (Document::Directory(wanted), StoredContent::Directory(nodes)) = (wanted, &current.content) else {
        return;
    };
    let existing: BTreeSet<_> = nodes.iter().map(|node| name(&node.key)).collect();
    // The names in the file that match no stored name exactly, by their spelling in a variable.
    let mut unmatched = BTreeMap::new();
    for name in wanted.keys() {
        if !existing.contains(name.as_str()) {
            unmatched.insert(variable_part(name), name.clone());
        }
    }

    for node in nodes {
        let name = name(&node.key);
        let mut child = wanted.remove(name);
        if child.is_none()
            && let Some(name_in_file) = unmatched.remove(&variable_part(name))
        {
            child = wanted.remove(&name_in_file);
            keys.rename(&below(&current.key, &name_in_file), &node.key);
        }
        if child.is_none() && name != BINDING_NAME && !(current.is_queue() && queues::is_part(name)) {
            child = empty_content(node);
        }
        if let Some(mut child) = child {
            adapt(&mut child, node, keys);
            wanted.insert(name.to_owned(), child);
        }
    }
}

/// Converts `node` into a document if it consists only of empty values and directories. Returns `None` if any
/// key in it has a value, a TTL, or a name that is not UTF-8.
fn empty_content(node: &StoredNode) -> Option<Document> {
    match &node.content {
        _ if node.ttl.is_some() || !node.is_text() => None,
        StoredContent::Directory(nodes) => {
            let children = nodes.iter().map(|node| Some((name(&node.key).to_owned(), empty_content(node)?)));
            children.collect::<Option<_>>().map(Document::Directory)
        }
        // An empty list has a mark.
        _ if node.value().is_empty() || name(&node.key) == BINDING_NAME => {
            Some(Document::Value(node.value().to_vec()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args::TextFormat;
    use crate::cli::transfer::formats;

    fn document(json: &str) -> Document {
        formats::read(json, TextFormat::Json, "/").unwrap().document.unwrap()
    }

    #[test]
    fn keys_become_variables() {
        let keys = r#"{"db": {"url": "u", "maxConns": 5, "none": {}}, "log-level": "x", "_a": [1], "b": ""}"#;
        let ExportedVariables { values, empty, respelled, .. } =
            ExportedVariables::of(&document(keys), "APP", None).unwrap();
        let expected =
            r#"{"APP__DB__URL": "u", "APP__DB__MAXCONNS": 5, "APP__LOG_LEVEL": "x", "APP___A__0": 1}"#;
        assert_eq!(Document::Directory(values), document(expected));
        assert_eq!(empty, ["b", "db/none"]);
        assert_eq!(respelled, ["db/maxConns", "log-level"]);
    }

    #[test]
    fn a_key_without_a_variable_of_its_own_is_rejected() {
        for (keys, reason) in [
            (r#"{"a__b": 1}"#, "/a__b: APP__A__B would not be read back as this key"),
            (r#"{"a_": {"b": 1}}"#, "/a_/b: APP__A___B would not be read back"),
            (r#"{"Ä": 1}"#, "would not be read back"),
            (r#"{"": 1}"#, "would not be read back"),
            (r#"{"a-b": 1, "a_b": 2}"#, "/a_b: has the same variable as a-b"),
            (r#"{"A": {"b": 1}, "a": {"c": 2}}"#, "/a: has the same variable as A"),
        ] {
            let error = ExportedVariables::of(&document(keys), "APP", None).err().unwrap().at("/");
            assert!(error.contains(reason), "{keys}: {error}");
        }
    }

    #[test]
    fn variables_become_keys() {
        let read = |variables: &[(&str, &str)]| {
            keys(
                variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
                "APP",
                &[],
                Spelling::Decoded,
            )
        };
        let variables = [
            ("APP__DB__URL", "u"),
            ("APP__Log_Level", "x"),
            ("APP__B", ""),
            ("APPLE__A", "1"),
            ("app__a", "1"),
        ];
        let (children, notes) = read(&variables).unwrap();
        assert_eq!(Document::Directory(children), document(r#"{"db": {"url": "u"}, "log_level": "x"}"#));
        let expected = [
            "omitted 2 variables without the form APP__NAME (APPLE__A, app__a)",
            "omitted 1 variable without a value, as if unset (APP__B)",
        ];
        assert_eq!(notes, expected);
        for (variables, reason) in [
            (&[("APP_A", "1"), ("APP__", "1")][..], "no variable has the form APP__NAME"),
            (&[("APP__A", "1"), ("APP__a", "2")], "/a: occurs twice"),
            (&[("APP__A", "1"), ("APP__A__B", "2")], "/a: is a value, but other keys are below it"),
        ] {
            let error = read(variables).unwrap_err().at("/");
            assert!(error.starts_with(reason), "{error}");
        }
    }

    #[test]
    fn the_default_prefix_is_the_name_of_the_directory() {
        let prefixes = ["/app", "/a/my-app.v2", "/", "/1st", "/a b"].map(default_prefix);
        assert_eq!(prefixes, [Some("APP".to_owned()), Some("MY_APP_V2".to_owned()), None, None, None]);
    }
}
