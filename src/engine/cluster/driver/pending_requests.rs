//! Requests without a result yet. This file reads no clock: times are arguments.
//!
//! ```text
//!   added, with a token ─► queued for the next batch ─► in progress: the replica has it ─► result
//!                               ▲                           │ no leader
//!                               └── parked until there is one ◄┘
//! ```
//! Writes begin in the order of their tokens, and a parked write keeps its token. Later writes park behind it, so
//! that writes keep their order through an election. A write in progress stays so until it is applied on this member,
//! even if the leader changes.
//!
//! At its deadline, a request that is queued or parked fails, and was not applied. Of a write in progress it is
//! unknown.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::base::model::entry::MemberAddresses;
use crate::consensus::net::JoinRequest;
use crate::consensus::raft::{LeaderError, LeaderResponse, Request};
use crate::engine::clock::TIMEOUT_MAX;
use crate::engine::result::pending::{Answer, WriteResult};
use crate::engine::result::responder::{Responder, ResultIfDropped};
use crate::error::Error;
use crate::state::replica::{Input, Proposal};

/// Reason why a request to the leader failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    Denied(LeaderError),
    /// The leader may have done what was requested.
    Unknown,
    /// This member has stopped, for this reason.
    Stopped(String),
    Closed,
}

impl ResultIfDropped for Result<LeaderResponse, RequestError> {
    fn result_if_dropped() -> Self {
        Err(RequestError::Closed)
    }
}

impl ResultIfDropped for Result<(), String> {
    fn result_if_dropped() -> Self {
        Err("the store is closed".to_owned())
    }
}

impl<T: Send + 'static> ResultIfDropped for Option<T> {
    fn result_if_dropped() -> Self {
        None
    }
}

/// A request without a result yet.
pub(crate) enum PendingRequest {
    Write {
        command: Arc<[u8]>,
        responder: Responder<Answer>,
    },
    /// A linearizable read.
    Read {
        responder: Responder<Answer>,
    },
    /// A request that only the leader can do, such as a membership change.
    AskLeader {
        request: Request,
        responder: Responder<Result<LeaderResponse, RequestError>>,
    },
    /// A server that wants to join. A linearizable read comes first, because this member may not know yet
    /// that authentication is enabled.
    CheckJoin {
        addresses: MemberAddresses,
        joiner: JoinRequest,
    },
    /// A membership change for a server that wants to join.
    Join {
        change: Request,
        joiner: JoinRequest,
    },
}

impl PendingRequest {
    /// Ends the request with an error, because its deadline has passed or the member is closing.
    pub(crate) fn fail(self, may_have_applied: bool, cause: Error) {
        let unavailable =
            |may_have_applied, cause| Err(Error::Unavailable { may_have_applied, cause: Arc::new(cause) });
        match self {
            Self::Write { responder, .. } => responder.send(unavailable(may_have_applied, cause)),
            Self::Read { responder } => responder.send(unavailable(false, cause)),
            Self::AskLeader { responder, .. } => responder.send(Err(match cause {
                Error::Closed => RequestError::Closed,
                Error::Stopped { why } => RequestError::Stopped(why),
                _ if may_have_applied => RequestError::Unknown,
                _ => RequestError::Denied(LeaderError::NoLeader),
            })),
            // This closes the connection. The joiner may ask another member.
            Self::CheckJoin { joiner, .. } | Self::Join { joiner, .. } => drop(joiner),
        }
    }

    fn kind(&self) -> Kind {
        match self {
            Self::Write { .. } => Kind::Write,
            Self::Read { .. } | Self::CheckJoin { .. } => Kind::Read,
            Self::AskLeader { .. } | Self::Join { .. } => Kind::ToLeader,
        }
    }
}

/// Kind of a request. Each has its own queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Write,
    Read,
    ToLeader,
}

/// Place of a request at its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Queued,
    Parked,
    InProgress,
}

/// All requests of a member without a result yet, with their deadlines.
pub(crate) struct PendingRequests {
    timeout: Duration,
    next_token: u64,
    by_token: HashMap<u64, Slot, foldhash::fast::RandomState>,
    /// Requests that are not in progress, by [`Kind`].
    queues: [Queue; 3],
    /// Number of reads in progress.
    reads: usize,
    /// No request has an earlier deadline. In a healthy cluster it passes once per timeout, so the search for late
    /// requests costs next to nothing.
    earliest: Option<Instant>,
}

struct Slot {
    request: PendingRequest,
    deadline: Instant,
    is_in_progress: bool,
}

#[derive(Default)]
struct Queue {
    tokens: Vec<u64>,
    /// Whether the requests wait for a leader. False if there are none.
    is_parked: bool,
}

impl PendingRequests {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            timeout: timeout.min(TIMEOUT_MAX),
            next_token: 1,
            by_token: HashMap::default(),
            queues: Default::default(),
            reads: 0,
            earliest: None,
        }
    }

    /// Deadline of a request that arrives at `now`.
    pub(crate) fn deadline(&self, now: Instant) -> Instant {
        now + self.timeout
    }

    /// Time since the arrival of the request with this deadline.
    pub(crate) fn waited(&self, deadline: Instant, now: Instant) -> Duration {
        self.timeout.saturating_sub(deadline.saturating_duration_since(now))
    }

    pub(crate) fn len(&self) -> usize {
        self.by_token.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_token.is_empty()
    }

    /// Number of reads in progress.
    pub(crate) fn reads(&self) -> usize {
        self.reads
    }

    /// Number of the requests that [`PendingRequests::begin`] would begin.
    pub(crate) fn ready(&self, kind: Kind) -> usize {
        let queue = &self.queues[kind as usize];
        if queue.is_parked { 0 } else { queue.tokens.len() }
    }

    /// Queues a new request.
    pub(crate) fn add(&mut self, request: PendingRequest, deadline: Instant) {
        self.queue(self.next_token, request, deadline);
        self.next_token += 1;
    }

    /// Parks a request that was in progress with `token`, and all queued ones of its kind.
    pub(crate) fn park(&mut self, token: u64, request: PendingRequest, deadline: Instant) {
        self.queues[request.kind() as usize].is_parked = true;
        self.queue(token, request, deadline);
    }

    fn queue(&mut self, token: u64, request: PendingRequest, deadline: Instant) {
        self.queues[request.kind() as usize].tokens.push(token);
        self.by_token.insert(token, Slot { request, deadline, is_in_progress: false });
        self.earliest = Some(self.earliest.map_or(deadline, |earliest| earliest.min(deadline)));
    }

    /// Makes the parked requests ready again.
    pub(crate) fn resume(&mut self) {
        self.queues.iter_mut().for_each(|queue| queue.is_parked = false);
    }

    /// Begins the requests of this kind, unless they are parked. Returns the replica's inputs for them.
    ///
    /// Call [`PendingRequests::expire`] with the same time first, so that no late request begins.
    pub(crate) fn begin(&mut self, kind: Kind, now: Instant) -> Vec<Input> {
        let Queue { tokens, is_parked: false } = &mut self.queues[kind as usize] else { return Vec::new() };
        tokens.sort_unstable();
        let (mut inputs, mut proposals) = (Vec::new(), Vec::new());
        for token in tokens.drain(..) {
            let slot = self.by_token.get_mut(&token).expect("a request leaves its queue when it fails");
            slot.is_in_progress = true;
            match &slot.request {
                PendingRequest::Write { command, .. } => {
                    let timeout = slot.deadline.saturating_duration_since(now);
                    proposals.push(Proposal { token, command: Arc::clone(command), timeout });
                }
                PendingRequest::Read { .. } | PendingRequest::CheckJoin { .. } => {
                    self.reads += 1;
                    inputs.push(Input::Read { token });
                }
                PendingRequest::AskLeader { request, .. } | PendingRequest::Join { change: request, .. } => {
                    inputs.push(Input::Ask { token, request: request.clone() });
                }
            }
        }
        inputs.extend((!proposals.is_empty()).then_some(Input::ProposeAll(proposals)));
        inputs
    }

    /// Removes the request in progress with this token. Returns `None` if its deadline has passed.
    pub(crate) fn take(&mut self, token: u64) -> Option<(PendingRequest, Instant)> {
        let Slot { request, deadline, is_in_progress } = self.by_token.remove(&token)?;
        debug_assert!(is_in_progress, "the replica answers each input once");
        self.reads -= usize::from(request.kind() == Kind::Read);
        Some((request, deadline))
    }

    /// Fails the requests whose deadlines have passed, with the error that `cause` returns.
    pub(crate) fn expire(&mut self, now: Instant, cause: impl Fn(Stage) -> Error) {
        if self.earliest.is_some_and(|earliest| earliest <= now) {
            self.fail_where(|deadline| deadline <= now, cause);
        }
    }

    /// Fails all requests.
    pub(crate) fn close(&mut self) {
        self.fail_where(|_| true, |_| Error::Closed);
    }

    fn fail_where(&mut self, fails: impl Fn(Instant) -> bool, cause: impl Fn(Stage) -> Error) {
        let mut failed: Vec<_> = self.by_token.extract_if(|_, slot| fails(slot.deadline)).collect();
        // Callbacks run in this order.
        failed.sort_unstable_by_key(|(token, _)| *token);
        for (_, Slot { request, is_in_progress, .. }) in failed {
            let stage = match (is_in_progress, self.queues[request.kind() as usize].is_parked) {
                (true, _) => Stage::InProgress,
                (false, true) => Stage::Parked,
                (false, false) => Stage::Queued,
            };
            self.reads -= usize::from(is_in_progress && request.kind() == Kind::Read);
            request.fail(is_in_progress, cause(stage));
        }
        for queue in &mut self.queues {
            queue.tokens.retain(|token| self.by_token.contains_key(token));
            queue.is_parked &= !queue.tokens.is_empty();
        }
        self.earliest = self.by_token.values().map(|slot| slot.deadline).min();
    }
}

/// Result of a linearizable read: the tree may be read now.
pub(crate) fn read_confirmed() -> Answer {
    Ok(WriteResult::Many(Vec::new()))
}
