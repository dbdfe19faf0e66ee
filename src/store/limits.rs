//! [`Limits`]: checks of the size of each request, for the library and the HTTP API alike.

use crate::base::model::codec;
use crate::base::model::edit::NOTE_BYTES_MAX;
use crate::base::model::key::Key;
use crate::base::options::{KEY_BYTES, SEGMENT_BYTES, StoreOption, TRANSACTION_BYTES, VALUE_BYTES};
use crate::engine::StoreConfig;
use crate::error::Error;
use crate::state::tree::v3::{self, Action, Write};
use crate::state::tree::{Command, Condition};

/// Length that an in-order key adds to the key of its directory: a slash and 20 digits.
pub(crate) const IN_ORDER_NAME_BYTES: usize = 21;

/// Size limits of one store. A request that exceeds a limit fails with [`Error::TooLarge`], which names the
/// option to raise.
#[derive(Clone, Copy)]
pub(crate) struct Limits<'a>(pub(super) &'a StoreConfig);

impl Limits<'_> {
    /// Checks the length of a key that a write may create.
    pub(super) fn key(self, key: &Key) -> Result<(), Error> {
        check("key", key.len(), self.0.key_bytes, KEY_BYTES)
    }

    /// Checks the length of the key that `create_in_order` would generate in `directory`.
    pub(super) fn key_in_order(self, directory: &Key) -> Result<(), Error> {
        check("key", directory.len() + IN_ORDER_NAME_BYTES, self.0.key_bytes, KEY_BYTES)
    }

    /// Checks the length of a key to delete. `key_bytes` does not apply, because the key may have been
    /// created under a higher limit. The request only has to fit into a log record.
    pub(super) fn key_to_remove(self, key: &Key, condition: &Condition) -> Result<(), Error> {
        let bytes = key.len() + compared_bytes(Some(condition));
        check("key to remove", bytes, self.0.record_bytes_max(), SEGMENT_BYTES)
    }

    /// Checks three sizes: the value to write, the value that the condition compares with, and their sum.
    pub(super) fn values(self, value: &[u8], condition: Option<&Condition>) -> Result<(), Error> {
        let written = value.len();
        let compared = compared_bytes(condition);
        check(Error::WHAT_VALUE, written, self.0.value_bytes, VALUE_BYTES)?;
        check("value to compare with", compared, self.0.value_bytes, VALUE_BYTES)?;
        check("value with one to compare with", written + compared, self.0.values_bytes_max(), SEGMENT_BYTES)
    }

    /// Checks the length of the note attached to an edit. This limit is fixed, and cannot be configured.
    pub(super) fn note(self, note: &str) -> Result<(), Error> {
        let refusal = Error::InvalidRequest { reason: "a note can have at most 1,024 bytes" };
        if note.len() > NOTE_BYTES_MAX { Err(refusal) } else { Ok(()) }
    }

    /// Checks the encoded size of a whole transaction. Its operations were checked one by one when they were
    /// added.
    pub(super) fn transaction(self, command: &Command) -> Result<(), Error> {
        self.transaction_bytes(codec::encoded_len(command))
    }

    /// Fails if `text` names a directory by an empty name, `.` or `..`, as `format!("/users/{name}")` can. A call that replaces or
    /// removes the directory would otherwise hit all its entries.
    pub(crate) fn last_name(self, text: &str) -> Result<(), Error> {
        if text != "/" && matches!(text.rsplit('/').next(), Some("" | "." | "..")) {
            let reason = "this call replaces or removes a whole directory, so its key must not end in `/`, `.` or `..`";
            return Err(Error::InvalidRequest { reason });
        }
        Ok(())
    }

    /// Like [`Limits::transaction`], for a transaction that is still growing, and has these `bytes` so far.
    pub(crate) fn transaction_bytes(self, bytes: usize) -> Result<(), Error> {
        check("transaction", bytes, self.0.transaction_bytes, TRANSACTION_BYTES)
    }

    /// Checks the sizes in a write of etcd's v3 API. `key_bytes` applies to the path under which the tree
    /// stores a v3 key, not to the key's raw bytes.
    pub(super) fn v3_action(self, action: &Action) -> Result<(), Error> {
        let bytes = codec::encoded_len(action);
        if let Action::Txn(txn) = action {
            for write in txn.writes() {
                let Write::Put(put) = write else { continue };
                // A key that cannot be mapped to a path is skipped here, because the tree refuses it later.
                v3::path_of(&put.key).iter().try_for_each(|path| self.key(path))?;
                if let Some(value) = &put.value {
                    self.values(&value.0, None)?;
                }
            }
            // A single put is also sent as a transaction. Exempt it from `transaction_bytes`, because
            // `value_bytes` may allow a larger value.
            if txn.compares.len() + txn.writes().count() > 1 {
                self.transaction_bytes(bytes)?;
            }
        }
        check("request", bytes, self.0.record_bytes_max(), SEGMENT_BYTES)
    }

    /// Checks the sizes in a command of the HTTP API. A plain transaction is skipped, because it was checked
    /// while it was built.
    #[cfg(feature = "http")]
    pub(super) fn command(self, command: &Command) -> Result<(), Error> {
        if matches!(command, Command::Transaction(_)) { Ok(()) } else { self.operations(command) }
    }

    /// Checks the key and the values in each operation of a command.
    #[cfg(feature = "http")]
    pub(super) fn operations(self, command: &Command) -> Result<(), Error> {
        use crate::state::tree::OperationRef;

        if let Command::Attributed(attributed) = command {
            self.note(attributed.attribution.note.as_deref().unwrap_or_default())?;
        }
        command.operations().try_for_each(|operation| match operation {
            OperationRef::Put(put) => {
                self.key(&put.key)?;
                self.values(&put.value.0, put.mode.condition())
            }
            OperationRef::CreateInOrder(create) => {
                self.key_in_order(&create.directory)?;
                self.values(&create.value.0, None)
            }
            OperationRef::Delete(delete) => {
                self.values(&[], delete.condition.as_ref())?;
                self.key_to_remove(&delete.key, delete.condition.as_ref().unwrap_or(&Condition::default()))
            }
        })
    }
}

fn compared_bytes(condition: Option<&Condition>) -> usize {
    condition.and_then(|condition| condition.value.as_ref()).map_or(0, |value| value.0.len())
}

fn check(what: &'static str, actual: usize, limit: usize, option: StoreOption) -> Result<(), Error> {
    if actual > limit { Err(Error::TooLarge { what, actual, limit, setting: option.name }) } else { Ok(()) }
}
