//! The combiner of a cluster's member, in thousands of thread interleavings: each event is handled, although
//! a thread that finds the lock taken returns at once. The file is the crate's own. Only its lock and its
//! atomics are those of shuttle, which decides the order in which the threads run.

#[path = "../../src/engine/cluster/driver/combiner.rs"]
#[allow(dead_code, unreachable_pub)]
mod subject;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::test_sizes::quick_and_long;
use subject::{Combiner, RunOutcome};

/// Replaces `src/engine/cluster/driver/sync_primitives.rs`. As there, a panic does not poison the lock.
mod sync_primitives {
    use std::ops::{Deref, DerefMut};
    use std::sync::{PoisonError, TryLockError};

    pub(crate) use shuttle::sync::atomic::{AtomicBool, Ordering, fence};

    pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

    pub(crate) struct MutexGuard<'a, T>(shuttle::sync::MutexGuard<'a, T>);

    pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
        mutex.lock()
    }

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(shuttle::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            MutexGuard(self.0.lock().unwrap_or_else(PoisonError::into_inner))
        }

        pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
            match self.0.try_lock() {
                Ok(guard) => Some(MutexGuard(guard)),
                Err(TryLockError::Poisoned(poisoned)) => Some(MutexGuard(poisoned.into_inner())),
                Err(TryLockError::WouldBlock) => None,
            }
        }
    }

    impl<T> MutexGuard<'_, T> {
        /// Shuttle explores each thread that could be next anyway.
        pub(crate) fn unlock_fair(guard: Self) {
            drop(guard);
        }
    }

    impl<T> Deref for MutexGuard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            &self.0
        }
    }

    impl<T> DerefMut for MutexGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            &mut self.0
        }
    }
}

/// State behind the combiner's lock.
struct State {
    queue: Arc<Queue>,
    /// Maximum number of events that an iteration handles.
    events_per_iteration: usize,
    handled: Vec<usize>,
}

#[derive(Default)]
struct Queue {
    events: shuttle::sync::Mutex<Vec<usize>>,
    /// Number of iterations that run at present.
    running: AtomicUsize,
}

impl State {
    fn iteration(&mut self) -> bool {
        assert_eq!(self.queue.running.fetch_add(1, Ordering::SeqCst), 0, "two iterations run at a time");
        for _ in 0..self.events_per_iteration {
            self.handled.extend(self.queue.events.lock().unwrap().pop());
            shuttle::thread::yield_now();
        }
        self.queue.running.fetch_sub(1, Ordering::SeqCst);
        !self.queue.events.lock().unwrap().is_empty()
    }
}

/// Has `threads` threads push `events` events each, and checks that all are handled. If a thread reports that
/// events are left, the tick thread continues.
fn push_events(threads: usize, events: usize, events_per_iteration: usize) {
    let queue = Arc::new(Queue::default());
    let combiner = Arc::new(Combiner::new());
    combiner.start(Box::new(State { queue: Arc::clone(&queue), events_per_iteration, handled: Vec::new() }));
    let wake_ups = Arc::new(AtomicUsize::new(0));
    let pushing: Vec<_> = (0..threads)
        .map(|thread| {
            let (queue, combiner, wake_ups) =
                (Arc::clone(&queue), Arc::clone(&combiner), Arc::clone(&wake_ups));
            shuttle::thread::spawn(move || {
                for n in 0..events {
                    queue.events.lock().unwrap().push(thread * events + n);
                    if combiner.run(State::iteration) == RunOutcome::MoreEvents {
                        wake_ups.fetch_add(1, Ordering::SeqCst);
                    }
                }
            })
        })
        .collect();
    for thread in pushing {
        thread.join().unwrap();
    }
    // This part belongs to the tick thread. Without a wake-up it does nothing, because no tick comes in this
    // test.
    while wake_ups.swap(0, Ordering::SeqCst) > 0 {
        combiner.wait_and_run(State::iteration).unwrap();
        if combiner.run(State::iteration) == RunOutcome::MoreEvents {
            wake_ups.fetch_add(1, Ordering::SeqCst);
        }
    }
    let mut handled = combiner.stop().unwrap().handled;
    handled.sort_unstable();
    assert_eq!(handled, (0..threads * events).collect::<Vec<_>>(), "an event was not handled");
}

fn each_event_is_handled(orders: usize) {
    shuttle::check_random(|| push_events(3, 3, 100), orders);
}

quick_and_long!(each_event_is_handled, 60, 3_000);

fn an_iteration_that_leaves_events_is_followed_by_another(orders: usize) {
    shuttle::check_random(|| push_events(3, 4, 1), orders);
}

quick_and_long!(an_iteration_that_leaves_events_is_followed_by_another, 200, 3_000);

#[test]
fn no_iteration_runs_after_a_panic() {
    shuttle::check_random(
        || {
            let combiner = Combiner::new();
            combiner.start(Box::new(7));
            let ran = catch_unwind(AssertUnwindSafe(|| combiner.run(|_| panic!("half done"))));
            assert!(ran.is_err());
            assert_eq!(combiner.run(|_| true), RunOutcome::Done);
            assert!(combiner.wait_and_run(|_| true).is_none() && combiner.stop().is_none());
        },
        1,
    );
}
