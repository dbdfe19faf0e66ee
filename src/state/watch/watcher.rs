//! [`Watcher`]: the hub's side of a watch.

use std::sync::Arc;
use std::task::Waker;

use crossbeam_channel::{Sender, TrySendError};

use super::filter::Filter;
use super::history::History;
use super::waker::WakerHandle;
use crate::base::model::event::{Change, Event};
use crate::base::model::ids::Index;

/// Maximum number of changes that are read from the history while the hub is locked. This is a whole history
/// of the default size. A longer one is read in parts, so that writers do not wait long.
const SCAN_MAX: usize = 1_024;

/// Id of a watcher. It is unique within a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatcherId(pub(super) u64);

/// The hub's side of a watch.
#[derive(Debug)]
pub(super) struct Watcher {
    /// Id of this watcher.
    pub(super) id: WatcherId,
    /// Filter of this watcher.
    pub(super) filter: Filter,
    /// Index of the next change to check. Matching changes before it have been sent, later ones have not.
    pub(super) next: Index,
    /// Whether the channel was full. The catch-up thread then sends the next events instead of the writer.
    pub(super) lagging: bool,
    /// Sender to the subscriber. The watch ends when this sender and its clones are dropped.
    pub(super) sender: Sender<Event>,
    /// Waker of the subscriber, if it is a task.
    pub(super) waker: WakerHandle,
    /// Whether a task has ever polled this watch. Most watches are not polled, and checking the waker for
    /// each event would cost more than all other work for it.
    pub(super) is_polled: bool,
}

/// Result of reading the history for a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The watcher has all changes. The writer can send to it again.
    Live,
    /// The watcher's channel is full.
    Full,
    /// The history has more changes to read.
    More,
    /// The channel has space, but the history no longer contains the changes from `next` to before
    /// `kept_from`.
    Missed { next: Index, kept_from: Index },
}

impl Watcher {
    /// Sends a matching `change`, unless it was sent before or the watcher is lagging. Returns false if the
    /// channel is full: the watcher is then lagging, and `next` is this change. Adds the waker to call to
    /// `wakers`.
    pub(super) fn offer(&mut self, change: &Arc<Change>, wakers: &mut Vec<Waker>) -> bool {
        if self.lagging || change.index() < self.next {
            return true;
        }
        self.next = change.index();
        self.lagging = !self.send(Event::Change(Arc::clone(change)), wakers);
        !self.lagging
    }

    /// Sends changes from the history, starting with `next`, until the channel is full.
    pub(super) fn advance(&mut self, history: &History, wakers: &mut Vec<Waker>) -> Progress {
        let progress = self.read(history, wakers);
        self.lagging = progress != Progress::Live;
        progress
    }

    fn read(&mut self, history: &History, wakers: &mut Vec<Waker>) -> Progress {
        let (next, kept_from) = (self.next, history.first_index());
        if next < kept_from {
            return if self.sender.is_full() { Progress::Full } else { Progress::Missed { next, kept_from } };
        }
        let mut scanned = 0;
        for change in history.from(self.next).take(SCAN_MAX) {
            scanned += 1;
            self.next = change.index();
            if self.filter.matches(change) && !self.send(Event::Change(Arc::clone(change)), wakers) {
                return Progress::Full;
            }
            self.next = change.index().next();
        }
        if scanned == SCAN_MAX && self.next <= history.last_index() {
            return Progress::More;
        }
        // The history has no further change: the rest were renewals.
        self.next = self.next.max(history.last_index().next());
        Progress::Live
    }

    /// Sends `event` and sets `next` to the index after it. Returns false if the channel is full.
    pub(super) fn send(&mut self, event: Event, wakers: &mut Vec<Waker>) -> bool {
        let next = event.index().next();
        match self.sender.try_send(event) {
            Err(TrySendError::Full(_)) => false,
            // The subscriber is dropping the watch, so the event is discarded.
            Ok(()) | Err(TrySendError::Disconnected(_)) => {
                self.next = next;
                if self.is_polled {
                    wakers.extend(self.waker.take());
                }
                true
            }
        }
    }
}
