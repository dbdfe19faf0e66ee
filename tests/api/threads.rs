//! Concurrent use of a store: writers, readers, and fast, slow and callback watchers.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

#[cfg(target_os = "linux")]
use crate::support::in_own_process;
use crate::support::{Random, directory, retry_while_locked, small_builder, wait_until};
use spinney::{Change, Durability, Error, Event, Index, Store, Watch};

const WRITERS: u64 = 4;
const WRITES: u64 = 400;

/// Copy of the tree that a watcher builds from its events.
#[derive(Default)]
struct Follower {
    /// Index of the last event.
    seen: Index,
    values: BTreeMap<String, String>,
    changes: Vec<Arc<Change>>,
    resyncs: usize,
}

impl Follower {
    fn apply(&mut self, event: Event) {
        assert!(event.index() > self.seen, "{event:?} after {}", self.seen);
        match event {
            Event::Change(change) => {
                // The watch matches all changes, so a missing index is a missing event.
                assert_eq!(change.index(), self.seen.next(), "an event is missing");
                let key = change.key().to_string();
                match change.node.text() {
                    _ if change.action.is_removal() => drop(self.values.remove(&key)),
                    Some(text) => drop(self.values.insert(key, text.to_owned())),
                    None => {}
                }
                self.changes.push(change);
            }
            Event::Resync(resync) => {
                assert_eq!(
                    resync.missed_from,
                    self.seen.next(),
                    "the resync starts at the first missed index"
                );
                assert!(resync.history_from > resync.missed_from, "the resync was not necessary");
                let root = resync.node.as_ref().unwrap();
                self.values = texts(root.descendants_with_hidden());
                self.seen = resync.index;
                self.resyncs += 1;
                return;
            }
            other => panic!("{other:?}"),
        }
        self.seen = self.seen.next();
    }

    /// Applies the events of a watch up to `end`. Waits for `pause` after each event.
    fn run(mut self, watch: &Watch, end: impl Fn() -> Option<Index>, pause: Duration) -> Self {
        while end().is_none_or(|end| self.seen < end) {
            if let Ok(event) = watch.recv_timeout(Duration::from_millis(20)) {
                self.apply(event);
                if !pause.is_zero() {
                    thread::sleep(pause);
                }
            }
        }
        self
    }
}

fn texts<'a>(nodes: impl Iterator<Item = &'a spinney::Node>) -> BTreeMap<String, String> {
    nodes.filter_map(|node| Some((node.key().to_string(), node.text()?.to_owned()))).collect()
}

/// Increments a counter that other threads write, too.
fn increment(store: &Store, key: &str) -> Index {
    loop {
        let node = store.get(key).unwrap();
        let next = node.parse::<u64>().unwrap() + 1;
        match store.put(key).value(next).if_index(node.modified()).send() {
            Ok(change) => return change.index(),
            Err(Error::CompareFailed { .. }) => {}
            Err(other) => panic!("{other:?}"),
        }
    }
}

/// Writes at random. Under the writer's own key, each value is greater than the one before.
fn write(store: &Store, writer: u64, reads: &[AtomicU64]) {
    let mut random = Random::new(writer);
    let own = format!("/own/{writer}");
    let watch = store.watch(&own).buffer(4 * WRITES as usize).start().unwrap();
    let mut submitted = Vec::new();
    for n in 0..WRITES {
        if n == WRITES / 2 {
            wait_until("all readers run", || reads.iter().all(|count| count.load(Ordering::Relaxed) > 100));
        }
        match random.below(4) {
            0 => {
                let index = store.set(&own, n).unwrap().index();
                assert_eq!(store.get(&own).unwrap().parse(), Some(n), "a completed write is visible");
                assert!(store.index() >= index);
                let last = watch.try_iter().last().expect("the event is in the channel");
                assert_eq!(last.index(), index);
            }
            1 => {
                submitted.push(store.put(&own).value(n).submit());
            }
            2 => {
                submitted.push(store.put(&own).value(n).submit());
                increment(store, "/counter");
            }
            _ => {
                let txn = store.txn().set(&own, n).set("/pair/a", n).set("/pair/b", n);
                let changes = txn.commit().unwrap();
                assert!(changes.iter().map(|change| change.index().get()).is_sorted_by(|a, b| a + 1 == *b));
                store.set(format!("/gone/{writer}"), n).unwrap();
                store.delete(format!("/gone/{writer}")).unwrap();
            }
        }
    }
    let indexes: Vec<_> = submitted.into_iter().map(|write| write.wait().unwrap().index()).collect();
    assert!(indexes.is_sorted_by(|a, b| a < b), "writes are applied in the order of submission");
}

/// Reads in a loop. Indexes and values never go back, and each view is consistent.
fn read(store: &Store, done: &AtomicBool, reads: &AtomicU64) {
    let mut seen = BTreeMap::new();
    let mut index = Index::default();
    let number = |node: spinney::Node| node.parse::<u64>().unwrap();
    while !done.load(Ordering::SeqCst) {
        let keys = (0..WRITERS).map(|writer| format!("/own/{writer}")).chain(["/counter".to_owned()]);
        for key in keys {
            let Ok(node) = store.get(&key) else { continue };
            let before =
                seen.insert(key, node.clone()).map(|node: spinney::Node| (node.modified(), number(node)));
            assert!(
                before.is_none_or(|before| before <= (node.modified(), number(node.clone()))),
                "{before:?}, then {node:?}"
            );
            reads.fetch_add(1, Ordering::Relaxed);
        }
        assert!(store.index() >= index);
        let view = store.view();
        index = view.index();
        assert!(view.root().descendants_with_hidden().all(|node| node.modified() <= index));
        assert_eq!(view.get("/pair/a").ok().map(number), view.get("/pair/b").ok().map(number));
        // Leave the CPUs to the writers.
        thread::sleep(Duration::from_micros(200));
    }
}

fn run_all(store: &Store) {
    store.set("/counter", 0).unwrap();
    let done = AtomicBool::new(false);
    let reads = &[0, 0].map(AtomicU64::new);
    let end = Mutex::new(None);
    let until = || *end.lock().unwrap();
    let watch_all = || store.watch("/").recursive().hidden().since(1);
    let called = Arc::new(Mutex::new(Follower::default()));
    let subscription = {
        let called = Arc::clone(&called);
        watch_all().start().unwrap().on_event(move |event| called.lock().unwrap().apply(event)).unwrap()
    };
    let (followers, slow) = thread::scope(|scope| {
        let quick = [watch_all().buffer(100_000), watch_all().buffer(3)];
        let quick: Vec<_> = quick
            .into_iter()
            .map(|watch| {
                let watch = watch.start().unwrap();
                scope.spawn(move || Follower::default().run(&watch, until, Duration::ZERO))
            })
            .collect();
        let watch = watch_all().buffer(1).start().unwrap();
        let slow = scope.spawn(move || Follower::default().run(&watch, until, Duration::from_millis(10)));
        for count in reads {
            scope.spawn(|| read(store, &done, count));
        }
        let writers: Vec<_> =
            (0..WRITERS).map(|writer| scope.spawn(move || write(store, writer, reads))).collect();
        // Other watches start and end meanwhile.
        let short_watches = scope.spawn(|| {
            while !done.load(Ordering::SeqCst) {
                let watch = store.watch("/own").recursive().buffer(1).start().unwrap();
                let _ = watch.recv_timeout(Duration::from_millis(5));
            }
        });
        let ended: Vec<_> = writers.into_iter().map(|writer| writer.join()).collect();
        done.store(true, Ordering::SeqCst);
        *end.lock().unwrap() = Some(store.index());
        ended.into_iter().for_each(|writer| writer.unwrap());
        short_watches.join().unwrap();
        (quick.into_iter().map(|quick| quick.join().unwrap()).collect::<Vec<_>>(), slow.join().unwrap())
    });
    wait_until("the last callback", || called.lock().unwrap().seen == store.index());
    drop(subscription);

    let present = texts(store.view().root().descendants_with_hidden());
    for follower in followers.iter().chain([&slow, &*called.lock().unwrap()]) {
        assert_eq!(follower.seen, store.index());
        assert_eq!(follower.values, present, "the copy is complete");
    }
    let all = &followers[0].changes;
    assert_eq!((all.len() as u64, followers[0].resyncs), (store.index().get(), 0));
    // All watchers get the same change.
    for follower in &followers {
        assert!(
            follower
                .changes
                .iter()
                .all(|change| Arc::ptr_eq(change, &all[change.index().get() as usize - 1]))
        );
    }
    for writer in 0..WRITERS {
        let key = format!("/own/{writer}");
        let values: Vec<u64> = all
            .iter()
            .filter(|change| *change.key() == *key)
            .map(|change| change.node.parse().unwrap())
            .collect();
        assert_eq!(values, (0..WRITES).collect::<Vec<_>>(), "each value once, in the order of the writer");
    }
    let counts = all
        .iter()
        .filter(|change| change.key() == "/counter")
        .map(|change| change.node.parse::<u64>().unwrap());
    assert_eq!(counts.collect::<Vec<_>>(), (0..=present["/counter"].parse().unwrap()).collect::<Vec<_>>());
    assert!(all.iter().map(|change| change.time).is_sorted(), "log time never goes back");
}

#[test]
fn in_memory() {
    run_all(&Store::builder().history(200).open().unwrap());
}

/// Runs all in a store with a small log, which takes many snapshots.
fn with_snapshots(durability: Durability) {
    let directory = directory();
    let builder = small_builder().history(200).durability(durability).dir(directory.path());
    let open = || retry_while_locked(|| builder.clone().open()).unwrap();
    let store = open();
    run_all(&store);
    let before = store.view();
    drop(store);
    let store = open();
    assert_eq!(store.index(), before.index());
    assert!(before.diff(&store.view()).is_empty());
}

#[test]
#[ignore = "long"]
fn with_snapshots_and_syncs() {
    with_snapshots(Durability::Disk);
}

#[test]
#[ignore = "long"]
fn with_snapshots_but_without_syncs() {
    with_snapshots(Durability::Process);
}

/// Each snapshot starts a thread. Threads that have exited must free their memory.
#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn exited_threads_free_their_memory() {
    if !in_own_process() {
        return;
    }
    let directory = directory();
    let store = small_builder().dir(directory.path()).open().unwrap();
    let mapped = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmSize:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
    };
    store.snapshot().unwrap();
    let before = mapped();
    for n in 0..300 {
        store.set("/n", n).unwrap();
        store.snapshot().unwrap();
    }
    // Each thread has a stack of 2 MiB.
    let grown = mapped().saturating_sub(before);
    assert!(grown < 300, "{grown} MiB more than before");
}

/// The thread-local values of a thread are dropped one by one. Access to a dropped one would abort the process.
#[test]
fn a_thread_local_value_can_use_the_store_when_its_thread_exits() {
    struct Counter(Store);

    impl Counter {
        fn count(&self) {
            let count: u32 = self.0.get("/count").unwrap().deserialize().unwrap();
            self.0.set("/count", count + 1).unwrap();
        }
    }

    impl Drop for Counter {
        fn drop(&mut self) {
            self.count();
        }
    }

    thread_local! {
        static COUNTER: OnceCell<Counter> = const { OnceCell::new() };
    }

    let store = Store::in_memory();
    store.set("/count", 0).unwrap();
    let counter = Counter(store.clone());
    thread::spawn(|| COUNTER.with(|cell| cell.get_or_init(|| counter).count())).join().unwrap();
    assert_eq!(store.get("/count").unwrap().text(), Some("2"));
}

/// A store in memory may have no worker thread, which `close` could wait for.
#[test]
fn closing_a_store_in_memory_ends_a_watch_only_after_the_last_write() {
    for _ in 0..50 {
        let store = Store::in_memory();
        let watch = store.watch("/key").start().unwrap();
        let written = thread::scope(|scope| {
            let writer = scope.spawn(|| (0..500).map_while(|n| store.set("/key", n).ok()).last());
            watch.recv().unwrap();
            store.close();
            writer.join().unwrap().unwrap().index()
        });
        let last = watch.into_iter().last().map(|event| event.index());
        assert!(last.is_none_or(|last| last == written), "{last:?} is not {written}");
    }
}
