//! Wakes many tasks of another thread with one system call.
//!
//! ```text
//!   writer ─► BatchedWaker ─► WakeBatch ─► worker thread, woken once ─► all tasks in the batch
//! ```
//! Waking a task of another thread takes a system call. One change may concern a thousand clients, and one
//! fsync may complete the writes of many clients. So the thread that publishes the result adds the clients'
//! tasks to the batch of each worker, and wakes each worker once.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Batch of tasks to wake on one worker thread.
#[derive(Debug)]
pub(super) struct WakeBatch {
    worker: ThreadId,
    /// The wakers of the tasks that have to be woken. The list stays bounded: a task appears at most a few
    /// times, because callers drop a waker after using it.
    wakers: Mutex<Vec<Waker>>,
    has_wakers: Notify,
}

impl WakeBatch {
    /// Creates the batch of the current thread.
    pub(super) fn for_this_thread() -> Arc<Self> {
        Arc::new(Self { worker: thread::current().id(), wakers: Mutex::default(), has_wakers: Notify::new() })
    }

    /// Wraps a task of the worker thread, so that other threads wake it through this batch.
    pub(super) fn wrap<T>(
        self: Arc<Self>,
        task: impl Future<Output = T> + Send,
    ) -> impl Future<Output = T> + Send {
        let mut task = Box::pin(task);
        // Caches the task's own waker and the `BatchedWaker` that wraps it, so that not every poll allocates.
        let mut known: Option<(Waker, Waker)> = None;
        poll_fn(move |context| {
            let own = context.waker();
            let (_, batched) = match known.take() {
                Some(pair) if pair.0.will_wake(own) => known.insert(pair),
                _ => {
                    let waker = BatchedWaker { batch: Arc::clone(&self), task: own.clone() };
                    known.insert((own.clone(), Waker::from(Arc::new(waker))))
                }
            };
            task.as_mut().poll(&mut Context::from_waker(batched))
        })
    }

    /// Wakes the tasks in the batch. Runs as a task of the worker thread, until it is cancelled.
    pub(super) async fn run(&self) {
        loop {
            self.has_wakers.notified().await;
            let wakers = std::mem::take(&mut *self.wakers.lock());
            for waker in wakers {
                waker.wake();
            }
        }
    }

    fn push(&self, task: &Waker) {
        let mut wakers = self.wakers.lock();
        wakers.push(task.clone());
        let is_first = wakers.len() == 1;
        drop(wakers);
        if is_first {
            self.has_wakers.notify_one();
        }
    }
}

/// Waker that adds its task to a batch. On the worker thread itself, it wakes the task directly.
struct BatchedWaker {
    batch: Arc<WakeBatch>,
    task: Waker,
}

impl Wake for BatchedWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if thread::current().id() == self.batch.worker {
            self.task.wake_by_ref();
        } else {
            self.batch.push(&self.task);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
    use std::task::Poll;

    use tokio::runtime;
    use tokio::task::{JoinSet, yield_now};

    use super::*;

    const TASKS: usize = 100;

    /// An event that the tasks of a test wait for.
    #[derive(Default)]
    struct Event {
        has_happened: AtomicBool,
        wakers: Mutex<Vec<Waker>>,
        polls: AtomicUsize,
    }

    impl Event {
        async fn wait(self: Arc<Self>) {
            poll_fn(|context| {
                self.polls.fetch_add(1, Ordering::Relaxed);
                if self.has_happened.load(Ordering::Acquire) {
                    return Poll::Ready(());
                }
                self.wakers.lock().push(context.waker().clone());
                Poll::Pending
            })
            .await;
        }

        fn publish(&self) {
            self.has_happened.store(true, Ordering::Release);
            std::mem::take(&mut *self.wakers.lock()).into_iter().for_each(Waker::wake);
        }
    }

    /// Calls `publish` once all tasks wait on this thread. Returns the size of the batch after that.
    fn batch_size(publish: impl FnOnce(&Event)) -> usize {
        runtime::Builder::new_current_thread().build().unwrap().block_on(async {
            let batch = WakeBatch::for_this_thread();
            let event = Arc::new(Event::default());
            let mut tasks = JoinSet::new();
            for _ in 0..TASKS {
                tasks.spawn(Arc::clone(&batch).wrap(Arc::clone(&event).wait()));
            }
            while event.polls.load(Ordering::Relaxed) < TASKS {
                yield_now().await;
            }
            publish(&event);
            let size = batch.wakers.lock().len();
            let mut background = JoinSet::new();
            background.spawn(async move { batch.run().await });
            while tasks.join_next().await.is_some() {}
            assert_eq!(event.polls.load(Ordering::Relaxed), 2 * TASKS);
            size
        })
    }

    #[test]
    fn other_threads_wake_tasks_through_the_batch() {
        let on_other_thread = |event: &Event| {
            thread::scope(|scope| _ = scope.spawn(|| event.publish()));
        };
        assert_eq!(batch_size(on_other_thread), TASKS);
    }

    #[test]
    fn the_worker_thread_wakes_its_tasks_directly() {
        assert_eq!(batch_size(Event::publish), 0);
    }
}
