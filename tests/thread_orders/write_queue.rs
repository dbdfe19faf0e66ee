//! The write queue, the latch and the one-shot channel, in thousands of thread interleavings: each write is
//! done once, in order, and gets its result. The files are the crate's own. Only their locks are those of
//! shuttle, which decides the order in which the threads run, and detects deadlocks.

#[path = "../../src/engine/result/latch.rs"]
mod latch;
#[path = "../../src/engine/result/oneshot.rs"]
#[allow(dead_code, unreachable_pub)]
mod oneshot;
#[path = "../../src/engine/standalone/write_queue.rs"]
#[allow(dead_code, unreachable_pub)]
mod subject;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::test_sizes::quick_and_long;
use latch::{LatchOpener, NextLatch};
use oneshot::Oneshot;
use subject::WriteQueue;

/// Replaces `src/engine/sync_primitives.rs`.
mod sync_primitives {
    use std::ops::{Deref, DerefMut};
    use std::time::{Duration, Instant};

    pub(crate) use shuttle::thread::{Thread, current, park};

    pub(crate) fn park_timeout(_: Duration) {
        shuttle::thread::yield_now();
    }

    #[derive(Debug, Default)]
    pub(crate) struct Mutex<T>(shuttle::sync::Mutex<T>);

    pub(crate) struct MutexGuard<'a, T>(Option<shuttle::sync::MutexGuard<'a, T>>);

    pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
        mutex.lock()
    }

    impl<T> Mutex<T> {
        pub(crate) fn new(value: T) -> Self {
            Self(shuttle::sync::Mutex::new(value))
        }

        pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
            MutexGuard(Some(self.0.lock().unwrap()))
        }

        pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
            self.0.try_lock().ok().map(|guard| MutexGuard(Some(guard)))
        }

        pub(crate) fn try_lock_for(&self, _: Duration) -> Option<MutexGuard<'_, T>> {
            self.try_lock()
        }
    }

    impl<T> Deref for MutexGuard<'_, T> {
        type Target = T;

        fn deref(&self) -> &T {
            self.0.as_ref().unwrap()
        }
    }

    impl<T> DerefMut for MutexGuard<'_, T> {
        fn deref_mut(&mut self) -> &mut T {
            self.0.as_mut().unwrap()
        }
    }

    #[derive(Debug)]
    pub(crate) struct Condvar(shuttle::sync::Condvar);

    pub(crate) struct TimedOut;

    impl TimedOut {
        pub(crate) fn timed_out(&self) -> bool {
            true
        }
    }

    impl Condvar {
        pub(crate) fn new() -> Self {
            Self(shuttle::sync::Condvar::new())
        }

        pub(crate) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
            let inner = guard.0.take().unwrap();
            guard.0 = Some(self.0.wait(inner).unwrap());
        }

        /// Times out at once, because these tests do not depend on time.
        pub(crate) fn wait_until<T>(&self, _: &mut MutexGuard<'_, T>, _: Instant) -> TimedOut {
            TimedOut
        }

        pub(crate) fn notify_one(&self) {
            self.0.notify_one();
        }
    }

    #[derive(Default)]
    pub(crate) struct OnceLock<T>(shuttle::sync::Mutex<Option<T>>, shuttle::sync::Condvar);

    impl<T> OnceLock<T> {
        pub(crate) fn wait(&self) {
            drop(self.1.wait_while(self.0.lock().unwrap(), |value| value.is_none()).unwrap());
        }

        pub(crate) fn get_or_init(&self, init: impl FnOnce() -> T) {
            self.0.lock().unwrap().get_or_insert_with(init);
            self.1.notify_all();
        }
    }
}

/// A write of the test's engine.
struct Write {
    caller: usize,
    /// Number of the write among those of its caller.
    number: usize,
    /// `None` if the caller writes on its own thread.
    result: Option<Arc<Oneshot<usize>>>,
    /// `Some` if the caller waits at a latch.
    opener: Option<LatchOpener>,
}

/// Engine of the test.
struct Engine {
    queue: WriteQueue<Log, Write>,
    next_latch: NextLatch,
}

impl Engine {
    fn new() -> Arc<Self> {
        Arc::new(Self { queue: WriteQueue::new(Log::new()), next_latch: NextLatch::default() })
    }
}

/// Work of a caller's thread.
type Caller = Box<dyn FnOnce(&Engine) + Send>;

/// Log of the test's engine: caller and number of each write. The result of a write is its position.
type Log = Vec<(usize, usize)>;

fn write_batch(log: &mut Log, batch: &mut Vec<Write>) -> Option<usize> {
    let (mut inline, mut openers) = (None, Vec::new());
    for write in batch.drain(..) {
        log.push((write.caller, write.number));
        let position = log.len();
        match write.result {
            None => inline = Some(position),
            Some(result) => result.send(position),
        }
        openers.extend(write.opener);
    }
    inline
}

/// Writes as `StandaloneEngine::write` does. Returns `None` if the queue is closed.
fn write(engine: &Engine, caller: usize, number: usize) -> Option<usize> {
    if let Some(mut log) = engine.queue.try_lock_writer()
        && engine.queue.is_empty(&mut log).ok()?
    {
        return write_batch(&mut log, &mut vec![Write { caller, number, result: None, opener: None }]);
    }
    let (latch, opener) = engine.next_latch.join();
    let result = push(engine, caller, number, Some(opener))?;
    latch.wait();
    result.wait(|| None)
}

fn submit(engine: &Engine, caller: usize, number: usize) -> Option<Arc<Oneshot<usize>>> {
    push(engine, caller, number, None)
}

fn push(
    engine: &Engine,
    caller: usize,
    number: usize,
    opener: Option<LatchOpener>,
) -> Option<Arc<Oneshot<usize>>> {
    let result = Oneshot::new();
    engine.queue.push(Write { caller, number, result: Some(Arc::clone(&result)), opener }, 1).ok()?;
    Some(result)
}

/// Runs the worker thread. Its timer is due `timers` times.
fn run_worker(engine: &Engine, timers: &AtomicUsize) {
    let next_timer = || {
        let is_due =
            timers.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok();
        #[allow(clippy::disallowed_methods, reason = "any instant will do")]
        is_due.then(Instant::now)
    };
    while engine.queue.wait_for_work(next_timer) {
        let mut log = engine.queue.lock_writer();
        let mut batch = Vec::new();
        engine.queue.pop_batch(&mut log, 2, 100, &mut batch);
        engine.next_latch.renew();
        write_batch(&mut log, &mut batch);
    }
}

/// Runs the callers beside a worker thread, closes the queue after them, and returns the log.
fn run(timers: usize, callers: Vec<Caller>) -> Log {
    let engine = Engine::new();
    let timers = Arc::new(AtomicUsize::new(timers));
    let worker = {
        let engine = Arc::clone(&engine);
        shuttle::thread::spawn(move || run_worker(&engine, &timers))
    };
    let callers: Vec<_> = callers
        .into_iter()
        .map(|caller| {
            let engine = Arc::clone(&engine);
            shuttle::thread::spawn(move || caller(&engine))
        })
        .collect();
    for caller in callers {
        caller.join().unwrap();
    }
    engine.queue.close();
    worker.join().unwrap();
    std::mem::take(&mut *engine.queue.lock_writer())
}

/// Checks that the log has each caller's writes once, in order.
fn check(log: &Log, expected: &[usize]) {
    for (caller, count) in expected.iter().enumerate() {
        let numbers: Vec<_> = log.iter().filter(|write| write.0 == caller).map(|write| write.1).collect();
        assert_eq!(numbers, (0..*count).collect::<Vec<_>>(), "caller {caller} in {log:?}");
    }
}

fn each_write_is_done_once_and_gets_its_result(orders: usize) {
    shuttle::check_random(
        || {
            let caller = |caller| -> Caller {
                Box::new(move |engine| {
                    let positions: Vec<_> =
                        (0..2).map(|number| write(engine, caller, number).unwrap()).collect();
                    assert!(positions.is_sorted());
                })
            };
            check(&run(0, (0..3).map(caller).collect()), &[2, 2, 2]);
        },
        orders,
    );
}

quick_and_long!(each_write_is_done_once_and_gets_its_result, 200, 3_000);

fn a_caller_that_writes_by_itself_never_overtakes_its_queued_writes(orders: usize) {
    shuttle::check_random(
        || {
            let caller = |caller| -> Caller {
                Box::new(move |engine| {
                    let first = submit(engine, caller, 0).unwrap();
                    let second = submit(engine, caller, 1).unwrap();
                    let third = write(engine, caller, 2).unwrap();
                    let (first, second) = (first.wait(|| None).unwrap(), second.wait(|| None).unwrap());
                    assert!(first < second && second < third);
                })
            };
            check(&run(1, (0..2).map(caller).collect()), &[3, 3]);
        },
        orders,
    );
}

quick_and_long!(a_caller_that_writes_by_itself_never_overtakes_its_queued_writes, 200, 3_000);

fn accepted_writes_are_done_after_the_queue_is_closed(orders: usize) {
    shuttle::check_random(
        || {
            let engine = Engine::new();
            let worker = {
                let engine = Arc::clone(&engine);
                shuttle::thread::spawn(move || run_worker(&engine, &AtomicUsize::new(0)))
            };
            let caller = {
                let engine = Arc::clone(&engine);
                shuttle::thread::spawn(move || (0..3).filter_map(|n| write(&engine, 0, n)).count())
            };
            engine.queue.close();
            let written = caller.join().unwrap();
            worker.join().unwrap();
            assert_eq!(
                engine.queue.lock_writer().len(),
                written,
                "the log has the successful writes and no others"
            );
        },
        orders,
    );
}

quick_and_long!(accepted_writes_are_done_after_the_queue_is_closed, 200, 3_000);

fn a_caller_at_a_latch_does_not_wait_for_the_write_of_another(orders: usize) {
    shuttle::check_random(
        || {
            let next_latch = NextLatch::default();
            let ((latch, opener), (_, of_stalled_write)) = (next_latch.join(), next_latch.join());
            let caller = shuttle::thread::spawn(move || latch.wait());
            drop(opener);
            caller.join().unwrap();
            drop(of_stalled_write);
        },
        orders,
    );
}

quick_and_long!(a_caller_at_a_latch_does_not_wait_for_the_write_of_another, 20, 200);

fn a_callback_runs_once_whether_it_is_set_before_or_after_the_result(orders: usize) {
    shuttle::check_random(
        || {
            let result = Oneshot::new();
            let calls = Arc::new(AtomicUsize::new(0));
            let sender = {
                let result = Arc::clone(&result);
                shuttle::thread::spawn(move || {
                    result.send(7);
                })
            };
            let counter = Arc::clone(&calls);
            result.on_ready(Box::new(move |value| {
                assert_eq!(value, 7);
                counter.fetch_add(1, Ordering::SeqCst);
            }));
            sender.join().unwrap();
            assert_eq!(calls.load(Ordering::SeqCst), 1);
        },
        orders,
    );
}

quick_and_long!(a_callback_runs_once_whether_it_is_set_before_or_after_the_result, 200, 3_000);
