//! Tracks which watches of a stream have new events, so that the stream does not have to poll all of them.

use std::sync::Arc;
use std::task::{Wake, Waker};

use parking_lot::Mutex;

/// Collects the ids of the watches that have been woken, and wakes the task that serves their stream.
#[derive(Default)]
pub(super) struct ReadyWatches(Mutex<WokenWatches>);

#[derive(Default)]
struct WokenWatches {
    ids: Vec<i64>,
    /// The stream's task, while it is waiting for a watch to become ready.
    task: Option<Waker>,
}

impl ReadyWatches {
    /// Returns a waker that marks the watch `id` as ready.
    pub(super) fn waker(self: &Arc<Self>, id: i64) -> Waker {
        Arc::new(WatchWaker { ready: Arc::clone(self), id }).into()
    }

    /// Removes and returns the ids of all ready watches. If there are none, `task` is woken as soon as a
    /// watch becomes ready.
    pub(super) fn take(&self, task: &Waker) -> Vec<i64> {
        let mut woken = self.0.lock();
        woken.task = if woken.ids.is_empty() { Some(task.clone()) } else { None };
        std::mem::take(&mut woken.ids)
    }
}

struct WatchWaker {
    ready: Arc<ReadyWatches>,
    id: i64,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        let mut woken = self.ready.0.lock();
        woken.ids.push(self.id);
        let task = woken.task.take();
        drop(woken);

        if let Some(task) = task {
            task.wake();
        }
    }
}
