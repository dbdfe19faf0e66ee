//! Wakes async tasks that wait for an event. The channel itself wakes only threads.

use std::sync::Arc;
use std::task::Waker;

use parking_lot::Mutex;

/// Waker of the task that waits for the next event of a watch.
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
    pub(super) fn take(&self) -> Option<Waker> {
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
