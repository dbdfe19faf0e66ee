//! Turns a [`FirstValuesPlan`] into a transaction.

use super::plan::{FirstValuesPlan, without};
use super::record::{FieldRecord, RECORD_NAME};
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::error::Error;
use crate::settings::convert::content;
use crate::settings::edit::write::{Changes, Depends};
use crate::settings::live::directory;
use crate::store::{Store, Transaction, View};

impl FirstValuesPlan {
    /// Returns the transaction that writes the values and the record, or `None` if the store has them
    /// already. The transaction fails if anyone else has changed the directory since `view`, on which the
    /// plan must be based.
    pub(crate) fn transaction<'a>(
        &self,
        store: &'a Store,
        dir: &Key,
        view: &View,
    ) -> Result<Option<Transaction<'a>>, Error> {
        let stored = directory::find(view.root(), dir);
        if self.written().is_empty() && !self.changes_record(&stored) {
            return Ok(None);
        }

        let changes =
            Changes::new(store, dir, view.root(), &without(&self.content, &self.in_memory, &stored))?;
        let transaction = if changes.is_empty() {
            // Other writers in a busy directory must not hold up a start that only updates the record.
            store.txn().check(dir).exists()
        } else {
            changes.add_to(store.txn(), dir, view, Depends::OnAllKeys)
        };
        self.add_record_to(transaction, &stored).map(Some)
    }

    /// Adds the write of the record to `transaction`, unless the directory `stored` has that record already.
    pub(crate) fn add_record_to<'a>(
        &self,
        transaction: Transaction<'a>,
        stored: &Node,
    ) -> Result<Transaction<'a>, Error> {
        if !self.changes_record(stored) {
            return Ok(transaction);
        }
        let key = content::below(stored.key(), RECORD_NAME)?;
        let modified = stored.child(RECORD_NAME).map(Node::modified).unwrap_or_default();
        Ok(transaction.check(&key).at(modified).set(&key, self.record.encode()))
    }

    /// Whether the record has to be written. Settings that are a single value have no directory to hold a
    /// record.
    fn changes_record(&self, stored: &Node) -> bool {
        self.content.children().is_some() && FieldRecord::read(stored).as_ref() != Some(&self.record)
    }
}
