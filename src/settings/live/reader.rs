//! Merges the values from the store, the environment and the settings file, deserializes them, and runs the
//! program's checks on the result.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::value::{self, AnyValue, CheckedValue, ValueInfo, ValueSlot, ValueVersion};
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::Refusal;
use crate::settings::Problem;
use crate::settings::convert::de::{self, Reading};
use crate::settings::convert::read_error::ReadError;
use crate::settings::convert::shape::{self, Shape};
use crate::settings::convert::source::{Layer, Layers, Source, is_variable_for};
use crate::settings::edit::first_values::FirstValues;
use crate::settings::layers::environment::Environment;
#[cfg(feature = "settings-file")]
use crate::settings::layers::file::{self, FileLayer};

/// Source of a setting's value. `Display` names it, such as `environment variable APP__PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// No source defines a value, so the type's default applies.
    Default,
    /// The file of [`SettingsBuilder::file`](crate::SettingsBuilder::file).
    #[cfg(feature = "settings-file")]
    File(std::path::PathBuf),
    /// The value comes from the store, where it was last modified at this index.
    Store(Index),
    /// The environment variable with this name, which either overrides the store or supplies a default.
    Environment(String),
    /// The store has no key yet, so the value from [`SettingsBuilder::first_values`](crate::SettingsBuilder::first_values)
    /// applies.
    FirstValue,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::FirstValue => f.write_str("first value"),
            #[cfg(feature = "settings-file")]
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Store(index) => write!(f, "store, index {index}"),
            Self::Environment(name) => write!(f, "environment variable {name}"),
        }
    }
}

/// Turns the content of a settings directory into a validated value of the program's type.
pub(crate) struct SettingsReader {
    /// The name of the type, which the record of first values contains.
    pub(crate) type_name: &'static str,
    /// Deserializes the type from the store's values and the other sources.
    pub(crate) read: fn(Layers<'_>) -> Result<Reading<AnyValue>, ReadError>,
    /// Finds out what the type expects at a path of names: a struct, a list, a plain value, and so on.
    pub(crate) trace: fn(&[&str]) -> Shape,
    pub(super) new_slot: fn(CheckedValue) -> Arc<dyn ValueSlot>,
    pub(crate) checks: Vec<Box<Check>>,
    /// Environment variables that override values in the store.
    pub(crate) environment: Option<Environment>,
    /// Environment variables that supply defaults. The store overrides them, and they override the file.
    pub(crate) environment_defaults: Option<Environment>,
    #[cfg(feature = "settings-file")]
    pub(crate) file: Option<FileLayer>,
    pub(crate) first_values: Option<FirstValues>,
}

/// A validation function of the program. Its error is the reason for rejecting the value.
type Check = dyn Fn(&AnyValue) -> Result<(), String> + Send + Sync;

impl SettingsReader {
    /// Returns a reader for the type `T`, without checks, environment variables or a file.
    pub(super) fn new<T: DeserializeOwned + Send + Sync + 'static>() -> Self {
        let read = |layers: Layers<'_>| {
            let Reading { value, unknown, plain, secrets } = de::read_layers::<T>(layers)?;
            Ok(Reading { value: Box::new(value) as AnyValue, unknown, plain, secrets })
        };
        Self {
            type_name: std::any::type_name::<T>(),
            read,
            trace: shape::trace::<T>,
            new_slot: value::new_slot::<T>,
            checks: Vec::new(),
            environment: None,
            environment_defaults: None,
            #[cfg(feature = "settings-file")]
            file: None,
            first_values: None,
        }
    }

    /// Deserializes and validates the directory `stored`, which the store had at `index`, with the first values that
    /// are due.
    pub(crate) fn read_stored(&self, stored: Node, index: Index) -> Result<CheckedValue, Problem> {
        let completed = self.with_first_values(&stored).map_err(|Refusal { key, reason }| Problem {
            key,
            index,
            reason,
        })?;
        let mut checked = self.read_and_check(completed, index)?;
        checked.info.node = stored;
        Ok(checked)
    }

    /// Deserializes and validates the directory `node`, to which no first values are added.
    pub(crate) fn read_and_check(&self, node: Node, index: Index) -> Result<CheckedValue, Problem> {
        let content = self.with_file(&node);
        self.read_and_check_merged(node, &content, index)
    }

    /// Like [`SettingsReader::read_and_check`], but the caller supplies `content`: the store's directory
    /// `node` merged with the values of a settings file.
    pub(crate) fn read_and_check_merged(
        &self,
        node: Node,
        content: &Node,
        index: Index,
    ) -> Result<CheckedValue, Problem> {
        let problem = |key: &Key, reason| Problem { key: key.clone(), index, reason };
        let Reading { value, unknown, plain, secrets } =
            self.read(&node, content).map_err(|Refusal { key, reason }| problem(&key, reason))?;

        for check in &self.checks {
            match catch_unwind(AssertUnwindSafe(|| check(&value))) {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => return Err(problem(node.key(), reason)),
                Err(panic) => {
                    return Err(problem(
                        node.key(),
                        format!("the check panicked: {}", panic_message(&*panic)),
                    ));
                }
            }
        }

        let version = ValueVersion { index, file_changes: 0 };
        Ok(CheckedValue {
            value,
            info: ValueInfo { version, completed: node.clone(), node, unknown, plain, secrets },
        })
    }

    /// Deserializes the settings without running the program's checks. `node` is the directory in the store,
    /// and `content` is `node` merged with the settings file.
    pub(crate) fn read(&self, node: &Node, content: &Node) -> Result<Reading<AnyValue>, Refusal> {
        let read = || (self.read)(self.layers(node, content));
        let (key, reason) = match catch_unwind(AssertUnwindSafe(read)) {
            Ok(Ok(reading)) => return Ok(reading),
            Ok(Err(ReadError { key, reason, .. })) => {
                let key = key.unwrap_or_else(|| node.key().clone());
                // If an environment variable or the settings file caused the deserialization error, name it
                // in the message, so that the user knows what to correct.
                let source =
                    match (self.origin(node, content, &key), self.variable_that_requires(content, &key)) {
                        (Origin::Default, Some(name)) => format!(" (environment variable {name} needs it)"),
                        (Origin::Default | Origin::Store(_), _) => String::new(),
                        (origin, _) => format!(" ({origin})"),
                    };
                (key, reason + &source)
            }
            Err(panic) => (node.key().clone(), format!("its type panicked: {}", panic_message(&*panic))),
        };
        Err(Refusal { key, reason })
    }

    /// If the directory `node` cannot be deserialized because a required key does not exist, returns that key.
    pub(crate) fn missing_key(&self, node: &Node) -> Option<Key> {
        let content = self.with_file(node);
        let result = catch_unwind(AssertUnwindSafe(|| (self.read)(self.layers(node, &content))));
        result.ok()?.err().filter(ReadError::is_missing_key)?.key
    }

    /// Bundles all sources of values for the deserializer. `node` is the directory in the store, and
    /// `content` is `node` merged with the settings file.
    pub(crate) fn layers<'a>(&'a self, node: &'a Node, content: &'a Node) -> Layers<'a> {
        Layers {
            content,
            stored: Some(node),
            variables: self.environment.as_ref().map(|environment| &environment.node),
            defaults: self.environment_defaults.as_ref().map(|environment| &environment.node),
        }
    }

    /// Iterates over the sets of environment variables: first the overrides, then the defaults.
    pub(crate) fn environments(&self) -> impl Iterator<Item = &Environment> {
        self.environment.iter().chain(&self.environment_defaults)
    }

    /// Returns the directory `node`, with the keys that it lacks filled in from the settings file.
    pub(crate) fn with_file(&self, node: &Node) -> Node {
        #[cfg(feature = "settings-file")]
        if let Some(file) = &self.file {
            return file::fill_in_from_file(&file.content(), node);
        }
        node.clone()
    }

    /// Returns the source of the value at `key`. `node` is the directory in the store, and `content` is
    /// `node` merged with the settings file.
    pub(crate) fn origin(&self, node: &Node, content: &Node, key: &Key) -> Origin {
        if let Some(name) = self.variable(key) {
            return Origin::Environment(name.to_owned());
        }

        let path = key::below(key, node.key()).unwrap_or_default();
        if let Some(stored) = node.descendant(path) {
            return Origin::Store(stored.modified());
        }
        if let Some(name) = self.default_variable(node, content, key) {
            return Origin::Environment(name.to_owned());
        }
        #[cfg(feature = "settings-file")]
        if let Some(file) = &self.file
            && content.descendant(path).is_some()
        {
            return Origin::File(file.path.clone());
        }
        Origin::Default
    }

    /// If the parent directory of `key` exists only because an environment variable sets something in it,
    /// returns that variable's name. This explains an error about a missing key: setting `APP__TLS__CERT`
    /// makes an optional `tls` struct present, so its other fields become required.
    fn variable_that_requires(&self, content: &Node, key: &Key) -> Option<&str> {
        let directory = key.parent()?;
        let path = key::below(&directory, content.key())?;
        if content.descendant(path).is_some() {
            return None;
        }
        self.environments().find_map(|environment| environment.variable_below(&directory))
    }

    /// If the value at `key` comes from an environment variable that supplies a default, returns that
    /// variable's name.
    fn default_variable(&self, node: &Node, content: &Node, key: &Key) -> Option<&str> {
        let variable = self.environment_defaults.as_ref()?.variable(key)?;

        // An environment variable supplies a default for `key`, but it may not be in effect. The store or an
        // overriding variable can hide it without containing `key`, for example by holding a shorter list or
        // another variant of an enum. To detect that, walk down the path as the deserializer does.
        let mut source = Source::new(self.layers(node, content));
        let mut path = Vec::new();
        for part in key::parts(key::below(key, node.key())?) {
            if !source.node.is_dir() {
                break; // The rest of the path is inside a list in JSON.
            }
            let entries = source.entries((self.trace)(&path).kind);
            let (name, child) = entries
                .into_iter()
                .find(|(name, child)| child.has_variables() && is_variable_for(part, name))?;
            path.push(name);
            source = child;
        }
        (source.layer() == Layer::EnvironmentDefault).then_some(variable)
    }

    /// Returns the name of the environment variable that replaces the value at `key`.
    fn variable(&self, key: &Key) -> Option<&str> {
        self.environment.as_ref()?.variable(key)
    }
}

/// Returns the message of a panic, or a placeholder if its payload is not a string.
fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a message")
}
