//! Applies committed commands in batches, so that readers get the tree's lock between them, and watchers
//! learn of changes soon.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crossbeam_utils::sync::ShardedLockWriteGuard;

use super::state_machine::StateMachine;
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::state::tree::{Command, Effect, Signature, Tree, TreeError, is_edit, v3};
use crate::state::watch::CatchUp;

/// Number of commands that run before readers get the lock.
const COMMANDS_PER_LOCK: usize = 64;

/// Number of small steps that run before readers get the lock. A step looks at a timer or removes a node.
pub(super) const STEPS_PER_LOCK: usize = 256;

/// Committed command with the log time of its entry.
pub(super) struct CommittedCommand<'a> {
    pub(super) time: Timestamp,
    /// Encoded command.
    pub(super) command: &'a [u8],
    /// Token of the caller that waits for the result.
    pub(super) caller: Option<u64>,
    /// Signature of the member that has proposed the command.
    pub(super) member: Arc<Signature>,
}

/// Command that is ready to run.
struct DecodedCommand {
    time: Timestamp,
    command: Command,
    caller: Option<u64>,
    signature: Option<Arc<Signature>>,
}

/// Receiver of results, besides the watchers.
pub trait ApplyObserver {
    /// Returns the command of a caller, if it is still in memory. Otherwise it is decoded from its entry.
    fn command(&mut self, _caller: u64) -> Option<Command> {
        None
    }

    /// The tree has changed. It has to check its timers again at `_next_wake`.
    fn changed(&mut self, _next_wake: Option<Timestamp>) {}

    /// Watchers may have fallen behind.
    fn lag(&mut self, _catch_up: CatchUp) {}

    /// The command of a caller has run. Readers can see its changes, and watchers have been notified.
    fn done(&mut self, caller: u64, result: Result<&[Effect], TreeError>);

    /// Does the same as [`ApplyObserver::done`], for a command of etcd's v3 API.
    fn done_v3(&mut self, caller: u64, result: Box<Result<v3::Reply, v3::Error>>);
}

/// Result of a command. `T` stands for its changes.
pub(super) enum Ran<T> {
    Changes(Result<T, TreeError>),
    V3(Box<Result<v3::Reply, v3::Error>>),
}

/// Results of callers' commands, in order.
pub(super) type Outcomes = Vec<Ran<Vec<Arc<Change>>>>;

impl ApplyObserver for Outcomes {
    fn done(&mut self, _: u64, result: Result<&[Effect], TreeError>) {
        self.push(Ran::Changes(result.map(|own| own.iter().map(|one| Arc::clone(&one.change)).collect())));
    }

    fn done_v3(&mut self, _: u64, result: Box<Result<v3::Reply, v3::Error>>) {
        self.push(Ran::V3(result));
    }
}

/// The current batch and its results. Empty between calls, and kept to reuse its memory.
#[derive(Default)]
pub(super) struct Applier {
    batch: Vec<DecodedCommand>,
    effects: Vec<Effect>,
    ran: Vec<(u64, Ran<Range<usize>>)>,
    /// Signature of each command, with the range of its own effects.
    signatures: Vec<(Range<usize>, Option<Arc<Signature>>)>,
    /// Index of the tree, if a command has ended the history after the last effect.
    advanced: Option<Index>,
}

impl Applier {
    /// Runs `commands` in order. After each batch, notifies the watchers, then the callers.
    ///
    /// Fails if a command cannot be decoded. Those before it have run.
    pub(super) fn apply_all<'a>(
        &mut self,
        state: &StateMachine,
        mut commands: impl Iterator<Item = CommittedCommand<'a>>,
        observer: &mut dyn ApplyObserver,
    ) -> Result<(), DecodeError> {
        let mut batch = std::mem::take(&mut self.batch);
        let mut decoded = Ok(());
        while decoded.is_ok() {
            decoded = decode_batch(&mut commands, &mut batch, observer);
            if batch.is_empty() {
                break;
            }
            self.run(state, &mut batch, observer);
        }
        self.batch = batch;
        decoded
    }

    /// Runs a batch, and notifies the watchers and the callers. Most of a command's time is waiting for
    /// memory, so what several commands need is read first.
    fn run(
        &mut self,
        state: &StateMachine,
        batch: &mut Vec<DecodedCommand>,
        observer: &mut dyn ApplyObserver,
    ) {
        let mut tree = state.tree.write_again();
        if batch.len() > 1 {
            tree.prefetch(batch.iter().map(|decoded| &decoded.command));
        }
        for DecodedCommand { time, command, caller, signature } in batch.drain(..) {
            // Many keys may expire before the command.
            while tree.expire_due(time, STEPS_PER_LOCK, &mut self.effects) {
                tree = self.end_batch(state, tree, observer);
            }
            let may_advance = command.advances_index();
            let own = self.effects.len();
            let result = match command {
                Command::V3(command) => Ran::V3(Box::new(tree.run_v3(*command, &mut self.effects))),
                command => {
                    let result = tree.run(command, &mut self.effects);
                    Ran::Changes(result.map(|own| own..self.effects.len()))
                }
            };
            let has_advanced = may_advance && matches!(result, Ran::Changes(Ok(_)));
            self.signatures.push((own..self.effects.len(), signature));
            // A large directory may have been deleted.
            while tree.process_edits(STEPS_PER_LOCK) == 0 {
                drop(tree);
                tree = state.tree.write_again();
            }
            self.ran.extend(caller.map(|caller| (caller, result)));
            if has_advanced {
                self.advanced = Some(tree.index());
                tree = self.end_batch(state, tree, observer);
            }
        }
        self.publish(state, tree, observer);
    }

    /// Ends a batch: notifies watchers and callers, and lets readers take the lock before it is taken again.
    fn end_batch<'a>(
        &mut self,
        state: &'a StateMachine,
        tree: ShardedLockWriteGuard<'a, Tree>,
        observer: &mut dyn ApplyObserver,
    ) -> ShardedLockWriteGuard<'a, Tree> {
        self.publish(state, tree, observer);
        state.tree.write_again()
    }

    fn publish(
        &mut self,
        state: &StateMachine,
        tree: ShardedLockWriteGuard<'_, Tree>,
        observer: &mut dyn ApplyObserver,
    ) {
        let (next_wake, revision) = (tree.next_wake(), tree.revision());
        state.set_tree_bytes(tree.bytes());
        drop(tree);
        observer.changed(next_wake);
        self.record_edits(state);
        if revision != 0 {
            state.revisions().record(&self.effects, revision);
        }
        for effect in &self.effects {
            if effect.change.action == Action::Expire {
                state.expired.fetch_add(1, Ordering::Relaxed);
            }
            observer.lag(state.hub.publish(&effect.change, effect.removed.as_ref()));
        }
        if let Some(index) = self.advanced.take() {
            observer.lag(state.hub.skip_to(index));
        }
        for (caller, result) in self.ran.drain(..) {
            match result {
                Ran::Changes(result) => observer.done(caller, result.map(|own| &self.effects[own])),
                Ran::V3(result) => observer.done_v3(caller, result),
            }
        }
        self.effects.clear();
    }

    /// Adds the edits to their log. This comes before the hub gets the changes: readers of the log wait for the hub.
    fn record_edits(&mut self, state: &StateMachine) {
        if self.effects.iter().any(is_edit) {
            let (mut log, mut start) = (state.edits(), 0);
            for (own, signature) in &mut self.signatures {
                log.record(&self.effects[start..own.end], own.start - start, signature.take());
                start = own.end;
            }
            // Nodes may have expired after the last command.
            if let expired @ [_, ..] = &self.effects[start..] {
                log.record(expired, expired.len(), None);
            }
        }
        self.signatures.clear();
    }
}

/// Adds the next commands to `batch`, up to [`COMMANDS_PER_LOCK`].
fn decode_batch<'a>(
    commands: &mut impl Iterator<Item = CommittedCommand<'a>>,
    batch: &mut Vec<DecodedCommand>,
    observer: &mut dyn ApplyObserver,
) -> Result<(), DecodeError> {
    for CommittedCommand { time, command, caller, member } in commands.take(COMMANDS_PER_LOCK) {
        let in_memory = caller.and_then(|caller| observer.command(caller));
        let mut command = in_memory.map_or_else(|| codec::decode(command), Ok)?;
        let signature = command.take_signature(member);
        batch.push(DecodedCommand { time, command, caller, signature });
    }
    Ok(())
}
