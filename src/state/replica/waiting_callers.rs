//! Remembers which caller waits for which proposal, so that the caller can be answered when the entry is
//! applied.
//!
//! Raft normally numbers a member's proposals to detect retries, and the number identifies the caller. A
//! leader that is the only member never retries, so its proposals are *unnumbered*, and are matched by their
//! order.

use std::collections::{BTreeMap, VecDeque};

use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::{Entry, ProposalId};
use crate::base::model::ids::{BootId, MemberId, Term};

/// The proposals that this member has made since it started and has not yet applied, each with the token that
/// identifies its caller. The token is `None` for a proposal that the replica made itself, to expire keys.
#[derive(Debug)]
pub(super) struct WaitingCallers {
    member: MemberId,
    boot: BootId,
    /// The sequence number that the Raft core will give to the next proposal.
    next: u64,
    /// The callers' tokens, by the sequence number of their proposal.
    numbered: BTreeMap<u64, Option<u64>>,
    /// The term and the caller's token of each proposal without a sequence number, in the order in which they
    /// will be applied.
    unnumbered: VecDeque<(Term, Option<u64>)>,
    /// Whether the newest proposal was added to `numbered` rather than `unnumbered`.
    newest_is_numbered: bool,
}

impl WaitingCallers {
    pub(super) fn new(member: MemberId, boot: BootId) -> Self {
        Self {
            member,
            boot,
            next: 1,
            numbered: BTreeMap::new(),
            unnumbered: VecDeque::new(),
            newest_is_numbered: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.numbered.len() + self.unnumbered.len()
    }

    /// Registers `token` as waiting for the proposal with the next sequence number.
    pub(super) fn add_numbered(&mut self, token: Option<u64>) {
        self.numbered.insert(self.next, token);
        self.next += 1;
        self.newest_is_numbered = true;
    }

    /// Registers `token` as waiting for a proposal without a sequence number, which this member makes as the
    /// leader of `term`.
    pub(super) fn add_unnumbered(&mut self, term: Term, token: Option<u64>) {
        self.unnumbered.push_back((term, token));
        self.newest_is_numbered = false;
    }

    /// Removes the newest proposal, after the Raft core has refused it. Returns its caller's token, if a
    /// caller is waiting.
    pub(super) fn take_newest(&mut self) -> Option<u64> {
        if self.newest_is_numbered {
            self.next -= 1;
            self.numbered.remove(&self.next).flatten()
        } else {
            self.unnumbered.pop_back().and_then(|(_, token)| token)
        }
    }

    /// Whether a proposal to expire keys is in progress. These are the only proposals without a caller.
    pub(super) fn is_expiring(&self) -> bool {
        self.numbered.values().chain(self.unnumbered.iter().map(|(_, token)| token)).any(Option::is_none)
    }

    /// Removes all proposals without a sequence number, and returns their callers' tokens. Called when this
    /// member is no longer the leader.
    pub(super) fn take_unnumbered(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unnumbered).into_iter().filter_map(|(_, token)| token).collect()
    }

    /// If this member has proposed `entry` since it started, removes the proposal. Returns its caller's
    /// token, if a caller is waiting.
    pub(super) fn take(&mut self, entry: &Entry) -> Option<u64> {
        match entry.proposal_id {
            Some(proposal_id) if proposal_id.member == self.member && proposal_id.boot == self.boot => {
                self.numbered.remove(&proposal_id.sequence).flatten()
            }
            Some(_) => None,
            None => {
                // An entry without a proposal id may date from before a restart. It then has an earlier term,
                // and does not belong to the first waiting caller.
                let (term, _) = self.unnumbered.front()?;
                if *term != entry.id.term {
                    return None;
                }
                self.unnumbered.pop_front().and_then(|(_, token)| token)
            }
        }
    }

    /// Removes the proposals that a received snapshot already covers, and returns their callers' tokens. This
    /// member never runs these commands itself, so it does not know their results.
    pub(super) fn take_skipped(&mut self, applied_proposals: &AppliedProposals) -> Vec<u64> {
        let Self { member, boot, .. } = *self;
        let mut skipped = Vec::new();
        self.numbered.retain(|sequence, token| {
            let is_skipped = applied_proposals.is_applied(ProposalId { member, boot, sequence: *sequence });
            if is_skipped && let Some(token) = *token {
                skipped.push(token);
            }
            !is_skipped
        });
        skipped
    }

    /// Removes all proposals, and returns their callers' tokens.
    pub(super) fn take_all(&mut self) -> Vec<u64> {
        let mut all = self.take_unnumbered();
        all.extend(std::mem::take(&mut self.numbered).into_values().flatten());
        all
    }
}
