//! Catch-up: sends events to watchers whose channels were full, so that writers do not wait for them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Waker;

use crossbeam_channel::{Receiver, Select, TryRecvError};

use super::hub::{CatchUpEvent, Hub, HubState, SlowWatcher};
use super::watcher::{CatchUpProgress, WatcherId};
use crate::base::model::event::{Event, Resync};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// A function that reads the tree for a `Resync` event. It returns the tree's index, and the node at the
/// given key with everything below it, or `None` if the key does not exist.
pub(crate) type ReadContent<'a> = &'a dyn Fn(&Key) -> (Index, Option<Node>);

/// The catch-up thread's list of watchers that have fallen behind. The hub updates it through `messages`.
#[derive(Debug)]
pub(crate) struct SlowWatchers {
    messages: Receiver<CatchUpEvent>,
    waiting: BTreeMap<WatcherId, SlowWatcher>,
}

impl Hub {
    /// Runs the catch-up loop, which sends missed events to lagging watchers until the hub is closed. Returns
    /// immediately if another thread already serves these watchers.
    ///
    /// `content` reads the tree. It takes the tree's lock, not the hub's, and never returns a state older
    /// than the last published change.
    pub(crate) fn run_catch_up(&self, content: ReadContent<'_>) {
        let Some(mut slow) = self.slow_watchers() else { return };
        loop {
            slow.wait();
            if !slow.serve_all(self, content) {
                return;
            }
        }
    }

    /// Hands the job of serving lagging watchers to the caller, who then calls [`SlowWatchers::serve_all`]
    /// repeatedly. Returns `None` if the job was already handed out, or if the hub is closed.
    pub(crate) fn slow_watchers(&self) -> Option<SlowWatchers> {
        let messages = self.state.lock().messages.take()?;
        Some(SlowWatchers { messages, waiting: BTreeMap::new() })
    }

    /// Sends events to one lagging watcher. Returns whether it is still lagging.
    fn serve(&self, waiting: &SlowWatcher, content: ReadContent<'_>) -> bool {
        let mut wakers = Vec::new();
        let progress = self.state.lock().advance(waiting, &mut wakers);
        wakers.drain(..).for_each(Waker::wake);
        let Some(CatchUpProgress::Missed { next, kept_from }) = progress else {
            return is_lagging(progress);
        };

        // The history no longer reaches back far enough, so read the current content for a `Resync`. This
        // locks the tree, so the hub must be unlocked. The free slot in the channel cannot be taken
        // meanwhile, because the writer skips lagging watchers.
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

impl HubState {
    /// Sends events from the history to a lagging watcher. Returns `None` if the watcher is gone.
    fn advance(&mut self, waiting: &SlowWatcher, wakers: &mut Vec<Waker>) -> Option<CatchUpProgress> {
        let watcher = self.watchers.get_mut(waiting.id, &waiting.filter)?;
        let progress = watcher.advance(&self.history, wakers);
        if progress == CatchUpProgress::Live {
            self.lagging -= 1;
        }
        Some(progress)
    }

    /// Sends a `Resync` to a lagging watcher, unless the watcher is gone.
    fn resync(&mut self, waiting: &SlowWatcher, resync: Resync, wakers: &mut Vec<Waker>) {
        let watcher = self.watchers.get_mut(waiting.id, &waiting.filter);
        let index = resync.index;
        if watcher.is_some_and(|watcher| watcher.send(Event::Resync(Arc::new(resync)), index, wakers)) {
            self.resyncs += 1;
        }
    }
}

/// Whether a watcher still has to catch up after making this `progress`. `None` means that the watcher was
/// removed.
fn is_lagging(progress: Option<CatchUpProgress>) -> bool {
    !matches!(progress, None | Some(CatchUpProgress::Live))
}

impl SlowWatchers {
    /// Sends missed events to each lagging watcher whose channel has space. Returns whether the hub is still
    /// open.
    ///
    /// For `content`, see [`Hub::run_catch_up`].
    pub(crate) fn serve_all(&mut self, hub: &Hub, content: ReadContent<'_>) -> bool {
        let open = self.receive();
        if open {
            self.waiting.retain(|_, watcher| watcher.sender.is_full() || hub.serve(watcher, content));
        }
        open
    }

    /// Blocks until the hub sends a message, or until the channel of any lagging watcher has space. The
    /// caller then serves all watchers that have space, so that one wait is enough for many of them.
    fn wait(&self) {
        // A biased select avoids the cost of shuffling. Fairness does not matter, because all ready watchers
        // are served afterwards.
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
