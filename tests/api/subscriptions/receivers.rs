//! The calls that `Entries`, `Changes`, `Updates`, `Problems` and `Leaders` share.

use std::collections::BTreeMap;
use std::pin::pin;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, TryRecvError};
use spinney::settings::Live;
use spinney::{Store, TableEvent};

use super::{DIR, HOUR, ManualTask, TIMEOUT};
use crate::support::wait_until;

fn settings(store: &Store) -> Live<BTreeMap<String, u32>> {
    set(store, "a", 0);
    store.settings(DIR).start().wait().unwrap()
}

fn set(store: &Store, name: &str, value: impl ToString) {
    store.set(format!("{DIR}/{name}"), value.to_string()).unwrap();
}

/// Tries each call on a receiver that has returned its first item. Each run of `$change` has to cause exactly one item.
macro_rules! check_calls {
    ($store:ident, $receiver:ident, $change:expr) => {
        let task = ManualTask::new();
        assert_eq!($receiver.try_recv().err(), Some(TryRecvError::Empty));
        assert_eq!($receiver.recv_timeout(Duration::ZERO).err(), Some(RecvTimeoutError::Timeout));

        $change(1);
        wait_until("try_recv has the item", || $receiver.try_recv().is_ok());
        $change(2);
        assert!($receiver.recv_timeout(TIMEOUT).is_ok());

        // `try_recv` leaves the waker of a waiting task in place.
        wait_until("the task waits", || {
            assert!(task.poll(|context| $receiver.poll_recv(context)).is_pending());
            !task.is_woken()
        });
        assert_eq!($receiver.try_recv().err(), Some(TryRecvError::Empty));
        $change(3);
        wait_until("the task is woken", || task.is_woken());
        assert!($receiver.recv().is_some());

        // A future that is dropped after its wake-up loses nothing.
        {
            let mut cancelled = pin!($receiver.recv_async());
            assert!(task.poll(|context| cancelled.as_mut().poll(context)).is_pending());
            $change(4);
            wait_until("the future is woken", || task.is_woken());
        }
        wait_until("the next future has the item", || {
            matches!(task.poll(|context| pin!($receiver.recv_async()).poll(context)), Poll::Ready(Some(_)))
        });

        // The iterator waits for an item, and ends with the store.
        let mut items = $receiver.into_iter();
        thread::scope(|scope| {
            let next = scope.spawn(|| items.next().is_some());
            $change(5);
            assert!(next.join().unwrap());
        });
        $store.close();
        assert!(items.next().is_none());
    };
}

#[test]
fn entries_have_all_calls() {
    let store = Store::in_memory();
    let mut entries = store.watch_entries::<u32>(DIR).unwrap();
    assert!(entries.try_recv().unwrap().is_empty());
    check_calls!(store, entries, |number| set(&store, "a", number));
}

#[test]
fn changes_have_all_calls() {
    let store = Store::in_memory();
    let mut changes = store.table::<u32>(DIR).unwrap().changes().unwrap();
    assert!(matches!(changes.try_recv(), Ok(TableEvent::Resync(_))));
    check_calls!(store, changes, |number| set(&store, "a", number));
}

#[test]
fn updates_have_all_calls() {
    let store = Store::in_memory();
    let mut updates = settings(&store).updates();
    assert_eq!(updates.try_recv().unwrap()["a"], 0);
    check_calls!(store, updates, |number| set(&store, "a", number));
}

#[test]
fn problems_have_all_calls() {
    let store = Store::in_memory();
    let mut problems = settings(&store).problems();
    check_calls!(store, problems, |number: usize| set(&store, "a", ["1", "many"][number % 2]));
}

#[test]
fn leaders_have_all_calls() {
    let store = Store::in_memory();
    let election = store.election("/leader").ttl(HOUR);
    let mut leaders = election.leaders().unwrap();
    assert_eq!(leaders.try_recv(), Ok(None));

    let mut lock = None;
    let mut toggle = |_| match lock.take() {
        None => lock = Some(election.campaign("me").wait().unwrap()),
        Some(held) => held.release().wait().unwrap(),
    };
    check_calls!(store, leaders, toggle);
}

#[test]
fn try_recv_of_leaders_sees_each_write_that_has_returned() {
    let store = Store::in_memory();
    let election = store.election("/leader").ttl(HOUR);
    let mut leaders = election.leaders().unwrap();

    let lock = election.campaign("me").wait().unwrap();
    assert_eq!(leaders.try_recv().unwrap().unwrap().token, lock.token());
    lock.release().wait().unwrap();
    assert_eq!(leaders.try_recv(), Ok(None));

    store.close();
    assert_eq!(leaders.try_recv(), Err(TryRecvError::Disconnected));
}

#[test]
fn the_end_is_not_hidden_behind_a_change_that_makes_no_item() {
    let store = Store::in_memory();
    let live = settings(&store);
    let table = store.table::<u32>("/table").unwrap();
    let mut updates = [(); 2].map(|()| live.updates_of(|values| values["a"]));
    let mut changes = [(); 2].map(|()| table.changes().unwrap());
    assert!(updates.iter_mut().all(|updates| updates.try_recv().is_ok()));
    assert!(changes.iter_mut().all(|changes| changes.try_recv().is_ok()));

    store.set("/table/_hidden", 1).unwrap();
    set(&store, "b", 1);
    wait_until("the edit is active", || live.load().contains_key("b"));
    store.close();
    assert!(live.problems().recv().is_none());

    assert_eq!(updates[0].try_recv().err(), Some(TryRecvError::Disconnected));
    assert_eq!(changes[0].try_recv().err(), Some(TryRecvError::Disconnected));
    assert_eq!(updates[1].recv_timeout(Duration::ZERO).err(), Some(RecvTimeoutError::Disconnected));
    assert_eq!(changes[1].recv_timeout(Duration::ZERO).err(), Some(RecvTimeoutError::Disconnected));
}
