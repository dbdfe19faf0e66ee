//! A store on a disk that loses power or stops between any two operations: during writes, snapshots,
//! recycling of segments, and recovery.
//!
//! ```text
//!   client ── steps, in order ──► store ──► disk ── power_loss, stop_after ──► image ──► next run
//!      └ results ─────────────┐                └ entries in the log ─► reference tree at every index
//!                             └────────── compared ──────────┘
//! ```
//! The log on the image must contain a prefix of the client's steps, in order, with all acknowledged ones.
//! The store must show exactly what the reference tree computes from this log.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::support::quick_and_long;
use crate::support::{Random, small_builder};
use spinney::cluster::LogIndex;
use spinney::internals::codec;
use spinney::internals::entry::{Entry, Payload};
use spinney::internals::open_on;
use spinney::internals::tree::{Command, Operation, Tree};
use spinney::internals::wal::{Disk, Recovery, Region, SimulatedDisk, Sink, Source};
use spinney::{Builder, Change, Durability, Error, Event, Index, Node, Outcome, Pending, Store, View};

const HISTORY: usize = 40;

/// Simulated disk that records the log entries of each segment before it is removed.
#[derive(Clone, Debug)]
struct Recorder {
    disk: SimulatedDisk,
    log: Arc<Mutex<Vec<Entry>>>,
}

impl Recorder {
    fn on(disk: SimulatedDisk) -> Self {
        Self { disk, log: Arc::default() }
    }

    /// Continues with another disk, and keeps the recorded entries.
    fn continued_on(&self, disk: SimulatedDisk) -> Self {
        Self { disk, log: Arc::new(Mutex::new(self.log.lock().unwrap().clone())) }
    }

    fn record(&self, going: &str) {
        if going.ends_with(".wal")
            && let Ok(recovery) = Recovery::scan(Arc::new(self.disk.copy()))
        {
            record_entries(&mut self.log.lock().unwrap(), &recovery);
        }
    }
}

/// Adds the entries of a log to the recorded ones. Entries that were recorded before must be unchanged.
fn record_entries(log: &mut Vec<Entry>, recovery: &Recovery) {
    let replayed = recovery.replay(LogIndex::default(), |entry| {
        let at = entry.id.index.get() as usize - 1;
        match log.get(at) {
            Some(known) => assert_eq!(known, &entry, "an entry has changed"),
            None => {
                assert_eq!(log.len(), at, "entries were removed before they were recorded");
                log.push(entry);
            }
        }
        Ok::<_, ()>(())
    });
    replayed.unwrap();
}

impl Disk for Recorder {
    fn path(&self, name: &str) -> PathBuf {
        self.disk.path(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.disk.names()
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Source>> {
        self.disk.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Sink>> {
        self.disk.create(name)
    }

    fn map(&self, name: &str) -> io::Result<Box<dyn Region>> {
        self.disk.map(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.record(from);
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.record(name);
        self.disk.remove(name)
    }

    fn sync_directory(&self) -> io::Result<()> {
        self.disk.sync_directory()
    }
}

/// Identifies a step of the client in the log.
#[derive(Debug, PartialEq)]
enum StepId {
    /// The step writes a value that starts with this number.
    Number(u64),
    /// The step has no value. It concerns this key.
    Key(String),
}

impl StepId {
    fn of(command: &Command) -> Option<Self> {
        if *command == Command::begin() {
            return None;
        }
        let number = |value: &[u8]| {
            let digits = value.split(|byte| *byte == b' ').next().unwrap();
            Self::Number(std::str::from_utf8(digits).unwrap().parse().unwrap())
        };
        Some(match command {
            Command::Put(put) if put.refresh => Self::Key(put.key.to_string()),
            Command::Put(put) => number(&put.value.0),
            Command::CreateInOrder(create) => number(&create.value.0),
            Command::Delete(delete) => Self::Key(delete.key.to_string()),
            Command::Transaction(transaction) => match &transaction.operations[0] {
                Operation::Put(put) => number(&put.value.0),
                other => panic!("{other:?}"),
            },
            Command::Expire
            | Command::AdvanceIndex(_)
            | Command::Attributed(_)
            | Command::V3(_)
            | Command::BeginLineage(_)
            | Command::EnableGrace
            | Command::EnablePruning => return None,
        })
    }
}

/// Result of a step, as far as the client knows.
#[derive(Clone, Copy, Debug, PartialEq)]
enum StepResult {
    Unknown,
    /// The step is in the log. It was applied at this index, or refused.
    Known(Option<Index>),
    /// The step is not in the log and never will be.
    NotApplied,
}

impl StepResult {
    fn of<T>(outcome: &Result<T, Error>, index: impl Fn(&T) -> Index) -> Self {
        match outcome {
            Ok(done) => Self::Known(Some(index(done))),
            Err(refused) if refused.index().is_some() => Self::Known(None),
            Err(Error::Unavailable { may_have_applied: true, .. }) => Self::Unknown,
            Err(Error::Unavailable { .. } | Error::NoSpace { .. }) => Self::NotApplied,
            Err(other) => panic!("{other:?}"),
        }
    }
}

/// Steps of the client in order, with their results.
type Steps = Arc<Mutex<Vec<(StepId, StepResult)>>>;

struct Run {
    seed: u64,
    durability: Durability,
    random: Random,
    disk: Recorder,
    steps: Steps,
    number: u64,
    /// Views that readers have seen.
    views: Vec<View>,
    /// The disk will stop during this run.
    stopping: bool,
    cycles: u64,
    snapshots: u64,
}

impl Run {
    fn new(seed: u64, durability: Durability) -> Self {
        Self {
            seed,
            durability,
            random: Random::new(seed),
            disk: Recorder::on(SimulatedDisk::new()),
            steps: Steps::default(),
            number: 0,
            views: Vec::new(),
            stopping: false,
            cycles: 0,
            snapshots: 0,
        }
    }

    fn builder(&self) -> Builder {
        small_builder().history(HISTORY).durability(self.durability)
    }

    fn play(&mut self, runs: usize) {
        for _ in 0..runs {
            let known = self.check();
            if self.random.one_in(3) {
                self.disk.disk.stop_after(self.random.below(40));
                self.stopping = true;
            }
            let store = match open_on(Arc::new(self.disk.clone()), self.builder()) {
                Ok(store) => store,
                Err(error) => {
                    let cause = self.stopping.then(|| format!("{error:?}"));
                    let stopped = cause.as_ref().is_some_and(|cause| cause.contains("simulated machine"));
                    assert!(stopped, "seed {}: {error:?}", self.seed);
                    self.end(None);
                    continue;
                }
            };
            self.compare(&store, &known);
            self.write_for_a_while(&store);
            self.end(Some(store));
        }
        self.check();
    }

    /// Writes for some time.
    fn write_for_a_while(&mut self, store: &Store) {
        let mut helpers = Vec::new();
        for _ in 0..self.random.below(60) {
            self.step(store);
            match self.random.below(60) {
                0..=2 => self.views.push(store.view()),
                3 if !self.stopping => {
                    self.disk.disk.stop_after(self.random.below(120));
                    self.stopping = true;
                }
                4 => {
                    let store = store.clone();
                    helpers.push(thread::spawn(move || drop(store.snapshot())));
                }
                5 => thread::sleep(Duration::from_millis(2)),
                _ => {}
            }
        }
        if self.random.one_in(2) {
            // The power fails while the helper threads work.
            self.fail_power();
        }
        helpers.into_iter().for_each(|helper| helper.join().unwrap());
        self.snapshots += u64::from(store.status().log.is_some_and(|log| log.saved.get() > 0));
    }

    fn step(&mut self, store: &Store) {
        self.number += 1;
        let number = self.number;
        let key = format!("/{}/{}", self.random.below(4), self.random.below(6));
        let bytes = if self.random.one_in(5) { self.random.below(20_000) } else { self.random.below(200) };
        let value = format!("{number} {}", "x".repeat(bytes as usize));
        let ttl = Duration::from_millis(1 + self.random.below(8));
        let by_number = StepId::Number(number);
        let wait = self.random.one_in(3);
        match self.random.below(12) {
            0..=3 => self.record_result(by_number, store.put(&key).value(value).submit(), wait, |change| {
                change.index()
            }),
            // A single caller writes on its own thread.
            4 => {
                let at = self.begin(by_number);
                let result = StepResult::of(&store.set(&key, value), |change| change.index());
                self.steps.lock().unwrap()[at].1 = result;
            }
            5..=6 => {
                self.record_result(
                    by_number,
                    store.put(&key).value(value).ttl(ttl).submit(),
                    wait,
                    |change| change.index(),
                );
            }
            7 => self.record_result(StepId::Key(key.clone()), store.remove(&key).submit(), wait, |change| {
                change.index()
            }),
            8 => {
                let directory = key[..2].to_owned();
                let removal = store.remove(&directory).recursive().submit();
                self.record_result(StepId::Key(directory), removal, wait, |change| change.index());
            }
            9 => {
                let refresh = store.put(&key).refresh().ttl(ttl).submit();
                self.record_result(StepId::Key(key), refresh, wait, |change| change.index());
            }
            10 => {
                let queue = format!("/{}", self.random.below(4));
                let create = store.put(queue).value(value).in_order().ttl(ttl * 4).submit();
                self.record_result(by_number, create, wait, |change| change.index());
            }
            _ => {
                let twin = format!("{key}-twin");
                let txn = store.txn().set(&key, &value).put(&twin, |put| put.value(number).ttl(ttl));
                let txn = if self.random.one_in(3) { txn.check(&twin).absent() } else { txn };
                self.record_result(by_number, txn.submit(), wait, |changes| changes[1].index());
            }
        }
    }

    fn begin(&self, step_id: StepId) -> usize {
        let mut steps = self.steps.lock().unwrap();
        steps.push((step_id, StepResult::Unknown));
        steps.len() - 1
    }

    /// Records the result of a step when it is known.
    fn record_result<T: Outcome>(
        &self,
        step_id: StepId,
        write: Pending<T>,
        wait: bool,
        index: impl Fn(&T) -> Index + Send + 'static,
    ) {
        let at = self.begin(step_id);
        if wait {
            let result = StepResult::of(&write.wait(), index);
            self.steps.lock().unwrap()[at].1 = result;
        } else {
            let steps = Arc::clone(&self.steps);
            write.on_done(move |outcome| steps.lock().unwrap()[at].1 = StepResult::of(&outcome, index));
        }
    }

    /// Continues with the disk as a power loss leaves it now. Results that arrive later are ignored.
    fn fail_power(&mut self) {
        let steps = self.steps.lock().unwrap();
        let image = self.disk.disk.power_loss(self.random.next_u64());
        self.disk = self.disk.continued_on(image);
        let kept = steps.iter().map(|(step_id, result)| match step_id {
            StepId::Number(number) => (StepId::Number(*number), *result),
            StepId::Key(key) => (StepId::Key(key.clone()), *result),
        });
        let kept = Arc::new(Mutex::new(kept.collect()));
        drop(steps);
        self.steps = kept;
        if self.durability == Durability::Process {
            self.mark_results_unknown();
        }
        self.stopping = false;
        self.cycles += 1;
    }

    /// Writes without an fsync may be lost with the power, so their results are no longer certain.
    fn mark_results_unknown(&mut self) {
        let mut steps = self.steps.lock().unwrap();
        let done = steps.iter_mut().filter(|(_, result)| *result != StepResult::NotApplied);
        done.for_each(|(_, result)| *result = StepResult::Unknown);
        self.views.clear();
    }

    /// Ends a run: by closing, by a crash, or by a power loss.
    fn end(&mut self, store: Option<Store>) {
        if self.random.one_in(2) {
            self.fail_power();
        }
        drop(store);
        if self.stopping && self.durability == Durability::Process {
            self.mark_results_unknown();
        }
        if self.stopping && self.random.one_in(2) {
            self.fail_power();
        }
        self.disk.disk.restart();
        self.stopping = false;
        self.cycles += 1;
    }

    /// Checks the disk against the client's steps. Returns the state that the log leads to.
    fn check(&mut self) -> ExpectedState {
        let seed = self.seed;
        let recovery = Recovery::scan(Arc::new(self.disk.disk.copy()))
            .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        let mut log = self.disk.log.lock().unwrap();
        let snapshot =
            spinney::internals::wal::snapshots(&(Arc::new(self.disk.disk.copy()) as Arc<dyn Disk>)).unwrap();
        let last = recovery.last().index.max(snapshot.into_iter().max().unwrap_or_default());
        log.truncate(last.get() as usize);
        record_entries(&mut log, &recovery);
        assert_eq!(log.len() as u64, last.get(), "seed {seed}: the log has another length");

        let mut steps = self.steps.lock().unwrap();
        let mut known = ExpectedState::default();
        let mut found = 0;
        for entry in &*log {
            let Some((command, own)) = known.apply(entry) else { continue };
            let Some(step_id) = StepId::of(&command) else { continue };
            found = (found..steps.len())
                .find(|at| steps[*at].1 != StepResult::NotApplied)
                .unwrap_or_else(|| panic!("seed {seed}: no step wrote {step_id:?}"));
            let (expected, result) = &mut steps[found];
            assert_eq!(expected, &step_id, "seed {seed}: the steps are in another order");
            if let StepResult::Known(outcome) = *result {
                assert_eq!(outcome, own, "seed {seed}: {step_id:?} has another result");
            }
            known.outcomes.push((found, own));
            found += 1;
        }
        for (step_id, result) in &steps[found..] {
            assert!(
                !matches!(result, StepResult::Known(_)),
                "seed {seed}: {step_id:?} was acknowledged and is lost"
            );
        }
        steps.truncate(found);
        for view in self.views.drain(..) {
            let root = known.roots.get(&view.index());
            let root = root.unwrap_or_else(|| {
                panic!("seed {seed}: the state of index {}, which a reader saw, is lost", view.index())
            });
            assert!(view.root() == root, "seed {seed}: a reader saw another state at {}", view.index());
        }
        known
    }

    /// Compares an opened store with the expected state.
    fn compare(&mut self, store: &Store, known: &ExpectedState) {
        let seed = self.seed;
        // Opening makes the recovered data durable, so these results are certain now.
        let mut steps = self.steps.lock().unwrap();
        known.outcomes.iter().for_each(|(at, own)| steps[*at].1 = StepResult::Known(*own));
        drop(steps);
        let view = store.view();
        let index = known.tree.index();
        if view.index() == index {
            assert!(view.root() == known.tree.root(), "seed {seed}: another state than the log's at {index}");
        } else {
            // Nodes have expired since the store was opened.
            assert!(
                view.index() > index,
                "seed {seed}: the index went back to {} from {index}",
                view.index()
            );
            self.views.push(view);
        }
        if known.changes.len() <= 1 {
            return;
        }
        let from = known.changes.len()
            - 1
            - self.random.below((HISTORY as u64 / 2).min(known.changes.len() as u64 - 1)) as usize;
        let since = known.changes[from].index();
        let watch = store.watch("/").recursive().hidden().since(since).start().unwrap();
        let expected: Vec<_> = known.changes[from..].iter().filter(|change| !change.refresh).collect();
        for change in expected {
            match watch.recv_timeout(Duration::from_secs(20)) {
                Ok(Event::Change(again)) => {
                    assert_eq!(&again, change, "seed {seed}: the history has changed")
                }
                // Expired nodes, or a write without an fsync, may have removed it from the history.
                other => panic!("seed {seed}: expected {change:?}, got {other:?}"),
            }
        }
    }
}

/// State that a log leads to.
#[derive(Default)]
struct ExpectedState {
    tree: Tree,
    roots: BTreeMap<Index, Node>,
    changes: Vec<Arc<Change>>,
    /// Steps of the client that are in the log, with their results.
    outcomes: Vec<(usize, Option<Index>)>,
}

impl ExpectedState {
    /// Applies an entry. Returns its command and the index of the command's last change.
    fn apply(&mut self, entry: &Entry) -> Option<(Command, Option<Index>)> {
        self.roots.entry(self.tree.index()).or_insert_with(|| self.tree.root().clone());
        let Payload::Command(bytes) = &entry.payload else { return None };
        let command: Command = codec::decode(bytes).unwrap();
        let mut effects = Vec::new();
        let outcome = self.tree.apply(entry.time, command.clone(), &mut effects);
        let own = outcome.ok().and_then(|from| effects[from..].last()).map(|effect| effect.change.index());
        self.changes.extend(effects.into_iter().map(|effect| effect.change));
        self.roots.insert(self.tree.index(), self.tree.root().clone());
        Some((command, own))
    }
}

fn play(seeds: std::ops::Range<u64>, runs: usize, durability: Durability) {
    let (mut cycles, mut snapshots) = (0, 0);
    let snapshots_min = (seeds.end - seeds.start) / 8;
    let started = crate::support::now();
    for seed in seeds {
        let mut run = Run::new(seed, durability);
        run.play(runs);
        cycles += run.cycles;
        snapshots += run.snapshots;
    }
    println!("{cycles} crashes and recoveries, {snapshots} runs with snapshots, {:?}", started.elapsed());
    assert!(snapshots > snapshots_min, "too few snapshots: {snapshots}");
}

fn acknowledged_writes_survive_power_loss(seeds: u64) {
    play(0..seeds, 10, Durability::Disk);
}

quick_and_long!(acknowledged_writes_survive_power_loss, 3, 150);

fn without_syncs_a_prefix_survives(seeds: u64) {
    play(1000..1000 + seeds, 10, Durability::Process);
}

quick_and_long!(without_syncs_a_prefix_survives, 2, 50);
