//! [`EditRecord`]: the changes of one command, and the rules that say which changes belong to an edit.

use std::collections::BTreeSet;
use std::iter::{once, successors};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::base::model::edit::{Attribution, Edit};
use crate::base::model::event::{Action, Change, Effect};
use crate::base::model::ids::Index;
use crate::base::model::key;
use crate::base::node::Node;
use crate::base::node::meaning::{Role, is_name_of_queue_part};

/// What a change concerns. That decides which readers of the log miss it once it is dropped. The order of the variants is
/// part of the stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) enum ChangeKind {
    /// A key without a TTL is written, replaced or deleted.
    Permanent,
    /// A part of a queue, or a node in it, changes.
    InQueue,
    /// A key with a TTL comes or goes.
    Expiring,
    /// A key with a TTL gets another value. Sessions that come and go beside that key must not push this change out.
    ExpiringValue,
}

impl ChangeKind {
    pub(super) const ALL: [Self; 4] = [Self::Permanent, Self::InQueue, Self::Expiring, Self::ExpiringValue];

    pub(super) fn is_expiring(self) -> bool {
        matches!(self, Self::Expiring | Self::ExpiringValue)
    }

    #[inline]
    fn of(Effect { change, removed, .. }: &Effect) -> Self {
        let (written, previous) = (written_node(change), change.prev_node.as_ref());
        let either = |is: fn(&Node) -> bool| written.is_some_and(is) || previous.is_some_and(is);
        let has_permanent_content =
            || removed.as_ref().is_none_or(|directory| directory.descendants_with_hidden().any(is_permanent));
        if either(has_queue_role) {
            Self::InQueue
        } else if either(is_permanent) || (removes_directory(change) && has_permanent_content()) {
            Self::Permanent
        } else if written.is_some() && previous.is_some() {
            Self::ExpiringValue
        } else {
            Self::Expiring
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordedChange {
    pub(super) effect: Effect,
    pub(super) kind: ChangeKind,
}

/// The changes of one command in the edit log. The first change is stored inline, so that the usual edit with
/// a single change needs no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EditRecord {
    first: RecordedChange,
    rest: Box<[RecordedChange]>,
    pub(super) attribution: Arc<Attribution>,
    /// The index of the edit's last change. It is cached here, like `bytes`, so that trimming the log does
    /// not have to look it up in the nodes.
    pub(super) index: Index,
    pub(super) bytes: usize,
}

impl EditRecord {
    /// Returns `None` if there are no `effects`. If a deleted directory takes the edit beyond `bytes_max`, the directory's
    /// content is dropped, so that this one deletion cannot be undone.
    #[inline]
    pub(super) fn new(
        effects: impl Iterator<Item = Effect>,
        attribution: Arc<Attribution>,
        bytes_max: usize,
    ) -> Option<Self> {
        let mut bytes = attribution.note.as_ref().map_or(0, String::len);
        let mut changes = effects.map(|mut effect| {
            bytes += effect.change.bytes();
            if let Some(directory) = &effect.removed {
                match add_content_bytes(bytes, directory, bytes_max) {
                    Some(sum) => bytes = sum,
                    None => effect.removed = None,
                }
            }
            RecordedChange { kind: ChangeKind::of(&effect), effect }
        });
        let first = changes.next()?;
        // Most edits have one change, and even an empty `collect` is measurable in a `set`.
        let rest: Box<[RecordedChange]> =
            changes.next().map_or_default(|second| once(second).chain(changes).collect());

        let index = rest.last().unwrap_or(&first).effect.change.index();
        let mut record = Self { first, rest, attribution, index, bytes };
        if !record.rest.is_empty() && record.has_change(|change| change.kind == ChangeKind::InQueue) {
            record.find_fields_of_tasks();
        }
        Some(record)
    }

    /// Gives all changes in a queue the kind of its ticket. The fields of an imported task, and the marks of secrets, do
    /// not record that role.
    fn find_fields_of_tasks(&mut self) {
        let may_be_field = |change: &RecordedChange| {
            change.kind != ChangeKind::InQueue && possible_queues(change.effect.change.key()).next().is_some()
        };
        if !self.has_change(may_be_field) {
            return;
        }

        let in_queues = self.changes().filter(|change| change.kind == ChangeKind::InQueue);
        let queues: BTreeSet<String> = in_queues
            .flat_map(|change| possible_queues(change.effect.change.key()))
            .map(str::to_owned)
            .collect();
        for change in once(&mut self.first).chain(&mut self.rest) {
            if possible_queues(change.effect.change.key()).any(|queue| queues.contains(queue)) {
                change.kind = ChangeKind::InQueue;
            }
        }
    }

    pub(super) fn change_count(&self) -> usize {
        1 + self.rest.len()
    }

    /// Loads the changes into the CPU cache, so that dropping the record soon afterwards is faster.
    #[inline]
    pub(super) fn prefetch(&self) {
        self.first.effect.change.prefetch();
        for change in &self.rest {
            change.effect.change.prefetch();
        }
    }

    pub(super) fn changes(&self) -> impl DoubleEndedIterator<Item = &RecordedChange> {
        once(&self.first).chain(&self.rest)
    }

    /// Like `any` on [`EditRecord::changes`], whose chained iterator is measurable in a `set`.
    #[inline]
    pub(super) fn has_change(&self, is_wanted: impl Fn(&RecordedChange) -> bool) -> bool {
        is_wanted(&self.first) || self.rest.iter().any(is_wanted)
    }

    pub(super) fn effects(&self) -> impl DoubleEndedIterator<Item = &Effect> {
        self.changes().map(|change| &change.effect)
    }

    pub(super) fn first_change(&self) -> &Arc<Change> {
        &self.first.effect.change
    }

    pub(super) fn change_at(&self, index: Index) -> Option<&Arc<Change>> {
        let position = self.rest.binary_search_by_key(&index, |change| change.effect.change.index());
        let change = &position.map_or(&self.first, |position| &self.rest[position]).effect.change;
        (change.index() == index).then_some(change)
    }

    /// Whether all changes concern only keys with a TTL.
    pub(super) fn is_expiring(&self) -> bool {
        self.changes().all(|change| change.kind.is_expiring())
    }

    /// Whether the record is shown as an edit. The expiry of a key with a TTL only serves to rebuild earlier states.
    pub(super) fn is_listed(&self) -> bool {
        self.first_change().action != Action::Expire || !self.is_expiring()
    }

    /// Describes this edit with some of its `changes`. Returns `None` if there are none.
    pub(super) fn to_edit(&self, changes: Vec<Arc<Change>>) -> Option<Edit> {
        let time = changes.first()?.time;
        let previous = Index::new(self.first_change().index().get() - 1);
        let Attribution { author, note } = (*self.attribution).clone();
        Some(Edit { index: self.index, previous, time, author, note, changes })
    }
}

/// Iterates over those `effects` of one command that belong in the edit log.
pub(super) fn edit_effects(effects: &[Effect]) -> impl Iterator<Item = Effect> {
    // A lease of 0.11 cannot state what its key is, and renews the key right after writing it.
    let is_lease_of_new_key = |position: usize| {
        let change = &effects[position].change;
        effects.get(position + 1).is_some_and(|Effect { change: next, .. }| {
            next.refresh
                && next.key() == change.key()
                && next.node.is_kept_alive()
                && !change.prev_node.as_ref().is_some_and(is_data)
        })
    };
    let wanted = effects
        .iter()
        .enumerate()
        .filter(move |(position, effect)| is_edit(effect) && !is_lease_of_new_key(*position));
    wanted.map(|(_, effect)| effect.clone())
}

/// Whether the effect belongs in the edit log, because it writes, replaces or deletes data, with or without a TTL.
/// Renewals and changes to the store's internal data in `/_spinney` are excluded.
#[inline]
pub fn is_edit(Effect { change, removed, .. }: &Effect) -> bool {
    let touches_data = written_node(change).is_some_and(is_data)
        || change.prev_node.as_ref().is_some_and(is_data)
        || removed.as_ref().is_some_and(|directory| directory.descendants_with_hidden().any(is_data));
    let is_internal = || {
        change.key().strip_prefix("/_spinney").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    touches_data && !is_renewal(change) && !is_internal()
}

/// Whether `node` stays until someone deletes it, because it has neither a TTL nor a lease. A directory that
/// a v3 put or a lease has created is not permanent, because it disappears with its last key.
pub(crate) fn is_permanent(node: &Node) -> bool {
    node.deadline().is_none() && node.lease().is_none() && !node.is_implicit_dir()
}

/// Whether `node` exists for its own sake, and not for a process or for the keys below it.
fn is_data(node: &Node) -> bool {
    !node.is_kept_alive() && !node.is_implicit_dir()
}

/// Whether `change` replaces one TTL by another, and changes nothing else.
fn is_renewal(change: &Change) -> bool {
    let node = &change.node;
    node.deadline().is_some()
        && change.prev_node.as_ref().is_some_and(|previous| {
            previous.deadline().is_some()
                && previous.is_dir() == node.is_dir()
                && previous.value() == node.value()
        })
}

fn written_node(change: &Change) -> Option<&Node> {
    (!change.action.is_removal()).then_some(&change.node)
}

/// Whether `change` removes a directory, with all its content.
pub(crate) fn removes_directory(change: &Change) -> bool {
    change.action.is_removal() && change.node.is_dir()
}

fn has_queue_role(node: &Node) -> bool {
    matches!(node.facts().role(), Some(Role::InQueue | Role::QueuePart))
}

/// Iterates over the directories above `path` to whose parts `path` would belong if they were queues.
pub(crate) fn possible_queues(path: &str) -> impl Iterator<Item = &str> {
    let upwards = successors(Some(path), |path| key::parent(path));
    upwards.filter(|path| is_name_of_queue_part(key::name(path))).filter_map(key::parent)
}

/// Returns `bytes` plus the size of everything below `directory`, or `None` as soon as a node takes the sum
/// beyond `limit`.
fn add_content_bytes(mut bytes: usize, directory: &Node, limit: usize) -> Option<usize> {
    for node in directory.descendants_with_hidden() {
        bytes += node.bytes();
        if bytes > limit {
            return None;
        }
    }
    Some(bytes)
}
