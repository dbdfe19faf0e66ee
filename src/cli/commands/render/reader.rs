//! [`KeyReader`] answers the reads of templates, and notes which of their keys are not mirrored yet.

use parking_lot::Mutex;

use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::mirror::protocol::PREFIXES_MAX;
use crate::error::Error;
use crate::store::{Store, View};

/// A node, `None` if its key is missing, or a message that says why it cannot be read.
type KeyLookup = Result<Option<Node>, String>;

/// Reads keys from one view of a mirror.
///
/// A key outside the mirror is fetched from the server, so that the template can continue and reveal which
/// other keys it needs. Such a key may be newer than the view. The rendered text must therefore be discarded
/// unless [`KeyReader::unmirrored`] is empty.
pub(super) struct KeyReader {
    store: Store,
    view: View,
    /// The keys that were fetched from the server, each with its result.
    fetched: Mutex<Vec<(Key, KeyLookup)>>,
}

impl KeyReader {
    pub(super) fn new(store: Store, view: View) -> Self {
        Self { store, view, fetched: Mutex::default() }
    }

    /// Returns a reader of the same view, whose reads do not count for [`Self::unmirrored`] of this reader.
    pub(super) fn detached(&self) -> Self {
        Self::new(self.store.clone(), self.view.clone())
    }

    pub(super) fn get(&self, key: &str) -> KeyLookup {
        match self.view.get(key) {
            Err(Error::NotMirrored { key }) => self.fetch(key),
            result => to_lookup(result),
        }
    }

    /// Returns true if `key` exists in the mirror. Unlike [`Self::get`], this never sends a request.
    pub(super) fn exists_locally(&self, key: &str) -> bool {
        self.view.get(key).is_ok()
    }

    fn fetch(&self, key: Key) -> KeyLookup {
        // The next mirror would refuse this key too, but its error could not name the template's line.
        if key.as_str().ends_with("/*") {
            return Err("only `glob` takes a pattern; use that function, or leave out `/*`".to_owned());
        }

        let mut fetched = self.fetched.lock();
        if let Some((_, answer)) = fetched.iter().find(|(known, _)| *known == key) {
            return answer.clone();
        }

        // With this many keys, the next mirror will cover a whole directory of them. Stop the template,
        // because reconnecting is faster than a round trip for each remaining key.
        if fetched.len() > PREFIXES_MAX {
            return Err(Error::NotMirrored { key }.to_string());
        }

        let answer = to_lookup(self.store.get_latest(&key));
        fetched.push((key, answer.clone()));
        answer
    }

    /// Returns the keys that were read although the mirror does not cover them, in the order of the reads.
    pub(super) fn unmirrored(&self) -> Vec<Key> {
        self.fetched.lock().iter().map(|(key, _)| key.clone()).collect()
    }
}

fn to_lookup(result: Result<Node, Error>) -> KeyLookup {
    match result {
        Ok(node) => Ok(Some(node)),
        // A key below a file counts as missing, because a mirror of only that key cannot tell the difference.
        Err(Error::KeyNotFound { .. } | Error::NotADirectory { .. }) => Ok(None),
        Err(error) => Err(error.to_string()),
    }
}
