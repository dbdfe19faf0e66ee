//! The edit log: the most recent writes to data, with all that is needed to undo them.
//!
//! The history that is kept for watchers contains every change, so taking and releasing a lock a few hundred
//! times pushes everything else out of it. This log reaches further back, because it leaves out renewals, and the keys
//! that a process keeps alive. An *edit* consists of the other changes of one command. The log shares its memory with
//! the watchers' history and with the tree's nodes.
//!
//! The log has two [lanes](lane) with limits of their own. The work of tables, queues and keys with a TTL goes into one,
//! so it never pushes out the plain edits in the other. Within each lane, the edits of quiet directories outlast those
//! of busy ones, and [gaps](gaps) tell what is missing.
//!
//! Start reading at [`EditLog::record`] and [`is_edit`]. [`encoding`] has the stored formats.
//!
//! Invariants:
//! - The changes of a lane are in ascending index order.
//! - An edit is kept either as a whole or not at all.
//! - The content depends only on the Raft log and the limits. A member with smaller limits records the same
//!   edits, but keeps fewer of them.

mod encoding;
mod gaps;
mod lane;
mod record;
#[cfg(test)]
mod tests;

use std::hint::black_box;
use std::sync::Arc;

pub(crate) use self::encoding::EditFormat;
use self::gaps::{Gap, Gaps};
use self::lane::{Lane, LaneKind};
pub use self::record::is_edit;
use self::record::{ChangeKind, EditRecord, edit_effects};
pub(crate) use self::record::{is_permanent, possible_queues, removes_directory};
use crate::base::model::edit::{Attribution, Edit};
use crate::base::model::event::{Action, Change, Effect, PREFETCH_BATCH_SIZE};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::options::{EDITS, HISTORY_BYTES};

/// Work gets the memory that plain edits leave unused, and at least this fraction of the limit.
const WORK_BYTES_DIVISOR: usize = 4;

const LAST_INDEX: Index = Index::new(u64::MAX);

/// Limits of the edit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EditLimits {
    /// Maximum number of edits in each of the two lanes. Default: 10,000.
    pub edits: usize,
    /// Maximum memory in bytes for the changed nodes and the edit notes. Default: 32 MiB, which is half the
    /// limit of the history that is kept for watchers.
    pub bytes: usize,
}

impl EditLimits {
    /// Limits that keep all edits.
    pub const UNLIMITED: Self = Self { edits: usize::MAX, bytes: usize::MAX };

    /// Limits that keep no edit.
    pub(crate) const NONE: Self = Self { edits: 0, bytes: 0 };
}

impl Default for EditLimits {
    fn default() -> Self {
        Self { edits: EDITS.default_number(), bytes: HISTORY_BYTES.default_number::<usize>() / 2 }
    }
}

/// Who has sent a command and why, as far as the edit log needs to know.
#[derive(Clone, Debug, Default)]
pub struct EditSource {
    /// The author and the note.
    pub attribution: Arc<Attribution>,
    /// Whether a table or a queue has sent the command.
    pub is_work: bool,
}

/// The most recent edits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EditLog {
    limits: EditLimits,
    plain: Lane,
    work: Lane,
    /// The log knows nothing about the changes up to this index.
    start: Index,
    /// Up to this index, the log was written by 0.11, which left out the keys with a TTL.
    expiring_start: Index,
}

/// The changes of a key and its relatives after some index, and what the log has forgotten about them.
#[derive(Debug)]
pub struct LaterChanges {
    /// Newest first.
    pub(super) effects: Vec<Effect>,
    pub(super) after: Index,
    /// If changes in queues are missing, the index after which they are complete.
    pub queues_complete_after: Option<Index>,
    /// The keys with a TTL whose changes may be missing.
    pub forgotten: ForgottenKeys,
}

/// The parts of the tree in which changes of keys with a TTL are missing.
#[derive(Clone, Debug, Default)]
pub struct ForgottenKeys {
    gaps: Gaps,
    complete_after: Index,
}

impl ForgottenKeys {
    /// Whether `node` is a file with a TTL whose changes may be missing.
    #[must_use]
    pub fn contains(&self, node: &Node) -> bool {
        !node.is_dir() && node.deadline().is_some() && self.gaps.has_around(node.key(), false, |_| true)
    }

    /// Whether the missing changes around the file `node` include overwrites, so that it may have replaced an earlier value.
    pub(super) fn may_have_overwritten(&self, node: &Node) -> bool {
        self.gaps.has_around(node.key(), false, |gap| gap.kind == ChangeKind::ExpiringValue)
    }

    /// Returns the index after which no change is missing.
    pub(crate) fn complete_after(&self) -> Index {
        self.complete_after
    }

    fn add(&mut self, path: &str, gap: Gap) {
        self.gaps.add(path, gap);
        self.complete_after = self.complete_after.max(gap.until);
    }
}

impl EditLog {
    /// Creates an empty log for a tree at `index`.
    #[must_use]
    pub fn new(limits: EditLimits, index: Index) -> Self {
        let [plain, work] = [LaneKind::Plain, LaneKind::Work].map(Lane::new);
        Self { limits, plain, work, start: index, expiring_start: index }
    }

    /// Sets the limits of the log, and drops the oldest edits until it fits them.
    #[must_use]
    pub fn with_limits(mut self, limits: EditLimits) -> Self {
        self.limits = limits;
        self.plain.trim_spared(limits);
        self.work.trim_spared(limits);
        self.trim();
        self
    }

    /// Records those `effects` of one command that are [edits](is_edit).
    ///
    /// The effects before the position `command_start` come from nodes that expired just before the command.
    /// If `source` is `None`, only these expiries are recorded: see
    /// [`Command::take_attribution`](super::Command::take_attribution).
    pub fn record(&mut self, effects: &[Effect], command_start: usize, source: Option<EditSource>) {
        // Group each expiry with the changes that follow from it. For example, when the v3 key `/a/b`
        // expires, the permanent file `/a/_%value` can move back to `/a`.
        for expiry in effects[..command_start].chunk_by(|_, next| next.change.action != Action::Expire) {
            if expiry.iter().any(is_edit) {
                self.push(expiry, EditSource { attribution: Arc::default(), is_work: true });
            }
        }
        if let Some(source) = source {
            self.push(&effects[command_start..], source);
        }
    }

    fn push(&mut self, effects: &[Effect], source: EditSource) {
        // Keeping a larger deleted directory would push most other edits out of the log.
        let bytes_max = self.limits.bytes / 2;
        let Some(record) = EditRecord::new(edit_effects(effects), source.attribution, bytes_max) else {
            return;
        };
        let is_plain = !source.is_work && record.has_change(|change| change.kind == ChangeKind::Permanent);
        let lane = if is_plain { &mut self.plain } else { &mut self.work };
        lane.push(record);
        self.trim();
    }

    /// Drops the oldest edits until the log fits its limits.
    #[inline]
    fn trim(&mut self) {
        let limits = self.limits;
        self.plain.trim(limits, limits.bytes);
        let unused_bytes = limits.bytes - self.plain.recent_bytes();
        self.work.trim(limits, unused_bytes.max(limits.bytes / WORK_BYTES_DIVISOR));
    }

    /// Returns the approximate memory of the edits.
    pub(crate) fn bytes(&self) -> usize {
        self.plain.bytes() + self.work.bytes()
    }

    /// Returns the index after which no change of a key without a TTL is missing.
    #[must_use]
    pub fn oldest(&self) -> Index {
        self.oldest_for(&Key::root())
    }

    /// Like [`EditLog::oldest`], but only for the keys at, above or below `key`.
    pub(crate) fn oldest_for(&self, key: &Key) -> Index {
        let gaps = self.gaps_for(key).filter(|(_, gap)| !gap.kind.is_expiring());
        gaps.map(|(_, gap)| gap.until).fold(self.start, Index::max)
    }

    /// Returns the index after which no edit at all is missing.
    #[must_use]
    pub fn complete_after(&self) -> Index {
        self.expiring_start.max(self.plain.last_dropped).max(self.work.last_dropped)
    }

    fn gaps_for<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = (&'a Key, Gap)> {
        self.plain.gaps_for(key).chain(self.work.gaps_for(key))
    }

    /// Iterates over the records of both lanes up to and including the index `until`, newest first.
    fn records(&self, until: Index) -> impl Iterator<Item = &EditRecord> + Clone {
        let [mut plain, mut work] = [&self.plain, &self.work].map(|lane| lane.newest_first(until).peekable());
        std::iter::from_fn(move || {
            let [next_plain, next_work] =
                [plain.peek(), work.peek()].map(|next| next.map(|record| record.index));
            if next_plain > next_work { plain.next() } else { work.next() }
        })
    }

    /// Iterates over the known changes after the index `from`, up to and including the edit `to`, newest first.
    pub(crate) fn known_between(&self, from: Index, to: Index) -> impl Iterator<Item = &Effect> {
        let effects = self.records(to).flat_map(|record| record.effects().rev());
        effects.take_while(move |effect| effect.change.index() > from)
    }

    /// Iterates over the edits up to and including the index `until`, newest first. Each edit lists only the
    /// changes that `wanted` accepts, and an edit without such changes is skipped.
    pub fn edits(&self, until: Index, wanted: impl Fn(&Change) -> bool) -> impl Iterator<Item = Edit> {
        let records = prefetching(self.records(until), |change| _ = black_box(change.key().len()));
        records.filter(|record| record.is_listed()).filter_map(move |record| {
            let changes = record.effects().map(|effect| &effect.change);
            record.to_edit(changes.filter(|change| wanted(change)).cloned().collect())
        })
    }

    /// Returns the edit that contains the change `index`, with only that change.
    pub(crate) fn edit_of(&self, index: Index) -> Option<Edit> {
        let record = self.plain.record_with(index).or_else(|| self.work.record_with(index))?;
        let change = record.change_at(index).filter(|_| record.is_listed())?;
        record.to_edit(vec![Arc::clone(change)])
    }

    /// Iterates over the changes after the index `from`, newest first. If `from` is before [`EditLog::oldest`],
    /// returns that index as the error.
    pub(crate) fn since(&self, from: Index) -> Result<impl Iterator<Item = &Effect>, Index> {
        let oldest = self.oldest();
        if from < oldest { Err(oldest) } else { Ok(self.known_between(from, LAST_INDEX)) }
    }

    /// Returns the changes to `key`, its ancestors and its descendants after the index `from`. They lead to the tree with
    /// this `root`, which has the index `to`.
    ///
    /// # Errors
    ///
    /// If changes of keys without a TTL are missing outside of queues, returns the index after which they are complete.
    pub fn between(&self, key: &Key, from: Index, root: &Node, to: Index) -> Result<LaterChanges, Index> {
        let mut oldest = self.start;
        let mut queues_complete_after = None;
        let mut forgotten = ForgottenKeys::default();
        if from < self.expiring_start {
            forgotten
                .add("/", Gap { kind: ChangeKind::Expiring, is_shallow: false, until: self.expiring_start });
        }
        for (path, gap) in self.gaps_for(key).filter(|(_, gap)| from < gap.until) {
            // The changes of a queue that 0.11 has written do not tell that they belong to it.
            if gap.kind == ChangeKind::InQueue || root.queue_above(path).is_some() {
                queues_complete_after = queues_complete_after.max(Some(gap.until));
            } else if gap.kind.is_expiring() {
                forgotten.add(path, gap);
            } else {
                oldest = oldest.max(gap.until);
            }
        }
        if from < oldest {
            return Err(oldest);
        }

        let effects = self.known_between(from, to).filter(|effect| effect.change.key().is_nested_with(key));
        Ok(LaterChanges {
            effects: effects.cloned().collect(),
            after: from,
            queues_complete_after,
            forgotten,
        })
    }

    /// Whether a key without a TTL at, above or below `key` may have changed after the index `from`, up to `to`. Work in
    /// queues counts only if `with_queues` is set.
    #[cfg(feature = "http")]
    pub(crate) fn may_have_changed(&self, key: &Key, from: Index, to: Index, with_queues: bool) -> bool {
        let counts = |kind| kind == ChangeKind::Permanent || (with_queues && kind == ChangeKind::InQueue);
        let changes = self.records(to).flat_map(|record| record.changes().rev());
        let mut later = changes.take_while(|change| change.effect.change.index() > from);
        from < self.start
            || self.gaps_for(key).any(|(_, gap)| from < gap.until && counts(gap.kind))
            || later.any(|change| counts(change.kind) && change.effect.change.key().is_nested_with(key))
    }
}

/// Calls `load` for a batch of `records` before it yields them, so that their cache misses overlap.
fn prefetching<'a>(
    records: impl Iterator<Item = &'a EditRecord> + Clone,
    load: impl Fn(&Change),
) -> impl Iterator<Item = &'a EditRecord> {
    let mut ahead = records.clone();
    records.enumerate().map(move |(position, record)| {
        if position.is_multiple_of(PREFETCH_BATCH_SIZE) {
            ahead.by_ref().take(PREFETCH_BATCH_SIZE).for_each(|record| load(record.first_change()));
        }
        record
    })
}
