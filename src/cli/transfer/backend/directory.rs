//! Keys of a data directory that no server has open.

use std::path::Path;
use std::time::Duration;

use super::{Current, Found, Guard, Refusal, Step, checks, value_too_large};
use crate::base::node::Node;
use crate::cli::failure::{Failure, explain};
use crate::compat::key_encoding::{self, ROLES, USERS};
use crate::consensus::wal::WalError;
use crate::error::Error;
use crate::store::{Put as PutBuilder, Store, Transaction};

/// Maximum size of a value and of a transaction, in bytes: the largest that a server can accept.
const WRITE_BYTES_MAX: usize = 15 << 20;

/// Opens or creates a data directory. It accepts all values that come from a server.
pub(super) fn open(path: &Path) -> Result<Store, Error> {
    let builder = Store::builder().dir(path).segment_bytes(16 << 20);
    builder.value_bytes(WRITE_BYTES_MAX).transaction_bytes(WRITE_BYTES_MAX).open()
}

/// Returns the failure of a command that reads a directory with other files. The message of the error is for commands
/// that create a store there.
pub(crate) fn not_a_data_directory(error: &Error) -> Option<Failure> {
    let (path, content) = match error {
        Error::Log(WalError::NotOurs { path, found }) => (path, format!("{found:?}, and no log")),
        Error::Log(WalError::NoLog { path }) => (path, "no log".to_owned()),
        _ => return None,
    };
    Some(Failure::plain(format_args!("{} is not a data directory: it contains {content}", path.display())))
}

/// Reads the node at `key` with all keys below it.
pub(super) fn read(store: &Store, key: &str, hidden: bool) -> Result<Found, Failure> {
    let view = store.view();
    let node = match view.get(key_encoding::to_tree(key.as_bytes())) {
        Ok(node) => Some(Current::of(&node, store.now(), hidden)),
        Err(Error::KeyNotFound { .. }) => None,
        Err(error) => return Err(Failure::plain(explain(&error))),
    };
    Ok(Found { node, index: view.index().get(), has_hidden: hidden })
}

/// Returns the names of all users and roles.
pub(super) fn users_and_roles(store: &Store) -> [Vec<String>; 2] {
    [USERS, ROLES].map(|directory| names_in(store, directory))
}

/// Applies all of these changes or none, and returns the index of the last one.
pub(super) fn apply(
    store: &Store,
    steps: &[Step],
    with_hidden: bool,
    index: Option<u64>,
) -> Result<u64, Refusal> {
    let transaction = transaction(store, steps, with_hidden);
    let transaction = match index {
        Some(index) => transaction.advance_index(index),
        None => transaction,
    };
    let changes = transaction.commit().map_err(|error| {
        let failure = Failure::plain(explain(&error));
        match error {
            Error::DirectoryNotEmpty { key, .. } => Refusal::NotEmpty { key: key.to_string() },
            Error::TooLarge { what: "transaction", .. } => Refusal::TooLarge(failure),
            Error::TooLarge { setting: "value_bytes", .. } => value_too_large(&failure, steps),
            _ => Refusal::Failed(failure),
        }
    })?;
    let last = changes.last().map_or_else(|| store.index(), |change| change.index()).get();
    Ok(last.max(index.unwrap_or_default()))
}

fn transaction<'a>(store: &'a Store, steps: &[Step], with_hidden: bool) -> Transaction<'a> {
    let tree = |key: &str| key_encoding::to_tree(key.as_bytes()).into_owned();
    let mut transaction = store.txn();
    for (key, index) in checks(steps) {
        let check = transaction.check(tree(key));
        transaction = match index {
            Some(index) => check.at(index),
            None => check.absent(),
        };
    }
    for Step { key, is_dir, after, ttl, guard, .. } in steps {
        let key = tree(key);
        let expiring = |put: PutBuilder<'a>| match ttl {
            Some(ttl) => put.ttl(Duration::from_secs(*ttl)),
            None => put,
        };
        transaction = match (after, is_dir) {
            (Some(_), true) if *guard == Guard::Directory => {
                transaction.put(key, |put| expiring(put.dir().if_exists()))
            }
            (Some(_), true) => transaction.put(key, |put| expiring(put.dir().if_absent())),
            (Some(value), false) => transaction.put(key, |put| expiring(put.value(value.as_slice()))),
            (None, true) if with_hidden => transaction.remove(key, |remove| remove.recursive()),
            (None, true) => transaction.remove(key, |remove| remove.dir()),
            (None, false) => transaction.delete(key),
        };
    }
    transaction
}

/// Returns the names of the users or roles in `directory`, sorted.
fn names_in(store: &Store, directory: &str) -> Vec<String> {
    let directory = store.get(directory).ok();
    let names = directory.iter().flat_map(Node::children).map(|node| key_encoding::to_wire(node.name()));
    let mut names: Vec<_> = names.map(|name| String::from_utf8_lossy(&name).into_owned()).collect();
    names.sort_unstable();
    names
}
