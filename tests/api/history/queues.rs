//! A revert and an undo treat a queue as one thing.

use std::time::Duration;

use spinney::{Claim, Error, Queue, Store, TaskState};

use super::undo::{assert_conflict, content, last_edit};

fn mail(store: &Store) -> Queue<u32> {
    store.queue("/shop/mail").unwrap()
}

const HOUR: Duration = Duration::from_hours(1);

/// An id that is not the name of its entry.
const ID: &str = "_a/ü 5%";

fn claim(queue: &Queue<u32>) -> Claim<u32> {
    queue.try_claim().wait().unwrap().expect("a task is free")
}

fn tasks(queue: &Queue<u32>) -> Vec<(String, Option<String>, TaskState, u32)> {
    let tasks = queue.tasks().unwrap().map(Result::unwrap);
    tasks.map(|task| (task.id, task.group, task.state, task.attempts)).collect()
}

fn ticket(store: &Store) -> String {
    store.list("/shop/mail/order").unwrap()[0].key().to_string()
}

/// Claims the next task, finishes it, and returns it.
pub(super) fn work(store: &Store, queue: &Queue<u32>) -> u32 {
    let claim = queue.claim().wait().unwrap();
    store.transact(|txn| txn.finish(&claim)).wait().unwrap();
    *claim.task()
}

#[test]
fn a_revert_of_a_parent_leaves_a_queue_alone_whenever_it_exists() {
    for history in [100, 0] {
        let store = Store::builder().history(history).open().unwrap();
        let queue = mail(&store);
        let without_queue = store.set("/shop/port", 80).unwrap().index();
        queue.push(&1).wait().unwrap();
        let good = store.set("/shop/mail/sender", "ann").unwrap().index();
        store.txn().set("/shop/port", "oops").set("/shop/mail/sender", "eve").commit().unwrap();
        work(&store, &queue);
        queue.push(&2).wait().unwrap();

        assert_eq!(store.revert("/shop", good).wait().unwrap().len(), 2);
        assert_eq!(store.get("/shop/mail/sender").unwrap().text(), Some("ann"));
        assert_eq!(store.revert("/shop", without_queue).wait().unwrap().len(), 1);
        assert_eq!((queue.len(), work(&store, &queue)), (1, 2));

        store.remove("/shop").recursive().send().unwrap();
        store.revert("/", good).wait().unwrap();
        assert_eq!(content(&store), ["/shop/", "/shop/mail/", "/shop/mail/sender=ann", "/shop/port=80"]);
    }
}

#[test]
fn a_queue_is_reverted_by_its_name_and_not_in_parts() {
    let store = Store::in_memory();
    let queue = mail(&store);
    queue.push(&1).wait().unwrap();
    let good = store.index();
    work(&store, &queue);

    for is_deleted in [false, true] {
        if is_deleted {
            store.remove("/shop").recursive().send().unwrap();
        }
        let refused = store.revert("/shop/mail/tasks", good).wait().unwrap_err();
        assert!(matches!(&refused, Error::Refused { reason, .. } if reason.ends_with("revert /shop/mail")));

        store.revert("/shop/mail", good).wait().unwrap();
        assert!(store.revert("/shop", 3).wait().unwrap().is_empty(), "it is still a queue");
        assert_eq!(work(&store, &queue), 1);
    }
}

#[test]
fn an_undo_does_not_tear_a_queue_apart() {
    let store = Store::in_memory();
    let queue = mail(&store);
    queue.push(&1).wait().unwrap();
    let push = last_edit(&store, "/shop");
    let (ticket, claim) = (ticket(&store), claim(&queue));
    assert_conflict(&store, &push, &ticket);
    assert_conflict(&store, &last_edit(&store, "/shop"), &ticket);
    let task = format!("/shop/mail/tasks/{}", claim.id());
    claim.release().wait().unwrap();

    store.delete(&ticket).unwrap();
    let removal = last_edit(&store, "/shop");
    store.delete(&task).unwrap();
    let refused = store.undo(&removal).wait();
    assert!(matches!(&refused, Err(Error::CompareFailed { key, .. }) if **key == *task), "{refused:?}");
}

#[test]
fn a_deleted_queue_returns_beside_new_tasks() {
    let store = Store::in_memory();
    let queue = mail(&store);
    store.set("/shop/port", 80).unwrap();
    queue.push(&1).wait().unwrap();
    let _void = queue.claim().wait().unwrap();
    store.remove("/shop").recursive().send().unwrap();
    let removal = last_edit(&store, "/shop/port");
    queue.push(&2).wait().unwrap();

    store.undo(&removal).wait().unwrap();
    assert_eq!([work(&store, &queue), work(&store, &queue)], [1, 2]);
    assert!(queue.is_empty() && store.get("/shop/port").is_ok());
}

#[test]
fn an_undo_keeps_a_task_that_a_worker_of_0_11_has_claimed() {
    let store = Store::in_memory();
    mail(&store).push(&1).wait().unwrap();
    let push = last_edit(&store, "/shop");
    let record = ticket(&store).replace("/order/", "/claims/");
    store.set(&record, "1 1 2").unwrap();
    assert_conflict(&store, &push, &record);
}

#[test]
fn a_push_a_retry_and_a_cancel_are_undone_in_each_state() {
    let store = Store::in_memory();
    let queue = mail(&store);
    let undo_last = || drop(store.undo(&last_edit(&store, "/shop")).wait().unwrap());
    queue.task(&1).id(ID).group("g/1").push().wait().unwrap();
    let held = claim(&queue);
    store.transact(|txn| txn.fail(&held, "no/such")).wait().unwrap();
    queue.task(&2).id("later").after(HOUR).push().wait().unwrap();
    let before = tasks(&queue);

    queue.task(&3).id("%").group("g/1").push().wait().unwrap();
    undo_last();
    for id in [ID, "later"] {
        assert!(queue.retry(id).wait().unwrap());
        undo_last();
        assert!(queue.cancel(id).wait().unwrap());
        undo_last();
        assert_eq!(tasks(&queue), before);
    }

    // The worker of a cancelled task stays without it, and the task is free at once, however often it was lost.
    queue.retry(ID).wait().unwrap();
    drop(claim(&queue));
    let void = claim(&queue);
    queue.cancel(ID).wait().unwrap();
    undo_last();
    let held = claim(&queue);
    assert!(held.id() == ID && held.attempts() == 3 && held.lock().token() > void.lock().token());
    assert!(matches!(store.transact(|txn| txn.finish(&void)).wait(), Err(Error::LeaseLost { .. })));
}

#[test]
fn an_undo_gives_no_id_a_second_ticket() {
    let store = Store::in_memory();
    let queue = mail(&store);
    queue.task(&1).id(ID).push().wait().unwrap();
    let entry = store.list("/shop/mail/tasks").unwrap()[0].key().clone();
    store.delete(ticket(&store)).unwrap();
    let removal = last_edit(&store, "/shop");
    store.delete(&entry).unwrap();
    queue.task(&2).id(ID).push().wait().unwrap();
    assert_conflict(&store, &removal, &ticket(&store));

    // Nor does it take the task from a ticket.
    store.delete(&entry).unwrap();
    store.set(&entry, 3).unwrap();
    assert_conflict(&store, &last_edit(&store, "/shop"), &ticket(&store));

    // The entries of these two tasks have no key in common.
    let maps = store.queue::<std::collections::BTreeMap<String, u32>>("/shop/mail").unwrap();
    let push = |field: &str| drop(maps.task(&[(field.to_owned(), 1)].into()).id(ID).push().wait().unwrap());
    queue.cancel(ID).wait().unwrap();
    push("old");
    store.remove("/shop").recursive().send().unwrap();
    let removal = last_edit(&store, "/shop");
    push("new");
    assert_conflict(&store, &removal, &ticket(&store));
}

#[test]
fn a_task_that_follows_itself_is_undone_as_one() {
    let store = Store::in_memory();
    let queue = mail(&store);
    queue.task(&1).id(ID).push().wait().unwrap();
    let held = claim(&queue);
    store
        .transact(|txn| txn.finish(&held).and_then(|()| txn.push_task(queue.task(&2).id(ID))))
        .wait()
        .unwrap();
    store.undo(&last_edit(&store, "/shop")).wait().unwrap();
    assert_eq!((work(&store, &queue), queue.len()), (1, 0));
}

/// A worker with an older view could otherwise claim the second task of a group while the first one runs.
#[test]
fn a_task_that_returns_to_its_group_fails_the_claims_that_were_planned_before() {
    let store = Store::in_memory();
    let queue = mail(&store);
    let mark = || store.get("/shop/mail/claims/_retried").ok().map(|mark| mark.modified());
    queue.task(&1).id(ID).group("g").push().wait().unwrap();
    queue.task(&2).group("g").push().wait().unwrap();
    let both = store.index();

    queue.cancel(ID).wait().unwrap();
    store.undo(&last_edit(&store, "/shop")).wait().unwrap();
    let after_undo = mark();
    assert!(after_undo.is_some());

    assert_eq!(work(&store, &queue), 1);
    store.revert("/shop/mail", both).wait().unwrap();
    assert!(mark() > after_undo);
    assert_eq!(store.revert("/shop/mail", both).wait().unwrap(), []);
    assert_eq!([work(&store, &queue), work(&store, &queue)], [1, 2]);
}

#[test]
fn a_revert_restores_each_state_and_frees_the_tasks_whose_claims_it_ends() {
    let store = Store::in_memory();
    let queue = mail(&store);
    queue.task(&1).id("failed").push().wait().unwrap();
    let held = claim(&queue);
    store.transact(|txn| txn.fail(&held, "no")).wait().unwrap();
    queue.task(&2).id("delayed").after(HOUR).push().wait().unwrap();
    queue.task(&3).id(ID).group("g").push().wait().unwrap();
    drop(claim(&queue));
    let running = claim(&queue);
    let (good, mut expected) = (store.index(), tasks(&queue));
    assert_eq!(store.revert("/shop/mail", good).wait().unwrap(), [], "the claim stays");

    running.release().wait().unwrap();
    let void = claim(&queue);
    queue.retry("failed").wait().unwrap();
    queue.cancel("delayed").wait().unwrap();
    queue.task(&4).id("delayed").push().wait().unwrap();
    let changes = store.revert("/shop/mail", good).wait().unwrap();

    expected[2].2 = TaskState::Ready;
    assert_eq!(tasks(&queue), expected);
    assert!(void.lost().wait_timeout(Duration::from_secs(60)).unwrap().is_some());
    assert_eq!(store.revert("/shop/mail", good).wait().unwrap(), []);
    assert!(claim(&queue).lock().token() > void.lock().token());

    // No ticket is without its task between the parts of a large revert.
    let steps = changes.iter().map(|change| (change.key().contains("/order/"), change.action.is_removal()));
    assert_eq!(
        Vec::from_iter(steps),
        [(true, true), (false, false), (true, false), (true, false), (true, false)]
    );
}
