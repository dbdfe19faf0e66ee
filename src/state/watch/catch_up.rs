//! Catch-up: sends events to watchers whose channels were full, so that writers do not wait for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use crossbeam_channel::{Receiver, Select, TryRecvError};

use super::hub::{CatchUpEvent, Hub, SlowWatcher, State};
use super::watcher::{Progress, WatcherId};
use crate::base::model::event::{Event, Resync};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Reads the node at a key, with everything below it, and the tree's index.
pub(crate) type Content<'a> = &'a dyn Fn(&Key) -> (Index, Option<Node>);

/// Lagging watchers of a hub, as the catch-up thread knows them.
#[derive(Debug)]
pub(crate) struct SlowWatchers {
    messages: Receiver<CatchUpEvent>,
    waiting: BTreeMap<WatcherId, SlowWatcher>,
}

impl Hub {
    /// Serves all lagging watchers until the hub is closed. Returns at once if the hub is closed, or if
    /// another thread does this already.
    ///
    /// `content` reads the tree. It takes the tree's lock, not the hub's, and never returns a state older
    /// than the last published change.
    pub(crate) fn run_catch_up(&self, content: Content<'_>) {
        let Some(mut slow) = self.slow_watchers() else { return };
        loop {
            slow.wait();
            if !slow.serve_all(self, content) {
                return;
            }
        }
    }

    /// Returns the lagging watchers, for an owner that serves them without a thread of its own. `None` if
    /// they were taken already, or if the hub is closed.
    pub(crate) fn slow_watchers(&self) -> Option<SlowWatchers> {
        let messages = self.state.lock().messages.take()?;
        Some(SlowWatchers { messages, waiting: BTreeMap::new() })
    }

    /// Sends events to one lagging watcher. Returns whether it is still lagging.
    fn serve(&self, waiting: &SlowWatcher, content: Content<'_>) -> bool {
        let mut wakers = Vec::new();
        let progress = self.state.lock().advance(waiting, &mut wakers);
        wakers.drain(..).for_each(Waker::wake);
        let Some(Progress::Missed { next, kept_from }) = progress else {
            return is_lagging(progress);
        };

        // This takes the tree's lock while the hub's is free. The watcher is lagging meanwhile, so nothing
        // else is sent to it, and its channel keeps the free space.
        let key = waiting.filter.key.clone();
        let (index, node) = content(&key);
        debug_assert!(index.next() >= kept_from, "the tree applies a change before it is published");
        let resync = Resync { key, missed_from: next, history_from: kept_from, index, node };

        let mut state = self.state.lock();
        state.resync(waiting, resync, &mut wakers);
        let progress = state.advance(waiting, &mut wakers);
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        is_lagging(progress)
    }
}

impl State {
    /// Sends events from the history to a lagging watcher. Returns `None` if the watcher is gone.
    fn advance(&mut self, waiting: &SlowWatcher, wakers: &mut Vec<Waker>) -> Option<Progress> {
        let watcher = self.watchers.get_mut(waiting.id, &waiting.filter)?;
        let progress = watcher.advance(&self.history, wakers);
        if progress == Progress::Live {
            self.lagging -= 1;
        }
        Some(progress)
    }

    /// Sends a `Resync` to a lagging watcher, unless the watcher is gone.
    fn resync(&mut self, waiting: &SlowWatcher, resync: Resync, wakers: &mut Vec<Waker>) {
        let watcher = self.watchers.get_mut(waiting.id, &waiting.filter);
        if watcher.is_some_and(|watcher| watcher.send(Event::Resync(Arc::new(resync)), wakers)) {
            self.resyncs += 1;
        }
    }
}

/// Whether the watcher is still lagging.
fn is_lagging(progress: Option<Progress>) -> bool {
    !matches!(progress, None | Some(Progress::Live))
}

impl SlowWatchers {
    /// Serves each lagging watcher whose channel has space. Returns whether the hub is still open.
    ///
    /// For `content`, see [`Hub::run_catch_up`].
    pub(crate) fn serve_all(&mut self, hub: &Hub, content: Content<'_>) -> bool {
        let open = self.receive();
        if open {
            self.waiting.retain(|_, watcher| watcher.sender.is_full() || hub.serve(watcher, content));
        }
        open
    }

    /// Waits for a message from the hub, or for space in any channel. All watchers with space are served
    /// after that, so they share the cost of this wait.
    fn wait(&self) {
        // The order is irrelevant, because all ready watchers are served. So the cost of shuffling is saved.
        let mut select = Select::new_biased();
        select.recv(&self.messages);
        for watcher in self.waiting.values() {
            select.send(&watcher.sender);
        }
        select.ready();
    }

    /// Handles all messages from the hub. Returns false if the hub is closed.
    fn receive(&mut self) -> bool {
        loop {
            match self.messages.try_recv() {
                Ok(CatchUpEvent::Lagging(watcher)) => {
                    self.waiting.insert(watcher.id, watcher);
                }
                Ok(CatchUpEvent::Gone(id)) => {
                    self.waiting.remove(&id);
                }
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
    }
}
