//! Checks that a mirror's user has the permissions for its prefixes and its requests.
//!
//! A mirror sends raw tree commands, which can express more than an HTTP request to `/spinney/v1/txn`. Their
//! keys are not escaped, so they could address the store's internal directory `/_spinney`. Every key is
//! therefore checked here, even for a user whose roles allow everything.

#[cfg(test)]
mod tests;

use crate::base::model::key::Key;
use crate::compat::key_encoding;
use crate::engine::mirror::protocol::{Ask, Prefixes};
use crate::error::{Error, excerpt};
use crate::http::auth::{Access, EffectivePermissions};
use crate::state::tree::{Check, Command, Expect, OperationRef};

/// Checks that the user may read every key within `prefixes`. Partial access is refused, because keys that
/// were filtered out would look to the mirror as if they did not exist.
pub(super) fn check_prefixes(permissions: &EffectivePermissions, prefixes: &Prefixes) -> Result<(), Error> {
    prefixes.keys().iter().try_for_each(|prefix| check_key(permissions, prefix, Access::ReadAll))
}

/// Checks that the user may make the request `ask`. If the key of an [`Ask::Node`] turns out to be a
/// directory, the caller must also check [`Access::ReadAll`].
pub(super) fn check_request(permissions: &EffectivePermissions, ask: &Ask) -> Result<(), Error> {
    match ask {
        Ask::Write(command) => check_command(permissions, command),
        Ask::Latest => Ok(()),
        Ask::Node(key) => check_key(permissions, key, Access::Read),
        // A revert also requires read access, because its response contains the old values.
        Ask::Revert(key, ..) => {
            check_key(permissions, key, Access::WriteAll).and(check_key(permissions, key, Access::ReadAll))
        }
        Ask::Edits(key) | Ask::NodeAt(key, _) | Ask::SavedState(key, _) => {
            check_key(permissions, key, Access::ReadAll)
        }
        Ask::Fallback(request) => check_key(permissions, &request.directory, Access::ReadAll),
        Ask::Members(directory) | Ask::Applied(directory, _) => {
            check_key(permissions, directory, Access::ReadAll)
        }
    }
}

/// Checks that the user may read the keys within `prefixes` that `command` renews. These keys may belong to a
/// lease, which would treat an unreadable key as lost, or write it again with an empty value.
pub(super) fn check_renewals(
    permissions: &EffectivePermissions,
    prefixes: &Prefixes,
    command: &Command,
) -> Result<(), Error> {
    for operation in command.operations() {
        if matches!(operation, OperationRef::Put(put) if put.refresh && !put.dir && prefixes.contains(&put.key))
        {
            permissions.check_file(Access::Read, operation.key())?;
        }
    }
    Ok(())
}

fn check_command(permissions: &EffectivePermissions, command: &Command) -> Result<(), Error> {
    match command {
        Command::Expire => return Err(Error::InvalidRequest { reason: "only members expire keys" }),
        Command::EnableGrace => {
            return Err(Error::InvalidRequest { reason: "only members enable grace periods" });
        }
        Command::BeginLineage(_) => {
            return Err(Error::InvalidRequest { reason: "only members begin a cluster" });
        }
        // A v3 command exposes no operations whose keys could be checked here, and cannot carry the condition
        // on the connection's fence key.
        Command::V3(_) => {
            return Err(Error::InvalidRequest { reason: "a mirror cannot write through the v3 API" });
        }
        // Advancing the index affects the whole store, so it requires write access to all keys.
        _ if command.advances_index() => check_key(permissions, &Key::root(), Access::WriteAll)?,
        _ => {}
    }

    for operation in command.operations() {
        let (key, access) = match operation {
            OperationRef::Put(put) => (&put.key, Access::Write),
            OperationRef::Delete(delete) if delete.recursive => (&delete.key, Access::WriteAll),
            OperationRef::Delete(delete) => (&delete.key, Access::Write),
            OperationRef::CreateInOrder(create) => (&create.directory, Access::Write),
        };
        check_key(permissions, key, access)?;
    }

    // Even a transaction without operations takes space in the log, so read-only users may not send one.
    if permissions.check_writer().is_err() {
        return Err(Error::Unauthorized { reason: "the user may not write any key".to_owned() });
    }

    if let Some(transaction) = command.transaction() {
        for condition in &transaction.checks {
            check_condition(permissions, condition)?;
        }
    }
    Ok(())
}

/// Checks that the user may use a condition in a transaction, which requires write or read access to its key.
///
/// Read access is enough, because a condition reveals no more than a read. Guards, which validate edits to a
/// directory, rely on this: they add a condition on the whole directory to a write of a single key.
fn check_condition(permissions: &EffectivePermissions, Check { key, expect }: &Check) -> Result<(), Error> {
    let (write, read) = match expect {
        // This condition counts the nodes below its key, which for `/` would include the internal
        // `/_spinney`.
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
    check_key(permissions, key, write).or_else(|_| check_key(permissions, key, read))
}

/// Checks that the user has `access` to `key`.
///
/// # Errors
///
/// [`Error::Unauthorized`], with the key and the missing permission.
pub(super) fn check_key(permissions: &EffectivePermissions, key: &Key, access: Access) -> Result<(), Error> {
    let refuse = |reason| Err(Error::Unauthorized { reason });
    if key_encoding::is_reserved_key(key) {
        return refuse(format!("{} is reserved for the store itself", key_encoding::RESERVED));
    }

    if permissions.allows_key(access, key) {
        return Ok(());
    }

    let verb = if access.is_write() { "write" } else { "read" };
    let key = excerpt(key);
    if access.is_recursive() {
        let above = key.trim_end_matches('/');
        refuse(format!(
            "the user may not {verb} {key} with all keys below it: grant {above}/* to one of its roles, with --{verb}"
        ))
    } else {
        refuse(format!("the user may not {verb} {key}: grant it to one of its roles, with --{verb}"))
    }
}
