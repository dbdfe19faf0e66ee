//! Remembers which caller waits for which proposal, so that the caller gets its response when the entry is
//! applied.
//!
//! Raft normally numbers a member's proposals to detect retries, and the number identifies the caller. A
//! leader that is the only member never retries, so its proposals are *unnumbered*, and are matched by their
//! order.

use std::collections::{BTreeMap, VecDeque};

use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::{Entry, ProposalId};
use crate::base::model::ids::{BootId, MemberId, Term, Timestamp};

/// The proposals that this member has made since it started and has not yet applied, each with the token that
/// identifies its caller. The token is `None` for a proposal that the replica made itself, to expire keys.
#[derive(Debug)]
pub(super) struct WaitingCallers {
    member: MemberId,
    boot: BootId,
    /// The sequence number that the Raft core will give to the next proposal.
    next: u64,
    /// The numbered proposals, by their sequence number.
    numbered: BTreeMap<u64, NumberedProposal>,
    /// The term and the caller's token of each proposal without a sequence number, in the order in which they
    /// will be applied.
    unnumbered: VecDeque<(Term, Option<u64>)>,
    /// Whether the newest proposal was added to `numbered` rather than `unnumbered`.
    newest_is_numbered: bool,
}

#[derive(Debug)]
pub(super) struct NumberedProposal {
    pub(super) token: Option<u64>,
    /// After this time, the Raft core may replace the command by a no-op.
    pub(super) deadline: Option<Timestamp>,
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
    pub(super) fn add_numbered(&mut self, token: Option<u64>, deadline: Option<Timestamp>) {
        self.numbered.insert(self.next, NumberedProposal { token, deadline });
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
            self.numbered.remove(&self.next)?.token
        } else {
            self.unnumbered.pop_back().and_then(|(_, token)| token)
        }
    }

    /// Whether a proposal to expire keys is in progress. These are the only proposals without a caller.
    pub(super) fn is_expiring(&self) -> bool {
        self.numbered.values().any(|proposal| proposal.token.is_none())
            || self.unnumbered.iter().any(|(_, token)| token.is_none())
    }

    /// Removes all proposals without a sequence number, and returns their callers' tokens. Called when this
    /// member is no longer the leader.
    pub(super) fn take_unnumbered(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unnumbered).into_iter().filter_map(|(_, token)| token).collect()
    }

    /// If this member has proposed `entry` since it started, removes the proposal. Returns its caller's
    /// token, if a caller is waiting.
    pub(super) fn take(&mut self, entry: &Entry) -> Option<u64> {
        if entry.proposal_id.is_some() {
            return self.take_numbered(entry)?.token;
        }

        // An entry without a proposal id may date from before a restart. It then has an earlier term, and
        // does not belong to the first waiting caller.
        let (term, _) = self.unnumbered.front()?;
        if *term != entry.id.term {
            return None;
        }
        self.unnumbered.pop_front().and_then(|(_, token)| token)
    }

    /// Removes and returns the proposal of `entry`, if this member has proposed it with a number since it
    /// started.
    pub(super) fn take_numbered(&mut self, entry: &Entry) -> Option<NumberedProposal> {
        let id = entry.proposal_id.filter(|id| id.member == self.member && id.boot == self.boot)?;
        self.numbered.remove(&id.sequence)
    }

    /// Removes the proposals that a received snapshot already covers, and returns their callers' tokens. This
    /// member never runs these commands itself, so it does not know their results.
    pub(super) fn take_skipped(&mut self, applied_proposals: &AppliedProposals) -> Vec<u64> {
        let Self { member, boot, .. } = *self;
        let mut skipped = Vec::new();
        self.numbered.retain(|sequence, proposal| {
            let is_skipped = applied_proposals.is_applied(ProposalId { member, boot, sequence: *sequence });
            if is_skipped && let Some(token) = proposal.token {
                skipped.push(token);
            }
            !is_skipped
        });
        skipped
    }

    /// Removes all proposals, and returns their callers' tokens.
    pub(super) fn take_all(&mut self) -> Vec<u64> {
        let mut all = self.take_unnumbered();
        all.extend(std::mem::take(&mut self.numbered).into_values().filter_map(|proposal| proposal.token));
        all
    }
}
