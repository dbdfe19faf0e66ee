//! The rules of [`Entries`], one by one.

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use spinney::{Entries, EntriesIter, Entry, Error, Store};

use super::{DIR, HOUR, ManualTask, TIMEOUT, fill};
use crate::any_store;

// A subscription can move to any task, even if its values have none of these traits.
const _: () = {
    type Value = (Box<dyn Fn()>, std::marker::PhantomPinned);
    const fn is_movable<T: Send + Sync + Unpin + Debug>() {}
    is_movable::<Entries<Value>>();
    is_movable::<EntriesIter<Value>>();
};

fn values<T>(batch: Vec<Entry<T>>) -> Vec<Option<T>> {
    batch.into_iter().map(|entry| entry.value.unwrap()).collect()
}

#[test]
fn only_changed_entries_are_read_and_a_bad_one_concerns_no_other() {
    let store = any_store();
    fill(&store, 200);
    let reads = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&reads);
    let entries = store.watch_entries_with(DIR, move |node| {
        counter.fetch_add(1, Ordering::Relaxed);
        serde_json::from_slice::<serde_json::Value>(node.value())
    });
    let mut entries = entries.unwrap();
    assert_eq!(entries.recv().unwrap().len(), 200);

    store.txn().set(format!("{DIR}/a%2Fb"), r#"{"port": 80}"#).set(format!("{DIR}/3"), "{").commit().unwrap();
    let [bad, good]: [Entry<_>; 2] = entries.try_recv().unwrap().try_into().unwrap();
    assert_eq!(reads.load(Ordering::Relaxed), 202);
    assert!(matches!(bad.value, Err(Error::Unreadable { key, .. }) if key == bad.key));
    assert_eq!((good.key.as_str(), good.name.as_str()), ("/net/routes/a%2Fb", "a/b"));
    assert_eq!(good.value.unwrap().unwrap()["port"], 80);
}

#[test]
fn renewals_wake_nobody_and_equal_bytes_and_hidden_keys_are_no_changes() {
    let store = any_store();
    let key = format!("{DIR}/leased");
    store.put(&key).value(1).ttl(HOUR).send().unwrap();
    let mut entries = store.watch_entries::<u8>(DIR).unwrap();
    assert_eq!(values(entries.recv().unwrap()), [Some(1)]);

    let task = ManualTask::new();
    assert!(task.poll(|context| entries.poll_recv(context)).is_pending());
    store.put(&key).refresh().ttl(HOUR).send().unwrap();
    store.set("/other", 1).unwrap();
    assert!(!task.is_woken());

    store.set(&key, 1).unwrap();
    store.set(format!("{DIR}/_hidden"), 2).unwrap();
    assert!(entries.recv_timeout(Duration::ZERO).unwrap_err().is_timeout());
    assert!(entries.try_recv().unwrap_err().is_empty());
}

#[test]
fn one_key_is_missing_present_and_expired_and_a_cancelled_call_loses_nothing() {
    let store = any_store();
    let mut port = store.watch_entry::<u16>("/port").unwrap();
    assert_eq!(values(port.recv().unwrap()), [None]);

    let task = ManualTask::new();
    let mut cancelled = Box::pin(port.recv_async());
    assert!(task.poll(|context| cancelled.as_mut().poll(context)).is_pending());
    store.set("/port", 80).unwrap();
    assert!(task.is_woken());
    drop(cancelled);
    let batch = task.poll(|context| pin!(port.recv_async()).poll(context));
    assert_eq!(batch.map(|batch| values(batch.unwrap())), Poll::Ready(vec![Some(80)]));

    store.put("/port").refresh().ttl(Duration::from_millis(1)).send().unwrap();
    assert_eq!(values(port.recv_timeout(TIMEOUT).unwrap()), [None]);
}

#[test]
fn a_file_has_no_entries() {
    let store = any_store();
    fill(&store, 2);
    let mut entries = store.watch_entries::<u8>(DIR).unwrap();
    assert_eq!(values(entries.recv().unwrap()), [Some(0), Some(1)]);
    store.txn().remove(DIR, |delete| delete.recursive()).set(DIR, 7).commit().unwrap();
    assert_eq!(values(entries.try_recv().unwrap()), [None, None]);
}

#[test]
fn a_directory_that_has_lost_its_fields_is_unreadable() {
    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Backend {
        port: u16,
    }

    let store = any_store();
    store.set("/web/port", 80).unwrap();
    let mut backend = store.watch_entry::<Backend>("/web").unwrap();
    assert_eq!(values(backend.recv().unwrap()), [Some(Backend { port: 80 })]);
    store.delete("/web/port").unwrap();
    assert!(matches!(backend.try_recv().unwrap()[0].value, Err(Error::Unreadable { .. })));
}

#[test]
fn a_panic_in_the_reader_loses_no_change() {
    let store = any_store();
    let has_panicked = AtomicBool::new(false);
    let port = store.watch_entry_with("/port", move |node| {
        assert!(has_panicked.swap(true, Ordering::Relaxed), "expected by this test");
        node.deserialize::<u16>()
    });
    let mut port = port.unwrap();
    assert_eq!(values(port.recv().unwrap()), [None]);

    store.set("/port", 80).unwrap();
    assert!(catch_unwind(AssertUnwindSafe(|| port.recv())).is_err());
    assert_eq!(values(port.recv().unwrap()), [Some(80)]);
}

#[test]
fn the_end_is_reported_at_once_after_a_write_that_changed_nothing() {
    let store = Store::in_memory();
    fill(&store, 1);
    let [mut polled, mut timed] = [(); 2].map(|()| store.watch_entries::<u8>(DIR).unwrap());
    assert!(polled.recv().is_some() && timed.recv().is_some());
    fill(&store, 1);
    drop(store);
    assert!(polled.try_recv().unwrap_err().is_disconnected());
    assert!(timed.recv_timeout(Duration::ZERO).unwrap_err().is_disconnected());
}

#[cfg(target_os = "linux")]
#[test]
fn subscribers_that_read_the_tree_need_no_thread_however_slow_they_are() {
    use crate::support::{in_own_process, thread_count, wait_until};

    if !in_own_process() {
        return;
    }
    let without_store = thread_count();
    let store = Store::in_memory();
    let with_store = thread_count();

    let entries = store.watch_entries::<u16>(DIR).unwrap();
    let _leaders = store.election(DIR).leaders().unwrap();
    fill(&store, 300);
    assert_eq!(thread_count(), with_store);

    drop(store);
    wait_until("all threads have ended", || thread_count() == without_store);
    assert_eq!(entries.into_iter().flatten().count(), 300);
}
