//! The rule for waiting: a `Pending` has started, and a `Waiter` starts when it is awaited.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use spinney::{Error, Store, Waiter};

use crate::any_store;
use crate::support::{directory, register, small_builder, wait_until};

const TTL: Duration = Duration::from_secs(600);

pub(crate) fn block_on<T>(future: impl Future<Output = T> + Send) -> T {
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

/// Polls `future` once, and checks that it returns to this thread without a result.
#[track_caller]
pub(crate) fn begin<F: Future + Send>(future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    assert!(future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    future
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
    let here = register(&store, "/here", 1, TTL);
    let before = store.index();
    let waiters = (
        (store.latest(), store.revert("/workers", first), store.txn().set("/a", 1).dry_run()),
        (store.settings::<u32>("/workers").start(), store.guard("/last", |_| Err("never".to_owned()))),
        (workers.update(|workers| *workers += 1), workers.applied(before)),
        (store.lock("/a").acquire(), store.lock("/b").try_acquire(), store.election("/c").campaign("me")),
        (here.set(2), here.lost(), lock.lost(), lock.release()),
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

#[test]
fn a_cancelled_receive_loses_nothing() {
    let store = any_store();
    store.set("/workers", 1).unwrap();
    let workers = store.settings::<u32>("/workers").start().wait().unwrap();
    let watch = store.watch("/workers").start().unwrap();
    let mut updates = workers.updates();
    let mut leaders = store.election("/leader").leaders().unwrap();
    assert_eq!(*block_on(updates.recv_async()).unwrap(), 1);
    assert_eq!(block_on(leaders.recv_async()), Some(None));

    // The futures are dropped after their events have arrived, as when another branch of a `select!` wins.
    let cancelled = (begin(watch.recv_async()), begin(updates.recv_async()), begin(leaders.recv_async()));
    let index = store.set("/workers", 2).unwrap().index();
    let _leadership = store.election("/leader").campaign("me").wait().unwrap();
    wait_until("the edit is active", || *workers.load() == 2);
    drop(cancelled);

    assert_eq!(block_on(watch.recv_async()).unwrap().index(), index);
    assert_eq!(*block_on(updates.recv_async()).unwrap(), 2);
    assert_eq!(block_on(leaders.recv_async()).unwrap().unwrap().value, "me");

    block_on(store.shutdown()).unwrap();
    assert!(block_on(watch.recv_async()).is_err());
    assert!(block_on(updates.recv_async()).is_none());
}

#[test]
fn a_task_opens_saves_and_closes_a_store() {
    let directory = directory();
    block_on(async {
        let store = small_builder().dir(directory.path()).open_async().await.unwrap();
        store.put("/a").value(1).await.unwrap();
        store.enable_v3_async().await.unwrap();
        assert!(store.is_v3_enabled());

        store.snapshot_async().await.unwrap();
        let log = store.status().log.unwrap();
        assert_eq!(log.saved, log.applied);

        let (info, bytes) = store.backup_async(Vec::new()).await.unwrap();
        let verified = Waiter::blocking(move || Store::verify_backup(&bytes[..])).await.unwrap();
        assert_eq!(verified.unwrap(), info);

        store.shutdown().await.unwrap();
        assert!(matches!(store.put("/a").await.unwrap_err().root_cause(), Error::Closed));
    });
}

#[cfg(feature = "cluster")]
#[test]
fn calls_of_a_member_do_not_block_while_it_has_no_quorum() {
    let directory = directory();
    let peers = crate::support::addresses::initial_members(2);
    let open = |(name, address): &(String, String)| {
        let builder = crate::support::with_quick_sizes(Store::builder()).dir(directory.path().join(name));
        builder.member(name).listen(address).peers(peers.clone()).request_timeout(TTL).open_async()
    };
    let first = block_on(open(&peers[0])).unwrap();
    let cluster = first.cluster().unwrap();
    let timed_out = block_on(cluster.wait_for_leader_async(Duration::from_millis(1)));
    assert!(matches!(timed_out, Err(Error::TimedOut)));

    // This thread starts the second member only after each call has returned to it.
    let leader = begin(cluster.wait_for_leader_async(TTL));
    let read = begin(first.get_latest_async("/"));
    let write = begin(first.put("/a").value(1).into_future());
    let settings = begin(first.settings::<Option<u32>>("/b").start());
    let unused = crate::support::addresses::free_addresses(2);
    let added = begin(cluster.add_async("n3", [unused[0].to_string()]));
    let second = block_on(open(&peers[1])).unwrap();

    block_on(async {
        leader.await.unwrap();
        assert!(read.await.unwrap().is_dir());
        write.await.unwrap();
        assert_eq!(*settings.await.unwrap().load(), None);

        let find = |id| cluster.members().into_iter().find(|member| member.id == id);
        let third = added.await.unwrap();
        cluster.set_addresses_async(third, [unused[1].to_string()]).await.unwrap();
        assert_eq!(find(third).unwrap().peer_addresses, [unused[1].to_string()]);
        cluster.remove_async(third).await.unwrap();
        assert_eq!(find(third), None);

        if !cluster.is_leader() {
            cluster.transfer_async(Some(cluster.member_id())).await.unwrap();
        }
        let other = second.cluster().unwrap();
        cluster.demote_async(other.member_id()).await.unwrap();
        assert!(!find(other.member_id()).unwrap().is_voter);
        cluster.promote_async(other.member_id()).await.unwrap();
        assert!(find(other.member_id()).unwrap().is_voter);
        other.leave_async().await.unwrap();
    });
    wait_until("the second member has left", || cluster.members().len() == 1);
}
