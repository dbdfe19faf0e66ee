//! Checks the [invariants](super#invariants) of a replica in builds with debug assertions, which include the
//! simulator. Other builds skip all of this.

use std::borrow::Cow;

use super::{Outputs, Replica, ReplicaInput, ReplicaOutput};
use crate::base::model::entry::Entry;
use crate::base::model::ids::Timestamp;
use crate::consensus::wal::Wal;
use crate::state::tree::Command;
use crate::state::watch::CatchUp;

/// Counts the requests that wait for a response, by their token. An owner may use one token for all requests
/// whose responses it ignores.
#[derive(Default)]
pub(super) struct OpenRequests(foldhash::HashMap<u64, usize>);

impl OpenRequests {
    /// Records the requests in `input`.
    pub(super) fn add(&mut self, input: &ReplicaInput) {
        let mut add = |token: u64| *self.0.entry(token).or_default() += 1;
        match input {
            ReplicaInput::Propose { token, .. }
            | ReplicaInput::Read { token }
            | ReplicaInput::LeaderRequest { token, .. } => add(*token),
            ReplicaInput::ProposeAll(all) => all.iter().for_each(|command| add(command.token)),
            _ => {}
        }
    }

    fn remove(&mut self, token: u64) {
        let count = self.0.remove(&token).unwrap_or(0);
        assert!(count > 0, "the token {token} gets a response, but has no open request");
        if count > 1 {
            self.0.insert(token, count - 1);
        }
    }
}

/// Passes all outputs on, and checks the responses among them.
struct CheckedOutputs<'a> {
    outputs: &'a mut dyn Outputs,
    open_requests: OpenRequests,
}

impl Outputs for CheckedOutputs<'_> {
    fn push(&mut self, output: ReplicaOutput) {
        if let ReplicaOutput::Response { token, .. } = &output {
            self.open_requests.remove(*token);
        }
        self.outputs.push(output);
    }

    fn applied(&mut self, entries: Cow<'_, [Entry]>) {
        self.outputs.applied(entries);
    }

    fn take_command(&mut self, token: u64) -> Option<Command> {
        self.outputs.take_command(token)
    }

    fn schedule_expiry(&mut self, time: Option<Timestamp>) {
        self.outputs.schedule_expiry(time);
    }

    fn catch_up_watchers(&mut self, catch_up: CatchUp) {
        self.outputs.catch_up_watchers(catch_up);
    }
}

impl Replica {
    /// Runs `step`, and checks its outputs and the state that it leaves.
    pub(super) fn checked(
        &mut self,
        outputs: &mut dyn Outputs,
        step: impl FnOnce(&mut Self, &mut dyn Outputs),
    ) {
        if !cfg!(debug_assertions) {
            return step(self, outputs);
        }

        let had_failed = self.failure.is_some();
        let log_end = self.wal.as_ref().map(Wal::end);
        let applied = self.applied();

        let mut outputs = CheckedOutputs { outputs, open_requests: std::mem::take(&mut self.open_requests) };
        step(self, &mut outputs);
        self.open_requests = outputs.open_requests;

        if had_failed {
            assert!(self.wal.as_ref().map(Wal::end) == log_end, "a failed log was written to");
            assert!(self.applied() == applied, "the tree has changed after the log has failed");
        }
        assert!(self.applied().index >= applied.index, "the tree has gone back");
        self.pending_syncs.check_invariants();
    }
}
