//! The lease renewer, with its callers, its thread and a store's thread: each call completes, each loss wakes
//! its listener, and no key is left.

#[path = "../../src/locks/renewer.rs"]
#[allow(dead_code)]
mod subject;

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use shuttle::future::block_on;
use shuttle::rand::{Rng as _, thread_rng};
use shuttle::scheduler::RandomScheduler;
use shuttle::sync::{Condvar, Mutex};
use shuttle::thread;
use spinney::internals::ledger::{self, LeaseKind, Now, Target, Time, WriteResult};
use spinney::internals::tree::{Command, Transaction, Tree};
use spinney::locks::Loss;
use spinney::{Error, Key, Timestamp};

use crate::test_sizes::quick_and_long;
use subject::{Backend, Renewer, RenewerHandle};

const TTL: Duration = Duration::from_secs(10);

/// Replaces `src/locks/sync_primitives.rs`.
mod sync_primitives {
    use std::cell::OnceCell;
    use std::sync::Arc;
    use std::time::Duration;

    pub(super) use shuttle::thread::park;

    shuttle::thread_local! {
        /// Store of the renewer on this thread.
        pub(super) static STORE: OnceCell<Arc<super::Store>> = OnceCell::new();
    }

    /// Lets the time pass at once, if the store has time left. Otherwise the timeout never comes.
    pub(super) fn park_timeout(timeout: Duration) {
        if !STORE.with(|store| store.get().unwrap().pass(timeout)) {
            park();
        }
    }

    pub(super) struct Mutex<T>(shuttle::sync::Mutex<T>);

    impl<T> Mutex<T> {
        pub(super) fn new(value: T) -> Self {
            Self(shuttle::sync::Mutex::new(value))
        }

        pub(super) fn lock(&self) -> shuttle::sync::MutexGuard<'_, T> {
            self.0.lock().unwrap()
        }
    }
}

/// Store that applies writes on a thread of its own, or at once.
#[derive(Default)]
struct Store {
    state: Mutex<State>,
    submitted: Condvar,
    time_ms: AtomicU64,
    /// Time at which the clock stops. Once it has advanced, no write is applied.
    end_ms: u64,
}

#[derive(Default)]
struct State {
    tree: Tree,
    log: VecDeque<(Transaction, Write)>,
    is_closed: bool,
}

#[derive(Clone, Default)]
struct Write(Arc<Mutex<(Option<WriteResult>, Option<Waker>)>>);

impl Store {
    fn pass(&self, timeout: Duration) -> bool {
        let has_time = self.time_ms.load(Ordering::SeqCst) < self.end_ms;
        self.time_ms.fetch_add(if has_time { timeout.as_millis() as u64 + 1 } else { 0 }, Ordering::SeqCst);
        has_time
    }

    fn apply_next(&self, state: &mut State) -> bool {
        let is_stalled = self.time_ms.load(Ordering::SeqCst) > 0;
        let Some((transaction, write)) = (!is_stalled).then(|| state.log.pop_front()).flatten() else {
            return false;
        };
        let mut effects = Vec::new();
        let result = state.tree.apply(Timestamp::default(), Command::Transaction(transaction), &mut effects);
        let changes = result.map(|_| effects.into_iter().map(|effect| effect.change).collect());
        let mut write = write.0.lock().unwrap();
        write.0 = Some(changes.map_err(Error::from));
        write.1.take().into_iter().for_each(Waker::wake);
        true
    }

    fn run(&self) {
        loop {
            let mut state = self.state.lock().unwrap();
            while !self.apply_next(&mut state) {
                if state.is_closed {
                    return;
                }
                state = self.submitted.wait(state).unwrap();
            }
        }
    }

    fn value(&self, key: &str) -> Option<Vec<u8>> {
        self.state.lock().unwrap().tree.get(key).ok().map(|node| node.value().to_vec())
    }
}

impl Backend for Arc<Store> {
    type Write = Write;

    fn now(&self) -> Now {
        let monotonic = Duration::from_millis(self.time_ms.load(Ordering::SeqCst));
        let tree = &self.state.lock().unwrap().tree;
        Now {
            time: Time { monotonic, ..Time::default() },
            root: tree.root().clone(),
            index: tree.index(),
            cluster: Default::default(),
            is_mirror: false,
        }
    }

    fn submit(&self, transaction: Transaction) -> Write {
        let (write, mut state) = (Write::default(), self.state.lock().unwrap());
        state.log.push_back((transaction, write.clone()));
        if thread_rng().gen_ratio(1, 3) {
            while self.apply_next(&mut state) {}
        }
        self.submitted.notify_one();
        write
    }
}

impl Future for Write {
    type Output = WriteResult;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<WriteResult> {
        let mut write = self.0.lock().unwrap();
        write.1 = Some(context.waker().clone());
        write.0.take().map_or(Poll::Pending, Poll::Ready)
    }
}

struct Unpark(thread::Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

type Lease = Arc<RenewerHandle<Arc<Store>>>;

/// Runs `test` in many interleavings, beside the threads of the renewer and of the store. Time passes up to
/// `end`.
fn check(orders: usize, end: Duration, test: fn(&Arc<Renewer<Arc<Store>>>)) {
    let mut config = shuttle::Config::new();
    config.stack_size = 256 << 10;
    shuttle::Runner::new(RandomScheduler::new(orders), config).run(move || {
        let store = Arc::new(Store { end_ms: end.as_millis() as u64, ..Store::default() });
        let renewer = Renewer::new(Arc::clone(&store), 1 << 20);
        let (renewing, applying) = (Arc::clone(&renewer), Arc::clone(&store));
        let threads = [
            thread::spawn(move || {
                sync_primitives::STORE.with(|store| drop(store.set(Arc::clone(&renewing.backend))));
                renewing.run(Waker::from(Arc::new(Unpark(thread::current()))));
            }),
            thread::spawn(move || applying.run()),
        ];
        test(&renewer);
        renewer.stop();
        store.state.lock().unwrap().is_closed = true;
        store.submitted.notify_one();
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    });
}

fn key(text: &str) -> Target {
    Target::Key(Key::parse(text).unwrap())
}

fn lost(lease: &Lease) -> Loss {
    let listener = lease.listen();
    block_on(poll_fn(|context| {
        listener.register(context.waker());
        lease.status().loss.map_or(Poll::Pending, Poll::Ready)
    }))
}

fn overlapping_puts_all_end_and_the_last_one_stays(orders: usize) {
    check(orders, Duration::ZERO, |renewer| {
        let lease = renewer.open(LeaseKind::Registration, TTL);
        let put = |n: u8| {
            let lease = Arc::clone(&lease);
            thread::spawn(move || {
                drop(lease.put(key("/web"), vec![n, 0]));
                (block_on(lease.put(key("/web"), vec![n, 1])).unwrap().unwrap().index(), vec![n, 1])
            })
        };
        let (_, last) = [0, 1, 2].map(put).into_iter().map(|thread| thread.join().unwrap()).max().unwrap();
        assert_eq!((renewer.backend.value("/web"), lease.status().loss), (Some(last), None));
    });
}

quick_and_long!(overlapping_puts_all_end_and_the_last_one_stays, 40, 3_000);

fn a_release_beside_a_put_leaves_no_key(orders: usize) {
    check(orders, Duration::ZERO, |renewer| {
        let lease = renewer.open(LeaseKind::Contender, TTL);
        let (putting, listening, closing) = (Arc::clone(&lease), Arc::clone(&lease), Arc::clone(renewer));
        let lock = Target::InOrder(Key::parse("/jobs/nightly").unwrap());
        let put = thread::spawn(move || block_on(putting.put(lock, vec![1])));
        let loss = thread::spawn(move || lost(&listening));
        let close = thread::spawn(move || closing.close());
        block_on(lease.revoke()).unwrap();
        assert_eq!(renewer.backend.value("/jobs"), None);
        assert!(matches!(put.join().unwrap(), Ok(_) | Err(Error::LeaseLost { .. })));
        assert_eq!(Some(loss.join().unwrap()), lease.status().loss);
        close.join().unwrap();
        assert_eq!(renewer.backend.value("/jobs"), None);
    });
}

quick_and_long!(a_release_beside_a_put_leaves_no_key, 60, 5_000);

fn the_thread_reports_an_expiry_while_the_store_stalls(orders: usize) {
    check(orders, TTL / 10 * 9, |renewer| {
        let lease = renewer.open(LeaseKind::Keys, TTL);
        let listening = Arc::clone(&lease);
        let loss = thread::spawn(move || lost(&listening));
        drop(lease.put(key("/a"), Vec::new()));
        assert_eq!(loss.join().unwrap(), Loss::Expired);
    });
}

quick_and_long!(the_thread_reports_an_expiry_while_the_store_stalls, 60, 5_000);

/// Waker of a task that owns a lease. Waking or dropping it drops the task.
struct Task(#[expect(dead_code, reason = "its drop matters")] Lease);

#[expect(clippy::manual_noop_waker, reason = "it has to own the lease")]
impl Wake for Task {
    fn wake(self: Arc<Self>) {}
}

fn a_waker_may_own_a_lease(orders: usize) {
    check(orders, Duration::ZERO, |renewer| {
        let task = || Waker::from(Arc::new(Task(renewer.open(LeaseKind::Keys, TTL))));
        let lease = renewer.open(LeaseKind::Keys, TTL);
        let (listener, mut put) = (lease.listen(), lease.put(key("/a"), Vec::new()));
        for _ in 0..2 {
            listener.register(&task());
            let _ = Pin::new(&mut put).poll(&mut Context::from_waker(&task()));
        }
        block_on(lease.revoke()).unwrap();
        assert_eq!(renewer.backend.value("/a"), None);
    });
}

quick_and_long!(a_waker_may_own_a_lease, 40, 3_000);
