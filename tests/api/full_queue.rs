//! A queue can be drained in a store that has reached `tree_bytes`, or is far above it.

use std::time::Duration;

use spinney::{Claim, Error, Queue, Store, TaskState};

use crate::support::{directory, retry_while_locked};

const TIMEOUT: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_hours(1);

fn claim(queue: &Queue<u32>) -> Claim<u32> {
    queue.claim().wait_timeout(TIMEOUT).unwrap().expect("a task is free")
}

fn finish(store: &Store, claim: &Claim<u32>) {
    store.transact(|txn| txn.finish(claim)).wait().unwrap();
}

fn small_store() -> Store {
    Store::builder().tree_bytes(64 << 10).open().unwrap()
}

fn fill(store: &Store) {
    assert!((0..1_000).any(|number| store.set(format!("/sent/{number}"), "").is_err()));
}

/// Runs `check` on a full store, and on one that has no reserve left. `push` adds their tasks.
fn with_full_stores(push: impl Fn(&Queue<u32>), check: impl Fn(&Store, Queue<u32>)) {
    let store = small_store();
    push(&store.queue("/mail").unwrap());
    fill(&store);
    check(&store, store.queue("/mail").unwrap());

    let directory = directory();
    let store = Store::open(directory.path()).unwrap();
    (0..3).for_each(|number| drop(store.set(format!("/large/{number}"), vec![0; 900_000]).unwrap()));
    push(&store.queue("/mail").unwrap());
    store.shutdown().wait().unwrap();
    let store =
        retry_while_locked(|| Store::builder().dir(directory.path()).tree_bytes(64 << 10).open()).unwrap();
    check(&store, store.queue("/mail").unwrap());
}

#[test]
fn a_queue_can_be_drained() {
    let push = |queue: &Queue<u32>| {
        for number in 0..10 {
            queue.push(&number).wait().unwrap();
            queue.task(&number).id(format!("_ü/{number} %")).group("g").push().wait().unwrap();
        }
    };
    with_full_stores(push, |store, queue| {
        (0..20).for_each(|_| finish(store, &claim(&queue)));
        assert!(queue.is_empty() && queue.try_claim().wait().unwrap().is_none());
    });
}

#[test]
fn a_claim_can_end_in_every_way() {
    let push = |queue: &Queue<u32>| (0..4).for_each(|number| queue.push(&number).wait().unwrap());
    with_full_stores(push, |store, queue| {
        let reason = "x".repeat(200);
        claim(&queue).release().wait().unwrap();
        drop(claim(&queue));
        let held = claim(&queue);
        assert_eq!((*held.task(), held.attempts()), (0, 2));
        store.transact(|txn| txn.retry(&held, HOUR)).wait().unwrap();
        let held = claim(&queue);
        store.transact(|txn| txn.fail(&held, &reason)).wait().unwrap();
        let limited = queue.with_max_attempts(1);
        drop(claim(&limited));
        let held = claim(&limited);
        store.transact(|txn| txn.retry(&held, HOUR)).wait().unwrap();

        let tasks = Vec::from_iter(queue.tasks().unwrap().map(Result::unwrap));
        assert!(matches!(tasks[0].state, TaskState::Delayed { .. }));
        assert_eq!(tasks[1].state, TaskState::Failed { reason });
        assert_eq!(queue.counts().unwrap().failed, 3);
        assert!(tasks.iter().all(|task| queue.cancel(&task.id).wait().unwrap()));
    });
}

#[test]
fn a_store_without_a_reserve_admits_eight_workers() {
    let push = |queue: &Queue<u32>| (0..20).for_each(|number| queue.push(&number).wait().unwrap());
    with_full_stores(push, |store, queue| {
        let held = Vec::from_iter((0..20).map_while(|_| queue.try_claim().wait().ok()?));
        assert_eq!(held.len(), if store.get("/large").is_ok() { 8 } else { 20 });
    });
}

/// A claim in a full store lies in the reserve. If a result could take its place, the reserve would run out.
#[test]
fn results_do_not_use_up_the_reserve_of_claims() {
    for id in [None, Some("a/b")] {
        let store = small_store();
        let (queue, results) =
            (store.queue::<u32>("/mail").unwrap(), store.table::<String>("/sent").unwrap());
        id.into_iter().fold(queue.task(&0), |task, id| task.id(id).group("g")).push().wait().unwrap();
        fill(&store);
        let full = store.status().tree_bytes;
        let finish_with = |held: &Claim<u32>, bytes| {
            let result = "x".repeat(bytes);
            store.transact(|txn| txn.finish(held).and_then(|()| txn.insert(&results, "new", &result))).wait()
        };

        let held = claim(&queue);
        let largest = (0..1_000).rev().find(|bytes| match finish_with(&held, *bytes) {
            Err(Error::NoSpace { .. }) => false,
            result => result.map(|()| true).unwrap(),
        });
        assert!(largest > Some(150), "{largest:?}");

        // The first claim has created the directory of workers, which may still be there.
        drop(store.remove("/mail/workers").dir().send());
        assert_eq!(store.status().tree_bytes, full, "the largest result takes the place of the pushed task");
    }
}

#[test]
fn a_directory_with_the_name_order_is_no_queue() {
    let [order, carts] = ["/shop/order", "/shop/carts"].map(|dir| {
        let store = small_store();
        (0..1_000)
            .take_while(|_| store.txn().put(dir, |put| put.value("x").in_order()).commit().is_ok())
            .count()
    });
    assert_eq!(order, carts);
}
