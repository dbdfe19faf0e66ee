//! Merges the values from the store, the environment and the settings file, deserializes them, and runs the
//! program's checks on the result.

use std::collections::HashSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::Refusal;
use crate::settings::Problem;
use crate::settings::convert::de::Reading;
use crate::settings::convert::read_error::ReadError;
use crate::settings::convert::shape::Shape;
use crate::settings::convert::source::{Layer, Layers, Source, is_variable_for};
use crate::settings::layers::environment::Environment;
#[cfg(feature = "settings-file")]
use crate::settings::layers::file::{self, FileLayer};
use crate::settings::reports::record::Record;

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
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            #[cfg(feature = "settings-file")]
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Store(index) => write!(f, "store, index {index}"),
            Self::Environment(name) => write!(f, "environment variable {name}"),
        }
    }
}

/// Turns the content of a settings directory into a validated `T`.
pub(crate) struct SettingsReader<T> {
    pub(crate) read: Read<T>,
    /// Finds out what `T` expects at a path of names: a struct, a list, a plain value, and so on.
    pub(crate) trace: fn(&[&str]) -> Shape,
    pub(crate) checks: Vec<Box<Check<T>>>,
    /// Environment variables that override values in the store.
    pub(crate) environment: Option<Environment>,
    /// Environment variables that supply defaults. The store overrides them, and they override the file.
    pub(crate) environment_defaults: Option<Environment>,
    #[cfg(feature = "settings-file")]
    pub(crate) file: Option<FileLayer>,
}

/// A function that deserializes a `T` from the store's values and the other sources.
type Read<T> = fn(Layers<'_>) -> Result<Reading<T>, ReadError>;

/// A validation function of the program. Its error is the reason for rejecting the value.
type Check<T> = dyn Fn(&T) -> Result<(), String> + Send + Sync;

/// Identifies a version of the settings by the store index and the number of reloads of the settings file at
/// which it was read. Versions are ordered by `index` first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ValueVersion {
    /// The index of the store when the value was read.
    pub(crate) index: Index,
    /// How many times the settings file had been reloaded when this value of the settings was read.
    pub(crate) file_changes: u64,
}

/// A value of the settings that has passed all checks, together with what was learned while reading it.
pub(crate) struct CheckedValue<T> {
    pub(crate) value: T,
    pub(crate) version: ValueVersion,
    /// The directory in the store that the value was read from.
    pub(crate) node: Node,
    /// The keys in the store, the file and the environment that the type does not use.
    pub(crate) unknown: Vec<Key>,
    /// The keys that are known not to be secret. Only their values may be copied into the status [`Record`]
    /// that this member publishes in the store.
    plain: HashSet<Key>,
    /// The keys that the type has read as secrets.
    pub(crate) secrets: HashSet<Key>,
}

impl<T> CheckedValue<T> {
    /// Builds the status record that tells other members that this process runs with this value. `problem` is
    /// its reason for refusing a newer edit, and `has_guard` says whether it validates writes before they are
    /// stored.
    pub(crate) fn record(&self, problem: Option<Problem>, has_guard: bool) -> Record {
        Record::new(&self.node, &self.plain, self.version.index, problem, has_guard)
    }
}

impl<T> SettingsReader<T> {
    /// Deserializes and validates the directory `node`, which was read from the store at `index`.
    pub(crate) fn read_and_check(&self, node: Node, index: Index) -> Result<CheckedValue<T>, Problem> {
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
    ) -> Result<CheckedValue<T>, Problem> {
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
        Ok(CheckedValue { value, version, node, unknown, plain, secrets })
    }

    /// Deserializes the settings without running the program's checks. `node` is the directory in the store,
    /// and `content` is `node` merged with the settings file.
    pub(crate) fn read(&self, node: &Node, content: &Node) -> Result<Reading<T>, Refusal> {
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
