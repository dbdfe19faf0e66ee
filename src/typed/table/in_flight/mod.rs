//! [`WritesInFlight`]: keeps an insert that has to be sent again from undoing a later write of its entry.
//!
//! The log has no operation that replaces both a file and a directory, and members of 0.10 could not decode a new
//! one. So an insert has to expect a [`Shape`], and fails if it finds another.
//!
//! ```text
//!   start ─► Sent ──────────────────────────────────────────────► Done
//!             ▲  └─► WrongShape ── a later write has been applied ──┘
//!             └──────────┘ no later write is in flight
//! ```
//! An insert expects what the previous insert or removal of its entry leaves, so it is rarely wrong: after an expiry, a
//! failure, or a write from elsewhere. If a later write has then replaced the entry, the insert is *superseded*: it
//! counts as applied just before that write.
//!
//! This module uses no thread, clock or store.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::task::{Poll, Waker};

use foldhash::fast::RandomState;

use crate::base::model::key::Key;
use crate::error::Error;

/// What is at the key of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    Missing,
    File,
    Directory,
}

/// What has become of a write.
#[derive(Debug)]
pub(super) enum WriteOutcome {
    /// The write has taken effect. Only a removal tells whether the entry has existed.
    Applied {
        has_existed: bool,
    },
    /// The insert has changed nothing, because it has found this shape.
    WrongShape(Shape),
    Failed(Error),
}

/// The outcome of an insert that a later write has superseded.
const SUPERSEDED: WriteOutcome = WriteOutcome::Applied { has_existed: false };

/// The inserts and removals of one store that have started, and whose callers have not ended them.
#[derive(Default)]
pub(super) struct WritesInFlight {
    /// The writes of each entry, in the order of their numbers. No queue is empty.
    by_entry: HashMap<Key, EntryWrites, RandomState>,
    last_number: u64,
}

/// What a write learns from the others when it starts.
pub(super) struct StartedWrite {
    pub(super) number: u64,
    /// What the earlier writes will leave, or `None` if the local tree has all of them.
    pub(super) expected: Option<Shape>,
    /// Whether the store has no other write in flight, to any entry.
    pub(super) is_alone: bool,
}

#[derive(Default)]
struct EntryWrites {
    writes: VecDeque<EntryWrite>,
    /// Whether any write has found a wrong shape. Until then, no write waits for another.
    had_wrong_shape: bool,
    /// The number of the newest write that was applied. A mirror can receive results in another order.
    newest_applied: u64,
    /// The writes up to this number have started before the store began to remove the entry in another way.
    last_before_removal: u64,
}

struct EntryWrite {
    number: u64,
    /// The shape of the entry after this write.
    new_shape: Shape,
    /// `None` while the write is with the engine.
    outcome: Option<WriteOutcome>,
    waker: Option<Waker>,
}

impl WritesInFlight {
    /// Adds a write that leaves `new_shape` at `key`. The caller sends it, and finally calls [`WritesInFlight::end`].
    pub(super) fn start(&mut self, key: &Key, new_shape: Shape) -> StartedWrite {
        let is_alone = self.by_entry.is_empty();
        let writes = &mut self.by_entry.entry(key.clone()).or_default().writes;
        let expected = writes.iter().rfind(|write| write.outcome.is_none()).map(|write| write.new_shape);

        self.last_number += 1;
        writes.push_back(EntryWrite { number: self.last_number, new_shape, outcome: None, waker: None });
        StartedWrite { number: self.last_number, expected, is_alone }
    }

    /// Records that the store removes the directory `dir`. Sending an earlier insert again could undo that.
    pub(super) fn note_removal(&mut self, dir: &Key) {
        for (_, entry) in self.by_entry.iter_mut().filter(|(key, _)| key.is_within(dir)) {
            entry.last_before_removal = self.last_number;
        }
    }

    /// Records the engine's response to a write. Returns the tasks to wake.
    pub(super) fn complete(&mut self, key: &Key, number: u64, mut outcome: WriteOutcome) -> Wakers {
        let Some(entry) = self.by_entry.get_mut(key) else { return Wakers::default() };
        match outcome {
            WriteOutcome::Applied { .. } => entry.newest_applied = entry.newest_applied.max(number),
            WriteOutcome::WrongShape(_) if number < entry.newest_applied => outcome = SUPERSEDED,
            WriteOutcome::WrongShape(_) => entry.had_wrong_shape = true,
            WriteOutcome::Failed(_) => {}
        }

        let mut wakers = Wakers::default();
        for earlier in entry.waiting_before(number) {
            if let WriteOutcome::Applied { has_existed } = &mut outcome {
                earlier.outcome = Some(SUPERSEDED);
                // A removal has then removed the entry of that insert.
                *has_existed = true;
            }
            wakers.earlier.extend(earlier.waker.take());
        }

        if let Some(position) = entry.position(number) {
            entry.writes[position].outcome = Some(outcome);
            wakers.own = entry.writes[position].waker.take();
        }
        wakers
    }

    /// Takes the outcome of a write. After [`WriteOutcome::WrongShape`], the caller sends the write again.
    pub(super) fn poll(&mut self, key: &Key, number: u64, waker: &Waker) -> Poll<WriteOutcome> {
        let entry = self.by_entry.get_mut(key).expect("the write has not ended");
        let position = entry.position(number).expect("the write has not ended");

        let would_overtake = matches!(entry.writes[position].outcome, Some(WriteOutcome::WrongShape(_)))
            && entry.writes.range(position + 1..).any(|later| later.outcome.is_none());
        let write = &mut entry.writes[position];
        if !would_overtake && let Some(outcome) = write.outcome.take() {
            let would_undo =
                matches!(outcome, WriteOutcome::WrongShape(_)) && number <= entry.last_before_removal;
            return Poll::Ready(if would_undo { WriteOutcome::Failed(Error::Busy) } else { outcome });
        }
        write.waker = Some(waker.clone());
        Poll::Pending
    }

    /// Forgets a write, whether or not it has completed. Returns the tasks to wake.
    pub(super) fn end(&mut self, key: &Key, number: u64) -> Wakers {
        let mut wakers = Wakers::default();
        let Entry::Occupied(mut occupied) = self.by_entry.entry(key.clone()) else { return wakers };
        let entry = occupied.get_mut();
        wakers.earlier.extend(entry.waiting_before(number).filter_map(|earlier| earlier.waker.take()));
        wakers.own = entry.position(number).and_then(|position| entry.writes.remove(position)?.waker);

        if entry.writes.is_empty() {
            occupied.remove();
        }
        wakers
    }
}

impl EntryWrites {
    fn position(&self, number: u64) -> Option<usize> {
        self.writes.binary_search_by_key(&number, |write| write.number).ok()
    }

    /// Iterates over the inserts before the write `number` that have found a wrong shape.
    fn waiting_before(&mut self, number: u64) -> impl Iterator<Item = &mut EntryWrite> {
        let end = if self.had_wrong_shape { number } else { 0 };
        let earlier = self.writes.iter_mut().take_while(move |write| write.number < end);
        earlier.filter(|write| matches!(write.outcome, Some(WriteOutcome::WrongShape(_))))
    }
}

/// Tasks to wake once the caller has released its lock, because a waker runs the application's code.
#[derive(Default)]
#[must_use]
pub(super) struct Wakers {
    /// The earlier inserts that were waiting for the write.
    earlier: Vec<Waker>,
    /// The caller of the write itself. It is kept apart, so that the usual case needs no allocation.
    own: Option<Waker>,
}

impl Wakers {
    pub(super) fn wake(self) {
        self.earlier.into_iter().chain(self.own).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests;
