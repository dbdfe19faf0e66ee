//! Write queue: decides which thread writes, the caller or the worker thread.
//!
//! ```text
//!   caller ── writer lock free and queue empty? ── yes ──► writes on its own thread
//!                        └── no ──► queue ──► worker thread: takes the writer lock, then a batch
//! ```
//! A caller that writes by itself saves the handoff to another thread, which costs a tenth of an fsync. If
//! several callers write at the same time, their writes gather in the queue while an fsync runs, and the
//! worker writes them with one fsync (group commit). A caller may also take a batch in the worker's place.
//!
//! Lock order: the writer lock, then the queue lock.
//!
//! Invariants:
//! - Only the holder of the writer lock takes from the queue, in the order in which writes were pushed.
//! - A caller never overtakes a queued write. It checks that the queue is empty while it holds the writer
//!   lock, and the worker takes the writer lock before it takes from the queue.
//! - The worker is awake while the queue has writes: `push` wakes it under the queue lock. A thread that
//!   only stages a write takes on that duty.
//! - A closed queue accepts no write. The worker still drains the queue.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::sync_primitives::{Condvar, Mutex, MutexGuard, lock};

/// Combines a lock around the writer `W` with a queue of the items `T` that are waiting to be written.
pub(super) struct WriteQueue<W, T> {
    writer: Mutex<W>,
    queue: Mutex<Queue<T>>,
    /// Wakes the worker thread, which waits on it with the `queue` lock.
    worker_wake: Condvar,
}

struct Queue<T> {
    /// The queued items, each with its weight: the approximate size in bytes, which is used to limit a batch.
    items: VecDeque<(T, usize)>,
    is_closed: bool,
    worker: WorkerActivity,
}

/// Whether the worker thread is asleep, and for how long.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WorkerActivity {
    /// The worker is running, or has already been notified.
    Awake,
    /// The worker sleeps until it is notified.
    Sleeping,
    /// The worker sleeps until it is notified, or until this instant at the latest.
    SleepingUntil(Instant),
}

/// The queue was closed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Closed;

impl<W, T> WriteQueue<W, T> {
    pub(super) fn new(writer: W) -> Self {
        let queue = Queue { items: VecDeque::new(), is_closed: false, worker: WorkerActivity::Awake };
        Self { writer: Mutex::new(writer), queue: Mutex::new(queue), worker_wake: Condvar::new() }
    }

    /// Waits for the writer lock.
    pub(super) fn lock_writer(&self) -> MutexGuard<'_, W> {
        lock(&self.writer)
    }

    /// Waits for the writer lock, but not longer than `timeout`.
    pub(super) fn lock_writer_within(&self, timeout: Duration) -> Option<MutexGuard<'_, W>> {
        self.writer.try_lock_for(timeout)
    }

    /// Takes the writer lock if it is free.
    pub(super) fn try_lock_writer(&self) -> Option<MutexGuard<'_, W>> {
        self.writer.try_lock()
    }

    /// Returns true if the queue is empty, so that the caller can write without overtaking a queued write.
    /// `_writer` proves that the caller holds the writer lock.
    pub(super) fn is_empty(&self, _writer: &mut W) -> Result<bool, Closed> {
        let queue = self.queue.lock();
        if queue.is_closed { Err(Closed) } else { Ok(queue.items.is_empty()) }
    }

    /// Queues `item` for the worker thread. A closed queue hands it back.
    pub(super) fn push(&self, item: T, weight: usize) -> Result<(), T> {
        self.enqueue(item, weight).map(|queue| self.wake_worker(queue))
    }

    /// Queues `item`, but lets the worker thread sleep. Call [`WriteQueue::wake_for_items`] soon.
    pub(super) fn stage(&self, item: T, weight: usize) -> Result<(), T> {
        self.enqueue(item, weight).map(drop)
    }

    fn enqueue(&self, item: T, weight: usize) -> Result<MutexGuard<'_, Queue<T>>, T> {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Err(item);
        }
        queue.items.push_back((item, weight));
        Ok(queue)
    }

    /// Wakes the worker thread, unless the queue is empty.
    pub(super) fn wake_for_items(&self) {
        let queue = self.queue.lock();
        if !queue.items.is_empty() {
            self.wake_worker(queue);
        }
    }

    /// Moves items to `batch`, in order, until it has `count_max` items or the next one would exceed
    /// `weight_max`. The first item is moved whatever its weight.
    pub(super) fn pop_batch(&self, _writer: &mut W, count_max: usize, weight_max: usize, batch: &mut Vec<T>) {
        let mut queue = self.queue.lock();
        let mut total = 0;
        while let Some(&(_, weight)) = queue.items.front() {
            total += weight;
            if !batch.is_empty() && (batch.len() >= count_max || total > weight_max) {
                return;
            }
            batch.extend(queue.items.pop_front().map(|(item, _)| item));
        }
    }

    /// Number of queued items.
    pub(super) fn len(&self) -> usize {
        self.queue.lock().items.len()
    }

    /// Puts the worker thread to sleep until there is an item or a timer is due. `next_timer` is read again
    /// each time the thread is woken. Returns false when the queue is closed and empty.
    pub(super) fn wait_for_work(&self, next_timer: impl Fn() -> Option<Instant>) -> bool {
        let mut queue = self.queue.lock();
        loop {
            if !queue.items.is_empty() {
                return true;
            }
            if queue.is_closed {
                return false;
            }

            // Read the timer while holding the queue lock. A thread that sets an earlier timer takes this
            // lock afterwards, so it is sure to see that the worker sleeps, and wakes it.
            let is_timer_due = match next_timer() {
                None => {
                    queue.worker = WorkerActivity::Sleeping;
                    self.worker_wake.wait(&mut queue);
                    false
                }
                Some(until) => {
                    queue.worker = WorkerActivity::SleepingUntil(until);
                    self.worker_wake.wait_until(&mut queue, until).timed_out()
                }
            };
            queue.worker = WorkerActivity::Awake;
            if is_timer_due {
                return true;
            }
        }
    }

    /// Wakes the worker thread if it would sleep past `timer`.
    pub(super) fn set_timer(&self, timer: Instant) {
        let queue = self.queue.lock();
        let would_oversleep = match queue.worker {
            WorkerActivity::Awake => false,
            WorkerActivity::Sleeping => true,
            WorkerActivity::SleepingUntil(until) => timer < until,
        };
        if would_oversleep {
            self.wake_worker(queue);
        }
    }

    /// Accepts no more items. The worker thread exits when it has written the queued items.
    pub(super) fn close(&self) {
        let mut queue = self.queue.lock();
        queue.is_closed = true;
        self.wake_worker(queue);
    }

    fn wake_worker(&self, mut queue: MutexGuard<'_, Queue<T>>) {
        if queue.worker != WorkerActivity::Awake {
            // Mark the worker as awake now, so that it is not notified again before it gets to run.
            queue.worker = WorkerActivity::Awake;
            drop(queue);
            self.worker_wake.notify_one();
        }
    }
}
