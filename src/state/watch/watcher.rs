//! [`Watcher`]: the hub's side of a watch.

use std::hint::black_box;
use std::sync::Arc;
use std::task::Waker;

use crossbeam_channel::{Sender, TrySendError};
use parking_lot::Mutex;

use super::filter::Filter;
use super::history::History;
use crate::base::model::event::{Change, Event};
use crate::base::model::ids::Index;

/// Maximum number of changes that are read from the history without releasing the hub's lock. A history of
/// the default size is read in one go, and a longer one in parts, so that writers do not wait long.
const SCANNED_CHANGES_MAX: usize = 1_024;

/// Id of a watcher. It is unique within a hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WatcherId(pub(super) u64);

/// The sending end of a watch, which the hub owns. It tracks which changes the subscriber has been sent.
#[derive(Debug)]
pub(super) struct Watcher {
    /// Id of this watcher.
    pub(super) id: WatcherId,
    /// Decides which changes this watcher receives.
    pub(super) filter: Filter,
    /// Index of the next change to check. Matching changes before it have been sent, later ones have not.
    pub(super) next: Index,
    /// Whether the watcher has fallen behind, usually because its channel was full. The writer then skips it,
    /// and the catch-up thread sends its events from the history.
    pub(super) lagging: bool,
    /// Sender to the subscriber. The watch ends when this sender and its clones are dropped.
    pub(super) sender: Sender<Event>,
    /// Wakes the subscriber, if the subscriber is an async task.
    pub(super) waker: WakerHandle,
    /// Whether an async task has ever polled this watch. If not, sending skips the waker. Most watches are
    /// never polled, and checking the waker would cost more than the rest of sending an event.
    pub(super) is_polled: bool,
}

/// How far a watcher got in catching up from the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CatchUpProgress {
    /// The watcher has caught up, so the writer can send to it directly again.
    Live,
    /// The watcher's channel is full.
    Full,
    /// Reading stopped after [`SCANNED_CHANGES_MAX`] changes, and more remain.
    More,
    /// The history has already dropped the changes `next..kept_from`. The watcher needs a `Resync`, and its
    /// channel has space for one.
    Missed { next: Index, kept_from: Index },
}

impl Watcher {
    /// Loads the state of the channel into the CPU cache, so that sending to it soon afterwards is faster.
    #[inline]
    pub(super) fn prefetch(&self) {
        black_box(self.sender.is_full());
    }

    /// Sends a newly published `change` that matches the filter, unless the watcher is lagging or already
    /// past it. If a task waits for the event, adds its waker to `wakers`.
    ///
    /// `index` is the index of the change. The caller reads it once for all watchers, because the pointer
    /// that leads to the index shares a cache line with the change's reference count, which each send
    /// increments.
    ///
    /// Returns false only if this call finds the channel full. The watcher is then marked as lagging, and
    /// will resume at this change.
    #[inline]
    pub(super) fn offer(&mut self, change: &Arc<Change>, index: Index, wakers: &mut Vec<Waker>) -> bool {
        if self.lagging || index < self.next {
            return true;
        }
        if self.send(Event::Change(Arc::clone(change)), index, wakers) {
            return true;
        }
        self.next = index;
        self.lagging = true;
        false
    }

    /// Sends changes from the history, starting with `next`, until the channel is full.
    pub(super) fn advance(&mut self, history: &History, wakers: &mut Vec<Waker>) -> CatchUpProgress {
        let progress = self.read(history, wakers);
        self.lagging = progress != CatchUpProgress::Live;
        progress
    }

    fn read(&mut self, history: &History, wakers: &mut Vec<Waker>) -> CatchUpProgress {
        let next = self.next;
        let kept_from = history.first_index();
        if next < kept_from {
            return if self.sender.is_full() {
                CatchUpProgress::Full
            } else {
                CatchUpProgress::Missed { next, kept_from }
            };
        }

        let mut scanned = 0;
        for change in history.from(self.next).take(SCANNED_CHANGES_MAX) {
            scanned += 1;
            let index = change.index();
            self.next = index;
            if self.filter.matches(change) && !self.send(Event::Change(Arc::clone(change)), index, wakers) {
                return CatchUpProgress::Full;
            }
            self.next = index.next();
        }
        if scanned == SCANNED_CHANGES_MAX && self.next <= history.last_index() {
            return CatchUpProgress::More;
        }

        // Move past the end of the history. Any remaining indexes belong to changes that it does not store,
        // such as TTL renewals.
        self.next = self.next.max(history.last_index().next());
        CatchUpProgress::Live
    }

    /// Sends `event`, whose index is `index`, and moves `next` past it. Returns false if the channel is full.
    #[inline]
    pub(super) fn send(&mut self, event: Event, index: Index, wakers: &mut Vec<Waker>) -> bool {
        match self.sender.try_send(event) {
            Err(TrySendError::Full(_)) => false,
            // The subscriber is dropping the watch, so the event is discarded.
            Ok(()) | Err(TrySendError::Disconnected(_)) => {
                self.next = index.next();
                if self.is_polled {
                    wakers.extend(self.waker.take());
                }
                true
            }
        }
    }
}

/// Waker of the task that waits for the next event of a watch. The channel itself wakes only threads.
#[derive(Debug, Default)]
pub(super) struct WatchWaker(Mutex<WakerState>);

#[derive(Debug, Default)]
struct WakerState {
    waker: Option<Waker>,
    /// The hub has removed the watcher: no more events will come.
    ended: bool,
}

impl WatchWaker {
    /// Stores `waker`, so that the next event wakes it. Returns true if the watch has ended, in which case
    /// all its remaining events are already in the channel.
    pub(super) fn listen(&self, waker: &Waker) -> bool {
        let mut state = self.0.lock();
        if !state.waker.as_ref().is_some_and(|known| known.will_wake(waker)) {
            state.waker = Some(waker.clone());
        }
        state.ended
    }
}

/// The hub's handle of a [`WatchWaker`]. Dropping it tells the task that the watch has ended.
#[derive(Debug)]
pub(super) struct WakerHandle(Arc<WatchWaker>);

impl WakerHandle {
    pub(super) fn new() -> (Self, Arc<WatchWaker>) {
        let waker = Arc::new(WatchWaker::default());
        (Self(Arc::clone(&waker)), waker)
    }

    /// Takes the waker after an event was sent. The caller must wake it without holding the hub's lock.
    fn take(&self) -> Option<Waker> {
        self.0.0.lock().waker.take()
    }
}

impl Drop for WakerHandle {
    fn drop(&mut self) {
        let mut state = self.0.0.lock();
        state.ended = true;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}
