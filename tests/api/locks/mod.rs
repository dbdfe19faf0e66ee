//! Leases, locks and semaphores of one store: order, fencing, losses, cancellation and bad input.

mod announce;
mod jobs;
mod leases;
// Some of the model's views are those of a mirror.
#[cfg(feature = "connect")]
mod model;
mod revert;

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Waker};
use std::thread;
use std::time::Duration;

use spinney::error::RecvTimeoutError;
use spinney::locks::{Lock, Loss};
use spinney::{Durability, Error, Key, Store, Waiter};

use crate::any_store;
use crate::support::{directory, quick_and_long, register, wait_until};

/// Timeout of waits that must end earlier.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Shortest TTL with default options.
const TTL_MIN: Duration = Duration::from_millis(1_800);

/// Keys of the contenders for the lock at `key`.
fn queue(store: &Store, key: &str) -> Vec<Key> {
    store.list(key).map(|nodes| nodes.iter().map(|node| node.key().clone()).collect()).unwrap_or_default()
}

/// Starts to wait on a thread, until the store has `count` contenders.
fn contend(store: &Store, lock: Waiter<Lock>, count: usize) -> thread::JoinHandle<Result<Lock, Error>> {
    let waiting = thread::spawn(move || lock.wait());
    wait_until(format!("{count} contenders"), || queue(store, "/lock").len() == count);
    waiting
}

fn one_thread_at_a_time_holds_a_lock_and_its_token_rises(rounds: u64) {
    let store = any_store();
    let (inside, last_token) = (AtomicUsize::new(0), AtomicU64::new(0));
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                for _ in 0..rounds {
                    let lock = store.lock("/lock").acquire().wait().unwrap();
                    assert_eq!(inside.fetch_add(1, Ordering::SeqCst), 0, "two holders");
                    let token = lock.token().get();
                    assert!(last_token.swap(token, Ordering::SeqCst) < token, "the token must rise");
                    assert!(lock.is_held());
                    store.txn().check_held(&lock).set("/last", token).commit().unwrap();
                    inside.fetch_sub(1, Ordering::SeqCst);
                }
            });
        }
    });
    store.set("/done", "").unwrap();
    assert!(store.get("/lock").is_err(), "the last holder deletes the empty directory");
}

quick_and_long!(one_thread_at_a_time_holds_a_lock_and_its_token_rises, 25, 1_000);

#[test]
fn a_semaphore_has_as_many_holders_as_permits() {
    let store = any_store();
    let (inside, most) = (AtomicUsize::new(0), AtomicUsize::new(0));
    thread::scope(|scope| {
        for _ in 0..7 {
            scope.spawn(|| {
                for _ in 0..20 {
                    let permit = store.semaphore("/lock", 3).acquire().wait().unwrap();
                    let count = inside.fetch_add(1, Ordering::SeqCst) + 1;
                    most.fetch_max(count, Ordering::SeqCst);
                    wait_until("all permits have been in use", || most.load(Ordering::SeqCst) >= 3);
                    thread::sleep(Duration::from_micros(200));
                    inside.fetch_sub(1, Ordering::SeqCst);
                    drop(permit);
                }
            });
        }
    });
    assert_eq!(most.load(Ordering::SeqCst), 3);
}

#[test]
fn readers_share_a_lock_and_wait_behind_a_writer() {
    let store = any_store();
    let read = || store.lock("/lock").shared();
    let readers = [read().acquire().wait().unwrap(), read().acquire().wait().unwrap()];
    let writer = contend(&store, store.lock("/lock").acquire(), 3);
    assert!(read().try_acquire().wait().unwrap().is_none(), "the writer came first");
    let late = contend(&store, read().acquire(), 4);
    for reader in readers {
        assert!(!writer.is_finished());
        reader.release().wait().unwrap();
    }
    let writer = writer.join().unwrap().unwrap();
    assert!(!late.is_finished());
    drop(writer);
    assert!(late.join().unwrap().unwrap().is_held());
}

#[test]
fn a_contender_that_loses_its_position_fails_and_the_next_one_still_waits() {
    let store = any_store();
    let holder = store.lock("/lock").acquire().wait().unwrap();
    let second = contend(&store, store.lock("/lock").acquire(), 2);
    let third = contend(&store, store.lock("/lock").acquire(), 3);
    let place = queue(&store, "/lock")[1].clone();
    store.delete(&place).unwrap();
    let lost = second.join().unwrap();
    assert!(
        matches!(&lost, Err(Error::LeaseLost { key, loss: Loss::Deleted { .. } }) if *key == place),
        "{lost:?}"
    );
    thread::sleep(Duration::from_millis(20));
    assert!(!third.is_finished() && holder.is_held());
    drop(holder);
    assert!(third.join().unwrap().unwrap().is_held());
}

#[test]
fn a_free_lock_in_memory_needs_no_other_thread() {
    let store = Store::in_memory();
    // The first lock enables pruning in the background.
    store.lock("/lock").acquire().wait().unwrap().release().wait().unwrap();

    // A poll can find the worker or the renewer at work, or use up its turn.
    wait_until("a lock within one poll", || {
        let polled =
            Pin::new(&mut store.lock("/lock").acquire()).poll(&mut Context::from_waker(Waker::noop()));
        polled.is_ready()
    });
}

#[test]
fn a_loop_of_lease_writes_in_memory_yields() {
    let store = Store::in_memory();
    let lease = store.lease(Duration::from_secs(600)).wait().unwrap();
    let mut writes = std::pin::pin!(async {
        for number in 0..100_000 {
            lease.put("/key", number).await.unwrap();
        }
    });
    assert!(writes.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
}

/// A service that locks a user for each request would refuse the next request of the same user otherwise.
#[test]
fn a_lock_that_was_dropped_is_free_for_its_process() {
    let directory = directory();
    for store in [any_store(), Store::open(directory.path()).unwrap()] {
        for _ in 0..20 {
            let lock = store.lock("/lock").try_acquire().wait().unwrap();
            drop(lock.expect("the lock is free"));
        }
        let permit = || store.semaphore("/permits", 2).try_acquire().wait().unwrap();
        for _ in 0..20 {
            let permits = [permit(), permit()];
            assert!(permits.iter().all(Option::is_some) && permit().is_none());
        }
    }
}

#[test]
fn a_cancelled_acquire_leaves_no_contender() {
    // No contender may leave the queue by its TTL before the test gives up.
    const TTL: Duration = Duration::from_secs(600);
    let store = any_store();
    let cancel_after = |polls: usize| {
        let mut call = store.lock("/lock").ttl(TTL).acquire();
        for _ in 0..polls {
            if Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                break;
            }
        }
    };
    (0..50).for_each(|n| cancel_after(n % 4));
    wait_until("the queue is empty", || store.get("/lock").is_err());

    let holder = store.lock("/lock").acquire().wait().unwrap();
    (0..50).for_each(|n| cancel_after(n % 4));
    let timed_out = store.lock("/lock").ttl(TTL).acquire().wait_timeout(Duration::from_millis(20));
    assert!(matches!(timed_out, Ok(None)));
    wait_until("only the holder is left", || queue(&store, "/lock") == [holder.key().clone()]);
    assert!(holder.is_held());
}

#[test]
fn a_loss_is_reported_with_its_reason_and_the_token_is_refused() {
    let store = any_store();
    let lock = store.lock("/lock").value("web-1").acquire().wait().unwrap();
    let (lost, key) = (lock.lost(), lock.key().clone());
    let told = thread::spawn(move || lost.wait());
    assert!(matches!(lock.lost().wait_timeout(Duration::from_millis(5)), Ok(None)));

    let deleted = store.delete(&key).unwrap().index();
    assert!(!lock.is_held() && lock.remaining().is_zero());
    let Ok(Loss::Deleted { key: named, index }) = told.join().unwrap() else { panic!("wrong reason") };
    assert!(named == key && index >= deleted);
    let late = store.txn().check_held(&lock).set("/result", "old").commit();
    assert!(matches!(late, Err(Error::CompareFailed { .. })));

    let next = store.lock("/lock").acquire().wait_timeout(TIMEOUT).unwrap().unwrap();
    assert!(next.token() > lock.token());
    drop(lock);
    store.txn().check_held(&next).set("/result", "new").commit().unwrap();

    let released = next.lost();
    next.release().wait().unwrap();
    assert_eq!(released.wait().unwrap(), Loss::Released);
}

#[test]
fn bad_input_names_the_key_and_changes_nothing() {
    let store = Store::in_memory();
    store.set("/file", "x").unwrap();
    store.set("/other/config", "x").unwrap();
    let semaphore = store.semaphore("/semaphore", 3).acquire().wait().unwrap();
    let lock = store.lock("/lock").acquire().wait().unwrap();
    let before = store.index();
    let short = Duration::from_millis(1_799);
    let calls = [
        (store.lock("/new").ttl(short).acquire(), "lock /new: the TTL is 1.799s, but must be at least 1.8s"),
        (store.lock("/file").acquire(), "lock /file: the key is a file"),
        (store.lock("/file/a").acquire(), "lock /file/a: /file is a file"),
        (store.lock("/other").acquire(), "lock /other: /other/config is in its directory"),
        (store.lock("/semaphore").acquire(), "lock /semaphore: it is a semaphore with 3 permits, not a lock"),
        (store.semaphore("/lock", 3).acquire(), "lock /lock: it is a lock, not a semaphore with 3 permits"),
        (
            store.semaphore("/semaphore", 4).acquire(),
            "it is a semaphore with 3 permits, not a semaphore with 4",
        ),
        (store.semaphore("/new", 0).acquire(), "lock /new: a semaphore needs at least one permit"),
        (store.semaphore("/new", 2).shared().acquire(), "lock /new: a semaphore cannot be shared"),
    ];
    for (call, expected) in calls {
        let error = call.wait_timeout(TIMEOUT).unwrap_err();
        assert!(matches!(error, Error::InvalidLock { .. }), "{error:?}");
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert!(matches!(store.lock("//").acquire().wait(), Err(Error::InvalidKey { .. })));
    assert!(matches!(store.lease(short).wait(), Err(Error::InvalidLock { key: None, .. })));
    assert!(store.lock("/lock").try_acquire().wait().unwrap().is_none());
    assert_eq!(store.index(), before);
    assert!(semaphore.is_held() && lock.is_held());
}

#[test]
fn a_lease_keeps_the_rest_if_one_key_is_deleted() {
    let store = any_store();
    let lease = store.lease(TIMEOUT).wait().unwrap();
    lease.put("/a", 1).wait().unwrap();
    lease.put("/b", 1).wait().unwrap();
    assert_eq!(lease.put("/b", 2).wait().unwrap().node.parse(), Some(2));
    store.set("/a", "another client's").unwrap();
    let loss = lease.lost().wait().unwrap();
    assert!(matches!(&loss, Loss::Deleted { key, .. } if key == "/a"), "{loss:?}");
    assert!(!lease.remaining().is_zero());

    let other = lease.clone();
    lease.revoke().wait().unwrap();
    assert!(store.get("/b").is_err());
    assert_eq!(store.get("/a").unwrap().text(), Some("another client's"));
    assert!(matches!(other.put("/c", 1).wait(), Err(Error::LeaseLost { .. })));
}

#[test]
fn each_change_of_the_leader_is_seen() {
    let store = any_store();
    let election = store.election("/lock");
    let mut leaders = election.leaders().unwrap();
    assert_eq!((election.try_leader().unwrap(), leaders.recv()), (None, Some(None)));
    assert_eq!(leaders.recv_timeout(Duration::from_millis(1)), Err(RecvTimeoutError::Timeout));

    let first = election.campaign("a:80").wait().unwrap();
    let second = contend(&store, election.campaign("b:80"), 2);
    let leader = leaders.recv().flatten().unwrap();
    assert_eq!((leader.value.as_str(), leader.token), ("a:80", first.token()));
    drop(first);
    let second = second.join().unwrap().unwrap();
    assert_eq!(leaders.recv().flatten().unwrap().value, "b:80");
    assert_eq!(election.try_leader().unwrap().unwrap().token, second.token());

    drop((second, election));
    assert_eq!(leaders.recv(), Some(None));
    drop(store);
    assert_eq!(leaders.recv(), None, "the store is closed");
}

#[test]
fn a_registered_key_returns_until_another_process_takes_it() {
    let store = Store::in_memory();
    store.set("/web/1", "left by an earlier process").unwrap();
    let here = register(&store, "/web/1", "10.0.0.1:80", TTL_MIN);
    assert_eq!(store.get("/web/1").unwrap().text(), Some("10.0.0.1:80"));
    here.set("10.0.0.1:81").wait().unwrap();

    store.remove("/web").recursive().send().unwrap();
    wait_until("the key is back", || store.get("/web/1").is_ok());
    let node = store.get("/web/1").unwrap();
    assert_eq!((node.text(), node.deadline().is_some()), (Some("10.0.0.1:81"), true));

    store.set("/web/1", "10.0.0.2:80").unwrap();
    let loss = here.lost().wait_timeout(TIMEOUT).unwrap().unwrap();
    assert!(matches!(&loss, Loss::Deleted { key, .. } if key == here.key()), "{loss:?}");
    assert!(matches!(here.set("10.0.0.1:82").wait(), Err(Error::LeaseLost { .. })));
    drop(here);
    store.set("/last", "").unwrap();
    assert_eq!(store.get("/web/1").unwrap().text(), Some("10.0.0.2:80"));
}

#[test]
fn renewals_do_not_use_up_the_history() {
    let directory = directory();
    let open = || Store::builder().dir(directory.path()).durability(Durability::Process).open().unwrap();
    let store = open();
    let first = store.set("/app/rate", 1).unwrap().index();
    store.set("/app/rate", 2).unwrap();
    store.put("/lock").ttl(TIMEOUT).send().unwrap();
    let renew = |store: &Store| store.put("/lock").ttl(TIMEOUT).refresh().submit();
    let renewals: Vec<_> = (0..1_500).map(|_| renew(&store)).collect();
    renewals.into_iter().for_each(|renewal| drop(renewal.wait().unwrap()));

    let check = |store: &Store| {
        let watch = store.watch("/app").recursive().since(first).start().unwrap();
        renew(store).wait().unwrap();
        let last = store.set("/app/rate", 3).unwrap().index();
        let events: Vec<_> = watch.iter().take_while(|event| event.index() < last).collect();
        assert!(events.iter().all(|event| event.change().is_some()), "no change was missed: {events:?}");
        events.len()
    };
    assert_eq!(check(&store), 2);
    store.snapshot().unwrap();
    drop(store);
    assert_eq!(check(&open()), 3, "a snapshot keeps the history");
}

#[test]
fn a_dropped_lock_is_released_before_the_store_closes() {
    let directory = directory();
    for _ in 0..5 {
        let store = Store::open(directory.path()).unwrap();
        let lock = store.lock("/lock").acquire().wait_timeout(TIMEOUT).unwrap().unwrap();
        // The lock keeps the store open.
        drop(store);
        assert!(lock.is_held());
        drop(lock);
        assert!(queue(&Store::open(directory.path()).unwrap(), "/lock").is_empty());
    }
}

#[test]
#[ignore = "long"]
fn a_lock_outlives_its_ttl_while_it_is_renewed() {
    let [one, many] = [Store::in_memory(), Store::in_memory()];
    let lock = one.lock("/lock").ttl(TTL_MIN).acquire().wait().unwrap();

    let lease = many.lease(TTL_MIN).wait().unwrap();
    lease.put("/a", 1).wait().unwrap();
    thread::sleep(TTL_MIN / 10);
    lease.put("/b", 1).wait().unwrap();
    let another = many.lock("/lock").ttl(TTL_MIN).acquire().wait().unwrap();
    let before = many.index();
    thread::sleep(2 * TTL_MIN);

    wait_until("both are renewed", || lock.remaining() > TTL_MIN / 2 && lease.remaining() > TTL_MIN / 2);
    assert!(lock.is_held() && another.is_held());
    let view = many.view();
    let deadlines = ["/a", "/b", another.key()].map(|key| view.get(key).unwrap().deadline());
    assert!(
        deadlines[0].is_some() && deadlines.iter().all(|one| *one == deadlines[0]),
        "one write renews all"
    );
    // Each renewal changes three keys, after each third of the TTL.
    let renewals = view.index().get() - before.get();
    assert!((9..=21).contains(&renewals), "{renewals}");
}

/// Threads that wait and hold a handle would otherwise keep the store open.
#[test]
fn closing_the_store_ends_all_waits_and_releases_all_locks() {
    let directory = directory();
    let path = directory.path().join("data");
    let store = Store::open(&path).unwrap();
    let lock = store.lock("/lock").acquire().wait().unwrap();
    let here = register(&store, "/here", 1, TTL_MIN);
    let watch = store.watch("/here").start().unwrap();
    let (watcher, loser) = (store.clone(), store.clone());
    let contender = contend(&store, store.lock("/lock").acquire(), 2);
    let watcher = thread::spawn(move || (watch.iter().count(), watcher));
    let loser = thread::spawn(move || (lock.lost().wait(), lock, loser));

    store.close();
    let ended = contender.join().unwrap().unwrap_err();
    assert!(matches!(ended, Error::LeaseLost { loss: Loss::Closed, .. }));
    assert!(matches!(ended.root_cause(), Error::Closed), "the thread can tell this from a loss");
    assert_eq!(watcher.join().unwrap().0, 1, "the end of the registration");
    let (loss, lock, _store) = loser.join().unwrap();
    assert_eq!(loss.unwrap(), Loss::Closed);
    assert!(!lock.is_held());
    assert!(matches!(store.set("/a", 1).unwrap_err().root_cause(), Error::Closed));
    let settings = store.settings::<Option<u32>>("/a").start().wait();
    assert!(matches!(settings.unwrap_err().root_cause(), Error::Closed));

    let store = Store::open(&path).unwrap();
    assert!(store.get(here.key()).is_err() && store.get(lock.key()).is_err());
}

#[test]
fn locks_below_each_other_are_independent() {
    let store = any_store();
    let [outer, inner] = ["/leader", "/leader/shard-1"].map(|key| store.election(key));
    let first = outer.campaign("web-1").wait().unwrap();
    let shard = inner.campaign("web-2").wait().unwrap();
    let leaders =
        || [&outer, &inner].map(|election| election.try_leader().unwrap().map(|leader| leader.token));
    assert_eq!(leaders(), [Some(first.token()), Some(shard.token())]);
    assert!(store.lock("/leader").try_acquire().wait().unwrap().is_none());

    first.release().wait().unwrap();
    assert_eq!(leaders(), [None, Some(shard.token())]);
    let second = outer.campaign("web-3").wait().unwrap();
    store.set("/leader/note", "written by mistake").unwrap();
    assert_eq!(leaders(), [Some(second.token()), Some(shard.token())]);
}

#[test]
fn released_locks_leave_only_the_directories_that_were_there_before() {
    let store = any_store();
    store.mkdir("/users").unwrap();
    let acquire = |key: &str| store.lock(key).shared().acquire().wait().unwrap();
    let keys =
        ["/users/7/files/a", "/users/7/files/a", "/users/7/files/b", "/users/7", "/users/8/a", "/jobs/a/b"];
    for order in [[0, 1, 2, 3, 4, 5], [5, 4, 3, 2, 1, 0], [3, 2, 0, 5, 1, 4]] {
        let mut locks = keys.map(|key| Some(acquire(key)));
        order.into_iter().for_each(|n| locks[n].take().unwrap().release().wait().unwrap());
        let left: Vec<Key> = store.view().root().descendants().map(|node| node.key().clone()).collect();
        assert_eq!(left, ["/users"]);
    }
}

#[test]
fn a_lock_is_lost_before_closing_deletes_its_key() {
    for _ in 0..50 {
        let store = any_store();
        let locks = ["/a", "/b"].map(|key| store.lock(key).acquire().wait().unwrap());
        let watch = store.watch("/").recursive().start().unwrap();
        thread::scope(|scope| {
            scope.spawn(|| store.close());
            watch.recv().unwrap();
            assert!(locks.iter().all(|lock| !lock.is_held() && lock.remaining().is_zero()));
        });
        assert!(locks.iter().all(|lock| lock.lost().wait().unwrap() == Loss::Closed));
        assert!(store.lease(TIMEOUT).wait().unwrap().remaining().is_zero());
    }
}
