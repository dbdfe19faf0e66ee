//! Callers that wait for their proposals, by proposal.

use std::collections::{BTreeMap, VecDeque};

use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::{Entry, ProposalId};
use crate::base::model::ids::{BootId, MemberId, Term};

/// Proposals of this boot that the core has accepted, and that are not applied here yet.
#[derive(Debug)]
pub(super) struct WaitingCallers {
    member: MemberId,
    boot: BootId,
    /// Number of the next proposal.
    next: u64,
    numbered: BTreeMap<u64, Option<u64>>,
    /// Callers of proposals without a number, each with the term of its proposal. Their entries are applied
    /// in this order.
    unnumbered: VecDeque<(Term, Option<u64>)>,
    /// Whether the newest proposal has a number.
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

    /// Adds the caller of a proposal that gets a number.
    pub(super) fn add_numbered(&mut self, token: Option<u64>) {
        self.numbered.insert(self.next, token);
        self.next += 1;
        self.newest_is_numbered = true;
    }

    /// Adds the caller of a proposal without a number, made by the leader of `term`.
    pub(super) fn add_unnumbered(&mut self, term: Term, token: Option<u64>) {
        self.unnumbered.push_back((term, token));
        self.newest_is_numbered = false;
    }

    /// Removes the newest proposal, which the core has refused. Returns its caller.
    pub(super) fn take_newest(&mut self) -> Option<u64> {
        if self.newest_is_numbered {
            self.next -= 1;
            self.numbered.remove(&self.next).flatten()
        } else {
            self.unnumbered.pop_back().and_then(|(_, token)| token)
        }
    }

    /// Whether a command without a caller is in progress. Such commands expire keys.
    pub(super) fn is_expiring(&self) -> bool {
        self.numbered.values().chain(self.unnumbered.iter().map(|(_, token)| token)).any(Option::is_none)
    }

    /// Removes the proposals without a number, because this member no longer leads. Returns their callers.
    pub(super) fn take_unnumbered(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.unnumbered).into_iter().filter_map(|(_, token)| token).collect()
    }

    /// Removes the proposal of an entry, if it is of this boot. Returns its caller, if one waits.
    pub(super) fn take(&mut self, entry: &Entry) -> Option<u64> {
        match entry.proposal_id {
            Some(proposal_id) if proposal_id.member == self.member && proposal_id.boot == self.boot => {
                self.numbered.remove(&proposal_id.sequence).flatten()
            }
            Some(_) => None,
            None => {
                // Entries of an earlier boot have an earlier term.
                self.unnumbered.front().filter(|(term, _)| *term == entry.id.term)?;
                self.unnumbered.pop_front().and_then(|(_, token)| token)
            }
        }
    }

    /// Removes the proposals that a received snapshot contains, and returns their callers. Their results are
    /// unknown.
    pub(super) fn take_skipped(&mut self, applied_proposals: &AppliedProposals) -> Vec<u64> {
        let (member, boot) = (self.member, self.boot);
        let mut skipped = Vec::new();
        self.numbered.retain(|sequence, token| {
            let is_skipped = applied_proposals.is_applied(ProposalId { member, boot, sequence: *sequence });
            skipped.extend(token.filter(|_| is_skipped));
            !is_skipped
        });
        skipped
    }

    /// Removes all proposals. Returns their callers.
    pub(super) fn take_all(&mut self) -> Vec<u64> {
        let mut all = self.take_unnumbered();
        all.extend(std::mem::take(&mut self.numbered).into_values().flatten());
        all
    }
}
