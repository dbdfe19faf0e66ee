//! Applies committed commands to the tree.
//!
//! Commands run in small batches. After each batch the tree is unlocked and the changes are published, so
//! that a long run of writes delays neither readers nor watchers.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crossbeam_utils::sync::ShardedLockWriteGuard;

use super::state_machine::StateMachine;
use super::{CallerAnswer, Outputs, ReplicaOutput};
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::state::tree::{Command, Effect, Signature, Tree, TreeError, is_edit, v3};

/// Maximum number of commands that run before the tree's write lock is released to let readers in.
const COMMANDS_PER_LOCK: usize = 64;

/// Maximum number of small steps, such as checking one timer or removing one node, that run before the tree's
/// write lock is released to let readers in.
pub(super) const STEPS_PER_LOCK: usize = 256;

/// Committed command with the log time of its entry.
pub(super) struct CommittedCommand<'a> {
    pub(super) time: Timestamp,
    /// Encoded command.
    pub(super) command: &'a [u8],
    /// Token of the caller that waits for the result.
    pub(super) caller: Option<u64>,
    /// Names the member that proposed the command. The edit log uses it if the command names no author.
    pub(super) member: Arc<Signature>,
}

/// Command that is ready to run.
struct DecodedCommand {
    time: Timestamp,
    command: Command,
    caller: Option<u64>,
    signature: Option<Arc<Signature>>,
}

/// Changes that a write made.
#[derive(Clone, Debug)]
pub enum WriteResult {
    /// The change of a command other than a transaction.
    One(Arc<Change>),
    /// The changes of a transaction, in order.
    Many(Vec<Arc<Change>>),
    /// The reply to a command of etcd's v3 API, or the reason why the tree has refused it.
    V3(Box<Result<v3::Reply, v3::Error>>),
}

impl WriteResult {
    /// Creates the result of a write with these changes.
    pub(crate) fn new(mut changes: impl ExactSizeIterator<Item = Arc<Change>>) -> Self {
        match (changes.len(), changes.next()) {
            (1, Some(change)) => Self::One(change),
            (_, first) => Self::Many(first.into_iter().chain(changes).collect()),
        }
    }
}

/// Result of a command whose changes are not published yet.
enum CommandResult {
    /// The positions of the command's changes in [`Applier::effects`].
    Changes(Result<Range<usize>, TreeError>),
    V3(Box<Result<v3::Reply, v3::Error>>),
}

/// Runs commands in batches. Its buffers are empty between calls, and only kept to reuse their allocations.
#[derive(Default)]
pub(super) struct Applier {
    batch: Vec<DecodedCommand>,
    effects: Vec<Effect>,
    /// The token and result of each waiting caller.
    results: Vec<(u64, CommandResult)>,
    /// For each command of the batch: the range of `effects` that it caused, and its author and note.
    signatures: Vec<(Range<usize>, Option<Arc<Signature>>)>,
    /// The tree's new index, if the last command made the index jump forward. The watchers' history restarts
    /// there once `effects` are published.
    advanced: Option<Index>,
}

impl Applier {
    /// Runs `commands` in order. After each batch, notifies the watchers, then the callers.
    ///
    /// Fails if a command cannot be decoded. All commands before that one have been applied.
    pub(super) fn apply_all<'a>(
        &mut self,
        state: &StateMachine,
        mut commands: impl Iterator<Item = CommittedCommand<'a>>,
        outputs: &mut dyn Outputs,
    ) -> Result<(), DecodeError> {
        let mut batch = std::mem::take(&mut self.batch);
        let mut decoded = Ok(());
        while decoded.is_ok() {
            decoded = decode_batch(&mut commands, &mut batch, outputs);
            if batch.is_empty() {
                break;
            }
            self.run(state, &mut batch, outputs);
        }
        self.batch = batch;
        decoded
    }

    /// Runs all commands in `batch`, and notifies the watchers and the callers.
    fn run(&mut self, state: &StateMachine, batch: &mut Vec<DecodedCommand>, outputs: &mut dyn Outputs) {
        let mut tree = state.tree.write_again();

        // A command spends most of its time on cache misses, so load the nodes of all commands together.
        if batch.len() > 1 {
            tree.prefetch(batch.iter().map(|decoded| &decoded.command));
        }

        for DecodedCommand { time, command, caller, signature } in batch.drain(..) {
            // First expire the keys that were due before this command. There may be many, so let readers in
            // between.
            while tree.expire_due(time, STEPS_PER_LOCK, &mut self.effects) {
                tree = self.end_batch(state, tree, outputs);
            }

            let may_advance = command.advances_index();
            let own = self.effects.len();
            let result = match command {
                Command::V3(command) => CommandResult::V3(Box::new(tree.run_v3(*command, &mut self.effects))),
                command => {
                    let result = tree.run(command, &mut self.effects);
                    CommandResult::Changes(result.map(|own| own..self.effects.len()))
                }
            };
            let has_advanced = may_advance && matches!(result, CommandResult::Changes(Ok(_)));
            self.signatures.push((own..self.effects.len(), signature));

            // Update the tree's indexes and timers. That takes long after a large directory was deleted, so
            // let readers in between.
            while tree.update_derived(STEPS_PER_LOCK) == 0 {
                drop(tree);
                tree = state.tree.write_again();
            }

            if let Some(caller) = caller {
                self.results.push((caller, result));
            }
            if has_advanced {
                self.advanced = Some(tree.index());
                tree = self.end_batch(state, tree, outputs);
            }
        }
        self.publish(state, tree, outputs);
    }

    /// Unlocks the tree, notifies watchers and callers, and locks the tree again after waiting readers have
    /// had their turn.
    fn end_batch<'a>(
        &mut self,
        state: &'a StateMachine,
        tree: ShardedLockWriteGuard<'a, Tree>,
        outputs: &mut dyn Outputs,
    ) -> ShardedLockWriteGuard<'a, Tree> {
        self.publish(state, tree, outputs);
        state.tree.write_again()
    }

    /// Unlocks the tree, and passes the collected effects to the edit log, the v3 history, the watchers and
    /// the callers.
    fn publish(
        &mut self,
        state: &StateMachine,
        tree: ShardedLockWriteGuard<'_, Tree>,
        outputs: &mut dyn Outputs,
    ) {
        let next_wake = tree.next_wake();
        let revision = tree.revision();
        state.set_tree_bytes(tree.bytes());
        drop(tree);

        outputs.schedule_expiry(next_wake);
        self.record_edits(state);

        // The revision is 0 until the v3 API is enabled.
        if revision != 0 {
            state.revisions().record(&self.effects, revision);
        }

        for effect in &self.effects {
            if effect.change.action == Action::Expire {
                state.expired.fetch_add(1, Ordering::Relaxed);
            }
            outputs.catch_up_watchers(state.hub.publish(&effect.change, effect.removed.as_ref()));
        }
        if let Some(index) = self.advanced.take() {
            outputs.catch_up_watchers(state.hub.skip_to(index));
        }

        // Answer the callers last, so that a write returns only after its events were published.
        for (token, result) in self.results.drain(..) {
            let result = match result {
                CommandResult::Changes(result) => result.map(|own| {
                    WriteResult::new(self.effects[own].iter().map(|effect| Arc::clone(&effect.change)))
                }),
                CommandResult::V3(result) => Ok(WriteResult::V3(result)),
            };
            outputs.push(ReplicaOutput::Answer { token, answer: CallerAnswer::Written { result } });
        }
        self.effects.clear();
    }

    /// Adds the batch's changes to the edit log. This must happen before they are published to the watchers,
    /// because readers of the edit log assume that it is at least as recent as the watchers' history.
    fn record_edits(&mut self, state: &StateMachine) {
        if self.effects.iter().any(is_edit) {
            let mut log = state.edits();
            let mut start = 0;
            for (own, signature) in &mut self.signatures {
                // The effects from `start` to `own.start` belong to keys that expired just before the
                // command.
                log.record(&self.effects[start..own.end], own.start - start, signature.take());
                start = own.end;
            }
            // Nodes may have expired after the last command.
            let expired = &self.effects[start..];
            if !expired.is_empty() {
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
    outputs: &mut dyn Outputs,
) -> Result<(), DecodeError> {
    for CommittedCommand { time, command, caller, member } in commands.take(COMMANDS_PER_LOCK) {
        let in_memory = caller.and_then(|caller| outputs.take_command(caller));
        let mut command = match in_memory {
            Some(command) => command,
            None => codec::decode(command)?,
        };
        let signature = command.take_signature(member);
        batch.push(DecodedCommand { time, command, caller, signature });
    }
    Ok(())
}
