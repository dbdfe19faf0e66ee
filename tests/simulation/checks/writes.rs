//! Checks the results of writes.
//!
//! The committed log is a total order of all writes. The calls are linearizable if each result matches a
//! position in this order that was reached between the call and its return. So no search is needed.

use std::collections::HashMap;
use std::sync::Arc;

use spinney::Error;
use spinney::internals::codec;
use spinney::internals::entry::{EntryId, Payload};
use spinney::internals::tree::Command;

use super::reference_log::{CommandResult, ReferenceLog};
use crate::world::oracle::{CoveragePoint, Oracle};
use crate::world::workload::is_unique;
use crate::world::{MACHINES, Machine};

/// All writes of a run, numbered in their order.
#[derive(Default)]
pub(crate) struct WriteChecker {
    all: Vec<Write>,
    /// The numbers of the writes whose command no other write has.
    unique: HashMap<Arc<[u8]>, usize>,
    /// For each machine, the last unique write that has run.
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
    /// Its number in [`MemberFacts::writes`](crate::world::oracle::MemberFacts), if it has one.
    tracked_as: Option<u64>,
    has_run: bool,
    is_acknowledged: bool,
    /// Whether its error has said that it was not applied.
    is_refused: bool,
}

impl WriteChecker {
    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn is_acknowledged(&self, number: usize) -> bool {
        self.all[number].is_acknowledged
    }

    /// Call this when a new reference log begins, because that log cannot explain the writes so far.
    pub(super) fn stop_checking_earlier(&mut self) {
        self.first_checked = self.count();
    }

    /// Records a call, and returns its number. Returns `None` if it would repeat a command that must be unique.
    pub(crate) fn begin(
        &mut self,
        at: usize,
        command: &Command,
        now: u64,
        reference: &ReferenceLog,
    ) -> Option<usize> {
        let encoded = plain_form(command.clone());
        if self.unique.contains_key(&encoded) {
            return None;
        }
        let number = self.count();
        if is_unique(command) {
            self.unique.insert(Arc::clone(&encoded), number);
        }
        self.all.push(Write {
            machine: at,
            command: encoded,
            began: now,
            entries_before: reference.slots.len(),
            ..Write::default()
        });
        Some(number)
    }

    /// Notes that a write creates `key`, by which the oracle recognizes the write in each copy of the data.
    pub(crate) fn track(&mut self, number: usize, key: u64) {
        self.all[number].tracked_as = Some(key);
    }

    /// Checks a command that runs for the first time on any member. Returns the tick of its call, if known.
    pub(super) fn check_applied(
        &mut self,
        entry: EntryId,
        command: &[u8],
        machines: &[Machine],
    ) -> Option<u64> {
        let number = *self.unique.get(&plain_form(codec::decode(command).ok()?))?;
        if number < self.first_checked {
            return None;
        }
        let write = &mut self.all[number];
        check!(
            writes_apply_at_most_once,
            !write.has_run && !write.is_refused,
            "{entry:?} runs twice, or after its refusal"
        );
        write.has_run = true;

        // A new process, or a new id, begins a new order.
        let Write { machine, began, .. } = *write;
        if began > machines[machine].identity_since {
            let previous = self.last_run[machine].replace(number);
            check!(
                calls_are_linearizable,
                previous < Some(number),
                "a later write of m{machine} has overtaken {entry:?}"
            );
        }
        Some(began)
    }

    pub(crate) fn note_acknowledged(&mut self, number: usize, oracle: &mut Oracle) {
        let write = &mut self.all[number];
        write.is_acknowledged = true;
        oracle.acknowledged.extend(write.tracked_as);
    }

    /// Checks that an entry which was committed during the call has this result. Each entry explains one call.
    pub(crate) fn check_result(&self, number: usize, result: &CommandResult, reference: &mut ReferenceLog) {
        if number < self.first_checked {
            return;
        }
        let write = &self.all[number];
        let is_the_write = |payload: &Payload| matches!(payload, Payload::Command(bytes) if plain_form(codec::decode(bytes).unwrap()) == write.command);
        let mut slots = reference.slots[write.entries_before..].iter_mut();
        match slots.find(|slot| slot.result.as_ref() == Some(result) && is_the_write(&slot.entry.payload)) {
            Some(slot) => slot.result = None,
            None => fail!(calls_are_linearizable, "no entry explains {result:?} at m{}", write.machine),
        }
    }

    pub(crate) fn check_error(&mut self, number: usize, error: &Error, oracle: &mut Oracle) {
        if error.may_have_applied() {
            return oracle.reach(CoveragePoint::UnknownOutcome);
        }
        let write = &mut self.all[number];
        check!(
            writes_apply_at_most_once,
            !write.has_run,
            "a write at m{} has run, but returns {error:?}",
            write.machine
        );
        write.is_refused = true;
        oracle.reach(CoveragePoint::RefusedWrite);
    }
}

/// Encodes `command` without its facts and its purpose, which a member removes until it knows the versions of its peers.
fn plain_form(command: Command) -> Arc<[u8]> {
    codec::encode(&command.without_statements(|_| None)).into()
}

/// Checks that a healthy quorum never goes too long without acknowledging a write.
pub(crate) struct AvailabilityChecker {
    machines: Vec<usize>,
    gap_ticks_max: u64,
    acknowledged_at: u64,
}

impl AvailabilityChecker {
    pub(crate) fn new(machines: Vec<usize>, gap_ticks_max: u64, now: u64) -> Self {
        Self { machines, gap_ticks_max, acknowledged_at: now }
    }

    pub(crate) fn check_acknowledged(&mut self, at: usize, now: u64) {
        if self.machines.contains(&at) {
            let gap = now - std::mem::replace(&mut self.acknowledged_at, now);
            check!(
                healthy_quorum_accepts_writes,
                gap <= self.gap_ticks_max,
                "{:?} accepted no write for {gap} ticks",
                self.machines
            );
        }
    }
}
