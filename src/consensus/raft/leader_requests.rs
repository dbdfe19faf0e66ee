//! Requests that only the leader can execute: membership changes and leadership transfers. Any member accepts
//! them, and forwards them to the leader.
//!
//! Each request gets one response. Unlike a proposal, it is never retried. If the leader does not respond,
//! the caller has to check the membership to learn whether the request was executed.

use super::voter_check::WaitingChange;
use super::{LeaderError, LeaderResponse, Message, Output, Raft, Request, RoleState};
use crate::base::collections::SmallMap;
use crate::base::model::ids::{MemberId, Term, Timestamp};

/// Requests that have no response yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LeaderRequests {
    /// Requests that this member has forwarded to the leader, by token.
    forwarded: SmallMap<u64, PendingRequest>,
    /// Changes that this member, as the leader, holds back until the new voters have responded.
    pub(super) waiting_changes: Vec<WaitingChange>,
}

/// The member whose caller waits for a response, and the token that identifies the request there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Requester {
    member: MemberId,
    token: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct PendingRequest {
    leader: MemberId,
    term: Term,
    age: u32,
}

/// Maximum number of requests that wait for the leader's response.
const REQUESTS_MAX: usize = 1024;

impl LeaderRequests {
    pub(super) fn tick(&mut self) {
        for pending in self.forwarded.values_mut() {
            pending.age = pending.age.saturating_add(1);
        }
        self.waiting_changes.iter_mut().for_each(WaitingChange::tick);
    }
}

impl Raft {
    /// Handles a request from a local caller. A leader executes it, and a follower forwards it to the leader.
    pub(super) fn handle_request(
        &mut self,
        now: Timestamp,
        token: u64,
        request: Request,
        outputs: &mut Vec<Output>,
    ) {
        let term = self.hard_state.term;
        match (&self.state, self.leader) {
            (RoleState::Leader(_), _) => {
                self.execute_request(now, Requester { member: self.id, token }, request, outputs);
            }
            (_, Some(leader)) if !self.is_stopped && self.requests.forwarded.len() < REQUESTS_MAX => {
                self.requests.forwarded.insert(token, PendingRequest { leader, term, age: 0 });
                self.message_sender().send(leader, Message::LeaderRequest { token, request }, outputs);
            }
            _ => outputs.push(Output::LeaderResponse { token, result: Err(LeaderError::NoLeader) }),
        }
    }

    /// Handles a request that another member has forwarded.
    pub(super) fn handle_forwarded_request(
        &mut self,
        now: Timestamp,
        from: MemberId,
        token: u64,
        request: Request,
        outputs: &mut Vec<Output>,
    ) {
        let is_member = self.memberships.current().contains(from);
        let is_leader = matches!(self.state, RoleState::Leader(_));
        let requester = Requester { member: from, token };
        if is_leader && is_member {
            self.execute_request(now, requester, request, outputs);
        } else {
            self.respond_to_request(requester, Err(LeaderError::NoLeader), outputs);
        }
    }

    /// Handles the leader's response to a forwarded request.
    pub(super) fn handle_leader_response(
        &mut self,
        from: MemberId,
        token: u64,
        result: Result<LeaderResponse, LeaderError>,
        outputs: &mut Vec<Output>,
    ) {
        if self.requests.forwarded.get(&token).is_some_and(|pending| pending.leader == from) {
            self.requests.forwarded.remove(&token);
            outputs.push(Output::LeaderResponse { token, result });
        }
    }

    /// Fails the forwarded requests whose leader has changed, or has not responded within an election
    /// timeout.
    pub(super) fn expire_requests(&mut self, outputs: &mut Vec<Output>) {
        if self.requests.forwarded.is_empty() {
            return;
        }

        let term = self.hard_state.term;
        let timeout = self.config.election_ticks_max;
        let leader = self.leader;
        self.requests.forwarded.retain(|&token, pending| {
            let is_open = pending.term == term && leader == Some(pending.leader) && pending.age <= timeout;
            if !is_open {
                outputs.push(Output::LeaderResponse { token, result: Err(LeaderError::Unanswered) });
            }
            is_open
        });
    }

    fn execute_request(
        &mut self,
        now: Timestamp,
        requester: Requester,
        request: Request,
        outputs: &mut Vec<Output>,
    ) {
        let result = match request {
            Request::Change { changes, expected } => {
                self.request_change(now, requester, changes, expected, outputs)
            }
            Request::Transfer(to) => {
                Some(self.start_transfer(to, outputs).map(|to| LeaderResponse::Transfer { to }))
            }
        };

        if let Some(result) = result {
            self.respond_to_request(requester, result, outputs);
        }
    }

    /// Gives the result to this member's caller, or sends it to the member that forwarded the request.
    pub(super) fn respond_to_request(
        &self,
        Requester { member, token }: Requester,
        result: Result<LeaderResponse, LeaderError>,
        outputs: &mut Vec<Output>,
    ) {
        if member == self.id {
            outputs.push(Output::LeaderResponse { token, result });
        } else if !self.is_stopped {
            self.message_sender().send(member, Message::LeaderResponse { token, result }, outputs);
        }
    }
}
