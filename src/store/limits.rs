//! [`Limits`]: checks of the size of each request, for the library and the HTTP API alike.

use super::Store;
use crate::base::model::codec;
use crate::base::model::edit::NOTE_BYTES_MAX;
use crate::base::model::key::Key;
use crate::engine::StoreConfig;
use crate::error::Error;
use crate::state::tree::v3::{self, Action, Write};
use crate::state::tree::{Command, Condition};

/// Length that a node created in order adds to the key of its directory: a slash and 20 digits.
pub(crate) const IN_ORDER_NAME_BYTES: usize = 21;

/// Size limits of one store. Each check fails with [`Error::TooLarge`], which names the setting.
#[derive(Clone, Copy)]
pub(super) struct Limits<'a>(&'a StoreConfig);

impl Store {
    pub(super) fn limits(&self) -> Limits<'_> {
        Limits(self.engine().config())
    }
}

impl Limits<'_> {
    /// Checks the key of a node that may be created.
    pub(super) fn key(self, key: &Key) -> Result<(), Error> {
        check("key", key.len(), self.0.key_bytes, "key_bytes")
    }

    /// Checks the key that a node gets if it is created in order in `directory`.
    pub(super) fn key_in_order(self, directory: &Key) -> Result<(), Error> {
        check("key", directory.len() + IN_ORDER_NAME_BYTES, self.0.key_bytes, "key_bytes")
    }

    /// Checks the key of a delete. It may be older than the current `key_bytes`, so it only has to fit into a record.
    pub(super) fn key_to_remove(self, key: &Key, condition: &Condition) -> Result<(), Error> {
        let bytes = key.len() + compared_bytes(Some(condition));
        check("key to remove", bytes, self.0.record_bytes_max(), "segment_bytes")
    }

    /// Checks a value, the value of its condition, and both together.
    pub(super) fn values(self, value: &[u8], condition: Option<&Condition>) -> Result<(), Error> {
        let (written, compared) = (value.len(), compared_bytes(condition));
        check("value", written, self.0.value_bytes, "value_bytes")?;
        check("value to compare with", compared, self.0.value_bytes, "value_bytes")?;
        check(
            "value with one to compare with",
            written + compared,
            self.0.values_bytes_max(),
            "segment_bytes",
        )
    }

    /// Checks the note of an edit. Its limit is no setting.
    pub(super) fn note(self, note: &str) -> Result<(), Error> {
        let refusal = Error::InvalidRequest { reason: "a note can have at most 1,024 bytes" };
        if note.len() > NOTE_BYTES_MAX { Err(refusal) } else { Ok(()) }
    }

    /// Checks a transaction as a whole. Its operations are checked when they are added.
    pub(super) fn transaction(self, command: &Command) -> Result<(), Error> {
        check("transaction", codec::encoded_len(command), self.0.transaction_bytes, "transaction_bytes")
    }

    /// Checks a write of etcd's v3 API. `key_bytes` limits the path of a key.
    pub(super) fn v3_action(self, action: &Action) -> Result<(), Error> {
        let bytes = codec::encoded_len(action);
        if let Action::Txn(txn) = action {
            for write in txn.writes() {
                let Write::Put(put) = write else { continue };
                // The tree refuses a key without a path.
                v3::path_of(&put.key).iter().try_for_each(|path| self.key(path))?;
                put.value.iter().try_for_each(|value| self.values(&value.0, None))?;
            }
            // A put is a transaction, too, and its value may be larger than that limit.
            if txn.compares.len() + txn.writes().count() > 1 {
                check("transaction", bytes, self.0.transaction_bytes, "transaction_bytes")?;
            }
        }
        check("request", bytes, self.0.record_bytes_max(), "segment_bytes")
    }

    /// Checks a command of the HTTP API. Its transactions are checked while they are built.
    #[cfg(feature = "http")]
    pub(super) fn command(self, command: &Command) -> Result<(), Error> {
        if matches!(command, Command::Transaction(_)) { Ok(()) } else { self.operations(command) }
    }

    /// Checks each operation of a command: first the key, then the values.
    #[cfg(feature = "http")]
    pub(super) fn operations(self, command: &Command) -> Result<(), Error> {
        use crate::state::tree::{OperationRef, PutMode};

        if let Command::Signed(signed) = command {
            self.note(signed.signature.note.as_deref().unwrap_or_default())?;
        }
        command.operations().try_for_each(|operation| match operation {
            OperationRef::Put(put) => {
                self.key(&put.key)?;
                let condition = match &put.mode {
                    PutMode::Swap(condition) => Some(condition),
                    _ => None,
                };
                self.values(&put.value.0, condition)
            }
            OperationRef::CreateInOrder(create) => {
                self.key_in_order(&create.directory)?;
                self.values(&create.value.0, None)
            }
            OperationRef::Delete(delete) => self.values(&[], delete.condition.as_ref()),
        })
    }
}

fn compared_bytes(condition: Option<&Condition>) -> usize {
    condition.and_then(|condition| condition.value.as_ref()).map_or(0, |value| value.0.len())
}

fn check(what: &'static str, actual: usize, limit: usize, setting: &'static str) -> Result<(), Error> {
    if actual > limit { Err(Error::TooLarge { what, actual, limit, setting }) } else { Ok(()) }
}
