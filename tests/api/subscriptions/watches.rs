//! A raw watch never ends with a silent gap, and does not look drained while events are outstanding.

use std::iter::from_fn;
use std::sync::Arc;
use std::task::Poll;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{select, unbounded};
use spinney::{Event, Index, Store, Watch};

use super::{DIR, ManualTask, TIMEOUT, fill};
use crate::support::{Random, quick_and_long, seeds};

/// The ways to read a watch until it ends. Only one thread may use the first: see [`Watch::try_iter`].
const READERS: [fn(&Watch) -> Vec<Event>; 5] = [
    |watch| from_fn(|| watch.try_iter().next().or_else(|| watch.recv().ok())).collect(),
    |watch| watch.iter().collect(),
    |watch| from_fn(|| select! { recv(watch.receiver()) -> event => event.ok() }).collect(),
    |watch| from_fn(|| watch.recv().ok()).collect(),
    |watch| from_fn(|| watch.try_recv().or_else(|_| watch.recv_timeout(TIMEOUT)).ok()).collect(),
];

fn watch(store: &Store, buffer: usize) -> Watch {
    store.watch(DIR).recursive().buffer(buffer).start().unwrap()
}

/// Returns the index that `events` reach from `start`, or `None` if they skip or repeat an index.
fn reached(start: Index, events: impl IntoIterator<Item = Event>) -> Option<Index> {
    events.into_iter().try_fold(start, |seen, event| {
        let first = if let Event::Resync(resync) = &event { resync.missed_from } else { event.index() };
        (first == seen.next()).then_some(event.index())
    })
}

fn each_way_of_reading_reaches_the_last_write(count: u64) {
    for seed in seeds(0..count) {
        let mut random = Random::new(seed);
        let store = Store::builder().history(*random.pick(&[3, 40, 1000])).open().unwrap();
        let start = store.index();

        // Two threads share each early watch. The late watches are read only after the store is gone.
        let early = READERS.map(|read| {
            let watch = Arc::new(watch(&store, 1 + random.index(8)));
            [(Arc::clone(&watch), read), (watch, *random.pick(&READERS[1..]))]
                .map(|(watch, read)| thread::spawn(move || read(&watch)))
        });
        let late = READERS.map(|read| (watch(&store, 1 + random.index(8)), read));
        for _ in 0..8 {
            fill(&store, 1 + random.index(30));
        }
        let last = store.index();
        drop(store);

        for threads in early {
            let parts = threads.map(|thread| thread.join().unwrap());
            assert!(parts.iter().all(|part| part.is_sorted_by_key(Event::index)), "seed {seed}");
            let mut events = parts.concat();
            events.sort_by_key(Event::index);
            assert_eq!(reached(start, events), Some(last), "seed {seed}");
        }
        for (watch, read) in late {
            assert_eq!(reached(start, read(&watch)), Some(last), "seed {seed}");
        }
    }
}

quick_and_long!(each_way_of_reading_reaches_the_last_write, 6, 200);

#[test]
fn a_watch_that_looks_drained_has_reached_the_last_write() {
    // A backlog above the buffer, one that needs a resync, and one that is read in several parts.
    for (history, transactions) in [(1000, 1), (50, 1), (5000, 3)] {
        let store = Store::builder().history(history).open().unwrap();
        let start = store.index();
        let [polled, timed] = [(); 2].map(|()| watch(&store, 128));
        for _ in 0..transactions {
            fill(&store, 500);
        }
        let last = Some(store.index());
        assert_eq!(reached(start, from_fn(|| polled.try_recv().ok())), last);
        assert_eq!(reached(start, from_fn(|| timed.recv_timeout(Duration::ZERO).ok())), last);

        let resume = || store.watch(DIR).recursive().since(start.next()).start().unwrap();
        assert_eq!(reached(start, resume().receiver().try_iter()), last);
        store.shutdown().wait().unwrap();
        assert_eq!(reached(start, resume()), last, "a closed store still has its history");
    }
}

#[test]
fn a_last_drain_after_shutdown_reaches_the_last_write() {
    let store = Store::in_memory();
    let start = store.index();
    let [at_once, polled, continued, in_batches, with_callback] = [(); 5].map(|()| watch(&store, 16));
    let last = Some(fill(&store, 100));
    store.shutdown().wait().unwrap();

    assert_eq!(reached(start, at_once.try_iter()), last);
    assert_eq!(reached(start, from_fn(|| polled.try_recv().ok())), last);
    assert!(polled.try_recv().unwrap_err().is_disconnected());
    assert_eq!(reached(start, continued.try_iter().take(3).chain(&continued)), last);

    let batches =
        in_batches.iter().flat_map(|first| [first].into_iter().chain(in_batches.try_iter().take(10)));
    assert_eq!(reached(start, batches), last);

    let (sender, received) = unbounded();
    let _subscription = with_callback.on_event(move |event| sender.send(event).unwrap()).unwrap();
    assert_eq!(reached(start, received), last);
}

#[test]
fn a_last_drain_does_not_reorder_the_events_of_another_thread() {
    let store = Store::in_memory();
    let watches = [(); 10].map(|()| watch(&store, 4));
    fill(&store, 500);
    drop(store);

    for watch in &watches {
        let start = std::sync::Barrier::new(2);
        thread::scope(|scope| {
            scope.spawn(|| {
                start.wait();
                let _unread = watch.try_iter();
            });
            start.wait();
            let indexes: Vec<_> = from_fn(|| watch.recv().ok()).map(|event| event.index()).collect();
            assert!(indexes.len() == 500 && indexes.is_sorted());
        });
    }
}

#[test]
fn the_last_resync_has_the_final_content() {
    let store = Store::builder().history(3).open().unwrap();
    let [blocking, polled] = [(); 2].map(|()| watch(&store, 1));
    let last = fill(&store, 20);
    let node = store.get(DIR).unwrap();
    drop(store);

    for event in [blocking.iter().last(), polled.try_iter().last()] {
        let Some(Event::Resync(resync)) = event else { panic!("{event:?}") };
        assert_eq!((resync.index, resync.node.as_ref()), (last, Some(&node)));
    }
}

#[test]
fn dropping_a_watch_does_not_hide_another_key_of_the_same_length() {
    let store = Store::in_memory();
    let [kept, same_key, same_length] = ["/a", "/a", "/b"].map(|key| store.watch(key).start().unwrap());
    drop((same_key, same_length));
    let change = store.set("/a", 1).unwrap();
    assert_eq!(kept.try_recv().unwrap().index(), change.index());
}

#[test]
fn tasks_that_share_a_watch_are_all_woken_and_leave_no_waker_behind() {
    let store = Store::in_memory();
    let watch = watch(&store, 8);
    let start_waiting = |()| {
        let task = ManualTask::new();
        let mut call = Box::pin(watch.recv_async());
        assert!(task.poll(|context| call.as_mut().poll(context)).is_pending());
        (task, call)
    };

    let [first, (cancelled, call), second] = [(); 3].map(start_waiting);
    drop(call);
    assert_eq!(Arc::strong_count(&cancelled), 1);
    fill(&store, 2);
    for (task, mut call) in [first, second] {
        assert!(task.is_woken());
        assert!(matches!(task.poll(|context| call.as_mut().poll(context)), Poll::Ready(Ok(_))));
    }

    let waiting = [(); 3].map(start_waiting);
    drop(store);
    for (task, mut call) in waiting {
        assert!(task.is_woken());
        assert!(matches!(task.poll(|context| call.as_mut().poll(context)), Poll::Ready(Err(_))));
    }
}

#[cfg(target_os = "linux")]
#[test]
fn the_thread_that_outlives_a_store_holds_no_file_and_ends_with_the_last_lagging_watch() {
    use crate::support::{directory, in_own_process, thread_count, wait_until};

    if !in_own_process() {
        return;
    }
    let directory = directory();
    let open_files = || std::fs::read_dir("/proc/self/fd").unwrap().count();
    let files = open_files();
    let threads = thread_count();

    let store = Store::open(directory.path()).unwrap();
    let [drained, dropped, _up_to_date] = [4, 4, 100].map(|buffer| watch(&store, buffer));
    fill(&store, 50);
    store.shutdown().wait().unwrap();
    drop(store);
    wait_until("one thread remains", || thread_count() == threads + 1);
    assert_eq!(open_files(), files);
    assert_eq!(Store::open(directory.path()).unwrap().list(DIR).unwrap().len(), 50);

    assert_eq!(drained.iter().count(), 50);
    drop(dropped);
    wait_until("no thread remains", || thread_count() == threads);

    // This process must exit although a lagging watch is neither read nor dropped.
    let store = Store::in_memory();
    std::mem::forget(watch(&store, 1));
    fill(&store, 50);
}
