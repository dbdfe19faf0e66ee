//! What a replica knows about single entries and terms of its log, so that members can compare their logs.

use super::Replica;
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{BootId, MemberId};
use crate::base::model::term_history::{EntryMark, TermHistory};
use crate::consensus::wal::WriteClass;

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

    /// Returns the id and log time of the entry `id`, which members compare to detect diverged logs. Returns
    /// `None` if the entry is not available here. This may read from disk.
    #[must_use]
    pub fn mark_of(&self, id: EntryId) -> Option<EntryMark> {
        // The time of the last applied entry is in memory. Do not use it if it may come from a snapshot,
        // because a snapshot's time can be later than the time of its last entry.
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

    /// Returns the highest boot id, which numbers the starts of a member, among the applied proposals of
    /// `member`.
    #[must_use]
    pub fn newest_boot_of(&self, member: MemberId) -> BootId {
        self.replicated.applied_proposals.newest_boot(member)
    }

    /// Writes the commit index to the log, without a sync. The owner calls this when writes pause.
    ///
    /// Normally the commit index is stored only together with the next entry. Without this call, a member
    /// that crashes would not know that its last write was committed, and would not notice if a leader that
    /// has lost this write replaced it.
    pub fn record_commit_index(&mut self) {
        let Some(wal) = &mut self.wal else { return };
        if self.failure.is_none()
            && wal.try_ensure_space(COMMIT_RECORD_BYTES, WriteClass::Ordinary).unwrap_or(false)
        {
            // An error can be ignored: the stored commit index is only a hint, and a failed append leaves the
            // log unchanged.
            let _ = wal.append_commit_hint(self.raft.committed());
        }
    }
}
