//! A seeded model of [`BarrierQueue`]: random writers beside one read-modify-write, on a simulated clock.
//!
//! It checks that:
//! - no write overtakes a submitted write, unless it is independent or only renews TTLs;
//! - the order of a renewal and the writes that it overtakes changes no result in a real tree;
//! - each write gets one result, is reported as timed out only if it has not started, and never starts late;
//! - a write that is no rival waits for a limited time, so an edit that waits for that write ends;
//! - an edit that waits for nobody succeeds, however slow it is.
//!
//! `SPINNEY_SEED` and `SPINNEY_SEEDS` choose the seeds.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::Store;
use crate::base::model::key::Key;
use crate::base::model::random::Random;
use crate::engine::write_barrier::queue::{
    BarrierDecision, BarrierQueue, DelayedWrite, ReleasedWrite, WriteSource,
};
use crate::engine::{Clock, Deadline};
use crate::state::tree::{
    self, AdvanceIndex, Check, Command, Delete, Expect, Facts, Operation, PutCommand, PutMode, Transaction,
    Value,
};
use crate::store::View;
use crate::test_sizes::quick_and_long;

const TICK: Duration = Duration::from_millis(50);

/// `/other.bak` is sorted between `/other` and its children.
const FILES: [&str; 5] = ["/app/a", "/app/b", "/other/a", "/other/b", "/other.bak"];

const SOURCES: [WriteSource; 4] =
    [WriteSource::Pipelining, WriteSource::Waiting, WriteSource::Leases, WriteSource::Independent];

/// The rare cases that the default seeds have to reach.
const COVERAGE_POINTS: [&str; 5] =
    ["a renewal passes", "a write times out", "a result is late", "the last round", "the edit gives up"];

/// The position of a write in [`World::writes`].
type WriteId = usize;

struct ModelWrite {
    transaction: Transaction,
    source: WriteSource,
    sent_at: Instant,
    deadline: Deadline,
    has_started: bool,
    has_result: bool,
}

impl ModelWrite {
    fn only_renews(&self) -> bool {
        self.transaction.iter().all(|operation| operation.is_renewal())
    }

    fn conflicts(&self) -> bool {
        self.transaction
            .iter()
            .any(|operation| !operation.is_renewal() && operation.key().starts_with("/app"))
    }

    fn is_rival(&self) -> bool {
        self.conflicts() && self.source != WriteSource::Leases
    }

    fn is_late(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| deadline <= now)
    }
}

struct Writer {
    source: WriteSource,
    awaits_results: bool,
    last_write: Option<WriteId>,
}

/// Everything but the barrier.
struct World<'a> {
    random: Random,
    now: Instant,
    /// A tree in which all [`FILES`] have a TTL.
    view: &'a View,
    writes: Vec<ModelWrite>,
    /// Whether the directory has changed during the current attempt.
    has_conflict: bool,
    reached: &'a mut BTreeSet<&'static str>,
}

type Queue = BarrierQueue<WriteId, WriteId>;

fn key(path: &str) -> Key {
    Key::parse(path).unwrap()
}

fn put(path: &str, refresh: bool) -> Operation {
    let (mode, ttl_ms) = if refresh { (PutMode::Update, Some(1 << 30)) } else { (PutMode::Set, None) };
    Operation::Put(PutCommand {
        key: key(path),
        mode,
        value: Value::default(),
        ttl_ms,
        dir: false,
        refresh,
        omits_value: false,
        facts: Facts::DATA,
    })
}

fn set(path: &str) -> Transaction {
    Transaction::of(vec![put(path, false)])
}

impl World<'_> {
    fn random_transaction(&mut self) -> Transaction {
        let mut transaction = Transaction::default();
        for _ in 0..self.random.between(1, 2) {
            let file = *self.random.pick(&FILES);
            let delete = |path, recursive| Delete { key: key(path), dir: true, recursive, condition: None };
            transaction.operations.push(match self.random.below(10) {
                0 => Operation::Delete(delete(file, false)),
                1 => Operation::Delete(delete("/other", self.random.one_in(2))),
                2..6 => put(file, true),
                _ => put(file, false),
            });
        }

        let file = key(FILES[self.random.index(FILES.len())]);
        let modified = self.view.root().descendant(&file).unwrap().modified();
        let unchanged = Expect::Unchanged { since: self.view.index(), nodes: 3 };
        transaction.checks.extend(match self.random.below(8) {
            0 => Some(Check { key: file, expect: Expect::Index(modified) }),
            1 => Some(Check { key: file, expect: Expect::Present }),
            2 => Some(Check { key: key("/other"), expect: unchanged }),
            _ => None,
        });
        transaction
    }

    fn send(&mut self, queue: &mut Queue, transaction: Transaction, source: WriteSource) -> WriteId {
        let id = self.writes.len();
        let deadline = self.random.one_in(3).then(|| self.now + TICK * self.random.between(1, 60));
        // The barrier ignores `to`, so that field can carry the id.
        let to = (id as u64).into();
        let command = Command::AdvanceIndex(AdvanceIndex { transaction: transaction.clone(), to });
        let write = ModelWrite {
            transaction,
            source,
            sent_at: self.now,
            deadline,
            has_started: false,
            has_result: false,
        };

        let decision = queue.decide(&command, source);
        assert_eq!(decision == BarrierDecision::Refuse, source == WriteSource::Edit && write.conflicts());
        let must_pass = match source {
            WriteSource::Independent | WriteSource::Edit => !write.conflicts(),
            WriteSource::Leases => write.only_renews(),
            WriteSource::Pipelining | WriteSource::Waiting => false,
        };
        assert!(!must_pass || decision == BarrierDecision::Pass, "write {id} is delayed");
        self.writes.push(write);

        match decision {
            BarrierDecision::Pass => {
                self.start(&command);
                self.writes[id].has_result = true;
            }
            BarrierDecision::Queue => {
                queue.push(DelayedWrite { command, source, deadline, caller: id }, self.now);
                self.advance(queue);
            }
            BarrierDecision::Refuse => self.writes[id].has_result = true,
        }
        id
    }

    fn advance(&mut self, queue: &mut Queue) {
        for released in queue.advance(self.now, |command, _| self.start(&command)) {
            let id = self.respond(&released);
            assert!(!self.writes[id].is_rival(), "the result of rival {id} is not withheld");
        }
    }

    /// Stands for the engine, which applies the write.
    fn start(&mut self, command: &Command) -> WriteId {
        let Command::AdvanceIndex(AdvanceIndex { to, .. }) = command else { unreachable!() };
        let id = to.get() as usize;
        let write = &self.writes[id];
        assert!(!write.has_started && !write.has_result && !write.is_late(self.now), "write {id} starts");

        let is_unordered = matches!(write.source, WriteSource::Independent | WriteSource::Edit)
            || write.source == WriteSource::Leases && write.only_renews();
        for earlier in &self.writes[..id] {
            let is_submitted = matches!(earlier.source, WriteSource::Pipelining | WriteSource::Leases);
            if is_submitted && !is_unordered && !earlier.has_started && !earlier.is_late(self.now) {
                assert!(write.only_renews(), "write {id} overtakes {:?}", earlier.transaction);
                let (mut results, content) = self.outcome([write, earlier]);
                results.reverse();
                assert_eq!((results, content), self.outcome([earlier, write]), "renewal {id} overtakes");
                self.reached.insert("a renewal passes");
            }
        }

        self.has_conflict |= write.conflicts();
        self.writes[id].has_started = true;
        id
    }

    /// Applies two writes to a real tree. Returns whether each has succeeded, and which files exist and have a TTL.
    fn outcome(&self, writes: [&ModelWrite; 2]) -> ([bool; 2], [Option<bool>; 5]) {
        let mut root = self.view.root().clone();
        let results = writes.map(|write| {
            let transaction = write.transaction.clone();
            let result =
                tree::preview(root.clone(), self.view.index(), Default::default(), transaction, drop);
            result.map(|after| root = after).is_ok()
        });
        (results, FILES.map(|file| root.descendant(&key(file)).map(|node| node.deadline().is_some())))
    }

    fn respond(&mut self, released: &ReleasedWrite<WriteId, WriteId>) -> WriteId {
        let id = match *released {
            ReleasedWrite::Started(id, started) => {
                assert_eq!(id, started);
                if self.writes[id].is_late(self.now) {
                    self.reached.insert("a result is late");
                }
                id
            }
            ReleasedWrite::TimedOut(id) => {
                assert!(!self.writes[id].has_started, "write {id} is applied, but reported as not applied");
                assert!(self.writes[id].is_late(self.now), "write {id} times out early");
                self.reached.insert("a write times out");
                id
            }
        };
        assert!(!self.writes[id].has_result, "write {id} gets two results");
        self.writes[id].has_result = true;
        id
    }

    /// Lets the writers write, and time pass. Only rivals may wait for longer than `delay_max`.
    fn tick(&mut self, queue: &mut Queue, writers: &mut [Writer], delay_max: Duration) {
        for writer in writers {
            let is_waiting =
                writer.awaits_results && writer.last_write.is_some_and(|id| !self.writes[id].has_result);
            if !is_waiting && self.random.one_in(6) {
                let transaction = self.random_transaction();
                writer.last_write = Some(self.send(queue, transaction, writer.source));
            }
        }

        self.now += TICK;
        // The timer of an earlier barrier can fire at any time.
        if queue.yield_at().is_some_and(|yield_at| yield_at <= self.now) || self.random.one_in(10) {
            queue.yield_if_due(self.now);
            self.advance(queue);
        }
        for (id, write) in self.writes.iter().enumerate() {
            assert!(
                write.has_result || write.is_rival() || self.now - write.sent_at < delay_max,
                "write {id} waits"
            );
        }
    }

    fn run(&mut self) {
        let mut writers = Vec::new();
        for _ in 0..self.random.between(1, 4) {
            let source = *self.random.pick(&SOURCES);
            let awaits_results = source == WriteSource::Waiting || self.random.one_in(2);
            writers.push(Writer { source, awaits_results, last_write: None });
        }
        let edit_time = TICK * *self.random.pick(&[1, 5, 20, 60]);
        let waits_for_writer = self.random.one_in(4);

        let mut queue = Queue::new(key("/app"), self.now);
        let mut delays_max = [Duration::from_millis(500), Duration::from_secs(2), Duration::from_secs(2)];
        delays_max[2] = delays_max[2].max(3 * edit_time);
        let mut round = 0;
        let mut loses_to_write_in_flight = self.random.one_in(3);
        loop {
            let began = self.now;
            self.has_conflict = false;
            let own_write = self.random_transaction();
            self.send(&mut queue, own_write, WriteSource::Edit);
            let mut awaited = None;
            if waits_for_writer {
                self.send(&mut queue, set("/app/a"), WriteSource::Pipelining);
                awaited = Some(self.send(&mut queue, set("/other/a"), WriteSource::Waiting));
            }

            let mut has_yielded = false;
            while self.now < began + edit_time || awaited.is_some_and(|id| !self.writes[id].has_result) {
                has_yielded |= queue.yield_at().is_some_and(|yield_at| yield_at <= self.now + TICK);
                self.tick(&mut queue, &mut writers, delays_max[round]);
            }
            assert!(has_yielded || !self.has_conflict, "a rival has passed the barrier");
            if !self.has_conflict && !loses_to_write_in_flight {
                break;
            }

            if !queue.try_again(self.now) {
                assert!(waits_for_writer, "an edit of {edit_time:?} starves");
                self.reached.insert("the edit gives up");
                break;
            }
            loses_to_write_in_flight = has_yielded && self.random.one_in(3);
            round += usize::from(has_yielded);
            if round == 2 {
                self.reached.insert("the last round");
            }
        }

        for released in queue.finish(self.now, |command, _| self.start(&command)) {
            self.respond(&released);
        }
        assert!(self.writes.iter().all(|write| write.has_result));
    }
}

fn the_barrier_keeps_its_invariants(default_seeds: u64) {
    let variable = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().unwrap());
    let first = variable("SPINNEY_SEED").unwrap_or(0);
    let count = variable("SPINNEY_SEEDS").unwrap_or(default_seeds);

    let store = Store::in_memory();
    for file in FILES {
        store.put(file).ttl(Duration::from_secs(3_600)).send().unwrap();
    }
    let view = &store.view();

    let mut reached = BTreeSet::new();
    for seed in first..first + count {
        let random = Random::new(seed);
        let now = Clock::instant();
        let mut world =
            World { random, now, view, writes: Vec::new(), has_conflict: false, reached: &mut reached };
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run()));
        assert!(result.is_ok(), "repeat it with SPINNEY_SEED={seed} SPINNEY_SEEDS=1");
    }
    if first == 0 && count >= default_seeds {
        assert_eq!(reached, BTreeSet::from(COVERAGE_POINTS));
    }
}

quick_and_long!(the_barrier_keeps_its_invariants, 200, 5_000);
