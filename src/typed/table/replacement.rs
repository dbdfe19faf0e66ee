//! Builds the operations that replace an entry.

use std::time::Duration;

use crate::base::model::key::Key;
use crate::error::Error;
use crate::store::Transaction;
use crate::typed::convert::content::{self, Content};

/// When a written entry expires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Expiry {
    Never,
    After(Duration),
    /// At the deadline that the entry had before the transaction.
    AsBefore,
}

/// Adds the operations that write `content` at `key`. With `is_dir`, they fail if `key` is missing. Without it,
/// they fail if `key` is a directory.
pub(super) fn add_replacement<'a>(
    mut transaction: Transaction<'a>,
    key: &Key,
    is_dir: bool,
    content: &Content,
    expiry: Expiry,
) -> Result<Transaction<'a>, Error> {
    if is_dir {
        transaction = transaction.remove(key, |delete| delete.entry());
    }
    // A table of single values need not pay for the paths of a walk.
    if let Content::Value(_) = content {
        return Ok(add_node(transaction, key, content, expiry));
    }

    // Each directory comes before its children.
    for (path, part) in content.parts().filter(|(_, part)| part.existing().is_some()) {
        let expiry = if path.is_empty() { expiry } else { Expiry::Never };
        transaction = add_node(transaction, &content::below(key, &path)?, part, expiry);
    }
    Ok(transaction)
}

/// Adds the put of a file, or of a directory without its children.
fn add_node<'a>(transaction: Transaction<'a>, key: &Key, node: &Content, expiry: Expiry) -> Transaction<'a> {
    transaction.put_key(key.clone(), |put| {
        let put = match node {
            Content::Value(leaf) => put.value(&leaf.bytes),
            _ => put.dir(),
        };
        match expiry {
            Expiry::Never => put,
            Expiry::After(ttl) => put.ttl(ttl),
            Expiry::AsBefore => put.keep_deadline(),
        }
    })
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
