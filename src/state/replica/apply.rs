//! Applies committed commands to the tree.
//!
//! Commands run in small batches. After each batch the tree is unlocked and the changes are published, so
//! that a long run of writes delays neither readers nor watchers.

use std::num::NonZeroU32;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crossbeam_utils::sync::ShardedLockWriteGuard;

use super::snapshot_content::SnapshotContent;
use super::state_machine::StateMachine;
use super::step::respond;
use super::{CallerResponse, Outputs, ReplicaOutput};
use crate::base::collections::SmallMap;
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::dedup::{AppliedProposals, DedupResult};
use crate::base::model::edit::{Attribution, Author};
use crate::base::model::entry::{Entry, EntryId, Membership, Payload};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, MemberId, Timestamp};
use crate::base::model::term_history::{EntryMark, TermHistory};
use crate::state::tree::{Command, EditLog, EditSource, Effect, Tree, TreeError, is_edit, v3};
use crate::state::watch::History;

/// Maximum number of commands that run before the tree's write lock is released to let readers in.
const COMMANDS_PER_LOCK: usize = 64;

/// Maximum number of small steps, such as checking one timer or removing one node, that run before the tree's
/// write lock is released to let readers in.
pub(super) const STEPS_PER_LOCK: usize = 256;

/// The state that results from the applied entries, apart from the tree. Unlike [`StateMachine`], it is not
/// shared with other threads.
pub(super) struct AppliedState {
    pub(super) applied_proposals: AppliedProposals,
    /// The cluster's membership as of the last applied entry.
    pub(super) membership: Membership,
    pub(super) applied: EntryId,
    /// Log time of the last applied entry.
    pub(super) time: Timestamp,
    /// The first entry of each recent Raft term, up to the last applied entry.
    pub(super) terms: TermHistory,
    /// Reusable buffers for [`AppliedState::apply`]. They are boxed, because each call moves them out and
    /// back.
    applier: Option<Box<Applier>>,
    /// Caches the attribution that names a member as an author, so that all edits of that member share one
    /// allocation.
    attributions: SmallMap<Option<MemberId>, Arc<Attribution>>,
    /// The author of edits if the member has no name: see
    /// [`ReplicaConfig::name`](super::ReplicaConfig::name).
    pub(super) name: Option<String>,
}

impl AppliedState {
    pub(super) fn new(
        applied_proposals: AppliedProposals,
        membership: Membership,
        applied: EntryId,
        time: Timestamp,
        terms: TermHistory,
    ) -> Self {
        Self {
            applied_proposals,
            membership,
            applied,
            time,
            terms,
            applier: None,
            attributions: SmallMap::new(),
            name: None,
        }
    }

    /// Runs committed entries, and notifies the watchers and the callers. `caller_of` returns the token of
    /// the caller that waits for an entry.
    ///
    /// Fails if an entry's command cannot be decoded, which never happens for commands that this version has
    /// proposed.
    pub(super) fn apply(
        &mut self,
        state: &StateMachine,
        entries: &[Entry],
        mut caller_of: impl FnMut(&Entry) -> Option<u64>,
        outputs: &mut dyn Outputs,
    ) -> Result<(), DecodeError> {
        let mut applier = self.applier.take().unwrap_or_default();
        let commands = entries.iter().filter_map(|entry| {
            let command = self.admit(entry)?;
            Some(CommittedCommand {
                time: entry.time,
                command,
                caller: caller_of(entry),
                member: self.proposer(entry),
            })
        });
        state.set_busy(true);
        let applied = applier.apply_all(state, commands, outputs);
        state.set_busy(false);
        self.applier = Some(applier);
        applied
    }

    /// Records `entry` as applied, and returns the encoded command that the caller has to run. Returns `None`
    /// if the entry contains no command, or if deduplication rejects it, for example as a retry of an applied
    /// proposal.
    pub(super) fn admit<'a>(&mut self, entry: &'a Entry) -> Option<&'a [u8]> {
        assert!(entry.id.index == self.applied.index.next(), "entries are applied out of order");
        if entry.id.term > self.applied.term {
            self.terms.push(EntryMark::of(entry));
        }
        self.applied = entry.id;
        self.time = entry.time;

        match &entry.payload {
            Payload::Noop => None,
            Payload::Membership(membership) => {
                self.applied_proposals.set_membership(membership);
                self.membership = (**membership).clone();
                self.attributions.clear();
                None
            }
            Payload::Command(bytes) => {
                let is_fresh = self.applied_proposals.admit(entry.proposal_id) == DedupResult::Fresh;
                if is_fresh { Some(bytes) } else { None }
            }
        }
    }

    /// Returns an attribution that names the member that proposed `entry`. The name comes from the
    /// membership, so that a write without a user does not have to store its author in the log.
    pub(super) fn proposer(&mut self, entry: &Entry) -> Arc<Attribution> {
        let member = entry.proposal_id.map(|id| id.member);
        let contacts = &self.membership.contacts;
        Arc::clone(self.attributions.get_or_insert_with(member, || {
            let contact = match member {
                Some(member) => contacts.get(&member),
                // Proposals carry no id if the cluster has only one member, so that member is the author.
                None => contacts.values().next(),
            };
            let name = contact.map(|contact| contact.name.clone()).filter(|name| !name.is_empty());
            Arc::new(Attribution { author: name.or(self.name.clone()).map(Author::Member), note: None })
        }))
    }

    /// Captures the current state for a snapshot, including the applied proposals and the term history.
    pub(super) fn capture(&self, state: &StateMachine) -> SnapshotContent {
        let content = state.capture(self.applied_proposals.clone(), self.time);
        SnapshotContent { terms: self.terms.clone(), ..content }
    }

    /// Replaces `self`, the tree, the history and the edit log with the content of a received snapshot.
    pub(super) fn replace(
        &mut self,
        state: &StateMachine,
        with: Self,
        tree: Tree,
        history: History,
        edits: EditLog,
    ) {
        state.set_tree_bytes(tree.bytes());
        let replaced = std::mem::replace(&mut *state.tree.write(), tree);
        state.versions.note_gap();
        let _edits = std::mem::replace(&mut *state.edits(), edits);
        let _ = state.hub.replace_history(history);
        *self = with;
        // Freeing a large tree takes a long time, so do it last, when no lock is held.
        drop(replaced);
    }
}

/// Committed command with the log time of its entry.
struct CommittedCommand<'a> {
    time: Timestamp,
    /// Encoded command.
    command: &'a [u8],
    /// Token of the caller that waits for the result.
    caller: Option<u64>,
    /// Names the member that proposed the command. The edit log uses it if the command names no author.
    member: Arc<Attribution>,
}

/// Command that is ready to run.
struct DecodedCommand {
    time: Timestamp,
    command: Command,
    caller: Option<u64>,
    attribution: Option<EditSource>,
}

/// Changes that a write made.
#[derive(Clone, Debug)]
pub enum WriteResult {
    /// The change of a command other than a transaction.
    One(Arc<Change>),
    /// The changes of a transaction, in order.
    Many(Vec<Arc<Change>>),
    /// The output of a command of etcd's v3 API, or the reason why the tree has refused it.
    V3(Box<Result<v3::CommandOutput, v3::Error>>),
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
    V3(Box<Result<v3::CommandOutput, v3::Error>>),
}

/// Runs commands in batches. Its buffers are empty between calls, and only kept to reuse their allocations.
#[derive(Default)]
struct Applier {
    batch: Vec<DecodedCommand>,
    effects: Vec<Effect>,
    /// The token and result of each waiting caller.
    results: Vec<(u64, CommandResult)>,
    /// For each command of the batch: the range of `effects` that it caused, and its author and note.
    attributions: Vec<(Range<usize>, Option<EditSource>)>,
    /// The tree's new index, if the last command made the index jump forward. The watchers' history restarts
    /// there once `effects` are published.
    advanced: Option<Index>,
}

impl Applier {
    /// Runs `commands` in order. After each batch, notifies the watchers, then the callers.
    ///
    /// Fails if a command cannot be decoded. All commands before that one have been applied.
    fn apply_all<'a>(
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
        let mut tree = state.tree.write();

        // A command spends most of its time on cache misses, so load the nodes of all commands together.
        if batch.len() > 1 {
            tree.prefetch(batch.iter().map(|decoded| &decoded.command));
        }

        for DecodedCommand { time, command, caller, attribution } in batch.drain(..) {
            // First expire the keys that were due before this command. There may be many, so let readers in
            // between.
            while self.expire_due(state, &mut tree, time) {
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
            self.end_command(state, &tree, own);
            self.attributions.push((own..self.effects.len(), attribution));

            // Update the tree's indexes and timers. That takes long after a large directory was deleted, so
            // let readers in between.
            while tree.update_derived(STEPS_PER_LOCK) == 0 {
                drop(tree);
                tree = state.tree.write();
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

    /// Takes one step of [`Tree::expire_due`].
    fn expire_due(&mut self, state: &StateMachine, tree: &mut Tree, time: Timestamp) -> bool {
        let start = self.effects.len();
        let has_more = tree.expire_due(time, STEPS_PER_LOCK, &mut self.effects);
        self.end_command(state, tree, start);
        has_more
    }

    /// Records that the effects from `start` on belong together.
    fn end_command(&mut self, state: &StateMachine, tree: &Tree, start: usize) {
        for (effect, place) in self.effects[start..].iter_mut().zip(1..) {
            if let Some(change) = Arc::get_mut(&mut effect.change) {
                change.place = NonZeroU32::new(place);
            }
        }
        state.versions.record(tree, &self.effects[start..]);
    }

    /// Unlocks the tree, notifies watchers and callers, and locks the tree again after waiting readers have
    /// run.
    fn end_batch<'a>(
        &mut self,
        state: &'a StateMachine,
        tree: ShardedLockWriteGuard<'a, Tree>,
        outputs: &mut dyn Outputs,
    ) -> ShardedLockWriteGuard<'a, Tree> {
        self.publish(state, tree, outputs);
        state.tree.write()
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

        // Respond to the callers last, so that a write returns only after its events were published.
        for (token, result) in self.results.drain(..) {
            let result = match result {
                CommandResult::Changes(result) => result.map(|own| {
                    WriteResult::new(self.effects[own].iter().map(|effect| Arc::clone(&effect.change)))
                }),
                CommandResult::V3(result) => Ok(WriteResult::V3(result)),
            };
            outputs.push(ReplicaOutput::Response { token, response: CallerResponse::Written { result } });
        }
        self.effects.clear();
    }

    /// Adds the batch's changes to the edit log. This must happen before they are published to the watchers,
    /// because readers of the edit log assume that it is at least as recent as the watchers' history.
    fn record_edits(&mut self, state: &StateMachine) {
        // Renewals skip the lock.
        if self.effects.iter().any(|effect| !effect.change.refresh || is_edit(effect)) {
            let mut log = state.edits();
            let mut start = 0;
            for (own, attribution) in &mut self.attributions {
                // The effects from `start` to `own.start` belong to keys that expired just before the
                // command.
                log.record(&self.effects[start..own.end], own.start - start, attribution.take());
                start = own.end;
            }
            // Nodes may have expired after the last command.
            let expired = &self.effects[start..];
            if !expired.is_empty() {
                log.record(expired, expired.len(), None);
            }
        }
        self.attributions.clear();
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
            None => {
                codec::decode(command).inspect_err(|_| respond(caller, CallerResponse::Unknown, outputs))?
            }
        };
        let attribution = command.take_attribution(member);
        batch.push(DecodedCommand { time, command, caller, attribution });
    }
    Ok(())
}
