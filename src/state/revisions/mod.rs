//! History of etcd's v3 API: the events of the last revisions, and the cursors that follow them.
//!
//! ```text
//!                                   ┌──────────── Revisions, one lock ────────────┐
//!   effects ─► net_events ─► record ┼─► RevisionLog    │ first │ … │ last │ ◄─────┼─ read ─ Cursor
//!                                   │        │ keys                               │           ▲
//!                                   │        ▼                                    │           │
//!                                   │   ParkedCursors  by prefix ─────────────────┼── wake ───┘
//!                                   └─────────────────────────────────────────────┘
//! ```
//! The writer sends nothing: a cursor reads the log, at the pace of its client. At the end of the log, the cursor is
//! *parked*. The next revision with a key in its range wakes it, and tells it where to continue. So a write costs
//! nothing for a cursor of other keys, or for one that is behind.
//!
//! The log shares its nodes with the history of [`watch`](crate::state::watch), but has its own length: clients of v3 expect
//! to go back much further. It is empty until v3 is enabled.
//!
//! Invariants, all under the lock:
//!
//! - **Whole revisions.** A revision is added, read and dropped as a whole.
//! - **No gap.** No revision since a cursor was parked has a key in its range. So a parked cursor needs none of them,
//!   and outlives them.
//! - **The log may be behind.** The tree applies a command before the log gets it, and the caller gets its result
//!   afterwards. The locks of the tree and the log are never held together.

mod cursor;
mod event;
mod image;
mod log;
mod parked;

use std::collections::BTreeMap;
use std::task::Waker;

use parking_lot::Mutex;

pub use cursor::Cursor;
pub use event::{KeyEvent, RevisionEvents};
pub(crate) use image::{decode_revisions, revision_items};
pub use log::{BATCH_BYTES_MAX, RevisionLog};

use crate::base::model::event::Effect;
use crate::base::node::Node;
use crate::state::tree::v3::{KeyRange, Revision};
use parked::ParkedCursors;

/// Reason why revisions cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryError {
    /// The revision is too old.
    Compacted {
        /// Oldest revision that can be served.
        floor: Revision,
    },
    /// The tree has not reached the revision.
    Future,
    /// The store is closed.
    Closed,
}

/// The log of revisions with its cursors, shared between threads.
#[derive(Debug, Default)]
pub struct Revisions(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    log: RevisionLog,
    parked: ParkedCursors,
    is_closed: bool,
}

impl Revisions {
    /// Adds the revisions in `effects`, after which the tree is at `revision`, and wakes the cursors that they concern.
    pub fn record(&self, effects: &[Effect], revision: Revision) {
        let (mut wakers, mut recorded) = (Vec::new(), 0);
        for revision in event::revisions(effects) {
            let State { log, parked, .. } = &mut *self.0.lock();
            parked.unpark_matching(&revision, &mut wakers);
            // An earlier command of the same batch may have enabled v3.
            log.advance_to(revision.number - 1);
            recorded = revision.number;
            log.push(revision);
        }
        if recorded != revision {
            self.0.lock().log.advance_to(revision);
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Replaces the log, after the tree was replaced. Cursors continue in the new log, if it reaches back far enough.
    pub fn replace(&self, log: RevisionLog) {
        let mut state = self.0.lock();
        let replaced = std::mem::replace(&mut state.log, log);
        let wakers = state.parked.unpark_all(replaced.last() + 1);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Ends all cursors, also later ones.
    pub fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let next = state.log.last() + 1;
        let wakers = state.parked.unpark_all(next);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Oldest revision in the log.
    pub fn first(&self) -> Revision {
        self.0.lock().log.first()
    }

    /// Newest revision in the log.
    pub fn last(&self) -> Revision {
        self.0.lock().log.last()
    }

    /// Returns all revisions, oldest first, for a snapshot. This copies one pointer for each.
    pub fn to_vec(&self) -> Vec<RevisionEvents> {
        self.0.lock().log.from(0).cloned().collect()
    }

    /// Returns each key in `range` that has changed after the revision `at` and up to `until`, with its file at `at`.
    /// The log must have reached `until`.
    ///
    /// # Errors
    ///
    /// [`HistoryError::Compacted`] if the log lacks one of these revisions.
    pub fn undo(
        &self,
        range: &KeyRange,
        at: Revision,
        until: Revision,
    ) -> Result<BTreeMap<Vec<u8>, Option<Node>>, HistoryError> {
        let (mut files, mut next) = (BTreeMap::new(), at + 1);
        while next <= until {
            let batch = self.0.lock().log.batch(next, until)?;
            next = batch.last().ok_or(HistoryError::Future)?.number + 1;
            for event in batch.iter().flat_map(|revision| revision.events_in(range)) {
                files.entry(event.key().into_owned()).or_insert_with(|| event.previous.clone());
            }
        }
        Ok(files)
    }
}
