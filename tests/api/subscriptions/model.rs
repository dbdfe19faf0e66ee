//! A seeded model of [`Entries`]. Each subscriber folds its batches into a table, which must equal a view of the
//! store at the index of each batch.
//!
//! The tests here run the model on a standalone store. `members` and `mirrors` add their faults.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use spinney::{Action, Entries, Entry, Index, Store, Transaction, View};

use super::{DIR, HOUR, ManualTask, TIMEOUT};
use crate::support::{Random, quick_and_long, seeds, wait_until};

const PARENT: &str = "/net";

/// Name of the entry that `watch_entry` follows.
const SINGLE: &str = "e0";

type Route = BTreeMap<String, u64>;

/// The entries by name. An unreadable entry is `None`.
type Table = BTreeMap<String, Option<Route>>;

fn table_of(view: &View) -> Table {
    let Ok(dir) = view.get(DIR) else { return Table::new() };
    dir.children().map(|node| (node.name().to_owned(), node.deserialize().ok())).collect()
}

/// The only writer of [`DIR`], and the subscribers on any number of stores.
pub(super) struct EntriesModel {
    seed: u64,
    random: Random,
    writer: Store,
    /// The content after each write, by the index of its last change.
    tables: BTreeMap<Index, Table>,
    /// Subscribers that read only now and then, so that they skip values.
    slow: Vec<Subscriber>,
    /// Subscribers that race with the writer.
    threads: Vec<JoinHandle<Subscriber>>,
}

impl EntriesModel {
    pub(super) fn new(seed: u64, writer: Store) -> Self {
        let tables = BTreeMap::from([(Index::new(0), Table::new())]);
        Self { seed, random: Random::new(seed), writer, tables, slow: Vec::new(), threads: Vec::new() }
    }

    /// Adds one subscriber of each kind.
    pub(super) fn subscribe(&mut self, store: &Store) {
        for is_single in [false, true] {
            self.slow.push(Subscriber::start(self.seed, store, is_single));
            let subscriber = Subscriber::start(self.seed, store, is_single);
            self.threads.push(thread::spawn(move || subscriber.read_to_end()));
        }
    }

    /// Attempts `count` random writes. In between, some of the slow subscribers read.
    pub(super) fn write(&mut self, count: u64) {
        for _ in 0..count {
            if self.random.one_in(12) {
                self.expire();
            } else {
                self.transact();
            }
            for subscriber in &mut self.slow {
                if self.random.one_in(6) {
                    subscriber.run_if_woken();
                }
            }
        }
    }

    fn transact(&mut self) {
        let mut transaction = self.writer.txn();
        for _ in 0..=self.random.below(3) {
            transaction = add_operation(transaction, &mut self.random);
        }
        match transaction.commit() {
            Ok(changes) => self.record(changes.last().unwrap().index()),
            Err(error) => assert!(!error.may_have_applied(), "seed {}: {error}", self.seed),
        }
    }

    /// Lets a field, an entry, the directory or its parent expire.
    fn expire(&mut self) {
        let entry = format!("{DIR}/e{}", self.random.below(4));
        let field = format!("{entry}/a");
        let key = *self.random.pick(&[field.as_str(), &entry, &entry, DIR, PARENT]);
        let Ok(node) = self.writer.get(key) else { return };

        let watch = self.writer.watch(key).start().unwrap();
        let put = self.writer.put(key).ttl(Duration::from_millis(1));
        let put = if node.is_dir() { put.dir().if_exists() } else { put.refresh() };
        put.send().unwrap();
        loop {
            let event = watch.recv_timeout(TIMEOUT).unwrap();
            if event.change().unwrap().action == Action::Expire {
                return self.record(event.index());
            }
        }
    }

    fn record(&mut self, index: Index) {
        self.tables.insert(index, table_of(&self.writer.view()));
    }

    /// Waits until each slow subscriber is up to date. A lost wake-up makes this time out.
    pub(super) fn settle(&mut self) {
        let latest = table_of(&self.writer.view());
        for subscriber in &mut self.slow {
            wait_until(format!("seed {}: a subscriber has {latest:?}", self.seed), || {
                subscriber.run_if_woken();
                subscriber.table == subscriber.part_of(&latest)
            });
        }
    }

    /// Drops the writer's handle, after which all subscribed stores must be closed. Then checks every batch.
    pub(super) fn finish(self) {
        let Self { seed, writer, tables, slow, threads, .. } = self;
        let last = table_of(&writer.view());
        drop(writer);

        let slow = slow.into_iter().map(Subscriber::read_to_end);
        for subscriber in slow.chain(threads.into_iter().map(|thread| thread.join().unwrap())) {
            for (index, table) in &subscriber.past {
                let (_, expected) = tables.range(..=index).next_back().unwrap();
                assert_eq!(*table, subscriber.part_of(expected), "seed {seed}, index {index}");
            }
            assert!(subscriber.past.is_sorted_by(|a, b| a.0 < b.0), "seed {seed}: the index increases");
            assert_eq!(subscriber.table, subscriber.part_of(&last), "seed {seed}: the final state");
        }
    }
}

/// Adds a random operation, which may make the transaction fail.
fn add_operation<'a>(transaction: Transaction<'a>, random: &mut Random) -> Transaction<'a> {
    let entry = format!("{DIR}/e{}", random.below(4));
    let field = format!("{entry}/{}", random.pick(&["a", "b"]));
    match random.below(24) {
        0 => transaction.remove(*random.pick(&[DIR, PARENT]), |delete| delete.recursive()),
        1..=3 => transaction.remove(entry, |delete| delete.recursive()),
        4 => transaction.set(entry, "a file"),
        5 => transaction.set(field, "no number"),
        6 => transaction.set(entry + "/_hidden", random.below(9)),
        7 => transaction.set(format!("{DIR}/_hidden"), random.below(9)),
        8 => transaction.put(field, |put| put.refresh().ttl(HOUR)),
        9 => transaction.delete(field),
        10 => transaction.set(format!("{DIR}-other"), 1),
        _ => transaction.set(field, random.below(3)),
    }
}

struct Subscriber {
    seed: u64,
    entries: Entries<Route>,
    /// Whether the subscriber follows only [`SINGLE`].
    is_single: bool,
    task: Arc<ManualTask>,
    table: Table,
    /// The index and the table after each batch.
    past: Vec<(Index, Table)>,
}

impl Subscriber {
    fn start(seed: u64, store: &Store, is_single: bool) -> Self {
        let entries =
            if is_single { store.watch_entry(format!("{DIR}/{SINGLE}")) } else { store.watch_entries(DIR) };
        let entries = entries.unwrap();
        Self { seed, entries, is_single, task: ManualTask::new(), table: Table::new(), past: Vec::new() }
    }

    fn part_of(&self, table: &Table) -> Table {
        let mut part = table.clone();
        part.retain(|name, _| !self.is_single || name == SINGLE);
        part
    }

    /// Polls as an executor would: once at the start, and then only after a wake-up.
    fn run_if_woken(&mut self) {
        if !self.past.is_empty() && !self.task.is_woken() {
            return;
        }
        while let Poll::Ready(batch) = self.task.poll(|context| self.entries.poll_recv(context)) {
            self.apply(batch.expect("the store is open"));
        }
        assert!(!self.past.is_empty(), "seed {}: the first batch is ready at once", self.seed);
    }

    fn read_to_end(mut self) -> Self {
        while let Some(batch) = self.entries.recv() {
            self.apply(batch);
        }
        self
    }

    /// Folds `batch` into the table, and checks that the batch reports only differences.
    fn apply(&mut self, batch: Vec<Entry<Route>>) {
        let context = format!("seed {}: {batch:?} after {:?}", self.seed, self.table);
        let is_first = self.past.is_empty();
        assert!(is_first || !batch.is_empty(), "{context}");
        assert!(!self.is_single || batch.len() == 1, "{context}");
        assert!(batch.is_sorted_by(|a, b| a.key < b.key), "{context}");

        for entry in batch {
            let before = self.table.remove(&entry.name);
            match entry.value {
                Ok(None) => assert!(before.is_some() || (is_first && self.is_single), "{context}"),
                Ok(route) => {
                    assert_ne!(before.flatten(), route, "{context}");
                    self.table.insert(entry.name, route);
                }
                Err(_) => _ = self.table.insert(entry.name, None),
            }
        }
        self.past.push((self.entries.index(), self.table.clone()));
    }
}

fn batches_add_up_to_the_view_at_their_index(count: u64) {
    for seed in seeds(0..count) {
        let store = Store::builder().history(4).open().unwrap();
        let mut model = EntriesModel::new(seed, store.clone());
        for _ in 0..2 {
            model.subscribe(&store);
            for writes in [1, 2, 16, 1, 8, 1] {
                model.write(writes);
                model.settle();
            }
        }

        model.write(10);
        if seed % 2 == 0 {
            store.shutdown().wait().unwrap();
            model.subscribe(&store);
        }
        drop(store);
        model.finish();
    }
}

quick_and_long!(batches_add_up_to_the_view_at_their_index, 6, 200);
