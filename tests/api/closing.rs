//! Calls that run while their store closes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded, unbounded};
use spinney::settings::Guard;
use spinney::{Change, Error, Pending, Store};

use crate::support::{directory, quick_and_long, small_builder, wait_until};

/// Gives a call that should block the time to return by mistake.
const PAUSE: Duration = Duration::from_millis(50);

const QUEUED_WRITES: u32 = 20;

/// Writes that are queued behind a blocked check.
struct GuardedQueue {
    writes: Vec<Pending<Arc<Change>>>,
    release: Sender<()>,
    _guard: Guard,
}

impl GuardedQueue {
    /// Returns once the first check blocks. Each check holds a handle of the store, and finally passes it to `then`.
    fn new(store: &Store, then: impl Fn(Store) + Send + Sync + 'static) -> Self {
        let (release, released) = bounded(0);
        let (enter, entered) = unbounded();
        let weak = store.downgrade();
        let check = move |_: Option<&_>| {
            if let Some(store) = weak.upgrade() {
                let _ = enter.send(());
                let _ = released.recv();
                then(store);
            }
            Ok(())
        };
        let guard = store.guard("/app", check).wait().unwrap();
        let writes = (1..=QUEUED_WRITES).map(|value| store.put("/app/rate").value(value).submit()).collect();
        entered.recv().unwrap();
        Self { writes, release, _guard: guard }
    }

    /// Lets the checks return, and asserts that all writes succeed.
    fn finish(self) {
        drop(self.release);
        for write in self.writes {
            write.wait().unwrap();
        }
    }
}

#[test]
fn all_closers_wait_for_the_guarded_writes() {
    let store = Store::in_memory();
    thread::scope(|scope| {
        let queue = GuardedQueue::new(&store, drop);
        let closing = store.clone();
        store.put("/quit").value(1).submit().on_done(move |_| closing.close());
        let closers = [scope.spawn(|| store.close()), scope.spawn(|| store.shutdown().wait().unwrap())];

        thread::sleep(PAUSE);
        assert!(!closers.iter().any(|closer| closer.is_finished()));
        queue.finish();
    });
}

#[test]
fn a_check_that_closes_the_store_refuses_only_later_writes() {
    let store = Store::in_memory();
    let queue = GuardedQueue::new(&store, |store| {
        store.close();
        assert!(matches!(store.set("/late", 1), Err(Error::Closed)));
    });
    queue.finish();
    store.shutdown().wait().unwrap();
}

#[test]
fn a_check_that_holds_the_last_handle_drops_no_write() {
    let directory = directory();
    let open = || small_builder().dir(directory.path()).open();
    let store = open().unwrap();
    let queue = GuardedQueue::new(&store, drop);
    drop(store);
    queue.finish();
    wait_until("the directory reopens with the last write", || {
        open().is_ok_and(|store| store.get_as("/app/rate").unwrap() == Some(QUEUED_WRITES))
    });
}

#[test]
fn a_shutdown_waits_for_the_callback_that_has_closed_the_store() {
    let store = Store::in_memory();
    let closing = store.clone();
    let (report, reports) = unbounded();
    store.put("/quit").value(1).submit().on_done(move |_| {
        closing.close();
        report.send("closed").unwrap();
        thread::sleep(PAUSE);
        report.send("returned").unwrap();
    });
    assert_eq!(reports.recv(), Ok("closed"));
    store.shutdown().wait().unwrap();
    assert_eq!(reports.try_recv(), Ok("returned"));
}

#[test]
fn a_shutdown_ends_the_wait_of_a_callback() {
    let store = Store::in_memory();
    let live = store.settings::<BTreeMap<String, u32>>("/app").start().wait().unwrap();
    let mut updates = live.updates();
    store.put("/app/rate").value(1).submit().on_done(move |_| while updates.recv().is_some() {});
    store.shutdown().wait().unwrap();
}

#[test]
#[ignore = "long"]
fn a_snapshot_returns_when_the_store_shuts_down() {
    for round in 0..60 {
        let directory = directory();
        let store = small_builder().dir(directory.path()).open().unwrap();
        let callers = [store.clone(), store.clone(), store.clone()].map(|store| {
            thread::spawn(move || while store.set("/a", 1).is_ok() & store.snapshot().is_ok() {})
        });
        thread::sleep(Duration::from_millis(round / 4));
        store.shutdown().wait().unwrap();
        wait_until("the snapshots return", || callers.iter().all(|caller| caller.is_finished()));
    }
}

#[test]
#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
#[ignore = "long"]
fn a_healthy_mirror_or_member_waits_for_a_slow_guarded_write() {
    use crate::support::blocked_guard::BlockedGuard;

    const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);

    let cluster =
        spinney::testing::Cluster::start_with(1, |builder| builder.request_timeout(REQUEST_TIMEOUT)).unwrap();
    let mirror = cluster.mirror_with(|connector| connector.request_timeout(REQUEST_TIMEOUT)).unwrap();
    for store in [mirror.store(), cluster.store(0)] {
        thread::scope(|scope| {
            let blocked = BlockedGuard::start(&cluster.store(0));
            let _guard = store.guard("/app/limits", |_| Ok(())).wait().unwrap();
            let writes = [1, 2, 3].map(|value| store.put("/app/limits").value(value).submit());
            scope.spawn(|| store.close());

            // Longer than a store waits for a silent cluster.
            thread::sleep(Duration::from_millis(1_800));
            blocked.finish();
            for write in writes {
                write.wait().unwrap();
            }
        });
    }
}

#[test]
fn a_callback_that_has_closed_the_store_can_join_another_closer() {
    let store = Store::in_memory();
    let closing = store.clone();
    let (report, reports) = unbounded();
    store.put("/quit").value(1).submit().on_done(move |_| {
        closing.close();
        report.send(thread::spawn(move || closing.close()).join().is_ok()).unwrap();
    });
    assert_eq!(reports.recv_timeout(Duration::from_secs(60)), Ok(true));
}

#[test]
#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
fn a_mirror_closes_beside_a_writer_that_never_pauses() {
    let cluster = spinney::testing::Cluster::start(1).unwrap();
    let mirror = cluster.mirror().unwrap().store();
    // Writes arrive faster than their results, so some are always in flight.
    cluster.slow_disk(0, PAUSE);
    let write = || drop(mirror.put("/a").value(1).submit());
    write();

    let closing = mirror.clone();
    let closer = thread::spawn(move || closing.close());
    wait_until("the mirror closes", || {
        write();
        closer.is_finished()
    });
}

fn a_write_that_a_closing_store_refuses_is_not_reported_as_lost(rounds: u64) {
    for round in 0..rounds {
        let store = Store::in_memory();
        let write_until_refused = || {
            let mut results = (0..1_000_000).map(|_| store.put("/status").value("busy").submit().wait());
            results.find_map(Result::err).expect("the store closes")
        };
        thread::scope(|scope| {
            let writers = Vec::from_iter((0..8).map(|_| scope.spawn(write_until_refused)));
            wait_until("the writers have begun", || store.get("/status").is_ok());
            let result = store.shutdown().wait();
            let errors = Vec::from_iter(writers.into_iter().map(|writer| writer.join().unwrap()));
            assert!(errors.iter().all(|error| matches!(error, Error::Closed)), "round {round}: {errors:?}");
            assert!(result.is_ok(), "round {round}: {result:?}");
        });
    }
}

quick_and_long!(a_write_that_a_closing_store_refuses_is_not_reported_as_lost, 10, 1_000);
