//! Tasks that wait, fail and are found: delays, retries, ids, groups and listings.

use std::time::Duration;

use spinney::queue::Task;
use spinney::{Error, Queue, Store, TaskState};

use super::{TIMEOUT, claim, finish};
use crate::any_store;
use crate::support::{directory, retry_while_locked, wait_until};

const HOUR: Duration = Duration::from_hours(1);

fn tasks(queue: &Queue<u32>) -> Vec<Task<u32>> {
    queue.tasks().unwrap().map(Result::unwrap).collect()
}

fn counts(queue: &Queue<u32>) -> [usize; 4] {
    let counts = queue.counts().unwrap();
    [counts.ready, counts.delayed, counts.running, counts.failed]
}

fn has_no_free_task(queue: &Queue<u32>) -> bool {
    queue.try_claim().wait().unwrap().is_none()
}

#[test]
fn a_task_that_always_fails_does_not_stop_the_tasks_behind_it() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    (0..3).for_each(|task| queue.push(&task).wait().unwrap());

    // The first drop returns the task to its place, and the second one lets the others pass.
    assert_eq!([(); 2].map(|()| *claim(&queue).task()), [0, 0]);
    let others = [claim(&queue), claim(&queue)];
    let third = claim(&queue);
    assert_eq!((others.map(|other| *other.task()), *third.task(), third.attempts()), ([1, 2], 0, 3));
}

#[test]
fn a_waiting_worker_gets_a_delayed_task_at_its_time() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    let due = store.now() + Duration::from_millis(150);
    queue.task(&1).after(HOUR).push().wait().unwrap();
    queue.task(&2).at(due).push().wait().unwrap();

    let held = claim(&queue);
    assert!(*held.task() == 2 && store.now() >= due);
    assert!(has_no_free_task(&queue) && counts(&queue) == [0, 1, 1, 0] && queue.len() == 2);
}

#[cfg(feature = "testing")]
#[test]
fn tasks_go_out_in_the_order_in_which_they_became_ready() {
    use spinney::testing::advance_time;

    let store = Store::in_memory();
    let queue = store.queue::<u32>("/q").unwrap();
    queue.task(&4).after(3 * HOUR).push().wait().unwrap();
    queue.task(&2).after(HOUR).push().wait().unwrap();
    queue.push(&1).wait().unwrap();
    advance_time(&store, 2 * HOUR).unwrap();
    queue.task(&3).at(spinney::Timestamp::new(0)).push().wait().unwrap();
    assert!(queue.counts().unwrap().oldest_ready_age >= Some(2 * HOUR));

    let held = [(); 3].map(|()| claim(&queue));
    assert_eq!(held.each_ref().map(|held| *held.task()), [1, 2, 3]);
    let (waiting, wakes) = super::start_waiting(&queue);
    advance_time(&store, HOUR).unwrap();
    wait_until("the worker is woken", || wakes.count() > 0);
    assert_eq!(*waiting.wait().unwrap().task(), 4);
}

#[cfg(feature = "testing")]
#[test]
fn the_pause_of_a_lost_task_doubles_and_no_task_is_given_up() {
    let store = Store::in_memory();
    let queue = store.queue::<u32>("/q").unwrap();
    queue.push(&1).wait().unwrap();
    for attempt in 1..=20 {
        let held = claim(&queue);
        assert_eq!(held.attempts(), attempt);
        let before = store.now();
        if attempt % 2 == 0 {
            store.delete(held.lock().key()).unwrap();
        }
        drop(held);

        if attempt >= 11 {
            assert!(has_no_free_task(&queue));
            let TaskState::Delayed { until } = tasks(&queue)[0].state else {
                panic!("{attempt} has no pause")
            };
            let pause = Duration::from_millis(if attempt == 11 { 51_200 } else { 60_000 });
            assert!((before + pause..=store.now() + pause).contains(&until));
        }
        spinney::testing::advance_time(&store, Duration::from_mins(1)).unwrap();
    }
}

#[test]
fn a_retry_commits_with_its_transaction_and_fails_the_task_after_the_last_attempt() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap().with_max_attempts(2);
    let errors = store.table::<u32>("/errors").unwrap();
    let id = queue.task(&1).push().wait().unwrap();
    let retry = |delay| {
        let held = claim(&queue);
        let retry = || {
            store.transact(|txn| {
                txn.retry(&held, delay).and_then(|()| txn.insert(&errors, held.id(), &held.attempts()))
            })
        };
        retry().wait().unwrap();
        assert!(matches!(retry().wait(), Err(Error::LeaseLost { .. })) && !held.lock().is_held());
    };

    retry(HOUR);
    assert!(has_no_free_task(&queue) && counts(&queue) == [0, 1, 0, 0]);
    assert!(queue.retry(&id).wait().unwrap() && !queue.retry(&id).wait().unwrap());
    (0..2).for_each(|_| retry(Duration::ZERO));
    assert_eq!((counts(&queue), queue.is_empty(), errors.get(&id).unwrap()), ([0, 0, 0, 1], true, Some(2)));
    assert!(matches!(&tasks(&queue)[0].state, TaskState::Failed { reason } if reason.contains("attempts")));
}

#[test]
fn a_task_fails_if_its_last_claim_is_dropped_or_lost() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap().with_max_attempts(1);
    (0..2).for_each(|task| queue.push(&task).wait().unwrap());
    drop(claim(&queue));
    wait_until("the task has failed", || counts(&queue) == [1, 0, 0, 1]);

    let frozen = claim(&queue);
    store.delete(frozen.lock().key()).unwrap();
    assert!(has_no_free_task(&queue) && counts(&queue) == [0, 0, 0, 2]);
}

#[test]
fn a_release_and_a_dropped_call_use_no_attempt() {
    let dir = directory();
    let store = Store::open(dir.path()).unwrap();
    let queue = store.queue::<u32>("/q").unwrap().with_max_attempts(1);
    (1..=2).for_each(|task| queue.push(&task).wait().unwrap());
    for _ in 0..10 {
        claim(&queue).release().wait().unwrap();
        drop(claim(&queue).release());
        drop(super::poll_once(queue.claim()).map(spinney::Claim::release));
    }

    // This call has sent its claim when the store closes.
    let _unreceived = super::poll_once(queue.claim()).map(|held| held.release().wait());
    store.shutdown().wait().unwrap();
    let store = retry_while_locked(|| Store::open(dir.path())).unwrap();
    let held = claim(&store.queue::<u32>("/q").unwrap());
    assert_eq!((*held.task(), held.attempts()), (1, 1));
}

#[test]
fn an_id_is_pushed_once_until_its_task_has_left() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    for id in ["welcome", "a/b", "_secrets", "..", "50%", "%41", "2/a//0//0/0/0/waiting", "über\n"] {
        let push = |task| assert_eq!(queue.task(&task).id(id).group(id).push().wait().unwrap(), id);
        push(1);
        push(2);
        let held = claim(&queue);
        store.transact(|txn| txn.push_task(queue.task(&3).id(id))).wait().unwrap();
        assert_eq!((held.id(), held.group(), *held.task(), queue.len()), (id, Some(id), 1, 1));

        let again = store.transact(|txn| {
            txn.finish(&held)?;
            txn.push_task(queue.task(&4).id(id))?;
            txn.push_task(queue.task(&5).id(id))
        });
        again.wait().unwrap();
        assert_eq!(
            Vec::from_iter(tasks(&queue).into_iter().map(|task| (task.id, task.value))),
            [(id.to_owned(), 4)]
        );
        assert!(queue.cancel(id).wait().unwrap() && !queue.cancel(id).wait().unwrap());
    }

    for name in [String::new(), "x".repeat(257)] {
        for task in [queue.task(&1).id(&name), queue.task(&1).group(&name)] {
            assert!(matches!(task.push().wait(), Err(Error::InvalidRequest { .. })));
        }
    }
    assert!(store.get("/q").unwrap().descendants_with_hidden().all(spinney::Node::is_dir));
}

#[test]
fn a_cancel_tells_the_worker_and_leaves_nothing() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    let id = queue.task(&1).push().wait().unwrap();
    let held = claim(&queue);
    assert!(!queue.retry(&id).wait().unwrap());
    assert!(matches!(store.transact(|_| queue.cancel(&id).wait()).wait(), Err(Error::InvalidRequest { .. })));

    assert!(queue.cancel(&id).wait().unwrap());
    assert!(held.lost().wait_timeout(TIMEOUT).unwrap().is_some());
    assert!(matches!(finish(&store, &held), Err(Error::LeaseLost { .. })));
    held.release().wait().unwrap();
    assert!(has_no_free_task(&queue));
    wait_until("the contender is deleted", || {
        store.get("/q").unwrap().descendants().all(spinney::Node::is_dir)
    });
}

#[test]
fn a_group_runs_one_task_at_a_time_and_in_order() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    let push =
        |task: u32, group: &str| queue.task(&task).id(task.to_string()).group(group).push().wait().unwrap();
    (1..=4).for_each(|task| drop(push(task, "a")));
    push(5, "b");
    let [first, other] = [claim(&queue), claim(&queue)];
    assert!([first.task(), other.task()] == [&1, &5] && has_no_free_task(&queue));

    store.transact(|txn| txn.retry(&first, HOUR)).wait().unwrap();
    assert_eq!((counts(&queue), queue.counts().unwrap().oldest_ready_age), ([3, 1, 1, 0], None));
    assert!(has_no_free_task(&queue) && queue.retry("1").wait().unwrap());
    let first = claim(&queue);
    store.transact(|txn| txn.fail(&first, "é".repeat(600))).wait().unwrap();
    assert_eq!(tasks(&queue)[0].state, TaskState::Failed { reason: "é".repeat(500) });

    // The failed task gets its place back, but waits for the running one.
    let second = claim(&queue);
    assert!(queue.retry("1").wait().unwrap() && has_no_free_task(&queue));
    finish(&store, &second).unwrap();
    let first = claim(&queue);
    assert_eq!((*first.task(), first.attempts()), (1, 1));
    assert!(
        queue.cancel("3").wait().unwrap() && has_no_free_task(&queue) && queue.cancel("1").wait().unwrap()
    );
    assert_eq!(*claim(&queue).task(), 4);
}

#[test]
fn a_listing_has_each_state_and_goes_on_after_an_unreadable_task() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    assert_eq!(queue.counts().unwrap(), spinney::queue::Counts::default());
    (1..=2).for_each(|task| queue.push(&task).wait().unwrap());
    store.queue("/q").unwrap().push(&"text".to_owned()).wait().unwrap();
    let until = store.now() + HOUR;
    queue.task(&3).at(until).push().wait().unwrap();
    let [failed, _running] = [claim(&queue), claim(&queue)];
    store.transact(|txn| txn.fail(&failed, "no such address")).wait().unwrap();

    let listed =
        Vec::from_iter(queue.tasks().unwrap().map(|task| task.ok().map(|task| (task.state, task.attempts))));
    let [Some((TaskState::Failed { reason }, 1)), Some((TaskState::Running { worker }, 1)), None, delayed] =
        &listed[..]
    else {
        panic!("{listed:?}")
    };
    assert!(reason == "no such address" && worker.ends_with(&format!(":{}", std::process::id())));
    assert_eq!(*delayed, Some((TaskState::Delayed { until }, 0)));
    assert_eq!((counts(&queue), queue.len()), ([1, 1, 1, 1], 3));
}

#[test]
fn a_cancel_can_be_undone_after_the_drained_queue_has_cleaned_up() {
    let store = any_store();
    let queue = store.queue::<u32>("/q").unwrap();
    (1..=2).for_each(|task| drop(queue.task(&task).id(task.to_string()).push().wait().unwrap()));
    assert!(queue.cancel("2").wait().unwrap());
    let cancel = store.edits("/q").wait().unwrap().pop().unwrap();
    finish(&store, &claim(&queue)).unwrap();
    drop(queue);
    wait_until("the directory is removed", || store.get("/q/tasks").is_err());

    store.undo(&cancel).wait().unwrap();
    assert_eq!(*claim(&store.queue::<u32>("/q").unwrap()).task(), 2);
}

#[test]
fn a_refused_push_gives_advice_for_a_queue() {
    let store = Store::in_memory();
    let none = store.queue::<Option<u32>>("/q").unwrap().push(&None).wait().unwrap_err().to_string();
    let nested = store.queue("/q").unwrap().push(&std::collections::BTreeMap::from([(vec![1], 1)])).wait();
    let nested = nested.unwrap_err().to_string();
    assert!(!none.contains("Table") && nested.contains("queue_with"), "{none}\n{nested}");
}

#[test]
#[ignore = "long"]
fn cancels_push_no_other_edit_out_of_the_history() {
    let store = Store::in_memory();
    let queue = store.queue::<u32>("/q").unwrap();
    let edit = store.set("/app/port", 80).unwrap().index();
    for task in 0..12_000 {
        queue.task(&task).id("next").after(HOUR).push().wait().unwrap();
        assert!(queue.retry("next").wait().unwrap() && queue.cancel("next").wait().unwrap());
    }
    assert_eq!(store.edits("/app").wait().unwrap()[0].index, edit);
}
