//! The edit log: the last writes to keys without a TTL, with what is needed to undo them.
//!
//! The history of watchers has all changes, so a few hundred lock cycles replace it. This log leaves out all that
//! programs write to stay alive: see [`is_edit`]. It shares its changes with that history, and with the tree's nodes.
//!
//! Invariants:
//! - The indexes of the changes rise, and no edit after `oldest` is missing.
//! - A command is kept as a whole, or not at all.
//! - The content depends only on the log entries and the limits. With smaller limits, a member has fewer of the same edits.

mod image;

use std::collections::VecDeque;
use std::iter::once;
use std::sync::Arc;

use crate::base::model::edit::{Author, Edit, Signature};
use crate::base::model::event::{Action, Change, Effect, PREFETCHED};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Limits of the edit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EditLimits {
    /// Maximum number of edits. Default: 10,000.
    pub edits: usize,
    /// Maximum memory of their nodes and notes in bytes. Default: 32 MiB, half of what the history of watchers has.
    pub bytes: usize,
}

impl EditLimits {
    /// Limits that keep all edits.
    pub const NONE: Self = Self { edits: usize::MAX, bytes: usize::MAX };
}

impl Default for EditLimits {
    fn default() -> Self {
        Self { edits: 10_000, bytes: 32 << 20 }
    }
}

/// The last edits, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EditLog {
    limits: EditLimits,
    records: VecDeque<Record>,
    /// Sum of the sizes of the records.
    bytes: usize,
    /// Index of the oldest state that undoing the records leads to.
    oldest: Index,
    /// Whether an edit has ever come from a [`Signed`](super::Signed) command. All members knew that command then.
    pub(crate) was_signed: bool,
}

/// One edit. Most have a single change, and so need no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Record {
    first: Effect,
    rest: Box<[Effect]>,
    signature: Arc<Signature>,
    /// Index of the last change. With it and `bytes`, dropping the record need not read its nodes.
    index: Index,
    bytes: usize,
}

impl Record {
    fn effects(&self) -> impl DoubleEndedIterator<Item = &Effect> {
        once(&self.first).chain(&self.rest)
    }
}

impl EditLog {
    /// Creates an empty log for a tree at `index`.
    #[must_use]
    pub fn new(limits: EditLimits, index: Index) -> Self {
        Self { limits, oldest: index, ..Self::default() }
    }

    /// Drops the oldest edits that exceed `limits`, and keeps to them from now on.
    #[must_use]
    pub fn with_limits(mut self, limits: EditLimits) -> Self {
        self.limits = limits;
        self.trim();
        self
    }

    /// Records the `effects` of one command. Those before the position `own` are of nodes that expired before it. Without
    /// a `signature`, only those count: see [`Command::take_signature`](super::Command::take_signature).
    pub fn record(&mut self, effects: &[Effect], own: usize, signature: Option<Arc<Signature>>) {
        // After the expiry of a v3 key, a permanent file can move back to the place of its directory.
        for expiry in effects[..own].chunk_by(|_, next| next.change.action != Action::Expire) {
            if expiry.iter().any(is_edit) {
                self.push(expiry.iter().filter(|effect| is_edit(effect)).cloned(), Arc::default());
            }
        }
        if let Some(signature) = signature {
            self.push(effects[own..].iter().filter(|effect| is_edit(effect)).cloned(), signature);
        }
        self.trim();
    }

    /// Adds an edit, unless it has no effects.
    fn push(&mut self, mut effects: impl Iterator<Item = Effect>, signature: Arc<Signature>) {
        let Some(mut first) = effects.next() else { return };
        let mut rest: Box<[Effect]> = effects.collect();
        let Signature { author, note } = &*signature;
        self.was_signed |= note.is_some() || matches!(author, Some(Author::User(_) | Author::Mirror(_)));
        let mut bytes = note.as_ref().map_or(0, String::len);
        for Effect { change, removed, .. } in once(&mut first).chain(&mut rest) {
            bytes += change.bytes();
            let Some(directory) = removed else { continue };
            let add = |sum: usize, node: &Node| {
                Some(sum + node.bytes()).filter(|sum| *sum <= self.limits.bytes / 2)
            };
            let with_content = directory.descendants_with_hidden().try_fold(bytes, add);
            match with_content {
                Some(sum) => bytes = sum,
                // The directory would push out most edits. Without its content, only its own past is lost.
                None => *removed = None,
            }
        }
        let index = rest.last().unwrap_or(&first).change.index();
        self.bytes += bytes;
        self.records.push_back(Record { first, rest, signature, index, bytes });
    }

    fn trim(&mut self) {
        while (self.records.len() > self.limits.edits || self.bytes > self.limits.bytes)
            && let Some(dropped) = self.records.pop_front()
        {
            self.bytes -= dropped.bytes;
            self.oldest = dropped.index;
            if dropped.index.get().is_multiple_of(PREFETCHED as u64) {
                self.records.iter().take(PREFETCHED).for_each(|record| record.first.change.prefetch());
            }
        }
    }

    /// Index of the oldest state that the edits reach.
    #[must_use]
    pub fn oldest(&self) -> Index {
        self.oldest
    }

    /// Iterates over the edits up to the index `until`, newest first, each with its changes that are `wanted`.
    pub fn edits(&self, until: Index, wanted: impl Fn(&Change) -> bool) -> impl Iterator<Item = Edit> {
        let end = self.records.partition_point(|record| record.index <= until);
        self.records.range(..end).rev().filter_map(move |record| {
            let changes = record.effects().map(|effect| &effect.change);
            let changes: Vec<_> = changes.filter(|change| wanted(change)).cloned().collect();
            let (time, previous) = (changes.first()?.time, Index::new(record.first.change.index().get() - 1));
            let Signature { author, note } = (*record.signature).clone();
            Some(Edit { index: record.index, previous, time, author, note, changes })
        })
    }

    /// Returns the changes at, above and below `key` that lead from the state `from` to the state `to`, newest first.
    ///
    /// # Errors
    ///
    /// [`EditLog::oldest`], if `from` is before it.
    pub fn between(&self, key: &Key, from: Index, to: Index) -> Result<Vec<Effect>, Index> {
        let is_wanted = |change: &Change| {
            let is_near = change.key() == key || change.key().is_below(key) || key.is_below(change.key());
            is_near && from < change.index() && change.index() <= to
        };
        let records = self.records.iter().rev().take_while(|record| record.index > from);
        let effects = records.flat_map(|record| record.effects().rev()).filter(|one| is_wanted(&one.change));
        if from < self.oldest { Err(self.oldest) } else { Ok(effects.cloned().collect()) }
    }

    /// Returns the refreshes among the changes of [`EditLog::between`], as far back as this log reaches.
    pub(crate) fn refreshes(&self, key: &Key, from: Index, to: Index) -> Vec<Effect> {
        let mut effects = self.between(key, from.max(self.oldest), to).unwrap_or_default();
        effects.retain(|effect| effect.change.refresh);
        effects
    }
}

/// Whether `effect` writes, replaces or deletes a permanent node. The store's own data does not count.
pub fn is_edit(Effect { change, removed, .. }: &Effect) -> bool {
    let touches_permanent = (!change.action.is_removal() && is_permanent(&change.node))
        || change.prev_node.as_ref().is_some_and(is_permanent)
        || removed.as_ref().is_some_and(|directory| directory.descendants_with_hidden().any(is_permanent));
    let is_own = || {
        change.key().strip_prefix("/_spinney").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    touches_permanent && !is_own()
}

/// Whether `node` has neither a TTL nor a lease. A directory that a v3 put has created lasts only as long as its keys.
pub(super) fn is_permanent(node: &Node) -> bool {
    node.deadline().is_none() && node.lease().is_none() && !node.is_marked()
}
