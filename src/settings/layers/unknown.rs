//! Keys of the file and environment variables that the type does not use, such as misspelt ones.
//!
//! These keys are called *local*, because they exist only on one replica and not in the store.

use serde::{Deserialize, Serialize};

use crate::base::model::key::{self, Key};
use crate::settings::convert::names;
use crate::settings::live::reader::Reader;

/// Directory under which an encoded report lists local keys. No such directory exists in the store.
const REPORTED_BELOW: &str = "/_spinney/unknown";

/// Name of the file in an encoded report. No variable has this name, because each contains `__`.
const FILE: &str = "file";

/// A key that the file or an environment variable sets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LocalKey {
    pub(crate) key: Key,
    /// Name of the variable. `None` if the key is in the file.
    pub(crate) variable: Option<String>,
}

impl LocalKey {
    /// Returns an entry for the file and for each variable that sets a value at or below `key`.
    /// `dir` is the directory of the settings.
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

    /// Encodes the source and the key as one key, such as `/_spinney/unknown/APP__PROT/app/prot`.
    ///
    /// A report cannot get a new field: a mirror sends several reports in a row, and version 0.3 would stop
    /// reading at the first unexpected byte, and so miss secrets. Instead, local keys travel among the unknown
    /// keys of the store. Version 0.3 drops them there, because the store does not contain them.
    pub(crate) fn encode(&self) -> Option<Key> {
        let source = names::encode(self.variable.as_deref().unwrap_or(FILE));
        Key::parse(&format!("{REPORTED_BELOW}/{source}{}", self.key)).ok()
    }

    /// Reverses [`LocalKey::encode`]. Returns `None` for an ordinary key of the store.
    pub(crate) fn decode(encoded: &Key) -> Option<Self> {
        let (source, path) = key::below(encoded, REPORTED_BELOW)?.split_once('/')?;
        let variable = if source == FILE { None } else { Some(names::decode(source).into_owned()) };
        Some(Self { key: Key::root().join(path).ok()?, variable })
    }

    /// Whether `other` is this key or below it. The key of a variable matches in any case.
    #[cfg(feature = "http")]
    pub(crate) fn covers(&self, other: &Key) -> bool {
        if self.variable.is_some() {
            super::environment::stands_for(&self.key, other)
        } else {
            *other == self.key || other.is_below(&self.key)
        }
    }
}
