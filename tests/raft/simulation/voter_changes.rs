//! Checks that a leader changes the voters only if a majority of the new voters has answered it since the request.

use std::collections::{BTreeMap, BTreeSet};

use spinney::internals::raft::{Envelope, Message, Raft, Role};
use spinney::{LogIndex, MemberId};

/// For each leader, the members that have sent it an answer since it received a request for a change.
#[derive(Debug, Default)]
pub(super) struct FreshAnswers(BTreeMap<MemberId, BTreeSet<MemberId>>);

impl FreshAnswers {
    pub(super) fn note_sent(&mut self, envelope: &Envelope) {
        if let Message::AppendAnswer { .. } = envelope.message {
            self.0.entry(envelope.to).or_default().insert(envelope.from);
        }
    }

    /// Forgets answers that are older than any request. Returns the index of the membership, for `check_step`.
    pub(super) fn begin_step(&mut self, raft: &Raft) -> LogIndex {
        if !raft.is_checking_voters() {
            self.0.remove(&raft.id());
        }
        raft.membership_index()
    }

    pub(super) fn check_step(&self, raft: &Raft, membership_before: LogIndex) -> Result<(), String> {
        let has_begun_change = raft.role() == Role::Leader
            && raft.membership_index() > membership_before
            && raft.membership().is_joint();
        if !has_begun_change {
            return Ok(());
        }
        let mut working = self.0.get(&raft.id()).cloned().unwrap_or_default();
        working.insert(raft.id());
        let voters = &raft.membership().voters;
        if voters.intersection(&working).count() * 2 > voters.len() {
            return Ok(());
        }
        Err(format!("{} changes the voters to {voters:?}, but only {working:?} are known to work", raft.id()))
    }
}
