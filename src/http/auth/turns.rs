//! An async lock for each key, which tasks acquire in the order of their arrival.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A set of fair async locks, one for each key. A key's queue exists only while a task holds or awaits its
/// lock.
pub(super) struct KeyedLocks<K>(Mutex<HashMap<K, LockQueue>>);

struct LockQueue {
    permit: Arc<Semaphore>,
    /// Number of tasks that hold this queue's permit or are waiting for it.
    tasks: usize,
}

/// A task's position in the queue of one key. Dropping the guard passes the lock to the next task.
pub(super) struct KeyedLockGuard<'a, K: Hash + Eq> {
    locks: &'a KeyedLocks<K>,
    key: K,
    /// `None` while the task waits.
    permit: Option<OwnedSemaphorePermit>,
}

impl<K: Hash + Eq + Clone> KeyedLocks<K> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    /// Acquires the lock for `key`, after all tasks that requested it earlier.
    pub(super) async fn acquire(&self, key: K) -> KeyedLockGuard<'_, K> {
        let permit = {
            let mut queues = self.0.lock();
            let empty = || LockQueue { permit: Arc::new(Semaphore::new(1)), tasks: 0 };
            let queue = queues.entry(key.clone()).or_insert_with(empty);
            queue.tasks += 1;
            Arc::clone(&queue.permit)
        };

        // Create the guard before waiting, so that its `Drop` also cleans up if the task is cancelled.
        let mut guard = KeyedLockGuard { locks: self, key, permit: None };
        guard.permit = Some(permit.acquire_owned().await.expect("the semaphore is never closed"));
        guard
    }
}

impl<K: Hash + Eq> Drop for KeyedLockGuard<'_, K> {
    fn drop(&mut self) {
        drop(self.permit.take());
        let mut queues = self.locks.0.lock();
        let queue = queues.get_mut(&self.key).expect("a queue exists while a task is in it");
        queue.tasks -= 1;
        if queue.tasks == 0 {
            queues.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Poll, Waker};

    use super::*;

    #[test]
    fn a_keyed_lock_is_fair_and_frees_its_queue() {
        let locks = KeyedLocks::new();
        let context = &mut Context::from_waker(Waker::noop());
        let [mut first, mut cancelled, mut last, mut other] =
            [1, 1, 1, 2].map(|key| Box::pin(locks.acquire(key)));
        let Poll::Ready(guard) = first.as_mut().poll(context) else { panic!("the queue is empty") };
        assert!(cancelled.as_mut().poll(context).is_pending() && last.as_mut().poll(context).is_pending());
        assert!(other.as_mut().poll(context).is_ready());
        drop(guard);
        assert!(last.as_mut().poll(context).is_pending());
        drop(cancelled);
        assert!(last.as_mut().poll(context).is_ready());
        assert!(locks.0.lock().is_empty());
    }
}
