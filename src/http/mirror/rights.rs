//! Rights that prefixes and requests need. This file is pure.
//!
//! A command can express more than a request to `/spinney/v1/txn`, and its keys are those of the tree, in which
//! `/_spinney` is not escaped. So each key is checked here, whatever the user's roles are.

#[cfg(test)]
mod tests;

use crate::base::model::key::Key;
use crate::compat::key_encoding;
use crate::engine::mirror::protocol::{Ask, Prefixes};
use crate::error::{Error, excerpt};
use crate::http::auth::KeyRights;
use crate::state::tree::{Check, Command, Expect, OperationRef};

/// Use of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    /// A read of the key and all keys below it. Guests need a pattern with `*` for it, too.
    ReadAll,
    Write,
    /// A change of the key and all keys below it.
    WriteAll,
}

/// Checks that the user may read all keys of the prefixes. Leaving some out would let them seem to be missing.
pub(super) fn check_prefixes(rights: &KeyRights, prefixes: &Prefixes) -> Result<(), Error> {
    prefixes.keys().iter().try_for_each(|prefix| check_key(rights, prefix, Access::ReadAll))
}

/// Checks that the user may make a request. To get a directory, [`Ask::Node`] needs [`Access::ReadAll`], too.
pub(super) fn check_request(rights: &KeyRights, ask: &Ask) -> Result<(), Error> {
    match ask {
        Ask::Write(command) => check_command(rights, command),
        Ask::Latest => Ok(()),
        Ask::Node(key) => check_key(rights, key, Access::Read),
        // The answer shows the old content.
        Ask::Revert(key, ..) => {
            check_key(rights, key, Access::WriteAll).and(check_key(rights, key, Access::ReadAll))
        }
        Ask::Edits(key) | Ask::NodeAt(key, _) | Ask::SavedState(key, _) => {
            check_key(rights, key, Access::ReadAll)
        }
        Ask::Fallback(question) => check_key(rights, &question.directory, Access::ReadAll),
        Ask::Members(directory) | Ask::Applied(directory, _) => check_key(rights, directory, Access::ReadAll),
    }
}

fn check_command(rights: &KeyRights, command: &Command) -> Result<(), Error> {
    match command {
        Command::Expire => return Err(Error::InvalidRequest { reason: "only members expire keys" }),
        Command::BeginLineage(_) => {
            return Err(Error::InvalidRequest { reason: "only members begin a cluster" });
        }
        // It has no operations whose keys could be checked here, and no place for the connection's fence.
        Command::V3(_) => {
            return Err(Error::InvalidRequest { reason: "a mirror cannot write through the v3 API" });
        }
        // The index belongs to the whole store.
        _ if command.advances_index() => check_key(rights, &Key::root(), Access::WriteAll)?,
        _ => {}
    }
    command.operations().try_for_each(|operation| match operation {
        OperationRef::Put(put) => check_key(rights, &put.key, Access::Write),
        OperationRef::Delete(delete) if delete.recursive => check_key(rights, &delete.key, Access::WriteAll),
        OperationRef::Delete(delete) => check_key(rights, &delete.key, Access::Write),
        OperationRef::CreateInOrder(create) => check_key(rights, &create.directory, Access::Write),
    })?;
    // A transaction without operations takes space in the log, too.
    if !rights.may_write() {
        return Err(Error::Unauthorized { reason: "the user may not write any key".to_owned() });
    }
    let mut conditions = command.transaction().into_iter().flat_map(|transaction| &transaction.checks);
    conditions.try_for_each(|condition| check_condition(rights, condition))
}

/// A condition tells no more than a read, so the right to read suffices. Guards need that: they add a condition on
/// their whole directory to a write of one key.
fn check_condition(rights: &KeyRights, Check { key, expect }: &Check) -> Result<(), Error> {
    let (write, read) = match expect {
        // It would count the nodes of `/_spinney`.
        Expect::Unchanged { .. } if key.is_root() => {
            return Err(Error::InvalidRequest {
                reason: "a mirror can check only directories below `/` for changes",
            });
        }
        Expect::Unchanged { .. } => (Access::WriteAll, Access::ReadAll),
        Expect::Present | Expect::Absent | Expect::Value(_) | Expect::Index(_) => {
            (Access::Write, Access::Read)
        }
    };
    check_key(rights, key, write).or_else(|_| check_key(rights, key, read))
}

/// Checks that the user has `access` to `key`.
///
/// # Errors
///
/// [`Error::Unauthorized`], with the key and the missing right.
pub(super) fn check_key(rights: &KeyRights, key: &Key, access: Access) -> Result<(), Error> {
    let refuse = |reason| Err(Error::Unauthorized { reason });
    if key_encoding::is_own(key) {
        return refuse(format!("{} is reserved for the store itself", key_encoding::RESERVED));
    }
    let is_write = matches!(access, Access::Write | Access::WriteAll);
    let is_recursive = matches!(access, Access::ReadAll | Access::WriteAll);
    // Patterns match paths of requests. A key that is the encoding of no path must not pass for another one.
    let path = key_encoding::to_wire(key);
    let path = if key_encoding::to_tree(&path) == key.as_str() { &*path } else { key.as_bytes() };
    // As in `/v2/keys`, a path may end with a slash. So the pattern `/app/*` includes the directory `/app`.
    let allows = |path: &[u8]| rights.allow(path, is_write, is_recursive);
    if allows(path) || (!key.is_root() && allows(&[path, b"/"].concat())) {
        return Ok(());
    }
    let (verb, key) = (if is_write { "write" } else { "read" }, excerpt(key));
    refuse(match is_recursive {
        true => {
            let above = key.trim_end_matches('/');
            format!(
                "the user may not {verb} {key} with all keys below it: grant {above}/* to one of its roles, with --{verb}"
            )
        }
        false => format!("the user may not {verb} {key}: grant it to one of its roles, with --{verb}"),
    })
}
