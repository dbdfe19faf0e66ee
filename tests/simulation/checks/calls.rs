//! Makes the calls of clients, and judges their results.
//!
//! The committed log is an order of all writes. The calls are linearizable if each result is that of a place in this
//! order which was reached between the call and its return. So no search is needed.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use spinney::internals::entry::{Entry, Payload};
use spinney::internals::tree::Command;
use spinney::internals::{codec, member};
use spinney::{Error, Index, Store, View, Waiter};

use super::reference_log::Ran;
use crate::world::process::Outcome;
use crate::world::truth::Mark;
use crate::world::workload::{filler, is_unique, put};
use crate::world::{MACHINES, World};

/// A process has at most this many open writes, and as many reads.
const OPEN_CALLS_MAX: usize = 64;

/// All writes of a run, numbered in their order.
#[derive(Default)]
pub(crate) struct Writes {
    all: Vec<Write>,
    /// The numbers of those whose command no other write has.
    unique: HashMap<Arc<[u8]>, usize>,
    /// For each machine, the last of these that has run.
    last_run: [Option<usize>; MACHINES],
    /// The first write that began under the present reference log.
    first_checked: usize,
}

#[derive(Default)]
struct Write {
    machine: usize,
    command: Arc<[u8]>,
    /// The tick of the call, and the length of the committed log then.
    began: u64,
    entries_before: usize,
    /// Its number in [`Facts::writes`](crate::world::truth::Facts), if it has one.
    tracked_as: Option<u64>,
    has_run: bool,
    is_acknowledged: bool,
    /// Whether its error has said that it was not applied.
    is_refused: bool,
}

pub(crate) struct Read {
    view: Waiter<View>,
    /// The time of the call, in ticks of the world and of its process.
    began: u64,
    process_ticks: u64,
    /// The step of the world that has made the call.
    step: u64,
    /// The greatest index that any member had then.
    committed: Index,
}

impl Writes {
    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn is_acknowledged(&self, number: usize) -> bool {
        self.all[number].is_acknowledged
    }

    /// Call this when a new reference log begins, because that log cannot explain the writes so far.
    pub(super) fn stop_checking_earlier(&mut self) {
        self.first_checked = self.count();
    }
}

impl World {
    /// Returns the key that [`World::write`] would create now. It tells the tick and the machine.
    pub(crate) fn next_write(&self, at: usize) -> u64 {
        self.truth.now * MACHINES as u64 + at as u64
    }

    /// Begins to create a key that stays, and so shows in each copy of the data.
    pub(crate) fn write(&mut self, at: usize) {
        let key = self.next_write(at);
        if let Some(number) = self.submit(at, Command::Put(put(&format!("/{key}"), 0))) {
            self.writes.all[number].tracked_as = Some(key);
        }
    }

    /// Writes a value of this size. Returns whether that has succeeded.
    pub(crate) fn fill(&mut self, at: usize, bytes: usize) -> bool {
        self.submit_and_wait(at, filler(self.writes.count(), bytes))
    }

    /// Returns whether the command has run.
    pub(crate) fn submit_and_wait(&mut self, at: usize, command: Command) -> bool {
        let number = self.submit(at, command);
        self.pass(5);
        let Some(number) = number else { return false };
        while self.awake(at).is_some_and(|process| process.open_writes.contains_key(&number)) {
            self.pass(1);
        }
        self.writes.all[number].is_acknowledged
    }

    /// Begins a write, if the machine has an open store. Returns its number.
    pub(crate) fn submit(&mut self, at: usize, command: Command) -> Option<usize> {
        let store = self.store(at)?;
        let encoded: Arc<[u8]> = codec::encode(&command).into();
        if self.awake(at)?.open_writes.len() == OPEN_CALLS_MAX || self.writes.unique.contains_key(&encoded) {
            return None;
        }
        let number = self.writes.count();
        if is_unique(&command) {
            self.writes.unique.insert(Arc::clone(&encoded), number);
        }
        let entries_before = self.reference.slots.len();
        self.writes.all.push(Write {
            machine: at,
            command: encoded,
            began: self.truth.now,
            entries_before,
            ..Write::default()
        });

        self.step(at, |process| {
            process.open_writes.insert(number, process.ticks);
            process.request(async move { Outcome::Written(number, result_of(&store, command).await) });
        });
        Some(number)
    }

    /// Checks a command that runs for the first time on any member.
    pub(super) fn check_command(&mut self, entry: &Entry, command: &[u8]) {
        let Some(&number) = self.writes.unique.get(command) else { return };
        if number < self.writes.first_checked {
            return;
        }
        let write = &mut self.writes.all[number];
        check!(
            writes_apply_at_most_once,
            !write.has_run && !write.is_refused,
            "{:?} runs twice, or after its refusal",
            entry.id
        );
        write.has_run = true;

        // A new process, or a new id, begins a new order.
        let Write { machine, began, .. } = *write;
        if began > self.machines[machine].identity_since {
            let previous = self.writes.last_run[machine].replace(number);
            check!(
                calls_are_linearizable,
                previous < Some(number),
                "a later write of m{machine} has overtaken {:?}",
                entry.id
            );
        }
        self.check_appended_by(entry, began + self.request_ticks());
    }

    pub(crate) fn check_result(&mut self, number: usize, result: Result<Ran, Error>) {
        let write = &mut self.writes.all[number];
        let at = write.machine;
        if result.is_err() {
            self.machines[at].failed_at = self.truth.now;
        }
        match result {
            Ok(ran) => {
                write.is_acknowledged = true;
                self.truth.acknowledged.extend(write.tracked_as);
                self.machines[at].acknowledged_at = self.truth.now;
                if let Some(service) = self.truth.service.as_mut().filter(|it| it.machines.contains(&at)) {
                    let gap = self.truth.now - std::mem::replace(&mut service.served_at, self.truth.now);
                    check!(
                        healthy_quorum_accepts_writes,
                        gap <= service.gap_ticks_max,
                        "a sound majority took no write for {gap} ticks"
                    );
                }
                if self.scope.contains(at) && number >= self.writes.first_checked {
                    let payload = Payload::Command(Arc::clone(&write.command));
                    let mut slots = self.reference.slots[write.entries_before..].iter_mut();
                    let slot = slots
                        .find(|slot| slot.entry.payload == payload && slot.result.as_ref() == Some(&ran));
                    slot.unwrap_or_else(|| {
                        fail!(calls_are_linearizable, "no entry explains {ran:?} at m{at}")
                    })
                    .result = None;
                }
            }
            Err(error) if error.may_have_applied() => self.truth.reach(Mark::UnknownOutcome),
            Err(error) => {
                check!(
                    writes_apply_at_most_once,
                    !write.has_run,
                    "a write at m{at} has run, but returns {error:?}"
                );
                write.is_refused = true;
                self.truth.reach(Mark::RefusedWrite);
            }
        }
    }

    pub(crate) fn check_open_calls(&self, at: usize) {
        let Some(process) = self.awake(at) else { return };
        let oldest_read = process.open_reads.first().map(|read| &read.process_ticks);
        for began in process.open_writes.values().take(1).chain(oldest_read) {
            check!(
                calls_return_in_time,
                process.ticks - began <= self.request_ticks() + 5,
                "a call at m{at} does not return"
            );
        }
    }

    /// Checks that `open` has waited for the writes that the member has missed. It may give up only after a timeout in
    /// which it has received nothing.
    pub(crate) fn check_opened(&self, at: usize) {
        let process = self.process(at);
        let Some((began, committed)) = process.began else { return };
        if !self.scope.contains(at) || process.stop.is_some() || process.facts.index >= committed {
            return;
        }
        let is_receiving = process.received_at.is_some_and(|tick| (1..10).contains(&(process.ticks - tick)));
        check!(
            open_returns_current_data,
            self.truth.now - began >= self.request_ticks() && !is_receiving,
            "m{at} has opened with old data"
        );
    }

    /// Begins a linearizable read.
    pub(crate) fn read(&mut self, at: usize) {
        let Some(store) = self.store(at) else { return };
        let began = self.truth.now;
        let step = self.truth.steps + 1;
        let committed = self.reference.tree.index();
        self.step(at, |process| {
            if process.open_reads.len() < OPEN_CALLS_MAX {
                process.open_reads.push(Read {
                    view: store.latest(),
                    began,
                    process_ticks: process.ticks,
                    step,
                    committed,
                });
            }
        });
    }

    /// Checks the reads that a step has answered, before a later step can make their data current.
    pub(crate) fn check_reads(&mut self, at: usize) {
        let process = self.machines[at].process.as_mut().unwrap();
        process.open_reads.retain_mut(|Read { view, began, step, committed, .. }| {
            let Poll::Ready(result) = Pin::new(view).poll(&mut Context::from_waker(Waker::noop())) else {
                return true;
            };
            if let Ok(view) = result {
                check!(
                    calls_are_linearizable,
                    !self.scope.contains(at) || view.index() >= *committed,
                    "a read of tick {began} at m{at} is stale"
                );
                check!(
                    reads_are_confirmed_by_quorum,
                    process.read_proof.confirmed_step() >= *step,
                    "no quorum has confirmed the read of tick {began} at m{at}"
                );
                process.answered_read = process.answered_read.max(Some(*began));
            }
            false
        });
    }
}

async fn result_of(store: &Store, command: Command) -> Result<Ran, Error> {
    if matches!(command, Command::V3(_)) {
        return member::submit(store, command).await.map(Ran::V3);
    }
    match member::submit(store, command).await {
        // These are etcd's codes for what the tree refuses.
        Err(error) if matches!(error.code(), Some(100..=108)) => Ok(Ran::Failed(format!("{error:?}"))),
        result => result.map(Ran::Changed),
    }
}
