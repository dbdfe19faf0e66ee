//! The history behind etcd's v3 API, which serves its watches and its reads of earlier revisions.
//!
//! A *revision* is v3's change counter: each command that changes v3 keys raises it by one, and produces one
//! event per changed key. [`RevisionLog`] keeps the events of the recent revisions in memory, and each watch
//! is a [`Cursor`] in that log. Start reading at [`Revisions::record`] and [`Cursor::read`]. Reads of earlier
//! revisions begin at [`KeysAt`].
//!
//! ```text
//!                                   ┌──────────── Revisions, one lock ────────────┐
//!   effects ─► net_events ─► record ┼─► RevisionLog    │ first │ … │ last │ ◄─────┼─ read ─ Cursor
//!                                   │        │ keys                               │           ▲
//!                                   │        ▼                                    │           │
//!                                   │   ParkedCursors  by prefix ─────────────────┼── wake ───┘
//!                                   └─────────────────────────────────────────────┘
//! ```
//! The writer does not push events to watches. Each cursor reads the log at the pace of its client. When it
//! reaches the end, it is *parked*: it sleeps until a revision changes a key in its range, and then continues
//! at that revision. A write therefore does no work for cursors that watch other keys or are still behind.
//!
//! The log shares its nodes with the history in [`watch`](crate::state::watch), but has its own length limit,
//! because v3 clients expect to go back much further. It is empty until v3 is enabled.
//!
//! These invariants hold under the lock:
//!
//! - **Whole revisions.** A revision is added, read and dropped as a whole.
//! - **No gap.** While a cursor is parked, none of the new revisions changes a key in its range. So it misses
//!   nothing if the log drops these revisions.
//! - **The log may be behind the tree.** A command is first applied to the tree, then added to the log, and
//!   only then acknowledged. The locks of the tree and the log are never held together.

mod cursor;
mod event;
mod keys_at;
mod log;

use std::task::Waker;

use parking_lot::Mutex;

pub use cursor::{BatchId, Cursor, EventBatch};
pub use event::{KeyEvent, RevisionEvents};
pub(crate) use event::{decode_revisions, revision_items};
pub use keys_at::KeysAt;
pub use log::{BATCH_BYTES_MAX, RevisionLog};

use crate::base::model::event::Effect;
use crate::state::tree::v3::Revision;
use cursor::ParkedCursors;
use keys_at::KeyIndex;

/// Reason why revisions cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryError {
    /// The requested revision is so old that it has been dropped from the history.
    Compacted {
        /// Oldest revision that can be served.
        floor: Revision,
    },
    /// The requested revision does not exist yet.
    Future,
    /// The store is closed.
    Closed,
}

/// The log of revisions with its cursors, shared between threads.
#[derive(Debug, Default)]
pub struct Revisions {
    state: Mutex<RevisionsState>,
    /// Used only by reads of earlier revisions, which lock it before `state`.
    index: Mutex<KeyIndex>,
}

#[derive(Debug, Default)]
struct RevisionsState {
    log: RevisionLog,
    parked: ParkedCursors,
    is_closed: bool,
}

impl Revisions {
    /// Adds the v3 events in `effects` to the log, and wakes the cursors that wait for the changed keys.
    /// `revision` is the tree's revision after these effects.
    pub fn record(&self, effects: &[Effect], revision: Revision) {
        let mut wakers = Vec::new();
        let mut recorded = 0;
        for revision in event::revisions(effects) {
            let RevisionsState { log, parked, .. } = &mut *self.state.lock();
            parked.unpark_matching(&revision, &mut wakers);
            // An earlier command of the same batch may have enabled v3, which creates a revision without
            // events. Add that revision first.
            log.advance_to(revision.number - 1);
            recorded = revision.number;
            log.push(revision);
        }

        if recorded != revision {
            self.state.lock().log.advance_to(revision);
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Replaces the log, after the tree was replaced. Cursors continue in the new log, if it reaches back far
    /// enough.
    pub fn replace(&self, log: RevisionLog) {
        let mut state = self.state.lock();
        let replaced = state.log.replace(log);
        let wakers = state.parked.unpark_all(replaced.last() + 1);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Closes the log, so that all existing and future cursors fail with [`HistoryError::Closed`].
    pub fn close(&self) {
        let mut state = self.state.lock();
        state.is_closed = true;
        let next = state.log.last() + 1;
        let wakers = state.parked.unpark_all(next);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Oldest revision in the log.
    pub fn first(&self) -> Revision {
        self.state.lock().log.first()
    }

    /// Newest revision in the log.
    pub fn last(&self) -> Revision {
        self.state.lock().log.last()
    }

    /// Returns the approximate memory of the revisions.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().log.weight()
    }

    /// Returns all revisions, oldest first, for a snapshot. This copies one pointer for each.
    pub fn to_vec(&self) -> Vec<RevisionEvents> {
        self.state.lock().log.from(0).cloned().collect()
    }
}
