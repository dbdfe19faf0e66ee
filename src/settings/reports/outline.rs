//! [`Outline`]: where a store has settings, and which of their keys are secrets.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::keys::{ANY, KeyReport};
use super::record::{RECORDS, StoredRecord};
use super::summary::Summary;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::settings::convert::names;
use crate::settings::convert::source::is_variable_for;
use crate::store::View;

/// Settings at, above and below one key, also those whose replicas have stopped.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outline {
    pub(crate) directories: Vec<Key>,
    /// Patterns of keys, in which `*` stands for any name.
    pub(crate) secrets: BTreeSet<Key>,
}

impl Outline {
    pub(crate) fn read(view: &View, key: &str) -> Self {
        let mut outline = Self::default();
        for records in view.list(RECORDS).unwrap_or_default() {
            let Ok(dir) = Key::parse(&names::decode(records.name())) else { continue };
            if Self::are_nested(&dir, key) {
                outline.directories.push(dir);
                outline.secrets.extend(records.children().flat_map(secrets));
            }
        }
        outline.secrets.retain(|pattern| matches(pattern, key));
        outline
    }

    /// Whether the value at `key` is a secret or a part of one, or a list in JSON that can contain one.
    pub(crate) fn is_secret(&self, key: &str) -> bool {
        let is_in_value =
            |pattern: &str| key::parts(pattern).nth(key::parts(key).count()).is_none_or(|next| next == ANY);
        self.secrets.iter().any(|pattern| matches(pattern, key) && is_in_value(pattern))
    }

    /// Whether one of two keys is the other one or below it.
    pub(crate) fn are_nested(left: &str, right: &str) -> bool {
        key::parts(left).zip(key::parts(right)).all(|(left, right)| left == right)
    }
}

/// Returns the secrets in a record, in a summary, or in the report that outlasts that.
fn secrets(node: &Node) -> BTreeSet<Key> {
    match (StoredRecord::decode(node), Summary::decode(node)) {
        (Some(stored), _) => KeyReport::secrets(stored.record.keys()),
        (_, Some((_, summary))) => {
            summary.keys.iter().flat_map(|(_, keys)| KeyReport::secrets(keys)).collect()
        }
        _ => KeyReport::secrets(node.value()),
    }
}

/// Whether the names match as far as both go. A pattern can have the spelling of a variable.
fn matches(pattern: &str, key: &str) -> bool {
    key::parts(pattern).zip(key::parts(key)).all(|(part, name)| part == ANY || is_variable_for(part, name))
}
