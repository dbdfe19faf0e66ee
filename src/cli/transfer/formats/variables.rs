//! Directories as environment variables: with the prefix `APP`, the key `db/url` is `APP__DB__URL`.
//!
//! The rules are those of `SettingsBuilder::environment`. A variable stands for a key without regard to case, `_`
//! matches `-`, and an empty variable counts as unset.

use std::collections::{BTreeMap, BTreeSet};

use super::text_of;
use crate::base::model::key::Key;
use crate::cli::output::count;
use crate::cli::terminal;
use crate::cli::terminal::list;
use crate::cli::transfer::current::{Content, Current};
use crate::cli::transfer::document::{Children, Document, FormatError, add, name};
use crate::settings::{is_variable_for, variable_key};

/// Start of the comment with the prefix, by which `import` recognises a file of `export`.
const COMMENT: &str = "# spinney --env-prefix ";

/// The variables for a directory.
#[derive(Default)]
pub(crate) struct Variables {
    /// Values by the names of their variables.
    pub(super) values: Children,
    /// Paths of empty values and directories, which have no variable.
    pub(crate) empty: Vec<String>,
    /// Paths of values that `import` would create with another spelling.
    pub(crate) respelled: Vec<String>,
}

impl Variables {
    /// Returns the variables for the keys below `document`. Fails unless each key has a variable of its own.
    pub(crate) fn of(document: &Document, prefix: &str) -> Result<Self, FormatError> {
        let mut variables = Self::default();
        if let Document::Directory(children) = document {
            variables.add_directory(children, prefix, &mut Vec::new())?;
        }
        Ok(variables)
    }

    fn add_directory<'a>(
        &mut self,
        children: &'a Children,
        prefix: &str,
        path: &mut Vec<&'a str>,
    ) -> Result<(), FormatError> {
        let mut parts = BTreeMap::new();
        for (name, child) in children {
            if let Some(other) = parts.insert(part(name), name) {
                let other = terminal::name(other);
                let reason =
                    format_args!("has the same variable as {other}; rename one, or use --format yaml");
                return Err(FormatError::new(reason).below(name));
            }
            path.push(name);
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
        let variable = path.iter().fold(prefix.to_owned(), |variable, name| variable + "__" + &part(name));
        let stands_for_path = |key: &Key| {
            key.parts().count() == path.len()
                && key.parts().zip(path).all(|(part, name)| is_variable_for(part, name))
        };
        let key = variable_key(&Key::root(), prefix, &variable).filter(stands_for_path);
        let Some(key) = key.filter(|_| super::env::is_valid_name(&variable)) else {
            let variable = terminal::name(&variable);
            return Err(FormatError::new(format_args!(
                "{variable} is no variable for this key; rename the key, or use --format yaml"
            )));
        };
        if !key.parts().eq(path.iter().copied()) {
            self.respelled.push(path.join("/"));
        }
        self.values.insert(variable, Document::text(text_of(value)?));
        Ok(())
    }
}

/// Returns the part of a variable's name for the name of a key.
fn part(name: &str) -> String {
    name.to_ascii_uppercase().replace('-', "_")
}

/// Returns the usual prefix for the directory `key`: `MY_APP` for `/my-app`. `None` if a shell would not accept it.
pub(crate) fn default_prefix(key: &str) -> Option<String> {
    let prefix = part(name(key)).replace('.', "_");
    crate::cli::args::env_prefix(&prefix).ok()
}

pub(super) fn to_comment(prefix: &str) -> String {
    format!("{COMMENT}{prefix}\n")
}

/// Returns the prefix in the comments at the start of a file.
pub(super) fn from_comments(text: &str) -> Option<&str> {
    let mut comments = text.lines().take_while(|line| line.starts_with('#'));
    comments.find_map(|line| line.strip_prefix(COMMENT)).map(str::trim)
}

/// Returns the keys for the variables with `prefix`, and notes about the other variables. Fails if no variable has
/// the prefix, or two contradict each other.
pub(super) fn keys(
    variables: Vec<(String, String)>,
    prefix: &str,
) -> Result<(Children, Vec<String>), FormatError> {
    let (mut children, mut foreign, mut empty) = (Children::new(), Vec::new(), Vec::new());
    for (name, value) in variables {
        match variable_key(&Key::root(), prefix, &name).filter(|key| !key.is_root()) {
            None => foreign.push(name),
            Some(_) if value.is_empty() => empty.push(name),
            Some(key) => add(&mut children, key.to_string(), Document::text(value))?,
        }
    }
    let form = format!("the form {}__NAME", terminal::name(prefix));
    if children.is_empty() && empty.is_empty() && !foreign.is_empty() {
        return Err(FormatError::new(format_args!("no variable has {form}; check --env-prefix")));
    }
    let omitted = [(foreign, format!("without {form}")), (empty, "without a value, as if unset".to_owned())];
    let notes = omitted.iter().filter(|(names, _)| !names.is_empty()).map(|(names, why)| {
        format!("omitted {} {why} ({})", count(names.len(), "variable", "variables"), list(names))
    });
    Ok((children, notes.collect()))
}

/// Gives the keys of variables the names of the `current` keys that they stand for, such as `maxConns` for `maxconns`.
/// Adds the empty values and directories, so that `--prune` keeps what no variable can express.
pub(crate) fn adapt(wanted: &mut Document, current: &Current) {
    let (Document::Directory(wanted), Content::Directory(nodes)) = (wanted, &current.content) else { return };
    let existing: BTreeSet<_> = nodes.iter().map(|node| name(&node.key)).collect();
    let new = wanted.keys().filter(|name| !existing.contains(name.as_str()));
    let mut new: BTreeMap<_, _> = new.map(|name| (part(name), name.clone())).collect();
    for node in nodes {
        let name = name(&node.key);
        let child = wanted.remove(name).or_else(|| wanted.remove(&new.remove(&part(name))?));
        if let Some(mut child) = child.or_else(|| empty_content(node)) {
            adapt(&mut child, node);
            wanted.insert(name.to_owned(), child);
        }
    }
}

/// Returns the content of a node if all its values are empty, and it does not expire.
fn empty_content(node: &Current) -> Option<Document> {
    match &node.content {
        _ if node.ttl.is_some() || !node.is_text() => None,
        Content::Directory(nodes) => {
            let children = nodes.iter().map(|node| Some((name(&node.key).to_owned(), empty_content(node)?)));
            children.collect::<Option<_>>().map(Document::Directory)
        }
        _ => node.value().is_empty().then(|| Document::text("")),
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
        let Variables { values, empty, respelled } = Variables::of(&document(keys), "APP").unwrap();
        let expected =
            r#"{"APP__DB__URL": "u", "APP__DB__MAXCONNS": 5, "APP__LOG_LEVEL": "x", "APP___A__0": 1}"#;
        assert_eq!(Document::Directory(values), document(expected));
        assert_eq!(empty, ["b", "db/none"]);
        assert_eq!(respelled, ["db/maxConns", "log-level"]);
    }

    #[test]
    fn a_key_without_a_variable_of_its_own_is_rejected() {
        for (keys, reason) in [
            (r#"{"a__b": 1}"#, "/a__b: APP__A__B is no variable for this key"),
            (r#"{"a--b": 1}"#, "/a--b: APP__A__B is no variable"),
            (r#"{"a_": {"b": 1}}"#, "/a_/b: APP__A___B is no variable"),
            (r#"{"Ä": 1}"#, "is no variable"),
            (r#"{"a b": 1}"#, "is no variable"),
            (r#"{"a-b": 1, "a_b": 2}"#, "/a_b: has the same variable as a-b"),
            (r#"{"A": {"b": 1}, "a": {"c": 2}}"#, "/a: has the same variable as A"),
        ] {
            let error = Variables::of(&document(keys), "APP").err().unwrap().at("/");
            assert!(error.contains(reason), "{keys}: {error}");
        }
    }

    #[test]
    fn variables_become_keys() {
        let read = |variables: &[(&str, &str)]| {
            keys(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(), "APP")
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
