//! Clients: they make calls, wait or give up, and check the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use spinney::internals::codec;
use spinney::internals::entry::{Entry, EntryId, Payload};
use spinney::internals::raft::{ProposalError, Role};
use spinney::internals::replica::{CallerAnswer, CallerCommand, Input};
use spinney::internals::tree::{Command, v3};
use spinney::{Change, Key, LogIndex};

use super::linearizability::{self, Call, Operation, Verdict};
use super::network::Place;
use super::plan::{MS, Plan, SECOND, Time};
use super::random::Random;
use super::reference_log::{Slot, command_of};
use super::watch_checker::Watcher;
use super::workload::{Request, Workload};
use super::world::{Event, World};
use crate::model;

/// First token of a client's call. The administrator uses smaller ones.
const FIRST_TOKEN: u64 = 1 << 32;

/// State of all clients.
pub(super) struct Clients {
    random: Random,
    workload: Workload,
    think: Time,
    next_token: u64,
    /// Calls without an answer, by token.
    calls: BTreeMap<u64, PendingCall>,
    /// Number of calls in progress of each client.
    waits: Vec<usize>,
    /// Maximum number of calls in progress for each client.
    pipeline: usize,
    /// Operations on each register, with their answers.
    histories: BTreeMap<u64, Vec<Operation>>,
    /// Writes with an unknown outcome: encoded command, and place in the history.
    unknown: Vec<(Arc<[u8]>, Option<InHistory>)>,
    /// Commands that were refused. They must never take effect.
    refused: BTreeSet<Arc<[u8]>>,
    /// Log positions that have answered a call.
    answered_at: BTreeSet<LogIndex>,
    /// Commands that no other call has, with the position at which each took effect.
    unique: BTreeMap<Arc<[u8]>, Option<LogIndex>>,
    /// True time after which no leader may append each of them.
    limits: BTreeMap<Arc<[u8]>, Time>,
    /// Newest log position in an answer, and newest tree index in an answer.
    floor: LogIndex,
    index_floor: u64,
    /// Whether clients make new calls.
    pub(super) is_open: bool,
    /// Calls that have succeeded.
    done: BTreeSet<u64>,
}

/// Call without an answer.
struct PendingCall {
    client: Option<usize>,
    place: Place,
    called: u64,
    request: Request,
    encoded: Arc<[u8]>,
    /// Newest log position in an answer when the call was made.
    floor: LogIndex,
    index_floor: u64,
    /// Place in the history of its register.
    operation: Option<InHistory>,
}

/// Register, and position in its history.
type InHistory = (u64, usize);

impl Clients {
    pub(super) fn new(plan: &Plan, value_bytes_max: usize) -> Self {
        Self {
            random: Random::stream(plan.seed, "clients"),
            workload: Workload::new(plan.seed, value_bytes_max),
            think: plan.think,
            next_token: FIRST_TOKEN,
            calls: BTreeMap::new(),
            waits: vec![0; plan.clients as usize],
            pipeline: plan.pipeline,
            histories: BTreeMap::new(),
            unknown: Vec::new(),
            refused: BTreeSet::new(),
            answered_at: BTreeSet::new(),
            unique: BTreeMap::new(),
            limits: BTreeMap::new(),
            floor: LogIndex::default(),
            index_floor: 0,
            is_open: true,
            done: BTreeSet::new(),
        }
    }

    /// Returns the number of calls in progress.
    pub(super) fn waiting(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn waits_at(&self, place: Place) -> bool {
        self.calls.values().any(|call| call.place == place)
    }

    fn record(&mut self, register: u64, called: u64, call: Call) -> InHistory {
        let history = self.histories.entry(register).or_default();
        history.push(Operation { called, answered: None, call });
        (register, history.len() - 1)
    }

    /// Lets a call that had no effect leave the history.
    fn withdraw(&mut self, call: &PendingCall) {
        if let Some(operation) = call.operation.and_then(|at| self.operation(at)) {
            operation.call = Call::Swap { old: 0, new: 0, done: None };
        }
    }

    fn operation(&mut self, (register, at): InHistory) -> Option<&mut Operation> {
        self.histories.get_mut(&register)?.get_mut(at)
    }
}

impl World {
    /// Returns a write that always succeeds.
    pub(super) fn next_probe(&mut self) -> Request {
        self.clients.workload.probe()
    }

    /// Returns a write with a TTL.
    pub(super) fn next_short_lived(&mut self, ttl_ms: u64) -> Request {
        self.clients.workload.short_lived(ttl_ms)
    }

    /// Returns a write of about `bytes` bytes.
    pub(super) fn next_filler(&mut self, bytes: usize) -> Request {
        self.clients.workload.filler(bytes)
    }

    /// Lets a client make its next call, unless it has its maximum in progress.
    pub(super) fn client(&mut self, client: usize) {
        if !self.clients.is_open {
            return;
        }
        // During the recovery, clients are slow, so that they do not delay it.
        let think = if self.is_healed { self.clients.think.max(20 * MS) } else { self.clients.think };
        let think = 1 + self.clients.random.exponential(think);
        self.after(think, Event::Client(client));
        let waits = self.clients.waits[client];
        if waits >= if self.is_healed { 1 } else { self.clients.pipeline } {
            return;
        }
        let up: Vec<Place> = self
            .machines
            .iter()
            .filter(|m| m.is_up() && m.paused_until <= self.now)
            .map(|m| m.place)
            .collect();
        if up.is_empty() {
            return;
        }
        // A client mostly calls the same member.
        let place = if self.clients.random.one_in(4) {
            *self.clients.random.pick(&up)
        } else {
            up[client % up.len()]
        };
        // Only the first of several concurrent calls uses a register. Otherwise the histories would be too
        // hard to check.
        let request = if waits == 0 { self.clients.workload.next() } else { self.clients.workload.write() };
        self.clients.waits[client] += 1;
        self.call(Some(client), place, request);
    }

    /// Makes a call to the member at `place`. Returns its token.
    pub(super) fn call(&mut self, client: Option<usize>, place: Place, request: Request) -> u64 {
        let timeout = SECOND + self.clients.random.exponential(3 * SECOND);
        self.call_within(client, place, request, timeout)
    }

    /// Makes a call with this timeout.
    pub(super) fn call_within(
        &mut self,
        client: Option<usize>,
        place: Place,
        request: Request,
        timeout: Time,
    ) -> u64 {
        let called = self.happened;
        let token = self.clients.next_token;
        self.clients.next_token += 1;
        let (mut encoded, mut operation): (Arc<[u8]>, _) = ([].into(), None);
        match &request {
            Request::Write { command, call } => {
                encoded = codec::encode(command).into();
                if is_unique(command) {
                    self.clients.unique.insert(Arc::clone(&encoded), None);
                }
                operation = call
                    .as_ref()
                    .map(|(register, call)| self.clients.record(*register, called, call.clone()));
            }
            Request::Read { .. } => {}
            Request::LocalRead { key } => {
                self.check_local_read(place, key);
                if let Some(client) = client {
                    self.clients.waits[client] -= 1;
                }
                return token;
            }
        }
        let input = match &request {
            Request::Write { .. } => {
                if self.clients.unique.contains_key(&encoded) {
                    self.clients.limits.insert(Arc::clone(&encoded), self.now + timeout);
                }
                let timeout = Duration::from_micros(timeout);
                Input::ProposeAll(vec![CallerCommand { token, command: Arc::clone(&encoded), timeout }])
            }
            _ => Input::Read { token },
        };
        let (floor, index_floor) = (self.clients.floor, self.clients.index_floor);
        let waiting = PendingCall { client, place, called, request, encoded, floor, index_floor, operation };
        self.clients.calls.insert(token, waiting);
        self.after(timeout, Event::GiveUp(token));
        self.step(place, input);
        token
    }

    /// Whether the call with this token has no answer yet.
    pub(super) fn is_waiting(&self, token: u64) -> bool {
        self.clients.calls.contains_key(&token)
    }

    /// Whether the call with this token has succeeded.
    pub(super) fn is_done(&self, token: u64) -> bool {
        self.clients.done.contains(&token)
    }

    /// Lets a client stop waiting. Its call may still take effect.
    pub(super) fn give_up(&mut self, token: u64) {
        let Some(waiting) = self.clients.calls.get_mut(&token) else { return };
        if let Some(client) = waiting.client.take() {
            self.clients.waits[client] -= 1;
        }
    }

    /// Ends the calls to a process that has died.
    pub(super) fn forget_calls(&mut self, place: Place) {
        let lost: Vec<u64> = self
            .clients
            .calls
            .iter()
            .filter(|(_, call)| call.place == place)
            .map(|(token, _)| *token)
            .collect();
        for token in lost {
            self.lose(token);
        }
    }

    fn lose(&mut self, token: u64) {
        let Some(waiting) = self.clients.calls.remove(&token) else { return };
        if let Some(client) = waiting.client {
            self.clients.waits[client] -= 1;
        }
        if let Request::Write { .. } = waiting.request {
            self.report.unknown += 1;
            self.coverage.reach("a call had an unknown outcome");
            self.clients.unknown.push((waiting.encoded, waiting.operation));
        }
    }

    /// Handles the answer to a call.
    pub(super) fn answered(&mut self, place: Place, token: u64, answer: CallerAnswer) {
        if token < FIRST_TOKEN {
            if let CallerAnswer::FromLeader(result) = answer {
                self.handle_admin_answer(token, result);
            }
            return;
        }
        if matches!(answer, CallerAnswer::Unknown) {
            return self.lose(token);
        }
        let Some(waiting) = self.clients.calls.remove(&token) else {
            return self
                .require(false, || format!("call {token} was answered twice, or never made: {answer:?}"));
        };
        self.report.answered += 1;
        if let Some(client) = waiting.client {
            self.clients.waits[client] -= 1;
        }
        match answer {
            CallerAnswer::Written { entry, result } => {
                self.clients.done.insert(token);
                let result = result.map_err(|refused| model::comparison::refusal(&refused));
                self.check_written(&waiting, entry, result);
            }
            CallerAnswer::WrittenV3 { entry, result } => self.check_written_v3(&waiting, entry, &result),
            CallerAnswer::Readable => {
                self.clients.done.insert(token);
                self.check_read(place, &waiting);
            }
            CallerAnswer::Refused(_) | CallerAnswer::NoSpace(_) => {
                self.coverage.reach(match answer {
                    CallerAnswer::NoSpace(_) => "a write was refused by a full disk",
                    CallerAnswer::Refused(ProposalError::Late) => {
                        "a write missed its deadline and was refused"
                    }
                    _ => "a call was refused",
                });
                self.clients.withdraw(&waiting);
                if self.clients.unique.contains_key(&waiting.encoded) {
                    self.clients.refused.insert(waiting.encoded);
                }
            }
            CallerAnswer::FromLeader(_) | CallerAnswer::Unknown => {
                self.require(false, || format!("call {token} got the answer to another question"));
            }
        }
    }

    /// Checks the answer to a write: it is the result of its entry.
    fn check_written(
        &mut self,
        waiting: &PendingCall,
        entry: EntryId,
        result: Result<Vec<Arc<Change>>, model::Refusal>,
    ) {
        let Some(slot) = self.check_entry(waiting, entry) else { return };
        let done = result.map(|changes| {
            let index = |change: Option<&Arc<Change>>| change.map(|change| change.index().get());
            (index(changes.first()), index(changes.last()))
        });
        let expected =
            slot.result.clone().map(|result| result.map(|(first, last)| (Some(first), Some(last))));
        let is_empty = matches!(done, Ok((None, None)));
        self.require(Some(&done) == expected.as_ref() || is_empty, || {
            format!("the answer for {entry:?} is {done:?} instead of {expected:?}")
        });
        self.note_answer(waiting, done.is_ok());
    }

    /// Does the same as [`World::check_written`], for a command of v3.
    fn check_written_v3(
        &mut self,
        waiting: &PendingCall,
        entry: EntryId,
        result: &Result<v3::Reply, v3::Error>,
    ) {
        self.check_entry(waiting, entry);
        let expected = self.reference_log.reply(entry.index);
        self.require(Some(result) == expected, || {
            format!("the answer for {entry:?} is {result:?} instead of {expected:?}")
        });
        match result {
            Ok(reply) => {
                self.coverage.reach("a command of v3 has run");
                self.note_answer(waiting, super::v3::has_held(reply));
            }
            Err(_) => self.clients.withdraw(waiting),
        }
    }

    /// Checks the entry that answers a write: it has the command, and comes after all earlier answers.
    fn check_entry(&mut self, waiting: &PendingCall, entry: EntryId) -> Option<Slot> {
        let slot = self.reference_log.slot(entry.index).filter(|slot| slot.id == entry).cloned();
        self.require(slot.is_some(), || {
            format!("a write was answered by {entry:?}, which no member has applied")
        });
        let slot = slot?;
        self.require(carries(&slot, &waiting.encoded), || {
            format!("{entry:?} has another command than the write")
        });
        let is_first = self.clients.answered_at.insert(entry.index);
        self.require(is_first, || format!("{entry:?} answered two calls"));
        self.require(entry.index > waiting.floor, || {
            format!("a write got {entry:?}, but {} had been answered before the call", waiting.floor)
        });
        self.clients.floor = self.clients.floor.max(entry.index);
        self.clients.index_floor = self.clients.index_floor.max(slot.index);
        Some(slot)
    }

    /// Completes a write in the history of its register. `has_held` tells whether it has found what it has expected.
    fn note_answer(&mut self, waiting: &PendingCall, has_held: bool) {
        let happened = self.happened;
        if let Some(at) = waiting.operation
            && let Some(operation) = self.clients.operation(at)
        {
            operation.answered = Some(happened);
            match &mut operation.call {
                Call::Swap { done: holds, .. } | Call::Remove { done: holds } => *holds = Some(has_held),
                _ => {}
            }
        }
    }

    /// Checks a linearizable read: it sees all writes that were answered before the call.
    fn check_read(&mut self, place: Place, waiting: &PendingCall) {
        let Request::Read { key, register } = &waiting.request else {
            return self.require(false, || "a write was answered as a read".to_owned());
        };
        let Some((index, found, leads)) = self.read(place, key) else { return };
        self.coverage.reach(match leads {
            true => "a linearizable read was answered by the leader",
            false => "a linearizable read was answered by a follower",
        });
        let floor = waiting.index_floor;
        self.require(index >= floor, || {
            format!(
                "a linearizable read at {place:?} saw {index}, but {floor} had been answered before the call"
            )
        });
        self.check_found(key, index, found.as_ref());
        self.clients.index_floor = self.clients.index_floor.max(index);
        if let Some(register) = register {
            let value = found
                .and_then(|entry| entry.value)
                .and_then(|value| String::from_utf8(value).ok()?.parse().ok());
            let at = self.clients.record(*register, waiting.called, Call::Read(value));
            let happened = self.happened;
            if let Some(operation) = self.clients.operation(at) {
                operation.answered = Some(happened);
            }
        }
    }

    fn check_local_read(&mut self, place: Place, key: &Key) {
        if let Some((index, found, _)) = self.read(place, key) {
            self.check_found(key, index, found.as_ref());
        }
    }

    /// Returns the node at `key` on a member, the index of the tree, and whether the member leads.
    fn read(&self, place: Place, key: &Key) -> Option<(u64, Option<model::Entry>, bool)> {
        let replica = self.machines[place.0].replica.as_ref()?;
        let tree = replica.state().tree();
        let found = tree.get(key).ok().map(model::comparison::entry);
        Some((tree.index().get(), found, replica.raft().role() == Role::Leader))
    }

    fn check_found(&self, key: &Key, index: u64, found: Option<&model::Entry>) {
        let expected = self.reference_log.version(key, index);
        self.require(found == expected, || format!("{key} is {found:?} at {index} instead of {expected:?}"));
    }

    /// Checks applied entries: a unique command takes effect once, and never after a refusal.
    pub(super) fn applied(&mut self, entries: &[Entry]) {
        for entry in entries {
            if let Payload::Membership(membership) = &entry.payload {
                self.handle_membership(entry.id.index, membership);
            }
            let Some(bytes) = command_of(entry) else { continue };
            let ran = self.reference_log.slot(entry.id.index).is_some_and(|slot| slot.result.is_some());
            if !ran {
                continue;
            }
            if let Some(first) = self.clients.unique.get_mut(bytes) {
                let first = *first.get_or_insert(entry.id.index);
                self.require(first == entry.id.index, || {
                    format!("one call took effect at {first} and at {:?}", entry.id)
                });
            }
            // Later entries may have been written by callers that knew of the failure.
            if let Some(&limit) = self.clients.limits.get(bytes) {
                self.check_appended_by(entry, limit);
            }
            self.require(!self.clients.refused.contains(bytes), || {
                format!("a call that was refused took effect at {:?}", entry.id)
            });
        }
    }

    /// Lets watchers receive some events, and starts new watchers.
    pub(super) fn watch(&mut self) {
        let pause = 1 + self.clients.random.exponential(20 * MS);
        self.after(pause, Event::Watch);
        for at in 0..self.machines.len() {
            let Some(replica) = &self.machines[at].replica else { continue };
            let state = Arc::clone(replica.state());
            state.serve_watchers();
            if self.machines[at].watchers.len() < 3 && self.clients.random.one_in(3) {
                let key = *self.clients.random.pick(&["/", "/a", "/a/x", "/queue", "/register", "/c"]);
                let key = Key::parse(key).expect("a key");
                let recursive = self.clients.random.one_in(2);
                let index = state.tree().index();
                let back = self.clients.random.below(20);
                let since = if self.clients.random.one_in(2) {
                    None
                } else {
                    Some((index.get() + 1).saturating_sub(back).max(1))
                };
                let capacity = *self.clients.random.pick(&[1, 3, 100]);
                let watch = state.watch(key.clone(), recursive, since.map(spinney::Index::new), capacity);
                let next = since.unwrap_or(index.get() + 1);
                self.machines[at].watchers.push(Watcher::new(watch, key, recursive, next));
            }
            let mut watchers = std::mem::take(&mut self.machines[at].watchers);
            for watcher in &mut watchers {
                let most = self.clients.random.below(10) as usize;
                let taken = watcher.take(&self.reference_log, most, &mut self.coverage);
                self.require_ok(taken);
            }
            // Some watchers end early.
            if self.clients.random.one_in(50) {
                watchers.pop().inspect(|watcher| self.report.watch_events += watcher.received());
            }
            self.machines[at].watchers = watchers;
        }
    }

    /// Lets all watchers receive their events, and checks that none is missing.
    pub(super) fn finish_watchers(&mut self) {
        for at in 0..self.machines.len() {
            let Some(replica) = &self.machines[at].replica else { continue };
            let state = Arc::clone(replica.state());
            let index = state.tree().index().get();
            let mut watchers = std::mem::take(&mut self.machines[at].watchers);
            for _ in 0..=index {
                state.serve_watchers();
                let before: u64 = watchers.iter().map(Watcher::received).sum();
                for watcher in &mut watchers {
                    let taken = watcher.take(&self.reference_log, usize::MAX, &mut self.coverage);
                    self.require_ok(taken);
                }
                if watchers.iter().map(Watcher::received).sum::<u64>() == before {
                    break;
                }
            }
            for mut watcher in watchers {
                let done = watcher.finish(&self.reference_log, index, &mut self.coverage);
                self.require_ok(done);
                self.report.watch_events += watcher.received();
            }
        }
    }

    /// Checks that the history of each register is linearizable.
    pub(super) fn check_histories(&mut self) {
        // The log decides the outcome of writes that their callers do not know. Those without effect leave
        // the history.
        let never: BTreeSet<InHistory> = self
            .clients
            .unknown
            .iter()
            .filter(|(encoded, _)| self.clients.unique.get(encoded) == Some(&None))
            .filter_map(|(_, operation)| *operation)
            .collect();
        for (register, history) in &self.clients.histories {
            let history: Vec<Operation> = history
                .iter()
                .enumerate()
                .filter(|(at, operation)| {
                    !never.contains(&(*register, *at))
                        && operation.call != Call::Swap { old: 0, new: 0, done: None }
                })
                .map(|(_, operation)| operation.clone())
                .collect();
            self.report.histories += 1;
            self.report.operations += history.len() as u64;
            match linearizability::check(&history) {
                Verdict::Linearizable => {}
                Verdict::Unknown => self.report.undecided += 1,
                Verdict::Impossible => {
                    self.require(false, || format!("the history of register {register} is not linearizable"));
                }
            }
        }
    }
}

/// Whether no other call can have the same command.
fn is_unique(command: &Command) -> bool {
    match command {
        Command::Put(_) | Command::CreateInOrder(_) => true,
        Command::Transaction(transaction) => !transaction.operations.is_empty(),
        Command::V3(command) => super::v3::is_unique(command),
        Command::Delete(_)
        | Command::Expire
        | Command::AdvanceIndex(_)
        | Command::Signed(_)
        | Command::BeginLineage(_)
        | Command::EnableGrace => false,
    }
}

fn carries(slot: &Slot, command: &[u8]) -> bool {
    codec::decode::<Entry>(&slot.encoded).is_ok_and(|entry| command_of(&entry) == Some(command))
}
