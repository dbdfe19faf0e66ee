//! What a replica knows about single entries and terms of its log, so that members can compare their logs.

use super::Replica;
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{BootId, MemberId};
use crate::base::model::term_history::{EntryMark, TermHistory};
use crate::consensus::wal::Reserve;

/// Upper bound for the size of a record that contains only the commit index.
const COMMIT_RECORD_BYTES: usize = 32;

impl Replica {
    /// Returns the recent terms of the log, including those that are not applied yet.
    #[must_use]
    pub fn term_history(&self) -> TermHistory {
        let mut terms = self.replicated.terms.clone();
        for first in self.raft.term_starts_after(self.replicated.applied.term) {
            terms.push(first);
        }
        terms
    }

    /// Returns the mark of the entry `id`, if this member has that entry. It may have to read the log on disk.
    #[must_use]
    pub fn mark_of(&self, id: EntryId) -> Option<EntryMark> {
        // The time of a snapshot may be later than that of its last entry, so it is of no use here.
        if id == self.replicated.applied && id != self.last_snapshot() {
            return Some(EntryMark { time: self.replicated.time, id });
        }
        if self.raft.term_at(id.index) != Some(id.term) {
            return None;
        }
        if let Some(entry) = self.raft.entry_in_memory(id.index) {
            return Some(EntryMark::of(entry));
        }
        let stored = self.wal.as_ref()?.entries(id.index, id.index, 1).ok()?;
        stored.iter().find(|entry| entry.id == id).map(EntryMark::of)
    }

    /// Returns the newest boot of `member` that the applied entries record.
    #[must_use]
    pub fn newest_boot_of(&self, member: MemberId) -> BootId {
        self.replicated.applied_proposals.newest_boot(member)
    }

    /// Writes the commit index to the log, without a sync. The owner calls this when writes pause.
    ///
    /// Otherwise the log learns of a commit only with the next entry. After a crash, the member would not know that its
    /// last write was acknowledged, and a leader that has lost this write could replace it unnoticed.
    pub fn record_commit_index(&mut self) {
        let Some(wal) = &mut self.wal else { return };
        if self.failure.is_none()
            && wal.try_ensure_space(COMMIT_RECORD_BYTES, Reserve::Ordinary).unwrap_or(false)
        {
            // The index is only a hint, and a failed append changes nothing.
            let _ = wal.append_commit_hint(self.raft.committed());
        }
    }
}
