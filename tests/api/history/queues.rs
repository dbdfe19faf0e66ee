//! A revert and an undo treat a queue as one thing.

use spinney::locks::Queue;
use spinney::{Error, Store};

use super::undo::{assert_conflict, content, last_edit};

fn mail(store: &Store) -> Queue<u32> {
    store.queue("/shop/mail").unwrap()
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
    let ticket = store.list("/shop/mail/order").unwrap().remove(0);
    let claim = queue.claim().wait().unwrap();
    assert_conflict(&store, &push, &format!("/shop/mail/claims/{}", ticket.name()));
    drop(claim);

    store.delete(ticket.key()).unwrap();
    let removal = last_edit(&store, "/shop");
    let task = format!("/shop/mail/tasks/{}", ticket.text().unwrap());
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
