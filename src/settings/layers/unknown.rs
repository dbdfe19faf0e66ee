//! Keys that the settings file or an environment variable sets, but that the settings type does not use, for
//! example because they are misspelt.
//!
//! These keys are called *local*, because they exist only in one running process and not in the store.

use serde::{Deserialize, Serialize};

use crate::base::model::key::{self, Key};
use crate::settings::convert::names;
use crate::settings::live::reader::Reader;

/// A process reports the keys that its settings type ignores, to reveal typos. Those from the settings file
/// or the environment get this prefix, to distinguish them from stored keys. No such directory exists in the
/// store.
const REPORTED_BELOW: &str = "/_spinney/unknown";

/// The report about an unused key names its source, which is either an environment variable or this word for
/// the settings file. The two cannot collide, because the variables' names always contain `__`.
const FILE: &str = "file";

/// A settings key that is set outside the store, by one process's settings file or environment.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LocalKey {
    pub(crate) key: Key,
    /// The name of the environment variable that sets the key, or `None` if the settings file sets it.
    pub(crate) variable: Option<String>,
}

impl LocalKey {
    /// Lists where `key`, or a key below it, is set outside the store: one entry if the settings file sets
    /// it, and one for each environment variable that does. `dir` is the settings directory.
    #[cfg_attr(not(feature = "settings-file"), allow(unused_variables))]
    pub(crate) fn find_all<T>(reader: &Reader<T>, dir: &Key, key: &Key) -> Vec<Self> {
        let mut found = Vec::new();
        #[cfg(feature = "settings-file")]
        if let Some(file) = &reader.file
            && let Some(path) = key::below(key, dir)
            && file.content().contains(path)
        {
            found.push(Self { key: key.clone(), variable: None });
        }
        for environment in reader.environments() {
            for name in environment.variables_below(key) {
                found.push(Self { key: key.clone(), variable: Some(name.to_owned()) });
            }
        }
        found
    }

    /// For the report of keys that the settings type ignores, encodes this key and the variable or file that
    /// sets it as a single key, such as `/_spinney/unknown/APP__PROT/app/prot`.
    ///
    /// This avoids adding a field to the status report, which would break version 0.3: a mirror sends several
    /// reports in a row, and 0.3 would stop reading at the first unexpected byte, and so miss which keys are
    /// secret. Instead, the encoded keys are sent in the existing list of unknown keys. Version 0.3 drops
    /// them from that list, because the store does not contain them.
    pub(crate) fn encode(&self) -> Option<Key> {
        let source = names::encode(self.variable.as_deref().unwrap_or(FILE));
        Key::parse(&format!("{REPORTED_BELOW}/{source}{}", self.key)).ok()
    }

    /// Splits a reported key such as `/_spinney/unknown/APP__PROT/app/prot` into the settings key and the
    /// variable or file that sets it. This reverses [`LocalKey::encode`]. Returns `None` for an ordinary key
    /// of the store.
    pub(crate) fn decode(encoded: &Key) -> Option<Self> {
        let (source, path) = key::below(encoded, REPORTED_BELOW)?.split_once('/')?;
        let variable = if source == FILE { None } else { Some(names::decode(source).into_owned()) };
        Some(Self { key: Key::root().join(path).ok()?, variable })
    }

    /// Returns true if `other` is this key or lies below it. For an environment variable, the comparison
    /// ignores case.
    pub(crate) fn covers(&self, other: &Key) -> bool {
        if self.variable.is_some() {
            super::environment::stands_for(&self.key, other)
        } else {
            *other == self.key || other.is_below(&self.key)
        }
    }
}
