//! [`Insert`]: writes an entry, whatever is at its key.

use super::replacement::{Expiry, Replacement, add_marks};
use crate::base::model::key::Key;
use crate::error::Error;
use crate::state::tree::{Purpose, Role, newest_and_count};
use crate::store::{Store, Transaction};
use crate::typed::convert::content::Content;

pub(super) struct Insert {
    pub(super) store: Store,
    pub(super) key: Key,
    pub(super) content: Content,
    /// See [`secret_marks`](super::secret_marks).
    pub(super) marks: Vec<Key>,
    pub(super) expiry: Expiry,
    pub(super) role: Role,
}

impl Insert {
    pub(super) async fn send(self) -> Result<(), Error> {
        let engine = self.store.engine();
        let command = self.transaction()?.into_command()?;
        let error = match engine.submit(command).await {
            Err(error) if matches!(&error, Error::NotAFile { key, .. } | Error::NotADirectory { key, .. } if *key == self.key) => {
                error
            }
            result => return result,
        };

        // While a member of 0.11 is left, the command has to expect a file or a directory, and has found the other. The local
        // tree shows that node now. The second attempt must not undo a later write.
        let view = self.store.view();
        if !view.get(&self.key).is_ok_and(|node| Some(newest_and_count(&node).0) <= error.index()) {
            return Err(error);
        }
        let command = self.transaction()?.check_key_unchanged(&self.key, &view).into_command()?;
        drop(view);
        engine.submit(command).await
    }

    fn transaction(&self) -> Result<Transaction<'_>, Error> {
        let Self { store, key, content, marks, expiry, role } = self;
        let marks = add_marks(store.txn().purpose(Purpose::Entries), marks);
        Replacement { key, content, expiry: *expiry, role: *role }.add_to(marks, true)
    }
}
