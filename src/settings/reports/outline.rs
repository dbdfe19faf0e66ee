//! [`Outline`]: which directories of a store hold settings, and which of their keys are secret.

use std::collections::BTreeSet;
use std::iter::once;

use serde::{Deserialize, Serialize};

use super::keys::{ANY, KeyReport};
use super::record::{RECORDS_DIR, StoredRecord};
use super::summary::MirrorSummary;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key, SECRET_MARKS_NAME};
use crate::base::node::Node;
use crate::store::{Store, View};
use crate::typed::convert::names;
use crate::typed::convert::source::is_variable_for;
use crate::typed::table::secret_marks;

/// The settings directories and secret keys at, above and below one key. It includes settings whose replicas
/// have all stopped.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outline {
    pub(crate) directories: Vec<Key>,
    /// Patterns that match the secret keys. A `*` matches any one name in the path.
    pub(crate) secrets: BTreeSet<Key>,
}

impl Outline {
    pub(crate) fn read(view: &View, key: &str) -> Self {
        let mut outline = Self::default();
        for records in view.list(RECORDS_DIR).unwrap_or_default() {
            let Ok(dir) = Key::parse(&names::decode(records.name())) else { continue };
            if Self::are_nested(&dir, key) {
                outline.directories.push(dir);
                outline.secrets.extend(records.children().flat_map(secrets));
            }
        }
        let above = key::prefixes(key)
            .map(|(path, _)| path)
            .chain(["/"])
            .filter_map(|path| view.root().descendant(path));
        let below =
            view.root().descendant(key).into_iter().flat_map(Node::descendants).filter(|node| node.is_dir());
        outline.secrets.extend(above.chain(below).flat_map(secret_marks::patterns));
        outline.secrets.retain(|pattern| matches(pattern, key));
        outline
    }

    /// Like [`Outline::read`], but also knows the secret fields of the removed tables that the history can still show.
    pub(crate) fn with_history(store: &Store, key: &str) -> Self {
        let mut outline = Self::read(&store.view_with_edits(), key);
        let Ok(key) = Key::parse(key) else { return outline };
        let log = store.engine().state().edits();
        let effects = log.known_between(Index::default(), Index::new(u64::MAX));
        let removals = effects.filter(|effect| effect.change.action.is_removal());
        let removed = removals.map(|effect| effect.removed.as_ref().unwrap_or(&effect.change.node));
        let may_have_marks =
            |top: &&Node| top.key().is_nested_with(&key) || top.key().contains(SECRET_MARKS_NAME);
        let removed = Vec::from_iter(removed.filter(may_have_marks).cloned());
        drop(log);

        let nodes = removed.iter().flat_map(|top| once(top).chain(top.descendants_with_hidden()));
        let patterns = nodes.filter_map(|node| secret_marks::pattern_of(node.key()));
        outline.secrets.extend(patterns.filter(|pattern| matches(pattern, &key)));
        outline
    }

    /// Whether the value of `node` must be masked, because it was written as a secret, or its key is declared as one.
    pub(crate) fn masks(&self, node: &Node) -> bool {
        node.is_secret() || self.is_secret(node.key())
    }

    /// Whether settings or a table declare the value at `key` as secret: it is a secret, part of a secret, or a list stored as JSON
    /// whose items can contain a secret.
    pub(crate) fn is_secret(&self, key: &str) -> bool {
        // A pattern for secrets below `key` masks `key` itself only if a wildcard comes next. For example,
        // `/users/*/password` masks `/users`, because that key may hold the whole list as JSON.
        let depth = key::parts(key).count();
        let is_in_value = |pattern: &str| key::parts(pattern).nth(depth).is_none_or(|next| next == ANY);
        self.secrets.iter().any(|pattern| matches(pattern, key) && is_in_value(pattern))
    }

    /// Whether the two keys are equal, or one is an ancestor of the other.
    pub(crate) fn are_nested(left: &str, right: &str) -> bool {
        key::parts(left).zip(key::parts(right)).all(|(left, right)| left == right)
    }
}

/// Returns the patterns of secret keys stored in `node`. The node is a member's settings record, its summary
/// of its mirrors, or a list of [former secrets](super::kept_secrets).
fn secrets(node: &Node) -> BTreeSet<Key> {
    match (StoredRecord::decode(node), MirrorSummary::decode(node)) {
        (Some(stored), _) => KeyReport::secrets(stored.record.keys()),
        (_, Some((_, summary))) => {
            summary.keys.iter().flat_map(|(_, keys)| KeyReport::secrets(keys)).collect()
        }
        _ => KeyReport::secrets(node.value()),
    }
}

/// Returns true if `pattern` and `key` match segment by segment, up to the end of the shorter one. `*`
/// matches any segment. Case and the separators of words are ignored, because the pattern may be derived from the name
/// of an environment variable.
fn matches(pattern: &str, key: &str) -> bool {
    key::parts(pattern).zip(key::parts(key)).all(|(part, name)| part == ANY || is_variable_for(part, name))
}
