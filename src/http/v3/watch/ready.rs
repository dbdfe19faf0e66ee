//! Ids of the watches of a stream that have something to read. With them, the stream need not poll all its watches.

use std::sync::Arc;
use std::task::{Wake, Waker};

use parking_lot::Mutex;

/// Ids that were woken, and the task that waits for the first of them.
#[derive(Default)]
pub(super) struct Ready(Mutex<(Vec<i64>, Option<Waker>)>);

impl Ready {
    /// Returns a waker that adds `id`.
    pub(super) fn waker(self: &Arc<Self>, id: i64) -> Waker {
        Arc::new(WatchWaker { ready: Arc::clone(self), id }).into()
    }

    /// Takes all ids. If there are none, the next one wakes `task`.
    pub(super) fn take(&self, task: &Waker) -> Vec<i64> {
        let (ids, waiting) = &mut *self.0.lock();
        *waiting = ids.is_empty().then(|| task.clone());
        std::mem::take(ids)
    }
}

struct WatchWaker {
    ready: Arc<Ready>,
    id: i64,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        let mut ready = self.ready.0.lock();
        ready.0.push(self.id);
        let task = ready.1.take();
        drop(ready);
        task.into_iter().for_each(Waker::wake);
    }
}
