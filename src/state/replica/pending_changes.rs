//! Holds back the answer to a membership change until its own entry is applied.
//!
//! The leader answers as soon as it has appended the change. But the next leader may put another entry at that index,
//! even one that gives the same id to another server.

use super::step::answer;
use super::{CallerAnswer, Outputs, Replica};
use crate::base::model::entry::EntryId;
use crate::base::model::ids::MemberId;
use crate::consensus::raft::{LeaderError, LeaderResponse};

/// A change that a leader has appended for a caller of this member. There are few, because a leader makes only one
/// change at a time.
pub(super) struct PendingChange {
    pub(super) token: u64,
    pub(super) entry: EntryId,
    pub(super) added: Option<MemberId>,
}

impl Replica {
    /// Answers the changes whose entries were applied or replaced, and all others if this member has stopped.
    pub(super) fn answer_changes(&mut self, outputs: &mut dyn Outputs) {
        let applied = self.replicated.applied;
        let raft = &self.raft;
        self.changes.retain(|&PendingChange { token, entry, added }| {
            let is_passed = applied.index >= entry.index;
            if !is_passed && applied.term <= entry.term && !raft.is_stopped() {
                return true;
            }

            // A snapshot may have replaced the entry, so that only the term of a later one is known.
            let term = raft.term_at(entry.index).unwrap_or(applied.term);
            let result = if is_passed && term == entry.term {
                Ok(LeaderResponse::Change { entry, added })
            } else {
                Err(LeaderError::Unanswered)
            };
            answer(Some(token), CallerAnswer::FromLeader(result), outputs);
            false
        });
    }
}
