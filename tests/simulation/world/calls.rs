//! The calls that applications make on their stores.

use spinney::internals::member;
use spinney::internals::tree::Command;
use spinney::{Error, Store};

use super::process::Outcome;
use super::workload::{filler, put};
use super::{MACHINES, World};
use crate::checks::reads::Read;
use crate::checks::reference_log::CommandResult;
use crate::invariants::Invariant;

/// A process has at most this many open writes, and as many reads.
const OPEN_CALLS_MAX: usize = 64;

impl World {
    /// Returns the key that [`World::write`] would create now. It tells the tick and the machine.
    pub(crate) fn next_write(&self, at: usize) -> u64 {
        self.oracle.now * MACHINES as u64 + at as u64
    }

    /// Begins to create a key that stays, and so shows in each copy of the data.
    pub(crate) fn write(&mut self, at: usize) {
        let key = self.next_write(at);
        if let Some(number) = self.submit(at, Command::Put(put(&format!("/{key}"), 0))) {
            self.writes.track(number, key);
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
        self.writes.is_acknowledged(number)
    }

    /// Begins a write, if the machine has an open store. Returns the write's number.
    pub(crate) fn submit(&mut self, at: usize, command: Command) -> Option<usize> {
        let store = self.store(at)?;
        if self.awake(at)?.open_writes.len() == OPEN_CALLS_MAX {
            return None;
        }
        let number = self.writes.begin(at, &command, self.oracle.now, &self.reference)?;
        self.step(at, |process| {
            process.open_writes.insert(number, process.ticks);
            process.request(async move { Outcome::Written(number, result_of(&store, command).await) });
        });
        Some(number)
    }

    pub(super) fn finish_write(&mut self, at: usize, number: usize, result: Result<CommandResult, Error>) {
        let now = self.oracle.now;
        match result {
            Ok(result) => {
                self.machines[at].acknowledged_at = now;
                if let Some(availability) = &mut self.availability {
                    availability.check_acknowledged(at, now);
                }
                self.writes.note_acknowledged(number, &mut self.oracle);
                if self.scope.contains(at) {
                    self.writes.check_result(number, &result, &mut self.reference);
                }
            }
            Err(error) => {
                self.machines[at].failed_at = now;
                self.writes.check_error(number, &error, &mut self.oracle);
            }
        }
    }

    /// Begins a linearizable read.
    pub(crate) fn read(&mut self, at: usize) {
        let Some(store) = self.store(at) else { return };
        let began = self.oracle.now;
        let step = self.oracle.steps + 1;
        let committed = self.reference.tree.index();
        self.step(at, |process| {
            if process.reads.open_count() < OPEN_CALLS_MAX {
                process.reads.begin(Read {
                    view: store.latest(),
                    began,
                    process_ticks: process.ticks,
                    step,
                    committed,
                });
            }
        });
    }

    pub(crate) fn has_read_since(&self, at: usize, tick: u64) -> bool {
        self.awake(at).is_some_and(|process| process.reads.has_read_since(tick))
    }

    pub(super) fn check_open_calls(&self, at: usize) {
        let Some(process) = self.awake(at) else { return };
        let oldest_read = process.reads.oldest_open().map(|read| &read.process_ticks);
        for began in process.open_writes.values().take(1).chain(oldest_read) {
            check!(
                calls_return_in_time,
                process.ticks - began <= self.request_ticks() + 5,
                "a call at m{at} does not return"
            );
        }
    }

    /// Waits until no open store has a call in progress.
    pub(crate) fn finish_requests(&mut self) {
        let were_idle = std::mem::replace(&mut self.are_clients_idle, true);
        self.pass_until(Invariant::calls_return_in_time, "all calls return", |world| {
            (0..MACHINES).all(|at| world.store(at).is_none() || !world.process(at).has_requests())
        });
        self.are_clients_idle = were_idle;
    }
}

async fn result_of(store: &Store, command: Command) -> Result<CommandResult, Error> {
    if matches!(command, Command::V3(_)) {
        return member::submit(store, command).await.map(CommandResult::V3);
    }
    match member::submit(store, command).await {
        // These are etcd's codes for what the tree refuses.
        Err(error) if matches!(error.code(), Some(100..=108)) => {
            Ok(CommandResult::Failed(format!("{error:?}")))
        }
        result => result.map(CommandResult::Changed),
    }
}
