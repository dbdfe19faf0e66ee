//! A seeded model of a queue. It runs the real matcher, line and writes on a real tree, and chooses the order of everything else:
//! each process reads a stale view, writes arrive late or never, workers stall or die, and operators cancel and retry.
//!
//! [`Expected`] restates the rules of the guide without tickets. Each applied write is checked against it, and so are the line
//! and the counts of a process whenever it catches up.

use std::collections::{BTreeMap, BTreeSet};
use std::task::Waker;

use super::layout::{self, Step};
use super::line::Place;
use super::listing::Listing;
use super::matcher::{CLAIMS_IN_FLIGHT_MAX, Call, Matcher};
use super::shared_contenders::{ContenderChoice, SharedContenders};
use super::worker::ClaimContender;
use super::*;
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::random::Random;
use crate::base::node::contender::{LockMode, encode_contender};
use crate::base::node::ticket::{Ticket, generated_id};
use crate::locks::Worker;
use crate::state::tree::{Check, Command, Expect, Purpose, Role, Transaction};
use crate::store::Waiter;
use crate::test_sizes::{quick_and_long, seeds};
use crate::typed::table::TableTransaction;

const PROCESSES: usize = 3;
const GROUPS: [&str; 3] = ["a", "b", "c"];

/// The process that cannot read the tasks whose numbers are multiples of [`NEW_KIND`].
const OLD_PROCESS: usize = 0;
const NEW_KIND: u64 = 7;

const TTL: Duration = Duration::from_hours(1);

const DECODER: Decoder = Decoder::Serde("u64");

struct Model {
    store: Store,
    queue: Queue<u64>,
    random: Random,
    now: Timestamp,
    attempts_max: Option<u32>,
    processes: Vec<Process>,
    /// The tasks in the queue, by their values, which are numbered in the order of their pushes.
    tasks: BTreeMap<u64, Expected>,
    pushed: u64,
    calls: u64,
    claims: Vec<RunningClaim>,
    in_flight: Vec<Write>,
}

struct Process {
    matcher: Matcher,
    contenders: SharedContenders,
    view: QueueView,
    refused: BTreeSet<u64>,
    reserved: BTreeSet<Place>,
}

struct Expected {
    id: String,
    group: Option<&'static str>,
    ready_at: Timestamp,
    attempts: u32,
    losses: u32,
    token: Index,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq)]
enum Phase {
    Waiting,
    Running(ClaimName),
    /// The contender is gone, and no write has accounted for that yet.
    Lost,
    Failed,
}

#[derive(Clone, Debug, PartialEq)]
struct ClaimName {
    contender: Key,
    is_shared: bool,
    /// The index of the ticket that the claim has written.
    written: Index,
}

struct RunningClaim {
    claim: Claim<u64>,
    name: ClaimName,
    file: Node,
    process: usize,
    /// Whether its worker has dropped it, and the write that returns the task has failed.
    is_abandoned: bool,
}

/// A write that was planned at the time `planned`.
struct Write {
    task: u64,
    planned: Timestamp,
    transaction: Transaction,
    kind: WriteKind,
}

enum WriteKind {
    Claim {
        process: usize,
        call: Call,
        place: Place,
        contender: ClaimContender,
        is_shared: bool,
        undo: Transaction,
    },
    ClaimOf0_11 {
        contender: Key,
    },
    SetAside,
    End {
        name: ClaimName,
        end: End,
    },
    Cancel,
    Retry,
}

#[derive(Clone, Copy, Debug)]
enum End {
    Finish,
    Fail,
    RetryAfter(Duration),
    Release,
    Drop,
    Sweep,
}

impl Expected {
    fn lose(&mut self, now: Timestamp) {
        self.losses += 1;
        if self.losses > 1 {
            self.ready_at = now + Duration::from_millis((100 << (self.losses - 2).min(20)).min(60_000));
        }
    }

    fn wait_or_fail(&mut self, attempts_max: Option<u32>) {
        let is_used_up = attempts_max.is_some_and(|max| self.attempts >= max);
        self.phase = if is_used_up { Phase::Failed } else { Phase::Waiting };
    }
}

impl Model {
    fn new(seed: u64) -> Self {
        let store = Store::in_memory();
        let process = |_| Process {
            matcher: Matcher::new(seed),
            contenders: SharedContenders::default(),
            view: QueueView::default(),
            refused: BTreeSet::new(),
            reserved: BTreeSet::new(),
        };
        Self {
            queue: store.queue("/queue").unwrap(),
            store,
            random: Random::new(seed),
            now: Timestamp::new(1_800_000_000_000),
            attempts_max: seed.is_multiple_of(2).then_some(4),
            processes: (0..PROCESSES).map(process).collect(),
            tasks: BTreeMap::new(),
            pushed: 0,
            calls: 0,
            claims: Vec::new(),
            in_flight: Vec::new(),
        }
    }

    fn layout(&self) -> &Layout {
        &self.queue.shared.layout
    }

    fn latest(&self) -> QueueView {
        self.layout().view(self.store.view().root())
    }

    fn send(&mut self, task: u64, transaction: Transaction, kind: WriteKind) {
        self.in_flight.push(Write { task, planned: self.now, transaction, kind });
    }

    fn push(&mut self) {
        self.pushed += 1;
        let id = if self.random.one_in(4) {
            format!("named {}", self.pushed)
        } else {
            generated_id(self.now, self.pushed)
        };
        let group = self.random.one_in(2).then(|| *self.random.pick(&GROUPS));
        let due =
            self.random.one_in(4).then(|| self.now + Duration::from_millis(1 + self.random.below(1_000)));
        let ticket = Ticket { group, due, ..Ticket::new(&id, self.now) }.to_string();
        let push = self.store.txn().set(self.queue.tasks.key(&id).unwrap(), self.pushed);
        push.put(&self.layout().order, |put| put.value(ticket).in_order().role(Role::InQueue))
            .commit()
            .unwrap();

        let (ready_at, token) = (due.unwrap_or(self.now), Index::default());
        let task = Expected { id, group, ready_at, attempts: 0, losses: 0, token, phase: Phase::Waiting };
        self.tasks.insert(self.pushed, task);
    }

    /// Whether the rules let the task go out, apart from its time.
    fn is_next_of_its_group(&self, number: u64) -> bool {
        let task = &self.tasks[&number];
        let holds_up = |(other_number, other): (&u64, &Expected)| match other.phase {
            _ if other.group.is_none() || other.group != task.group => false,
            Phase::Running(_) => true,
            Phase::Waiting | Phase::Lost => *other_number < number,
            Phase::Failed => false,
        };
        matches!(task.phase, Phase::Waiting | Phase::Lost) && !self.tasks.iter().any(holds_up)
    }

    fn catch_up(&mut self, process: usize) {
        let view = self.latest();
        let Process { matcher, view: old, .. } = &mut self.processes[process];
        matcher.line.follow(&view, self.now);
        *old = view;

        let Process { matcher, view, refused, reserved, .. } = &self.processes[process];
        let value = |(_, number): Place| self.queue.decode(view, &view.task(number).unwrap()).unwrap();
        let is_ready =
            |number: &u64| self.is_next_of_its_group(*number) && self.tasks[number].ready_at <= self.now;
        let mut expected = Vec::from_iter(self.tasks.keys().copied().filter(is_ready));
        expected.retain(|number| {
            let Expected { id, ready_at, .. } = &self.tasks[number];
            !reserved.contains(&(*ready_at, matcher.line.find(view, id).unwrap().number()))
        });
        expected.sort_by_key(|number| self.tasks[number].ready_at);
        let line = |decoder| Vec::from_iter(matcher.line.ready(decoder, self.now).map(value));
        assert_eq!(
            line(Decoder::Serde("another")),
            expected,
            "tasks go out in the order in which they became ready"
        );

        // A task that has changed may be tried again.
        let own = line(DECODER);
        expected.retain(|number| own.contains(number) || !refused.contains(number));
        assert_eq!(own, expected, "only the refused tasks are skipped");

        let count =
            |wanted: &dyn Fn(&Expected) -> bool| self.tasks.values().filter(|task| wanted(task)).count();
        let counts = Listing::of(self.store.get("/queue").ok().as_ref(), self.now).counts();
        assert_eq!(counts.failed, count(&|task| task.phase == Phase::Failed));
        assert_eq!(counts.running, count(&|task| matches!(task.phase, Phase::Running(_))));
        assert_eq!(counts.delayed, count(&|task| task.phase == Phase::Waiting && task.ready_at > self.now));
        assert_eq!(counts.ready + counts.delayed + counts.running, matcher.line.len());
        assert_eq!(matcher.line.len() + counts.failed, self.tasks.len());
    }

    /// Lets a new call of `process` send its write, if it finds a task.
    fn call(&mut self, process: usize) {
        self.calls += 1;
        let call = Call { number: self.calls, decoder: DECODER, stalls: 0 };
        let layout = self.layout().clone();
        let Process { matcher, contenders, view, refused, reserved } = &mut self.processes[process];
        let Some(place) = matcher.reserve(call, self.now) else { return };
        let view = view.clone();
        let task = view.task(place.1).unwrap();
        let number = self.queue.decode(&view, &task).unwrap();

        match task.step(self.now, self.attempts_max) {
            Step::SetAside(ticket) => {
                matcher.unreserve(place, call);
                self.send(
                    number,
                    layout.rewrite(&task, ticket, Purpose::Claim).unwrap(),
                    WriteKind::SetAside,
                );
            }
            Step::Claim(_) if process == OLD_PROCESS && number.is_multiple_of(NEW_KIND) => {
                matcher.line.refuse(&view, DECODER, place);
                matcher.unreserve(place, call);
                refused.insert(number);
                assert!(matcher.line.ready(DECODER, self.now).all(|other| other != place));
            }
            Step::Claim(ticket) => {
                // The model has few claims in flight, so it lets some others create a shared contender, too.
                let choice = match contenders.choose(matcher, &view, place.1, TTL) {
                    ContenderChoice::Own if self.random.one_in(3) => ContenderChoice::NewShared,
                    choice => choice,
                };
                let is_shared = choice.is_shared();
                let contender = match choice {
                    ContenderChoice::Shared(lock) => ClaimContender::Shared { lock, claim: call.number },
                    _ => ClaimContender::New(Worker::new(&self.store, &layout.workers, TTL, "").unwrap()),
                };
                let (write, sent) = layout.claim(&view, &task, contender.claim(ticket)).unwrap();
                let undo = sent.undo();
                assert!(matcher.note_sent(place, call, sent) && reserved.insert(place));
                self.send(
                    number,
                    write,
                    WriteKind::Claim { process, call, place, contender, is_shared, undo },
                );
            }
        }
    }

    /// A worker of 0.11 joins the workers, and then claims the first free ticket of form 1 in a stale view.
    fn call_as_0_11(&mut self, process: usize) {
        let view = self.processes[process].view.clone();
        let is_free =
            |task: &StoredTask<'_>| task.holder.is_none() && view.entry(task.file.text().unwrap()).is_some();
        let Some(task) = view.tasks_from(0).find(is_free) else { return };
        let record = self.layout().dir.join(&format!("claims/{}", task.file.name())).unwrap();
        if view.claims.as_ref().is_some_and(|claims| claims.child(task.file.name()).is_some()) {
            return;
        }

        let value = encode_contender(LockMode::Shared, 0, b"");
        let contender = self.store.create_in_order(&self.layout().workers, value).unwrap();
        let put =
            self.store.txn().set(&record, format!("1 {} {}", task.ticket.attempts + 1, contender.index()));
        let checks = vec![
            Check { key: task.file.key().clone(), expect: Expect::Index(task.file.modified()) },
            Check { key: record, expect: Expect::Absent },
        ];
        let write = Transaction { checks, ..Transaction::of(put.into_operations().unwrap()) };
        let number = self.queue.decode(&view, &task).unwrap();
        self.send(number, write, WriteKind::ClaimOf0_11 { contender: contender.key().clone() });
    }

    fn end(&mut self, position: usize, end: End) {
        let RunningClaim { claim, name, file, .. } = &self.claims[position];
        let (number, name) = (*claim.task(), name.clone());
        let is_running =
            self.tasks.get(&number).is_some_and(|task| task.phase == Phase::Running(name.clone()));
        assert_eq!(claim.lock().is_held(), is_running, "the lock of {number} is wrong about its claim");
        let ticket = Ticket::of(file);
        let rewrite = |next: Ticket<'_>| Ok(layout::end_claim(file.key(), file.value(), next));
        let in_transaction = |writes: &dyn Fn(&mut TableTransaction) -> Result<(), Error>| {
            TableTransaction::blind(&self.store, writes).map(|command| command.transaction().unwrap().clone())
        };
        let write = match end {
            End::Finish => in_transaction(&|txn| txn.finish(claim)),
            End::Fail => in_transaction(&|txn| txn.fail(claim, "no")),
            End::RetryAfter(delay) => {
                rewrite(ticket.delayed_until(self.now + delay).limited_to(self.attempts_max))
            }
            End::Release => rewrite(ticket.released()),
            End::Drop => rewrite(ticket.lost(self.now).limited_to(self.attempts_max)),
            End::Sweep => unreachable!("no worker ends its claim in this way"),
        };
        match write {
            Ok(write) => self.send(number, write, WriteKind::End { name, end }),
            Err(_) => assert!(!is_running),
        }
    }

    fn abandon(&mut self, position: usize) {
        let RunningClaim { file, process, is_abandoned, .. } = &mut self.claims[position];
        self.processes[*process].contenders.let_go(file);
        *is_abandoned = true;
    }

    fn sweep(&mut self, process: usize) {
        let Process { matcher, contenders, view, .. } = &mut self.processes[process];
        for write in contenders.sweep(matcher, view, self.now) {
            let Expect::Value(ticket) = &write.checks[0].expect else { panic!("a return is unconditional") };
            let swept = self.claims.iter().find(|running| running.file.value() == &*ticket.0).unwrap();
            assert!(swept.is_abandoned && swept.process == process, "a running task is returned");
            let (number, name) = (*swept.claim.task(), swept.name.clone());
            self.send(number, write, WriteKind::End { name, end: End::Sweep });
        }
    }

    fn operate(&mut self, process: usize, cancels: bool) {
        let Process { matcher, view, .. } = &self.processes[process];
        let tasks = Vec::from_iter(view.tasks_from(0));
        if tasks.is_empty() {
            return;
        }
        let id = self.random.pick(&tasks).ticket.id;
        let task = matcher.line.find(view, id).unwrap();
        let number = self.queue.decode(view, &task).unwrap();
        let (write, kind) = match cancels {
            true => (self.layout().cancel(view, id, Some(&task)), WriteKind::Cancel),
            false => (self.layout().retry(&task, self.now), WriteKind::Retry),
        };
        if let Some(write) = write.unwrap() {
            self.send(number, write, kind);
        }
    }

    /// Deletes a contender, as its expiry or its release does. The worker may go on afterwards.
    fn expire(&mut self, contender: &Key) {
        _ = self.store.delete(contender);
        for task in self.tasks.values_mut() {
            if matches!(&task.phase, Phase::Running(name) if name.contender == *contender) {
                task.phase = Phase::Lost;
            }
        }
    }

    /// Checks that the rules allow a claim that was applied.
    fn note_claim(&mut self, number: u64, planned: Timestamp, name: ClaimName, token: Index) {
        assert!(self.is_next_of_its_group(number), "{number} is taken, or waits for its group");
        let task = self.tasks.get_mut(&number).unwrap();
        if task.phase == Phase::Lost {
            task.lose(planned);
        }
        assert!(task.ready_at <= planned, "{number} starts early");
        assert!(self.attempts_max.is_none_or(|max| task.attempts < max), "{number} has no attempt left");
        assert!(token > task.token, "the token of {number} does not grow");
        task.attempts += 1;
        task.token = token;
        task.phase = Phase::Running(name);
    }

    fn apply(&mut self, position: usize) {
        let Write { task: number, planned, transaction, kind } = self.in_flight.remove(position);
        if let WriteKind::Claim { process, call, place, contender, is_shared, undo } = kind {
            let (store, is_new) = (self.store.clone(), matches!(contender, ClaimContender::New(_)));
            let lock = Waiter::new(async move { contender.write(&store, transaction).await }).wait();
            let Process { matcher, reserved, .. } = &mut self.processes[process];
            assert!(matcher.unreserve(place, call) && reserved.remove(&place));
            let Ok(lock) = lock else {
                matcher.races.note_loss(self.random.one_in(2), self.now);
                return self.catch_up(process);
            };
            matcher.races.note_win();
            let file = self.latest().task(place.1).unwrap().file.clone();
            let contenders = &mut self.processes[process].contenders;
            if is_shared && is_new {
                contenders.add(&lock, TTL);
            }
            contenders.hold(&file);
            let name = ClaimName { contender: lock.key().clone(), is_shared, written: file.modified() };
            let claim = Claim::new(&self.queue, number, file.clone(), lock, is_shared);
            self.note_claim(number, planned, name.clone(), claim.lock().token());
            assert_eq!(
                (claim.attempts(), claim.id()),
                (self.tasks[&number].attempts, &*self.tasks[&number].id)
            );

            // The call was dropped before it received its claim.
            if self.random.one_in(6) {
                self.send(number, undo, WriteKind::End { name: name.clone(), end: End::Release });
                self.tasks.get_mut(&number).unwrap().token = Index::default();
            }
            self.claims.push(RunningClaim { claim, name, file, process, is_abandoned: false });
            return self.catch_up(process);
        }

        if self.store.engine().write(Command::Transaction(transaction)).is_err() {
            return;
        }
        let attempts_max = self.attempts_max;
        let task = self.tasks.get_mut(&number).expect("a finished task is changed");
        match kind {
            WriteKind::Claim { .. } => unreachable!(),
            WriteKind::ClaimOf0_11 { contender } => {
                let name =
                    ClaimName { contender: contender.clone(), is_shared: false, written: Index::default() };
                self.note_claim(number, planned, name, Index::new(contender.name().parse().unwrap()));
                if self.store.get(&contender).is_err() {
                    self.expire(&contender);
                }
            }
            WriteKind::SetAside => {
                assert!(matches!(task.phase, Phase::Waiting | Phase::Lost));
                if task.phase == Phase::Lost {
                    task.lose(planned);
                }
                task.wait_or_fail(attempts_max);
                assert!(
                    task.phase == Phase::Failed || task.ready_at > planned,
                    "{number} is set aside in vain"
                );
            }
            WriteKind::End { name, end } => {
                // A late write may account for a lost claim, but must commit no result.
                let may_be_late = !matches!(end, End::Finish | End::Fail);
                assert!(
                    task.phase == Phase::Running(name.clone()) || (may_be_late && task.phase == Phase::Lost)
                );
                match end {
                    End::Finish => drop(self.tasks.remove(&number)),
                    End::Fail => task.phase = Phase::Failed,
                    End::RetryAfter(delay) => {
                        task.ready_at = planned + delay;
                        task.wait_or_fail(attempts_max);
                    }
                    End::Release => {
                        task.attempts -= 1;
                        task.phase = Phase::Waiting;
                    }
                    End::Drop => {
                        task.lose(planned);
                        task.wait_or_fail(attempts_max);
                    }
                    End::Sweep => {
                        task.lose(planned);
                        task.phase = Phase::Waiting;
                    }
                }
                if !name.is_shared {
                    self.expire(&name.contender);
                }
            }
            WriteKind::Cancel => drop(self.tasks.remove(&number)),
            WriteKind::Retry => {
                assert!(
                    task.phase == Phase::Failed || (task.phase == Phase::Waiting && task.ready_at > planned)
                );
                *task = Expected {
                    id: task.id.clone(),
                    ready_at: planned,
                    attempts: 0,
                    losses: 0,
                    phase: Phase::Waiting,
                    ..*task
                };
            }
        }
    }

    fn step(&mut self) {
        let process = self.random.index(PROCESSES);
        let workers = self.store.list(&self.layout().workers).unwrap_or_default();
        let delay = Duration::from_millis(self.random.below(300));
        match self.random.below(100) {
            0..8 => self.push(),
            8..24 => self.call(process),
            24..26 => self.call_as_0_11(process),
            26..38 => self.catch_up(process),
            38..42 => self.now += delay,
            42 => self.operate(process, true),
            43..48 => self.operate(process, false),
            48..78 if !self.in_flight.is_empty() => {
                let position = self.random.index(self.in_flight.len());
                self.apply(position);
            }
            // The write is lost, and its call is never polled again.
            78 if !self.in_flight.is_empty() => drop(self.in_flight.remove(0)),
            79..84 if !workers.is_empty() => {
                let contender = self.random.pick(&workers).key();
                self.expire(contender);
            }
            84..87 => self.sweep(process),
            87 if !self.claims.is_empty() => self.abandon(self.claims.len() - 1),
            88.. if !self.claims.is_empty() => {
                let ends =
                    [End::Finish, End::Finish, End::Fail, End::RetryAfter(delay), End::Release, End::Drop];
                let end = *self.random.pick(&ends);
                let position = self.claims.len() - 1 - self.random.index(self.claims.len().min(4));
                self.end(position, end);
            }
            _ => {}
        }
    }

    fn apply_all(&mut self) {
        while !self.in_flight.is_empty() {
            self.apply(0);
        }
    }

    /// Two sweeps have to return each abandoned task whose contender lives on.
    fn sweep_all(&mut self) {
        for process in 0..PROCESSES {
            (0..200).for_each(|_| drop(self.processes[process].matcher.tick(self.now)));
            self.processes[process].reserved.clear();
            self.catch_up(process);
            (0..2).for_each(|_| self.sweep(process));
        }
        self.apply_all();
        for orphan in self.claims.iter().filter(|running| running.is_abandoned && running.name.is_shared) {
            assert!(!orphan.claim.lock().is_held(), "the orphan {} is stranded", orphan.claim.task());
        }
    }

    /// Ends the faults. One worker then has to finish every task that has not failed.
    fn drain(&mut self, process: usize) {
        self.apply_all();
        self.sweep_all();
        for worker in self.store.list(&self.layout().workers).unwrap_or_default() {
            self.expire(worker.key());
        }
        self.claims.clear();

        for _ in 0..4 * self.tasks.len() {
            self.catch_up(process);
            self.call(process);
            self.apply_all();
            if !self.claims.is_empty() {
                self.end(0, End::Finish);
                self.apply_all();
                self.claims.clear();
            }
            self.now += Duration::from_mins(1);
        }
        assert!(self.tasks.values().all(|task| task.phase == Phase::Failed), "a task is stranded");
    }
}

fn each_task_follows_the_rules(count: u64) {
    for seed in seeds(0..count) {
        println!("seed {seed}");
        let mut model = Model::new(seed);
        (0..600).for_each(|_| model.step());
        model.drain(OLD_PROCESS + 1);

        // Dropping the last claim of a shared contender only submits its deletion, and this write follows that one.
        model.store.set("/drained", "").unwrap();
        let QueueView { tasks, order, claims, workers } = model.latest();
        let count = |dir: Option<Node>| dir.map_or(0, |dir| dir.children().count());
        assert_eq!([tasks, order, claims, workers].map(count), [model.tasks.len(), model.tasks.len(), 0, 0]);
    }
}

quick_and_long!(each_task_follows_the_rules, 20, 200);

/// Each round, the near store claims the first task before the write of the far store arrives.
#[test]
fn a_store_that_is_always_slower_gets_tasks_of_a_backlog() {
    let now = Timestamp::new(1_800_000_000_000);
    let mut far = races::Races::new(1);
    let mut wins = 0;
    for _ in 0..1_000 {
        if far.choose(0..1_000, now) < Some(10) {
            far.note_loss(true, now);
        } else {
            far.note_win();
            wins += 1;
        }
    }
    assert!(wins > 700, "{wins}");
    assert_eq!(far.choose(0..1_000, now + Duration::from_secs(2)), Some(0));
}

/// Returns a matcher with this many tasks, of which about half wait for their group, and as many sleeping calls.
fn sleeping_calls(count: u64) -> (Matcher, Vec<Call>, Timestamp) {
    let mut model = Model::new(0);
    (0..count).for_each(|_| model.push());
    let now = model.now + Duration::from_secs(1);
    let mut matcher = Matcher::new(0);
    matcher.line.follow(&model.latest(), now);
    let calls = Vec::from_iter((0..count).map(|number| Call { number, decoder: DECODER, stalls: 0 }));
    calls.iter().for_each(|call| matcher.sleep(*call, Waker::noop().clone()));
    (matcher, calls, now)
}

#[test]
fn a_burst_of_workers_sends_a_bounded_number_of_claims() {
    let (mut matcher, calls, now) = sleeping_calls(400);
    assert_eq!(matcher.wake(now).len(), CLAIMS_IN_FLIGHT_MAX);
    let places = Vec::from_iter(calls[..CLAIMS_IN_FLIGHT_MAX].iter().map(|call| {
        matcher.leave(call.number);
        matcher.reserve(*call, now).unwrap()
    }));
    assert!(matcher.room() == 0 && matcher.wake(now).is_empty());

    matcher.unreserve(places[0], calls[0]);
    assert_eq!(matcher.wake(now).len(), 1);
}

#[test]
fn a_burst_of_claims_creates_one_shared_contender() {
    let (mut matcher, calls, now) = sleeping_calls(100);
    let mut contenders = SharedContenders::default();
    let mut is_shared = |call: &Call| {
        let (_, number) = matcher.reserve(*call, now).unwrap();
        contenders.choose(&matcher, &QueueView::default(), number, TTL).is_shared()
    };
    assert_eq!(Vec::from_iter((0..20).filter(|number| is_shared(&calls[*number]))), [3]);
}

#[test]
fn a_slow_write_does_not_count_as_a_stalled_worker() {
    let (mut matcher, calls, now) = sleeping_calls(20);
    let place = matcher.reserve(calls[0], now).unwrap();
    let mut model = Model::new(0);
    model.push();
    let view = model.latest();
    let task = view.tasks_from(0).next().unwrap();
    let (_, sent) = model.layout().claim(&view, &task, task.ticket.claimed(1, None)).unwrap();
    matcher.note_sent(place, calls[0], sent);
    assert!((0..10).all(|_| matcher.tick(now).1.is_empty()));

    // The ticket has changed, so the claim has a result.
    matcher.line.follow(&QueueView::default(), now);
    assert_eq!([(); 2].map(|()| matcher.tick(now).1.len()), [0, 1]);
}
