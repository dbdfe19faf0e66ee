//! Log appends that are not durable yet, and the messages that wait for them.

use std::collections::VecDeque;

use crate::base::model::entry::EntryId;
use crate::consensus::raft::Envelope;

/// Tracks which log appends are durable, and holds back the messages that depend on the others. Appends are
/// identified by consecutive sequence numbers.
#[derive(Debug, Default)]
pub(super) struct PendingSyncs {
    /// Sequence number of the last log append.
    appended: u64,
    /// Sequence number of the last append that the running fsync covers. `None` if no fsync is running.
    syncing: Option<u64>,
    /// Sequence number of the last append that is known to be on disk.
    durable: u64,
    /// Messages that are held back, each with the sequence number of the append that must be durable first.
    /// Sorted by that number.
    waiting: VecDeque<(u64, Envelope)>,
    /// Appends that mark a snapshot as complete and still wait for an fsync: the sequence number, and the
    /// snapshot's last entry.
    marks: VecDeque<(u64, EntryId)>,
}

impl PendingSyncs {
    /// Records a new log append. If it marks a snapshot as complete, `mark` is that snapshot's last entry.
    pub(super) fn record_append(&mut self, sequence: u64, mark: Option<EntryId>) {
        assert!(sequence == self.appended + 1, "the numbers of log appends have a gap");
        self.appended = sequence;
        if let Some(mark) = mark {
            self.marks.push_back((sequence, mark));
        }
    }

    /// Holds `envelope` back until the append with the sequence number `after` is durable. If that append is
    /// already durable, returns the envelope so that it can be sent now.
    pub(super) fn hold_until_durable(&mut self, after: u64, envelope: Envelope) -> Option<Envelope> {
        if after <= self.durable {
            return Some(envelope);
        }
        // Keep the queue sorted. Search from the back, because a new message rarely waits for an older
        // append.
        let position =
            self.waiting.iter().rposition(|(other, _)| *other <= after).map_or(0, |position| position + 1);
        self.waiting.insert(position, (after, envelope));
        None
    }

    /// Records the start of an fsync. Returns the sequence number of the last append that it covers, and the
    /// messages to send after it. Returns `None` if an fsync is already running or there is nothing to fsync.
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

    /// Whether there is an append that no finished fsync has covered.
    pub(super) fn has_unsynced(&self) -> bool {
        self.appended > self.durable
    }

    /// Whether a log record that marks a snapshot as complete is still waiting for an fsync.
    pub(super) fn has_mark(&self) -> bool {
        !self.marks.is_empty()
    }

    /// Records that the running fsync has finished, and that all appends up to `sequence` are durable.
    pub(super) fn finish_sync(&mut self, sequence: u64) {
        debug_assert_eq!(self.syncing, Some(sequence), "an fsync has finished that was not running");
        self.syncing = None;
        self.durable = self.durable.max(sequence);
    }

    /// Removes and returns the next held message whose log append has become durable.
    pub(super) fn take_sendable(&mut self) -> Option<Envelope> {
        let (after, _) = self.waiting.front()?;
        if *after > self.durable {
            return None;
        }
        self.waiting.pop_front().map(|(_, envelope)| envelope)
    }

    /// Call this between two steps. It looks only at the front of each queue, so that it takes constant time.
    pub(super) fn check_invariants(&self) {
        debug_assert!(self.durable <= self.appended, "an append is durable before it is written");
        debug_assert!(self.syncing.is_none_or(|syncing| self.durable < syncing && syncing <= self.appended));
        debug_assert!(
            self.waiting.front().is_none_or(|(after, _)| *after > self.durable),
            "a message is held back although its append is durable"
        );
        debug_assert!(self.marks.front().is_none_or(|(sequence, _)| *sequence > self.durable));
    }

    /// Removes the snapshot marks that have become durable, and returns the last entry of the newest such
    /// snapshot.
    pub(super) fn take_mark(&mut self) -> Option<EntryId> {
        let marked = self.marks.iter().take_while(|(sequence, _)| *sequence <= self.durable).count();
        self.marks.drain(..marked).next_back().map(|(_, mark)| mark)
    }
}
