//! Log appends that are not durable yet, and the messages that wait for them.

use std::collections::VecDeque;

use crate::base::model::entry::EntryId;
use crate::consensus::raft::Envelope;

/// Appends and messages by the number of the append.
#[derive(Debug, Default)]
pub(super) struct PendingSyncs {
    /// Number of the last append.
    appended: u64,
    /// Number of the last append that the current sync covers.
    syncing: Option<u64>,
    /// Number of the last durable append.
    durable: u64,
    /// Messages that wait for an append, ordered by its number.
    waiting: VecDeque<(u64, Envelope)>,
    /// Snapshot marks, each with the number of its append.
    marks: VecDeque<(u64, EntryId)>,
}

impl PendingSyncs {
    pub(super) fn appended(&mut self, sequence: u64, mark: Option<EntryId>) {
        assert!(sequence == self.appended + 1, "the numbers of log appends have a gap");
        self.appended = sequence;
        self.marks.extend(mark.map(|mark| (sequence, mark)));
    }

    /// Holds `envelope` until append `after` is durable. Returns it if that is so already.
    pub(super) fn gate(&mut self, after: u64, envelope: Envelope) -> Option<Envelope> {
        if after <= self.durable {
            return Some(envelope);
        }
        // A later message rarely waits for an earlier append, so the place is near the end.
        let place = self.waiting.iter().rposition(|(other, _)| *other <= after).map_or(0, |place| place + 1);
        self.waiting.insert(place, (after, envelope));
        None
    }

    /// Starts a sync if there is a new append and no other sync. Returns the number of the last append, and
    /// the messages to send afterwards.
    pub(super) fn begin_sync(&mut self) -> Option<(u64, Vec<Envelope>)> {
        if self.syncing.is_some() || self.appended == self.durable {
            return None;
        }
        self.syncing = Some(self.appended);
        let covered = self.waiting.partition_point(|(after, _)| *after <= self.appended);
        Some((self.appended, self.waiting.drain(..covered).map(|(_, envelope)| envelope).collect()))
    }

    pub(super) fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Whether an append is not durable, as far as the results of syncs tell.
    pub(super) fn has_unsynced(&self) -> bool {
        self.appended > self.durable
    }

    /// Whether the mark of a snapshot is not durable yet.
    pub(super) fn has_mark(&self) -> bool {
        !self.marks.is_empty()
    }

    /// Ends the sync of all appends up to `sequence`.
    pub(super) fn synced(&mut self, sequence: u64) {
        self.syncing = None;
        self.durable = self.durable.max(sequence);
    }

    /// Returns the next message that need not wait any longer.
    pub(super) fn release(&mut self) -> Option<Envelope> {
        self.waiting.front().filter(|(after, _)| *after <= self.durable)?;
        self.waiting.pop_front().map(|(_, envelope)| envelope)
    }

    /// Returns the newest snapshot whose mark has become durable.
    pub(super) fn take_mark(&mut self) -> Option<EntryId> {
        let marked = self.marks.iter().take_while(|(sequence, _)| *sequence <= self.durable).count();
        self.marks.drain(..marked).next_back().map(|(_, mark)| mark)
    }
}
