//! The rule for waiting: a `Pending` has started, and a `Waiter` starts when it is awaited.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use spinney::{Error, Store};

use crate::any_store;
use crate::support::wait_until;

const TTL: Duration = Duration::from_secs(600);

fn block_on<T>(future: impl Future<Output = T> + Send) -> T {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let (waker, mut future) = (Waker::from(Arc::new(Unpark(thread::current()))), pin!(future));
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(result) => return result,
            Poll::Pending => thread::park(),
        }
    }
}

#[test]
fn a_task_awaits_puts_deletes_and_transactions() {
    let store = any_store();
    block_on(async {
        assert_eq!(store.put("/a").value(1).await.unwrap().node.text(), Some("1"));
        assert!(matches!(store.put("/a").if_absent().await, Err(Error::KeyExists { .. })));
        assert!(matches!(store.put("/a").refresh().await, Err(Error::InvalidRequest { .. })));
        assert_eq!(store.txn().set("/b", 2).set("/c", 3).await.unwrap().len(), 2);
        assert_eq!(store.remove("/a").await.unwrap().key(), "/a");
    });
    assert_eq!(store.list("/").unwrap().len(), 2);
}

#[test]
fn a_dropped_pending_is_applied() {
    let store = any_store();
    store.set("/gone", 1).unwrap();
    drop((store.put("/a").submit(), store.remove("/gone").submit(), store.txn().set("/b", 1).submit()));
    drop(store.put("/c").into_future());
    store.set("/d", 1).unwrap();
    let names: Vec<_> = store.list("/").unwrap().iter().map(|node| node.name().to_owned()).collect();
    assert_eq!(names, ["a", "b", "c", "d"]);
}

#[test]
fn a_waiter_does_nothing_before_it_is_awaited() {
    let store = Store::in_memory();
    let first = store.set("/workers", 1).unwrap().index();
    store.set("/workers", 2).unwrap();
    let workers = store.settings::<u32>("/workers").start().wait().unwrap();
    let (lease, lock) =
        (store.lease(TTL).wait().unwrap(), store.lock("/held").ttl(TTL).acquire().wait().unwrap());
    lease.put("/leased", 1).wait().unwrap();
    let here = store.register("/here", 1, TTL).wait().unwrap();
    let before = store.index();
    let waiters = (
        (store.latest(), store.revert("/workers", first), store.txn().set("/a", 1).dry_run()),
        (store.settings::<u32>("/workers").start(), store.guard("/last", |_| Err("never".to_owned()))),
        (workers.update(|workers| *workers += 1), workers.applied(before)),
        (store.lock("/a").acquire(), store.lock("/b").try_acquire(), store.election("/c").campaign("me")),
        (store.register("/d", 1, TTL), here.set(2), here.lost(), lock.lost(), lock.release()),
        (store.lease(TTL), lease.put("/e", 1), lease.lost(), lease.clone().revoke()),
    );
    assert_eq!(store.set("/last", 1).unwrap().index(), before.next());
    drop(waiters);
    assert!(store.get("/leased").is_ok());
    // The waiter of `release` owned the lock.
    wait_until("the lock is released", || store.get("/held").is_err());
}

#[test]
fn a_dropped_waiter_leaves_the_queue_of_a_lock() {
    let store = any_store();
    let _holder = store.lock("/lock").acquire().wait().unwrap();
    let mut waiter = Box::pin(store.lock("/lock").acquire());
    assert!(waiter.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    wait_until("the contender has entered", || store.list("/lock").unwrap().len() == 2);
    drop(waiter);
    wait_until("the contender has left", || store.list("/lock").unwrap().len() == 1);
}
