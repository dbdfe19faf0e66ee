//! Reference log: all committed entries, and their effect on a naive tree.
//!
//! Each entry that a member applies is either the next one of this log, or equal to the one at that position.
//! A second implementation of the tree, without common code, computes the expected effect. So all members are
//! compared with it, and with each other, at each position.

use std::collections::BTreeMap;
use std::sync::Arc;

use spinney::internals::codec;
use spinney::internals::entry::{Entry, EntryId, Payload};
use spinney::internals::tree::{Command, EditLog, v3};
use spinney::{Edit, Index, LogIndex, Node, Term};

use super::grace_laws::GraceLaws;
use super::v3::ReferenceTree;
use crate::model::{self, Model, Refusal};

/// Committed entry with its effect.
#[derive(Clone, Debug)]
pub struct Slot {
    /// Id of the entry.
    pub id: EntryId,
    /// Oldest term in which a member knew of the commit. Leaders of later terms must have the entry.
    pub known_in: Term,
    /// Encoded entry.
    pub encoded: Arc<[u8]>,
    /// Index of the tree after the entry.
    pub index: u64,
    /// Log time.
    pub time: u64,
    /// Changes by the command, or its error. `None` if no command has run.
    pub result: Option<Ran>,
}

/// Index of a command's first and last change, or its error.
pub type Ran = Result<(u64, u64), Refusal>;

/// All committed entries.
#[derive(Debug, Default)]
pub struct ReferenceLog {
    slots: Vec<Slot>,
    model: Model,
    /// Tree that computes `model`, in a run with v3.
    tree: Option<ReferenceTree>,
    /// All changes, ordered by index from 1.
    events: Vec<model::Event>,
    /// History of each path: index and node.
    versions: BTreeMap<String, Vec<(u64, Option<model::Entry>)>>,
    /// Model of the deduplication.
    applied_proposals: super::dedup_model::DedupModel,
    /// All edits that any member has shown, by index.
    edits: BTreeMap<Index, Edit>,
    /// Checks the extra time that registrations and leases get after outages.
    pub(super) grace_laws: GraceLaws,
}

impl ReferenceLog {
    /// Creates an empty log, for a run with or without v3.
    #[must_use]
    pub fn new(has_v3: bool) -> Self {
        Self { tree: has_v3.then(ReferenceTree::default), ..Self::default() }
    }

    /// Returns the result of the command of v3 at `index`.
    #[must_use]
    pub fn reply(&self, index: LogIndex) -> Option<&Result<v3::Reply, v3::Error>> {
        self.tree.as_ref()?.replies.get(&index)
    }

    /// Returns the last position.
    #[must_use]
    pub fn last(&self) -> LogIndex {
        LogIndex::new(self.slots.len() as u64)
    }

    /// Returns the entry at `index`.
    #[must_use]
    pub fn slot(&self, index: LogIndex) -> Option<&Slot> {
        self.slots.get(index.get().checked_sub(1)? as usize)
    }

    /// Returns the index of the tree after the entry `applied`.
    #[must_use]
    pub fn tree_index(&self, applied: LogIndex) -> u64 {
        self.slot(applied).map_or(0, |slot| slot.index)
    }

    /// Returns the change with this index.
    #[must_use]
    pub fn event(&self, index: u64) -> Option<&model::Event> {
        self.events.get(index.checked_sub(1)? as usize)
    }

    /// Returns the node at `path` as of `index`.
    #[must_use]
    pub fn version(&self, path: &str, index: u64) -> Option<&model::Entry> {
        let versions = self.versions.get(path)?;
        let later = versions.partition_point(|(from, _)| *from <= index);
        versions[..later].last().and_then(|(_, entry)| entry.as_ref())
    }

    /// Returns the earliest deadline of a key, in log time.
    #[must_use]
    pub fn first_deadline(&self) -> Option<u64> {
        self.model.first_deadline()
    }

    /// Returns the number of repeated proposals.
    #[must_use]
    pub fn repeats(&self) -> u64 {
        self.applied_proposals.repeats
    }

    /// Adds an entry that a member has applied in its term `known_in`, or compares it with the known one.
    pub fn applied(&mut self, entry: &Entry, known_in: Term) -> Result<(), String> {
        let encoded = codec::encode(entry);
        if let Some(slot) = self.slot(entry.id.index) {
            if *slot.encoded != encoded[..] {
                return Err(format!("{:?} was applied at the position of {:?}", entry.id, slot.id));
            }
            return Ok(());
        }
        let last = self.slots.last().map(|slot| slot.id).unwrap_or_default();
        if entry.id.index != last.index.next() || entry.id.term < last.term {
            return Err(format!("{:?} was applied after {last:?}", entry.id));
        }
        let time = self.slots.last().map_or(0, |slot| slot.time);
        if entry.time.get() < time {
            return Err(format!("log time goes back at {:?}: from {time} to {}", entry.id, entry.time.get()));
        }
        let result = self.run(entry)?;
        let (index, time) = (self.model.index, entry.time.get());
        self.slots.push(Slot { id: entry.id, known_in, encoded: encoded.into(), index, time, result });
        Ok(())
    }

    fn run(&mut self, entry: &Entry) -> Result<Option<Ran>, String> {
        let Some(bytes) = self.applied_proposals.admit(entry) else { return Ok(None) };
        let command: Command =
            codec::decode(bytes).map_err(|error| format!("{:?} has no valid command: {error}", entry.id))?;
        self.grace_laws.is_enabled |= command == Command::EnableGrace;
        let (events, outcome) = match &mut self.tree {
            Some(tree) => tree.apply(&mut self.model, entry.id.index, entry.time, command),
            None => self.model.apply(entry.time.get(), command),
        };
        let (timed, own) = events.split_at(*outcome.as_ref().unwrap_or(&events.len()));
        self.grace_laws.check(&self.model, timed, own)?;

        let first = self.events.len() as u64 + 1;
        for event in events {
            self.note(&event);
            self.events.push(event);
        }
        if self.events.len() as u64 != self.model.index {
            return Err("the model has a wrong index".to_owned());
        }
        Ok(Some(outcome.map(|own| (first + own as u64, self.model.index))))
    }

    /// Records the nodes that `event` may have changed.
    fn note(&mut self, event: &model::Event) {
        let index = event.entry.modified.max(self.model.index);
        let above = event.path.match_indices('/').skip(1).map(|(end, _)| event.path[..end].to_owned());
        let below = event.removed.iter().flat_map(|removed| removed.keys().cloned());
        let touched: Vec<String> = above.chain([event.path.clone()]).chain(below).collect();
        for path in touched {
            let now = self.model.content.get(&path).cloned();
            let versions = self.versions.entry(path).or_default();
            if versions.last().and_then(|(_, entry)| entry.as_ref()) != now.as_ref() {
                versions.push((index, now));
            }
        }
    }

    /// Compares the edits of a member whose tree is at `index` with those of all members, and with the changes.
    pub fn compare_edits(&mut self, index: Index, log: &EditLog) -> Result<(), String> {
        let own: Vec<Edit> = log.edits(index, |_| true).collect();
        for edit in &own {
            self.edits.entry(edit.index).or_insert_with(|| edit.clone());
        }
        let known = self.edits.range(..=index).rev().take_while(|(index, _)| **index > log.oldest());
        if !known.map(|(_, edit)| edit).eq(&own) {
            return Err(format!(
                "the edits after {} differ from those of other members: {own:?}",
                log.oldest()
            ));
        }
        // The events do not tell which keys have a lease.
        if self.tree.is_some() {
            return Ok(());
        }
        let has =
            |index: u64| own.iter().flat_map(|edit| &edit.changes).any(|one| one.index().get() == index);
        let is_permanent = |index: u64| {
            let event = self.event(index).expect("the tree was compared before");
            !["delete", "compareAndDelete", "expire"].contains(&event.action)
                && event.entry.deadline.is_none()
                && !event.path.starts_with("/_spinney")
        };
        match (log.oldest().get() + 1..=index.get()).find(|index| is_permanent(*index) && !has(*index)) {
            Some(index) => Err(format!("the change {index} is in no edit")),
            None => Ok(()),
        }
    }

    /// Compares a member's tree after the entry `applied`: its index, and its content if `root` is given and
    /// no member is ahead.
    pub fn compare(&self, applied: LogIndex, index: u64, root: Option<&Node>) -> Result<(), String> {
        if applied > self.last() {
            return Err(format!("applied {applied}, but the log ends at {}", self.last()));
        }
        if index != self.tree_index(applied) {
            let expected = self.tree_index(applied);
            return Err(format!("the tree has index {index} after {applied} instead of {expected}"));
        }
        if let Some(root) = root.filter(|_| applied == self.last()) {
            if let Some(expected) =
                self.tree.as_ref().map(ReferenceTree::root).filter(|expected| *expected != root)
            {
                return Err(format!(
                    "the tree with stamps after {applied} is {root:?} instead of {expected:?}"
                ));
            }
            let content = model::comparison::content_of(root);
            if content != self.model.content {
                return Err(format!(
                    "the tree after {applied} is {content:?} instead of {:?}",
                    self.model.content
                ));
            }
        }
        Ok(())
    }
}

/// Returns the command of an entry, if it has one.
#[must_use]
pub fn command_of(entry: &Entry) -> Option<&[u8]> {
    match &entry.payload {
        Payload::Command(bytes) => Some(bytes),
        _ => None,
    }
}
