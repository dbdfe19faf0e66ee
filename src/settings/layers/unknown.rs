//! Keys that the settings file or an environment variable sets, but that the settings type does not use, for
//! example because they are misspelt.
//!
//! These keys are called *local*, because they exist only in one running process and not in the store.

use serde::{Deserialize, Serialize};

use super::stack::{LayerValues, Stack};
use crate::base::model::key::{self, Key};
use crate::settings::convert::names;

/// The prefix of an [encoded](LocalKey::encode) local key, which distinguishes it from a stored key. No such
/// directory exists in the store.
const REPORTED_BELOW: &str = "/_spinney/unknown";

/// Stands for a settings file in an encoded local key. It cannot collide with the name of a variable, which
/// always contains `_`.
const FILE: &str = "file";

/// A settings key that is set outside the store, by one process's settings file or environment. It is
/// reported if the settings type ignores it, for example because it is misspelt.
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

    /// Encodes the key and the variable or file that sets it as one pseudo-key, such as
    /// `/_spinney/unknown/APP__PROT/app/prot`. Returns `None` if the result is not a valid key.
    ///
    /// A new field in the report would break Spinney 0.3. Several reports can be concatenated, and 0.3 would
    /// stop reading at the first unexpected byte, and so miss which keys are secret. It safely drops
    /// pseudo-keys, because the store does not contain them.
    pub(crate) fn encode(&self) -> Option<Key> {
        let source = names::encode(self.variable.as_deref().unwrap_or(FILE));
        Key::parse(&format!("{REPORTED_BELOW}/{source}{}", self.key)).ok()
    }

    /// The inverse of [`LocalKey::encode`]. Returns `None` for a key that is not such a pseudo-key.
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
