//! The hub: gets each change from the writer and delivers it to the watchers.

use std::sync::Arc;
use std::task::Waker;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use parking_lot::Mutex;

use super::filter::Filter;
use super::history::{self, History};
use super::stream::{Registration, Watch};
use super::waker::WakerHandle;
use super::watcher::{Progress, Watcher, WatcherId};
use super::watcher_index::WatcherIndex;
use crate::base::model::event::{Change, Effect, Event};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Default capacity of a watch's channel in events.
pub(crate) const WATCH_CAPACITY_DEFAULT: usize = 128;

/// Parameters of a new watch.
#[derive(Clone, Debug)]
pub(crate) struct WatchRequest {
    /// Key to watch. It need not exist.
    pub(crate) key: Key,
    /// Whether changes below the key match.
    pub(crate) recursive: bool,
    /// Whether changes below the key match even if a part of their path below it is hidden.
    pub(crate) hidden: bool,
    /// Index of the first change to deliver; `None` for changes from now on.
    pub(crate) since: Option<Index>,
    /// Capacity of the channel in events. A watcher with a full channel is lagging. The minimum is 1.
    pub(crate) capacity: usize,
}

impl WatchRequest {
    /// Creates a request for changes of `key` itself, from now on.
    pub(crate) fn new(key: Key) -> Self {
        Self { key, recursive: false, hidden: false, since: None, capacity: WATCH_CAPACITY_DEFAULT }
    }
}

/// Tells the owner of a hub whether to start the catch-up thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum CatchUp {
    /// Nothing to do.
    Served,
    /// Start a thread that runs [`Hub::run_catch_up`]: the first watcher is lagging. Returned once for each
    /// hub, and again after [`Hub::catch_up_not_started`].
    Start,
}

/// Statistics of a store's watches, from [`Status`](crate::Status).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct WatchStats {
    /// Number of watches.
    pub watchers: usize,
    /// Number of watches whose subscriber is behind: the channel was full, or past changes are still to be
    /// delivered.
    pub lagging: usize,
    /// Number of [`Resync`](crate::Resync) events sent so far.
    pub resyncs: u64,
}

/// Changes of the history that can be undone.
pub(crate) struct Recorded {
    /// Index of the oldest change in the history. If it is empty, the index after `last`.
    pub(crate) first: Index,
    /// Index of the newest change.
    pub(crate) last: Index,
    /// Requested changes, oldest first.
    pub(crate) changes: Vec<Effect>,
}

/// Range of the history.
#[cfg(feature = "http")]
#[derive(Clone, Debug)]
pub(crate) struct Past {
    /// Index of the oldest change in the history. If it is empty, the index after `last`.
    pub(crate) first: Index,
    /// Index of the newest change.
    pub(crate) last: Index,
    /// Requested changes, oldest first.
    pub(crate) changes: Vec<Arc<Change>>,
}

/// Delivers changes to watchers. See the [module](super) for an overview.
#[derive(Debug)]
pub(crate) struct Hub {
    pub(super) state: Mutex<State>,
}

/// State of a hub.
///
/// Invariants: a live watcher has been sent all matching changes up to `history.last_index()`. For each
/// lagging watcher, the catch-up thread has got a message, or the message is in its channel.
#[derive(Debug)]
pub(super) struct State {
    /// Last changes. Nothing with a higher index has been sent, except in a resync.
    pub(super) history: History,
    /// All watchers, live and lagging.
    pub(super) watchers: WatcherIndex,
    /// Number of lagging watchers.
    pub(super) lagging: usize,
    /// Number of resyncs sent.
    pub(super) resyncs: u64,
    /// Id of the next watcher.
    next_id: WatcherId,
    /// Channel to the catch-up thread. `None` after the hub is closed; the thread detects that by the closed
    /// channel.
    to_catch_up: Option<Sender<CatchUpEvent>>,
    /// Receiver of that channel, until the catch-up thread takes it.
    pub(super) messages: Option<Receiver<CatchUpEvent>>,
    /// Whether the owner was asked to start the catch-up thread.
    start_requested: bool,
}

/// Message to the catch-up thread. Messages are sent under the hub's lock, so those about one watcher are in
/// order.
#[derive(Debug)]
pub(super) enum CatchUpEvent {
    /// A watcher is now lagging.
    Lagging(SlowWatcher),
    /// A lagging watcher was removed.
    Gone(WatcherId),
}

/// Lagging watcher, as the catch-up thread knows it.
#[derive(Debug)]
pub(super) struct SlowWatcher {
    /// Id of the watcher.
    pub(super) id: WatcherId,
    /// Filter of the watcher. Its key is needed to find the watcher.
    pub(super) filter: Filter,
    /// Sender to wait on until the channel has space.
    pub(super) sender: Sender<Event>,
}

impl Hub {
    /// Creates a hub without watchers. The next change follows the last one of `history`.
    pub(crate) fn new(history: History) -> Arc<Self> {
        let (to_catch_up, messages) = unbounded();
        Arc::new(Self {
            state: Mutex::new(State {
                history,
                watchers: WatcherIndex::default(),
                lagging: 0,
                resyncs: 0,
                next_id: WatcherId(0),
                to_catch_up: Some(to_catch_up),
                messages: Some(messages),
                start_requested: false,
            }),
        })
    }

    /// Adds the next change to the history and sends it to all matching watchers. Never waits for a
    /// subscriber.
    ///
    /// The tree must have applied the change already. If the change deleted a directory, `removed` is this
    /// directory with everything below it.
    ///
    /// # Panics
    ///
    /// If the index of `change` is not the next one.
    pub(crate) fn publish(&self, change: &Arc<Change>, removed: Option<&Node>) -> CatchUp {
        let removed_bytes = removed.map(history::size_of);
        let mut state = self.state.lock();
        state.history.push(Arc::clone(change));
        if let (Some(node), Some(bytes)) = (removed, removed_bytes) {
            state.history.add_removed(node.clone(), bytes);
        }
        let mut wakers = Vec::new();
        let State { watchers, lagging, to_catch_up, .. } = &mut *state;
        watchers.visit(change, removed, |watcher| {
            if !watcher.offer(change, &mut wakers) {
                *lagging += 1;
                hand_to_catch_up(watcher, to_catch_up);
            }
        });
        let catch_up = state.check_catch_up();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        catch_up
    }

    /// Starts a watch. No change is missed or delivered twice, even if changes are published at the same
    /// time.
    ///
    /// If the hub is closed, the watch ends at once.
    pub(crate) fn watch(self: &Arc<Self>, request: WatchRequest) -> (Watch, CatchUp) {
        let WatchRequest { key, recursive, hidden, since, capacity } = request;
        let filter = Filter { key, recursive, hidden };
        let (sender, receiver) = bounded(capacity.max(1));
        let (handle, waker) = WakerHandle::new();

        let mut state = self.state.lock();
        let id = state.next_id;
        if state.to_catch_up.is_some() {
            state.next_id = WatcherId(id.0 + 1);
            // No change has index 0. So a history that starts with index 1 contains all changes that a watch
            // from index 0 needs.
            let next = since.map_or(state.history.last_index().next(), |index| index.max(Index::new(1)));
            let filter = filter.clone();
            let (lagging, is_polled) = (false, false);
            state.register(Watcher { id, filter, next, lagging, sender, waker: handle, is_polled });
        }
        let catch_up = state.check_catch_up();
        drop(state);
        (Watch::new(Registration::new(self, id, filter), receiver, waker), catch_up)
    }

    /// Replaces the history after the tree was replaced, by a snapshot from a peer or by a restored backup.
    /// The tree must have been replaced already.
    ///
    /// Watchers get the changes of the new history that they have not seen. If it does not reach back far
    /// enough, they get a [`Resync`](Event::Resync).
    ///
    /// # Panics
    ///
    /// If the index would go back.
    pub(crate) fn replace_history(&self, history: History) -> CatchUp {
        let mut state = self.state.lock();
        let unseen = state.history.last_index().next();
        assert!(history.last_index().next() >= unseen, "the tree's index never goes back");
        state.history = history;
        let State { history, watchers, lagging, to_catch_up, .. } = &mut *state;
        watchers.visit_all(|watcher| {
            if !watcher.lagging && watcher.next.max(unseen) <= history.last_index() {
                watcher.next = watcher.next.max(unseen);
                watcher.lagging = true;
                *lagging += 1;
                hand_to_catch_up(watcher, to_catch_up);
            }
        });
        state.check_catch_up()
    }

    /// Records that the next change has the index after `last`, and ends the history: see
    /// [`Command::AdvanceIndex`](crate::state::tree::Command::AdvanceIndex).
    ///
    /// Live watchers have missed nothing. But a watcher that waits for a skipped index comes from another
    /// store, and gets a [`Resync`](Event::Resync).
    pub(crate) fn skip_to(&self, last: Index) -> CatchUp {
        let mut state = self.state.lock();
        let unseen = state.history.last_index().next();
        state.history.skip_to(last);
        let State { watchers, lagging, to_catch_up, .. } = &mut *state;
        watchers.visit_all(|watcher| {
            if !watcher.lagging && watcher.next > unseen && watcher.next <= last {
                watcher.lagging = true;
                *lagging += 1;
                hand_to_catch_up(watcher, to_catch_up);
            }
        });
        state.check_catch_up()
    }

    /// Records that the indexes up to `last` have no change for this hub: see [`History::pass_to`]. No watcher misses
    /// anything.
    #[cfg(feature = "connect")]
    pub(crate) fn pass_to(&self, last: Index) {
        self.state.lock().history.pass_to(last);
    }

    /// Records that the catch-up thread could not be started. The next call that needs it returns
    /// [`CatchUp::Start`] again.
    pub(crate) fn catch_up_not_started(&self) {
        self.state.lock().start_requested = false;
    }

    /// Ends all watches, after the events in their channels, and the catch-up thread. Later watches end at
    /// once.
    ///
    /// The owner must call this when it is dropped, because the catch-up thread holds a reference to the hub.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        let watchers = std::mem::take(&mut state.watchers);
        let channel = (state.to_catch_up.take(), state.messages.take());
        state.lagging = 0;
        // Waking thousands of subscribers takes time, so the lock is released first.
        drop(state);
        drop((watchers, channel));
    }

    /// Returns the changes in the history, oldest first, for a snapshot. This copies one pointer for each
    /// change.
    pub(crate) fn history(&self) -> Vec<Arc<Change>> {
        self.state.lock().history.to_vec()
    }

    /// Returns up to `count` changes from `index` on, oldest first.
    #[cfg(feature = "http")]
    pub(crate) fn past(&self, index: Index, count: usize) -> Past {
        let state = self.state.lock();
        let changes = state.history.from(index).take(count).cloned().collect();
        Past { first: state.history.first_index(), last: state.history.last_index(), changes }
    }

    /// Returns the newest change of the history whose index is at most `index`, if there is one.
    #[cfg(feature = "http")]
    pub(crate) fn newest_until(&self, index: Index) -> Past {
        let history = &self.state.lock().history;
        let changes = history.newest_until(index).cloned().into_iter().collect();
        Past { first: history.first_index(), last: history.last_index(), changes }
    }

    /// Returns the changes of the history from `index` on.
    pub(crate) fn recorded(&self, index: Index) -> Recorded {
        let state = self.state.lock();
        let (first, last) = (state.history.first_index(), state.history.last_index());
        Recorded { first, last, changes: state.history.recorded(index) }
    }

    /// Returns the statistics.
    pub(crate) fn stats(&self) -> WatchStats {
        let state = self.state.lock();
        WatchStats { watchers: state.watchers.len(), lagging: state.lagging, resyncs: state.resyncs }
    }

    /// Marks a watcher as polled by a task. Later events wake this task.
    pub(super) fn poll(&self, id: WatcherId, filter: &Filter) {
        if let Some(watcher) = self.state.lock().watchers.get_mut(id, filter) {
            watcher.is_polled = true;
        }
    }

    /// Returns the index up to which a watcher has been sent all its events. `None` if the watcher is gone.
    #[cfg(feature = "http")]
    pub(super) fn position(&self, id: WatcherId, filter: &Filter) -> Option<Index> {
        let mut state = self.state.lock();
        let last = state.history.last_index();
        let watcher = state.watchers.get_mut(id, filter)?;
        let checked = Index::new(watcher.next.get() - 1);
        Some(if watcher.lagging { checked } else { checked.max(last) })
    }

    /// Removes a watcher, which ends its stream.
    pub(super) fn unregister(&self, id: WatcherId, filter: &Filter) {
        let mut state = self.state.lock();
        let watcher = state.watchers.remove(id, filter);
        if watcher.as_ref().is_some_and(|watcher| watcher.lagging) {
            state.lagging -= 1;
            // The catch-up thread waits for space in the watcher's channel and would not notice the removal.
            send(&state.to_catch_up, CatchUpEvent::Gone(id));
        }
        drop(state);
        drop(watcher);
    }
}

impl State {
    /// Adds a watcher, after sending it the past changes that it requests and that fit its channel.
    fn register(&mut self, mut watcher: Watcher) {
        // No task can wait for this watch yet, so there is nothing to wake.
        if watcher.advance(&self.history, &mut Vec::new()) != Progress::Live {
            self.lagging += 1;
            hand_to_catch_up(&watcher, &self.to_catch_up);
        }
        self.watchers.insert(watcher);
    }

    /// Returns whether the owner should start the catch-up thread now.
    fn check_catch_up(&mut self) -> CatchUp {
        if self.lagging == 0 || self.start_requested {
            return CatchUp::Served;
        }
        self.start_requested = true;
        CatchUp::Start
    }
}

/// Passes `watcher`, which is now lagging, to the catch-up thread.
fn hand_to_catch_up(watcher: &Watcher, to_catch_up: &Option<Sender<CatchUpEvent>>) {
    let Watcher { id, filter, sender, .. } = watcher;
    let waiting = SlowWatcher { id: *id, filter: filter.clone(), sender: sender.clone() };
    send(to_catch_up, CatchUpEvent::Lagging(waiting));
}

fn send(to_catch_up: &Option<Sender<CatchUpEvent>>, message: CatchUpEvent) {
    if let Some(to_catch_up) = to_catch_up {
        // If the catch-up thread has ended, the hub is closed.
        let _ = to_catch_up.send(message);
    }
}
