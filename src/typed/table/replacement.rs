//! Builds the operations that replace an entry.

use std::time::Duration;

use crate::base::model::key::Key;
use crate::error::Error;
use crate::state::tree::Role;
use crate::store::{Put, Transaction};
use crate::typed::convert::content::{self, Content};

/// When a written entry expires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    Never,
    After(Duration),
    /// At the deadline that the entry had before the transaction.
    AsBefore,
}

/// A new entry.
pub(super) struct Replacement<'a> {
    pub(super) key: &'a Key,
    pub(super) content: &'a Content,
    pub(super) expiry: Expiry,
    pub(super) role: Role,
}

impl Replacement<'_> {
    /// Adds the operations that write the entry. They fail if a directory is at its key, unless `replaces_any` is set, which
    /// cannot be combined with [`Expiry::AsBefore`].
    pub(super) fn add_to<'a>(
        &self,
        transaction: Transaction<'a>,
        replaces_any: bool,
    ) -> Result<Transaction<'a>, Error> {
        let mut transaction = transaction.put_key(self.key.clone(), |put| {
            let put = self.describe(if replaces_any { put.replace() } else { put }, self.content);
            match self.expiry {
                Expiry::Never => put,
                Expiry::After(ttl) => put.ttl(ttl),
                Expiry::AsBefore => put.keep_deadline(),
            }
        });
        // A table of single values need not pay for the paths of a walk.
        if let Content::Value(_) = self.content {
            return Ok(transaction);
        }

        // Each directory comes before its children.
        for (path, part) in
            self.content.parts().filter(|(path, part)| !path.is_empty() && part.existing().is_some())
        {
            transaction =
                transaction.put_key(content::below(self.key, &path)?, |put| self.describe(put, part));
        }
        Ok(transaction)
    }

    /// Makes `put` write a file, or a directory without its children.
    fn describe<'a>(&self, put: Put<'a>, node: &Content) -> Put<'a> {
        match node {
            Content::Value(leaf) => put.role(self.role).value(&leaf.bytes).secret_if(leaf.is_secret),
            _ => put.role(self.role).dir(),
        }
    }
}

/// Returns a lower bound of the size of the operations that write `content` at a key of `key_bytes`.
pub(super) fn bytes_min(key_bytes: usize, content: &Content) -> usize {
    let below = |name_bytes, child| bytes_min(key_bytes + 1 + name_bytes, child);
    match content {
        Content::Value(leaf) => key_bytes + leaf.bytes.len(),
        Content::Directory(children) => children.iter().map(|(name, child)| below(name.len(), child)).sum(),
        Content::List(items) => items.iter().map(|item| below(1, item)).sum(),
        _ => 0,
    }
}

/// Adds the puts that create the empty files `marks`.
pub(super) fn add_marks<'a>(transaction: Transaction<'a>, marks: &[Key]) -> Transaction<'a> {
    marks.iter().fold(transaction, |transaction, mark| transaction.put_key(mark.clone(), |put| put.value("")))
}
