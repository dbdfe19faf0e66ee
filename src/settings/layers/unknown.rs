//! Keys that the settings file or an environment variable sets, but that the settings type does not use, for
//! example because they are misspelt.
//!
//! These keys are called *local*, because they exist only in one running process and not in the store.

use serde::{Deserialize, Serialize};

use super::stack::{LayerValues, Stack};
use crate::base::model::key::{self, Key};
use crate::settings::convert::names;

/// A process reports the keys that its settings type ignores, to reveal typos. Those from the settings file
/// or the environment get this prefix, to distinguish them from stored keys. No such directory exists in the
/// store.
const REPORTED_BELOW: &str = "/_spinney/unknown";

/// When a process reports a key that its settings type ignores, it says where the key was set: the name of an
/// environment variable, or this word for the settings file. The two cannot collide, because the variables'
/// names always contain `_`.
const FILE: &str = "file";

/// A settings key that is set outside the store, by one process's settings file or environment.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LocalKey {
    pub(crate) key: Key,
    /// The name of the environment variable that sets the key, or `None` if the settings file sets it.
    pub(crate) variable: Option<String>,
}

impl LocalKey {
    /// Lists where `key`, or a key below it, is set outside the store: one entry if any settings file sets
    /// it, and one for each environment variable that does. `dir` is the settings directory.
    pub(crate) fn find_all(stack: &Stack, dir: &Key, key: &Key) -> Vec<Self> {
        let mut found = Vec::new();
        if let Some(path) = key::below(key, dir)
            && stack.iter().any(|values| values.layer().is_file() && values.at(path).is_some())
        {
            found.push(Self { key: key.clone(), variable: None });
        }
        for environment in stack.iter().filter_map(LayerValues::environment) {
            for name in environment.variables_below(key) {
                found.push(Self { key: key.clone(), variable: Some(name.to_owned()) });
            }
        }
        found
    }

    /// Each process reports the keys that its settings type ignores, to reveal typos. For that list, this
    /// encodes the key and the variable or file that sets it as one pseudo-key, such as
    /// `/_spinney/unknown/APP__PROT/app/prot`. Returns `None` if that is not a valid key.
    ///
    /// A new field in the report would break Spinney 0.3. Several reports can be sent in a row, and 0.3 would
    /// stop reading at the first unexpected byte, and so miss which keys are secret. It safely drops
    /// pseudo-keys, because the store does not contain them.
    pub(crate) fn encode(&self) -> Option<Key> {
        let source = names::encode(self.variable.as_deref().unwrap_or(FILE));
        Key::parse(&format!("{REPORTED_BELOW}/{source}{}", self.key)).ok()
    }

    /// Each process reports the keys that its settings type ignores, to reveal typos. Those set by an
    /// environment variable or the settings file are sent as pseudo-keys, such as
    /// `/_spinney/unknown/APP__PROT/app/prot`. This splits one into its source (`APP__PROT`) and the real key
    /// (`/app/prot`). Returns `None` for any other key.
    pub(crate) fn decode(encoded: &Key) -> Option<Self> {
        let (source, path) = key::below(encoded, REPORTED_BELOW)?.split_once('/')?;
        let variable = if source == FILE { None } else { Some(names::decode(source).into_owned()) };
        Some(Self { key: Key::root().join(path).ok()?, variable })
    }

    /// Returns true if `other` is this key or lies below it. For an environment variable, the comparison
    /// ignores case, and treats `-` and `_` as equal.
    pub(crate) fn covers(&self, other: &Key) -> bool {
        if self.variable.is_some() {
            super::environment::stands_for(&self.key, other)
        } else {
            *other == self.key || other.is_below(&self.key)
        }
    }
}
