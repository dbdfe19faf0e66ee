//! Reads and checks settings: the values of the store, together with those of the environment and the file.

use std::collections::HashSet;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::engine::Refusal;
use crate::error::Error;
use crate::settings::Problem;
use crate::settings::convert::de::Reading;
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
    /// Neither the store nor the environment has a value.
    Default,
    /// The file of [`SettingsBuilder::file`](crate::SettingsBuilder::file).
    #[cfg(feature = "settings-file")]
    File(std::path::PathBuf),
    /// The store, with the index of the change.
    Store(Index),
    /// The environment variable with this name, above or below the store.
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

/// Reads and checks a directory.
pub(crate) struct Reader<T> {
    pub(crate) read: Read<T>,
    pub(crate) trace: fn(&[&str]) -> Shape,
    pub(crate) checks: Vec<Box<Check<T>>>,
    /// Variables above the store.
    pub(crate) environment: Option<Environment>,
    /// Variables below the store and above the file.
    pub(crate) environment_defaults: Option<Environment>,
    #[cfg(feature = "settings-file")]
    pub(crate) file: Option<FileLayer>,
}

/// Function that reads a directory with the variables above it.
type Read<T> = fn(Layers<'_>) -> Result<Reading<T>, Error>;

/// Function that refuses a value with a reason.
type Check<T> = dyn Fn(&T) -> Result<(), String> + Send + Sync;

/// Version of a value: the index of the view that it was read from, and the number of changes of the file.
pub(crate) type Version = (Index, u64);

/// Active value, with its origin.
pub(crate) struct Snapshot<T> {
    pub(crate) value: T,
    pub(crate) version: Version,
    /// Directory that it was read from.
    pub(crate) node: Node,
    /// Keys of all layers that the type does not use.
    pub(crate) unknown: Vec<Key>,
    /// Keys whose values may be recorded.
    plain: HashSet<Key>,
    pub(crate) secrets: HashSet<Key>,
}

impl<T> Snapshot<T> {
    pub(crate) fn record(&self, problem: Option<Problem>, has_guard: bool) -> Record {
        Record::new(&self.node, &self.plain, self.version.0, problem, has_guard)
    }
}

impl<T> Reader<T> {
    /// Reads and checks a directory.
    pub(crate) fn snapshot(&self, node: Node, index: Index) -> Result<Snapshot<T>, Problem> {
        let content = self.with_file(&node);
        self.snapshot_of(node, &content, index)
    }

    /// Reads and checks `content`, which is `node` with the values of the file.
    pub(crate) fn snapshot_of(
        &self,
        node: Node,
        content: &Node,
        index: Index,
    ) -> Result<Snapshot<T>, Problem> {
        let problem = |key: &Key, reason| Problem { key: key.clone(), index, reason };
        let Reading { value, unknown, plain, secrets } =
            self.read(&node, content).map_err(|Refusal { key, reason }| problem(&key, reason))?;
        for check in &self.checks {
            match catch_unwind(AssertUnwindSafe(|| check(&value))) {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => return Err(problem(node.key(), reason)),
                Err(panic) => {
                    return Err(problem(node.key(), format!("the check panicked: {}", message(&*panic))));
                }
            }
        }
        Ok(Snapshot { value, version: (index, 0), node, unknown, plain, secrets })
    }

    /// Reads `content`, which is `node` with the values of the file, but does not check it.
    pub(crate) fn read(&self, node: &Node, content: &Node) -> Result<Reading<T>, Refusal> {
        let read = || (self.read)(self.layers(node, content));
        let (key, reason) = match catch_unwind(AssertUnwindSafe(read)) {
            Ok(Ok(reading)) => return Ok(reading),
            Ok(Err(Error::Unreadable { key, reason })) => {
                let source = match (self.origin(node, content, &key), self.only_variable(content, &key)) {
                    (Origin::Default, Some(name)) => format!(" (environment variable {name} needs it)"),
                    (Origin::Default | Origin::Store(_), _) => String::new(),
                    (origin, _) => format!(" ({origin})"),
                };
                (key, reason + &source)
            }
            Ok(Err(error)) => (node.key().clone(), error.to_string()),
            Err(panic) => (node.key().clone(), format!("its type panicked: {}", message(&*panic))),
        };
        Err(Refusal { key, reason })
    }

    /// Returns all layers. `node` is the directory in the store, and `content` is `node` with the values of the file.
    pub(crate) fn layers<'a>(&'a self, node: &'a Node, content: &'a Node) -> Layers<'a> {
        Layers {
            content,
            stored: Some(node),
            variables: self.environment.as_ref().map(|environment| &environment.node),
            defaults: self.environment_defaults.as_ref().map(|environment| &environment.node),
        }
    }

    /// Returns the layers of variables, the higher one first.
    pub(crate) fn environments(&self) -> impl Iterator<Item = &Environment> {
        self.environment.iter().chain(&self.environment_defaults)
    }

    /// Returns `node` with the values of the file that it does not have.
    pub(crate) fn with_file(&self, node: &Node) -> Node {
        #[cfg(feature = "settings-file")]
        if let Some(file) = &self.file {
            return file::below(&file.content(), node);
        }
        node.clone()
    }

    /// Returns the source of the value at `key`. `node` is the directory in the store, and `content` is
    /// `node` with the values of the file.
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

    /// Returns the name of an environment variable if only the environment has the directory of `key`. An optional
    /// struct is then read, and needs all its fields.
    fn only_variable(&self, content: &Node, key: &Key) -> Option<&str> {
        let directory = key.parent()?;
        let path = key::below(&directory, content.key())?;
        if content.descendant(path).is_some() {
            return None;
        }
        self.environments().find_map(|environment| environment.variable_below(&directory))
    }

    /// Returns the name of the variable below the store that provides the value at `key`.
    fn default_variable(&self, node: &Node, content: &Node, key: &Key) -> Option<&str> {
        let variable = self.environment_defaults.as_ref()?.variable(key)?;

        // A higher layer can hide the variable without containing its key: with a shorter list, or with another
        // variant of an enum. So follow the path in the way that the type reads it.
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

/// Returns the message of a panic.
fn message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a message")
}
