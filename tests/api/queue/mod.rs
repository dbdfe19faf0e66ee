//! A queue through its public calls. `src/queue/tests.rs` has the model with faults.

mod failures;
mod sharing;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::{Claim, Error, Queue, Store, Waiter};

use crate::any_store;
use crate::support::{directory, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Frame {
    number: u32,
}

fn claim<T: Send + 'static>(queue: &Queue<T>) -> Claim<T> {
    queue.claim().wait_timeout(TIMEOUT).unwrap().expect("a task is free")
}

fn finish<T>(store: &Store, claim: &Claim<T>) -> Result<(), Error> {
    store.transact(|txn| txn.finish(claim)).wait()
}

#[derive(Default)]
struct WakeCount(AtomicUsize);

impl Wake for WakeCount {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::SeqCst);
    }
}

impl WakeCount {
    fn count(&self) -> usize {
        self.0.load(Ordering::SeqCst)
    }
}

/// Starts a claim on a queue without free tasks. It has its place after one poll.
fn start_waiting(queue: &Queue<u32>) -> (Waiter<Claim<u32>>, Arc<WakeCount>) {
    let (mut call, wakes) = (queue.claim(), Arc::<WakeCount>::default());
    let waker = Waker::from(Arc::clone(&wakes));
    assert!(Pin::new(&mut call).poll(&mut Context::from_waker(&waker)).is_pending());
    (call, wakes)
}

/// Drops `call` unless its first poll completes it, as a `select!` does.
fn poll_once<T>(mut call: Waiter<T>) -> Option<T> {
    match Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result.unwrap()),
        Poll::Pending => None,
    }
}

#[test]
fn tasks_go_out_in_order_and_a_dropped_claim_returns_to_its_place() {
    let store = any_store();
    let queue = store.queue::<Frame>("/q").unwrap();
    (1..=3).for_each(|number| queue.push(&Frame { number }).wait().unwrap());

    let [first, second] = [claim(&queue), claim(&queue)];
    assert_eq!([first.task().number, second.task().number, first.attempts()], [1, 2, 1]);
    drop(first);
    let again = claim(&queue);
    assert_eq!((again.task().number, again.attempts(), queue.len()), (1, 2, 3));

    for claim in [again, second, claim(&queue)] {
        finish(&store, &claim).unwrap();
        assert!(matches!(finish(&store, &claim), Err(Error::LeaseLost { .. })) && !claim.lock().is_held());
    }
    assert!(queue.is_empty() && store.get("/q").unwrap().descendants().all(|node| node.is_dir()));
}

#[test]
fn a_push_and_a_finish_commit_only_with_their_transaction() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    let cancelled = store.transact(|txn| txn.push(&queue, &1).and(Err::<(), _>(Error::Busy))).wait();
    assert!(cancelled.is_err() && queue.is_empty());

    store.transact(|txn| [2, 3].iter().try_for_each(|task| txn.push(&queue, task))).wait().unwrap();
    let held = claim(&queue);
    assert!(store.transact(|txn| txn.finish(&held).and(Err::<(), _>(Error::Busy))).wait().is_err());
    assert!(held.lock().is_held() && queue.len() == 2);

    store.transact(|txn| txn.finish(&held).and_then(|()| txn.push(&queue, held.task()))).wait().unwrap();
    assert_eq!([claim(&queue), claim(&queue)].map(|claim| *claim.task()), [3, 2]);
    assert!(matches!(store.transact(|_| queue.push(&4).wait()).wait(), Err(Error::InvalidRequest { .. })));
}

#[test]
fn a_worker_that_loses_its_claim_or_lock_during_the_transaction_commits_nothing() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    let results = store.table::<u32>("/results").unwrap();
    queue.push(&1).wait().unwrap();
    let held = claim(&queue);
    let lock = store.lock("/leader").acquire().wait().unwrap();

    for lost in [held.lock(), &lock] {
        let late = store.transact(|txn| {
            if lost.key() == lock.key() {
                txn.check_held(&lock)?
            } else {
                txn.finish(&held)?
            }
            store.delete(lost.key())?;
            txn.insert(&results, "late", &1)
        });
        assert!(matches!(late.wait(), Err(Error::LeaseLost { .. })));
    }
    assert_eq!((results.get("late").unwrap(), claim(&queue).attempts()), (None, 2));
}

#[test]
fn a_task_that_was_removed_by_hand_cannot_be_finished() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    queue.push(&1).wait().unwrap();
    let held = claim(&queue);
    store.remove("/q/order").recursive().send().unwrap();
    assert!(matches!(finish(&store, &held), Err(Error::LeaseLost { .. })));
}

#[test]
fn a_push_wakes_only_the_worker_that_has_waited_longest() {
    let store = Store::in_memory();
    let queue = store.queue::<u32>("/q").unwrap();
    let mut waiting = Vec::from_iter((0..50).map(|_| start_waiting(&store.queue("/q").unwrap())));

    queue.push(&1).wait().unwrap();
    let (first, wakes) = waiting.remove(0);
    wait_until("the first worker is woken", || wakes.count() > 0);
    assert_eq!(*first.wait_timeout(TIMEOUT).unwrap().unwrap().task(), 1);
    // The dropped claim wakes the second worker, and a pause of the machine the next few.
    assert!(waiting[10..].iter().all(|(_, wakes)| wakes.count() == 0));
}

#[test]
fn many_workers_that_are_no_longer_polled_strand_no_task() {
    let store = Store::in_memory();
    let queue = store.queue::<u32>("/q").unwrap();
    // One after the other, they would take longer than the timeout.
    let _stalled = Vec::from_iter((0..4 * TIMEOUT.as_secs()).map(|_| start_waiting(&queue)));
    let (last, wakes) = start_waiting(&queue);
    queue.push(&1).wait().unwrap();
    wait_until("the last worker is woken", || wakes.count() > 0);
    assert_eq!(*last.wait().unwrap().task(), 1);
}

#[test]
fn a_worker_that_stalls_during_its_write_gives_the_task_back() {
    let dir = directory();
    let store = Store::open(dir.path()).unwrap();
    let queue = store.queue::<u32>("/q").unwrap();
    queue.push(&1).wait().unwrap();
    // A write can complete within the first poll.
    let mut stalled = queue.claim();
    while let Poll::Ready(held) = Pin::new(&mut stalled).poll(&mut Context::from_waker(Waker::noop())) {
        held.unwrap().release().wait().unwrap();
        stalled = queue.claim();
    }

    let first = claim(&store.queue::<u32>("/q").unwrap());
    store.delete(first.lock().key()).unwrap();
    let second = stalled.wait_timeout(TIMEOUT).unwrap().unwrap();
    assert!([first.attempts(), second.attempts()] == [1, 2] && first.lock().token() < second.lock().token());
}

#[test]
fn a_task_takes_three_writes_and_waiting_takes_none() {
    let store = Store::in_memory();
    let queue = store.queue::<u32>("/q").unwrap();
    let before = store.index();
    let (waiting, _) = start_waiting(&queue);
    assert!(queue.try_claim().wait().unwrap().is_none() && store.index() == before);

    queue.push(&1).wait().unwrap();
    finish(&store, &waiting.wait().unwrap()).unwrap();
    store.set("/last", "").unwrap();
    // Two changes for the push, two for the claim, and three for the finish.
    assert_eq!(store.index().get() - before.get(), 2 + 2 + 3 + 1);
}

#[test]
fn a_drained_queue_keeps_one_directory_after_its_last_handle() {
    let store = any_store();
    let names = || Vec::from_iter(store.list("/q").unwrap().iter().map(|dir| dir.name().to_owned()));
    for _ in 0..2 {
        let queue = store.queue::<u32>("/q").unwrap();
        queue.push(&1).wait().unwrap();
        finish(&store, &claim(&queue)).unwrap();
        assert_eq!(names(), ["order", "tasks", "workers"]);
        drop(queue);
        wait_until("the directories are removed", || names() == ["order"]);
    }
}

#[test]
fn each_unreadable_task_is_decoded_once_until_it_is_repaired() {
    static READS: AtomicUsize = AtomicUsize::new(0);
    let store = Store::in_memory();
    let open = || {
        let read = |node: &spinney::Node| {
            READS.fetch_add(1, Ordering::SeqCst);
            node.parse::<u32>().ok_or("no number")
        };
        store.queue_with("/q", read, |task: &u32| Ok::<_, &str>(task.to_string())).unwrap()
    };
    let texts = store.queue::<String>("/q").unwrap();
    let ids = Vec::from_iter((0..300).map(|_| texts.task(&"text".to_owned()).push().wait().unwrap()));
    assert!(poll_once(open().claim()).is_none() && READS.load(Ordering::SeqCst) < 100, "the call yields");

    for task in ["1", "2"] {
        texts.push(&task.to_owned()).wait().unwrap();
        finish(&store, &claim(&open())).unwrap();
    }
    assert_eq!(READS.load(Ordering::SeqCst), 302);
    let (waiting, wakes) = start_waiting(&open());
    store.set(format!("/q/tasks/{}", ids[7]), 7).unwrap();
    wait_until("the worker is woken", || wakes.count() > 0);
    assert_eq!(*waiting.wait().unwrap().task(), 7);
}

#[test]
fn a_decoder_that_panics_hides_its_task_from_no_other_decoder() {
    let store = any_store();
    let open = |limit: u32| {
        let read = move |node: &spinney::Node| {
            node.parse().inspect(|task| assert!(*task <= limit, "on purpose")).ok_or("no number")
        };
        store.queue_with("/q", read, |task: &u32| Ok::<_, &str>(task.to_string())).unwrap()
    };
    let (old, new) = (open(1), open(2));
    [2, 1].iter().for_each(|task| new.push(task).wait().unwrap());
    assert_eq!([claim(&old), claim(&new)].map(|claim| *claim.task()), [1, 2]);
}

#[test]
fn an_unreadable_task_blocks_no_other_and_stays_for_a_worker_that_can_read_it() {
    let store = any_store();
    let texts = store.queue::<String>("/q").unwrap();
    let numbers = store.queue::<u32>("/q").unwrap();
    ["many", "2"].into_iter().for_each(|task| texts.push(&task.to_owned()).wait().unwrap());

    let second = claim(&numbers);
    assert_eq!(*second.task(), 2);
    let is_reported = || store.status().warnings.iter().any(|warning| warning.contains("the queue /q skips"));
    assert!(is_reported());

    let first = claim(&texts);
    assert_eq!((first.task().as_str(), first.attempts()), ("many", 1));
    finish(&store, &first).unwrap();
    wait_until("the warning ends", || !is_reported());
}

#[test]
fn an_oversized_task_or_a_full_store_is_refused_and_the_queue_can_be_drained() {
    let store = Store::builder().tree_bytes(256 << 10).open().unwrap();
    let queue = store.queue::<String>("/q").unwrap();
    assert!(matches!(queue.push(&"x".repeat(2 << 20)).wait(), Err(Error::TooLarge { .. })));

    let task = "x".repeat(1_000);
    let refusal = (0..1_000).find_map(|_| queue.push(&task).wait().err()).unwrap();
    assert!(matches!(refusal, Error::NoSpace { .. }) && queue.len() > 100, "{refusal}");
    (0..queue.len()).for_each(|_| finish(&store, &claim(&queue)).unwrap());
    queue.push(&task).wait().unwrap();
}

#[test]
fn neither_large_nor_collected_pushes_take_the_space_of_the_workers() {
    let store = Store::builder().tree_bytes(256 << 10).open().unwrap();
    let queue = store.queue::<String>("/q").unwrap();
    let pushes =
        Vec::from_iter([30_000; 20].iter().chain(&[10; 200]).map(|size| queue.push(&"x".repeat(*size))));
    let refusals = Vec::from_iter(pushes.into_iter().filter_map(|push| push.wait().err()));
    assert!(refusals.len() > 20 && refusals.iter().all(|error| matches!(error, Error::NoSpace { .. })));

    // A worker can still pass a task on to another queue.
    let next = store.queue::<String>("/next").unwrap();
    while !queue.is_empty() {
        let held = claim(&queue);
        store
            .transact(|txn| txn.finish(&held).and_then(|()| txn.push(&next, &String::new())))
            .wait()
            .unwrap();
    }
    assert_eq!(next.len(), 220 - refusals.len());
}

#[test]
fn a_loop_of_awaited_pushes_lets_other_tasks_run() {
    let queue = Store::in_memory().queue::<u32>("/q").unwrap();
    let pushes = std::pin::pin!(async {
        for task in 0..1_000 {
            queue.push(&task).await.unwrap();
        }
    });
    assert!(pushes.poll(&mut Context::from_waker(Waker::noop())).is_pending());
}

#[test]
fn closing_the_store_ends_a_waiting_claim_and_keeps_a_claimed_task() {
    let dir = directory();
    let store = Store::open(dir.path()).unwrap();
    let queue = store.queue::<u32>("/q").unwrap();
    queue.push(&1).wait().unwrap();
    let _held = claim(&queue);
    let (waiting, wakes) = start_waiting(&queue);
    store.clone().shutdown().wait().unwrap();
    assert!(wakes.count() > 0);
    for call in [waiting, queue.claim()] {
        assert_eq!(call.wait().unwrap_err().kind(), spinney::error::ErrorKind::Stopped);
    }

    let store = crate::support::retry_while_locked(|| Store::open(dir.path())).unwrap();
    assert_eq!(claim(&store.queue::<u32>("/q").unwrap()).attempts(), 2);
}

#[test]
fn a_claim_that_is_too_short_is_refused() {
    let queue = any_store().queue::<u32>("/q").unwrap().with_claim_ttl(Duration::from_millis(1));
    assert!(matches!(queue.claim().wait(), Err(Error::InvalidLock { .. })));
}

#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
#[test]
fn workers_on_members_and_a_mirror_share_a_backlog() {
    const TASKS: u32 = 40;

    let cluster = crate::support::cluster::start_cluster(3, |builder| builder.request_timeout(TIMEOUT));
    let mut mirror = None;
    wait_until("the mirror connects", || {
        mirror = cluster.mirror_with(|connector| connector.request_timeout(TIMEOUT)).ok();
        mirror.is_some()
    });
    let stores = [cluster.store(0), cluster.store(1), cluster.store(2), mirror.as_ref().unwrap().store()];
    let queue = stores[0].queue::<u32>("/q").unwrap();

    // No worker takes a second task before each has had one.
    stores[0].transact(|txn| (0..TASKS).try_for_each(|task| txn.push(&queue, &task))).wait().unwrap();
    let all_have_one = std::sync::Barrier::new(stores.len());
    let work = |store: &Store| {
        let queue = store.queue::<u32>("/q").unwrap();
        let first = claim(&queue);
        all_have_one.wait();
        let held = std::iter::successors(Some(first), |_| queue.try_claim().wait().unwrap());
        Vec::from_iter(
            held.inspect(|held| finish(store, held).unwrap()).map(|held| (*held.task(), held.attempts())),
        )
    };
    let mut finished = std::thread::scope(|scope| {
        stores
            .each_ref()
            .map(|store| scope.spawn(|| work(store)))
            .map(|worker| worker.join().unwrap())
            .concat()
    });
    finished.sort_unstable();
    assert_eq!(finished, Vec::from_iter((0..TASKS).map(|task| (task, 1))));
}

#[test]
fn a_worker_learns_that_an_operator_has_taken_its_task() {
    for part in ["/mail/order", "/mail"] {
        let store = any_store();
        let queue = store.queue::<u32>("/mail").unwrap();
        queue.push(&1).wait().unwrap();
        let held = claim(&queue);
        store.remove(part).recursive().send().unwrap();
        assert!(held.lost().wait_timeout(TIMEOUT).unwrap().is_some(), "{part}");
    }
}

#[test]
fn a_copied_claim_holds_nothing_when_the_store_issues_its_token_again() {
    let store = Store::in_memory();
    let queue = store.queue::<u32>("/mail").unwrap();
    queue.push(&1).wait().unwrap();
    let ticket = store.list("/mail/order").unwrap().remove(0);
    let next_token = store.index().get() + 2;
    store.set(format!("/mail/claims/{}", ticket.name()), format!("1 1 {next_token}")).unwrap();

    let held = claim(&queue);
    assert_eq!(held.lock().key().name().parse(), Ok(next_token));
    assert_eq!((held.lock().token().get(), held.attempts()), (next_token + 1, 2));
}

#[test]
fn the_warning_about_an_unreadable_task_quotes_no_secret() {
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Task<T> {
        pin: T,
    }
    let store = Store::in_memory();
    let secret = Task { pin: spinney::settings::Secret::new("hunter2".to_owned()) };
    store.queue("/mail").unwrap().push(&secret).wait().unwrap();
    let queue = store.queue::<Task<u32>>("/mail").unwrap();
    queue.push(&Task { pin: 7 }).wait().unwrap();

    let _held = claim(&queue);
    let warnings = format!("{:?}", store.status().warnings);
    assert!(warnings.contains("/pin") && !warnings.contains("hunter2"), "{warnings}");
}

#[test]
fn a_directory_with_the_name_order_is_no_queue() {
    let [order, carts] = ["/shop/order", "/shop/carts"].map(|dir| {
        let store = Store::builder().tree_bytes(64 << 10).open().unwrap();
        (0..1_000)
            .take_while(|_| store.txn().put(dir, |put| put.value("x").in_order()).commit().is_ok())
            .count()
    });
    assert_eq!(order, carts);
}
