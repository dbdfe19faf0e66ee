//! Encodes an entry as one file, because a lease keeps only files alive. An entry with fields becomes JSON.

use super::{Table, secret_marks};
use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::store::{Store, current_run};
use crate::typed::convert::content::{BUILT_INDEX, Content, Leaf, LeafKind};
use crate::typed::convert::json;

/// An entry that is ready to be written with a TTL.
pub(crate) struct SingleValue {
    bytes: Vec<u8>,
    /// See [`secret_marks`].
    marks: Vec<Key>,
}

impl<T: PartialEq> Table<T> {
    /// Fails unless `value` reads back equal.
    pub(crate) fn encode_single_value(&self, key: &Key, value: &T) -> Result<SingleValue, Error> {
        current_run::refuse_write(&self.store)?;
        let content = self.codec.encode(key, value)?;
        let bytes = match &content {
            Content::Value(leaf) => leaf.bytes.clone(),
            content => json::format(content).into_bytes(),
        };
        let file =
            Node::file(key.clone(), BUILT_INDEX, BUILT_INDEX, Some(Timestamp::new(1)), bytes[..].into());
        self.codec.verify_node(value, &content, &file)?;

        let is_secret = secret_marks::has_secret(&content);
        let marks = self.missing_marks(&Content::Value(Leaf {
            bytes: Vec::new(),
            kind: LeafKind::Unknown,
            is_secret,
        }));
        Ok(SingleValue { bytes, marks })
    }
}

impl SingleValue {
    /// Returns the value once the store knows that it has to be masked.
    pub(crate) async fn into_marked(self, store: &Store) -> Result<Vec<u8>, Error> {
        for mark in self.marks {
            store.put(mark).value("").await?;
        }
        Ok(self.bytes)
    }
}
