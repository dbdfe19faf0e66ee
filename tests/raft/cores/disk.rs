//! Disk of a member: it holds only what was fsynced.

use std::sync::Arc;

use spinney::Timestamp;
use spinney::cluster::{LogIndex, Term};
use spinney::internals::codec;
use spinney::internals::dedup::AppliedProposals;
use spinney::internals::entry::{Entry, EntryId, HardState, LogAppend, Membership};
use spinney::internals::raft::InitialState;

/// Data that survives a crash.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Disk {
    initial: InitialState,
    hard_state: HardState,
    committed: LogIndex,
    /// Snapshot that the log has marked.
    pub(crate) snapshot: Option<Snapshot>,
    /// Snapshots without a mark in the log.
    pub(crate) received: Vec<Snapshot>,
    log: Vec<Entry>,
}

/// Applied state of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Snapshot {
    pub(crate) last: EntryId,
    pub(crate) membership: Membership,
    pub(crate) time: Timestamp,
    pub(crate) tree: Vec<(LogIndex, Arc<[u8]>)>,
    pub(crate) applied_proposals: AppliedProposals,
}

impl Snapshot {
    pub(crate) fn encoded(&self) -> Vec<u8> {
        let tree: Vec<(LogIndex, Vec<u8>)> =
            self.tree.iter().map(|(index, text)| (*index, text.to_vec())).collect();
        codec::encode(&(self.last, &self.membership, self.time, tree, &self.applied_proposals))
    }

    pub(crate) fn decoded(bytes: &[u8]) -> Option<Self> {
        type Parts = (EntryId, Membership, Timestamp, Vec<(LogIndex, Vec<u8>)>, AppliedProposals);
        let (last, membership, time, tree, applied_proposals): Parts = codec::decode(bytes).ok()?;
        let tree = tree.into_iter().map(|(index, text)| (index, text.into())).collect();
        Some(Self { last, membership, time, tree, applied_proposals })
    }
}

impl Disk {
    pub(crate) fn new(initial: InitialState) -> Self {
        Self {
            initial,
            hard_state: HardState::default(),
            committed: LogIndex::default(),
            snapshot: None,
            received: Vec::new(),
            log: Vec::new(),
        }
    }

    /// Replaces the disk by a copy from before the first start.
    pub(crate) fn forget(&mut self) {
        *self = Self::new(self.initial.clone());
    }

    /// Returns the empty disk that replaces a lost one. It looks like the disk of a new initial member.
    pub(crate) fn lost(&self) -> Self {
        Self::new(InitialState::bootstrap(self.initial.membership()))
    }

    /// Returns the state that a member recovers at its start.
    pub(crate) fn known(&self) -> InitialState {
        let mut known = match &self.snapshot {
            Some(snapshot) => {
                InitialState::from_snapshot(snapshot.last, snapshot.time, snapshot.membership.clone())
            }
            None => self.initial.clone(),
        };
        let first = known.last().index.next();
        self.log.iter().filter(|entry| entry.id.index >= first).for_each(|entry| known.push(entry));
        known.hard_state = self.hard_state;
        known.committed = self.committed.min(known.last().index).max(known.applied.index);
        known
    }

    pub(crate) fn write(&mut self, write: &LogAppend) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        self.committed = self.committed.max(write.committed);
        if let Some(from) = write.truncate_from {
            self.log.retain(|entry| entry.id.index < from);
        }
        for entry in &write.entries {
            assert!(self.log.is_empty() || entry.id.index == self.last().index.next(), "a gap in the log");
            self.log.push(entry.clone());
        }
        if let Some(mark) = write.snapshot {
            if mark.index > self.last().index {
                self.log.clear();
            }
            let marked = self.received.iter().find(|snapshot| snapshot.last == mark).cloned();
            self.snapshot = marked.or(self.snapshot.take());
            self.received.retain(|snapshot| snapshot.last > mark);
        }
    }

    pub(crate) fn release(&mut self, upto: LogIndex) {
        self.log.retain(|entry| entry.id.index > upto);
    }

    pub(crate) fn last(&self) -> EntryId {
        let covered = self.snapshot.as_ref().map(|snapshot| snapshot.last).unwrap_or_default();
        self.log.last().map_or(covered, |entry| entry.id)
    }

    /// Whether the disk has this entry, or its snapshot covers it.
    pub(crate) fn holds(&self, id: EntryId) -> bool {
        let covered = self.snapshot.as_ref().map(|snapshot| snapshot.last.index).unwrap_or_default();
        id.index <= covered || self.term_at(id.index) == Some(id.term)
    }

    /// Whether both logs are equal up to the last entry that they share.
    pub(crate) fn agrees_with(&self, other: &Self) -> bool {
        let shared = |entry: &&Entry| other.log.iter().find(|own| own.id.index == entry.id.index);
        let pairs: Vec<_> = self.log.iter().filter_map(|entry| Some((entry, shared(&entry)?))).collect();
        let common = pairs.iter().rposition(|(one, two)| one.id == two.id);
        common.is_none_or(|last| pairs[..=last].iter().all(|(one, two)| one == two))
    }

    fn term_at(&self, index: LogIndex) -> Option<Term> {
        let covered = self.snapshot.as_ref().map(|snapshot| snapshot.last);
        let found = self.log.iter().map(|entry| entry.id).chain(covered).find(|id| id.index == index);
        found.map(|id| id.term)
    }

    pub(crate) fn entries(&self, first: LogIndex, last: LogIndex) -> Vec<Entry> {
        self.log.iter().filter(|entry| (first..=last).contains(&entry.id.index)).cloned().collect()
    }
}
