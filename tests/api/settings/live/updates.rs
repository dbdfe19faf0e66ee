//! Readers and `Updates` while values change.

use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::Duration;

use spinney::Error;
use spinney::error::RecvTimeoutError;

use crate::any_store;
use crate::support::{quick_and_long, wait_until};

quick_and_long!(readers_never_see_a_part_of_a_transaction, 40, 1_000);

fn readers_never_see_a_part_of_a_transaction(transactions: u32) {
    let store = any_store();
    let write =
        |value: u32| (0..100).fold(store.txn(), |txn, n| txn.set(format!("/all/{n}"), value)).commit();
    write(0).unwrap();
    let all = store.settings::<Vec<u32>>("/all").start().wait().unwrap();
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut newest = 0;
            while newest < transactions {
                let values = all.load();
                assert!(values.len() == 100 && values.iter().all(|value| *value == values[0]), "{values:?}");
                assert!(values[0] >= newest);
                newest = values[0];
            }
        });
        (1..=transactions).for_each(|value| drop(write(value).unwrap()));
        reader.join().unwrap();
    });
}

#[test]
fn each_updates_has_its_own_position_and_ends_with_the_store() {
    let store = any_store();
    store.set("/n", 0).unwrap();
    let n = store.settings::<u32>("/n").start().wait().unwrap();
    let mut first = n.updates();
    assert_eq!(*first.recv().unwrap(), 0);
    store.set("/n", 1).unwrap();
    assert_eq!(*first.recv().unwrap(), 1);
    assert_eq!(*n.updates().recv().unwrap(), 1);
    let waiting = thread::spawn(move || std::iter::from_fn(|| first.recv().map(|n| *n)).last());
    store.set("/n", 2).unwrap();
    wait_until("the last value is active", || *n.load() == 2);
    store.close();
    assert!(matches!(waiting.join().unwrap(), Some(2) | None));
    assert_eq!(*n.load(), 2);
    assert!(matches!(n.update(|n| *n += 1).wait(), Err(Error::Closed)));
}

#[test]
fn updates_wait_no_longer_than_their_timeout() {
    const SHORT: Duration = Duration::from_millis(1);
    let store = any_store();
    let n = store.settings::<Option<u32>>("/n").start().wait().unwrap();
    let mut updates = n.updates();
    assert!(matches!(updates.recv_timeout(SHORT).as_deref(), Ok(None)));
    assert!(matches!(updates.recv_timeout(SHORT), Err(RecvTimeoutError::Timeout)));
    store.set("/n", 1).unwrap();
    assert!(matches!(updates.recv_timeout(Duration::from_secs(30)).as_deref(), Ok(Some(1))));
    store.close();
    wait_until("the settings have ended", || {
        matches!(updates.recv_timeout(SHORT), Err(RecvTimeoutError::Disconnected))
    });
}

/// A service can have one `Updates` for each connection, and settings that never change.
#[test]
fn updates_that_are_dropped_leave_no_waker() {
    struct Idle;
    #[expect(clippy::manual_noop_waker, reason = "its references are counted")]
    impl Wake for Idle {
        fn wake(self: Arc<Self>) {}
    }
    let store = any_store();
    let n = store.settings::<Option<u32>>("/n").start().wait().unwrap();
    let idle = Arc::new(Idle);
    let mut updates = n.updates();
    updates.recv().unwrap();
    let waker = Waker::from(Arc::clone(&idle));
    assert!(updates.poll_recv(&mut Context::from_waker(&waker)).is_pending());
    drop((updates, waker));
    assert_eq!(Arc::strong_count(&idle), 1);
}
