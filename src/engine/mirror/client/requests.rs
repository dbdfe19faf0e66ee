//! Tracks the requests of a mirror from their submission to their result.
//!
//! ```text
//!   submit ─► unsent ─► sent ─► done
//!              │ ▲
//!              ▼ │
//!              held
//! ```
//! If the connection breaks, unanswered reads return to `unsent`, and unanswered writes fail with an unknown
//! outcome. New writes then wait in `held` until the lost writes can no longer be applied. After a `Goodbye`,
//! all unanswered requests return to `unsent`, because the member has run none of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::base::model::codec;
use crate::base::model::ids::Timestamp;
use crate::engine::mirror::protocol::{self, CallOutput, MemberResponse, MirrorCall, Request, ToMember};
use crate::error::Error;
use crate::state::tree::{OperationRef, VERSION_WITH_FACTS};

/// Limits on the number and the total size of sent requests that are still unanswered. A member is willing to
/// read at least this much, so the socket does not fill up.
const SENT_REQUESTS_MAX: usize = 1_000;
const SENT_BYTES_MAX: usize = 4 << 20;

/// A sent request waits this long past its deadline, because the member's response explains the failure more
/// precisely than a local timeout could.
const RESPONSE_GRACE: Duration = Duration::from_millis(250);

/// A [fence](protocol::Fence) lasts until the latest deadline of the writes that it blocks, plus this margin
/// for clock skew between the members.
pub(super) const FENCE_MARGIN: Duration = Duration::from_secs(1);

/// The longest timeout that is sent with a write, even if `request_timeout` is longer. If the connection
/// breaks, the mirror fences the unanswered write until its deadline, and members accept a fence for at most
/// ten minutes.
const WRITE_TIME_MAX: Duration = Duration::from_secs(300);

/// The timeout of the linearizable read with which a mirror tests whether its member works.
const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between two scans for requests that have timed out.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(10);

/// An upper bound for the bytes that a request frame needs in addition to its encoded [`MirrorCall`].
const HEADER_BYTES_MAX: usize = 32;

/// The pending requests of a mirror, and the results that have not been delivered yet. `T` identifies a
/// caller.
pub(super) struct RequestTracker<T> {
    unsent: VecDeque<PendingRequest<T>>,
    /// New writes that are not sent yet, because unanswered writes of a broken connection could still be
    /// applied after them and undo them. They are older than all requests in `unsent`.
    held: VecDeque<PendingRequest<T>>,
    /// The unanswered requests of the current connection, keyed by request number. Each is stored with the
    /// deadline that was sent to the member.
    sent: BTreeMap<u64, (PendingRequest<T>, Timestamp)>,
    sent_bytes: usize,
    /// The request number of the health check in flight. A health check has no caller, and is not in `sent`.
    health_check: Option<u64>,
    /// The latest deadline among the writes for which the member has reported "outcome unknown". Until then,
    /// they may still reach the leader and be applied.
    unknown_until: Option<Timestamp>,
    next_number: u64,
    /// When to scan for timed-out requests next. `None` if no request can time out.
    pub(super) next_expiry: Option<Duration>,
    pub(super) done: Vec<(T, Result<CallOutput, Error>)>,
}

struct PendingRequest<T> {
    call: MirrorCall,
    bytes: usize,
    deadline: Duration,
    /// Who receives the result. This is `None` after a sent request has timed out. The request is still
    /// tracked, because if the connection breaks, the mirror must fence its unanswered writes.
    caller: Option<T>,
}

/// The output buffer of the current connection, and the facts that decide which requests may be sent on it.
pub(super) struct SendContext<'a> {
    pub(super) outbox: &'a mut Vec<u8>,
    pub(super) frame_bytes_max: usize,
    pub(super) log_time: Timestamp,
    /// True if new writes must be held back, because a write of a broken connection could still be applied.
    pub(super) holds_writes: bool,
    /// See [`Changes::version`](protocol::Changes::version).
    pub(super) member_version: u16,
}

/// Whether `call` only renews TTLs.
fn is_renewal(call: &MirrorCall) -> bool {
    matches!(call, MirrorCall::Write(command) if command.operations().all(OperationRef::is_renewal))
}

/// Returns true if `output` is a possible result of `call`.
fn is_valid_output(call: &MirrorCall, output: &CallOutput) -> bool {
    match (call, output) {
        (MirrorCall::Write(command), CallOutput::Changes(changes)) => {
            command.operations().count() == changes.len()
        }
        (MirrorCall::Revert(..), CallOutput::Changes(_))
        | (
            MirrorCall::Latest
            | MirrorCall::Applied(..)
            | MirrorCall::NodeAt(..)
            | MirrorCall::SavedState(..),
            CallOutput::Done,
        )
        | (MirrorCall::Node(_) | MirrorCall::NodeAt(..) | MirrorCall::SavedState(..), CallOutput::Node(_))
        | (MirrorCall::Fallback(_), CallOutput::Fallback(_))
        | (MirrorCall::Edits(_), CallOutput::Edits(_))
        | (MirrorCall::Members(_), CallOutput::Members(_)) => true,
        _ => false,
    }
}

impl<T> PendingRequest<T> {
    /// Returns the request in a form that a member of this `version` can decode. It would close the connection otherwise.
    fn for_version(mut self, version: u16) -> Self {
        if version < VERSION_WITH_FACTS
            && let MirrorCall::Write(command) = self.call
        {
            self.call = MirrorCall::Write(command.without_statements(|_| None));
            self.bytes = codec::encoded_len(&self.call) + HEADER_BYTES_MAX;
        }
        self
    }

    fn is_write(&self) -> bool {
        matches!(self.call, MirrorCall::Write(_) | MirrorCall::Revert(..))
    }

    /// Returns true if this request must be fenced when the connection breaks before its response, because it
    /// could otherwise be applied late and undo a newer write. That applies to all writes except TTL
    /// renewals.
    fn needs_fence(&self) -> bool {
        self.is_write() && !is_renewal(&self.call)
    }

    /// Returns true if this request must stay behind `earlier`, because it writes a key that `earlier` may
    /// change.
    fn follows(&self, earlier: &Self) -> bool {
        let MirrorCall::Write(command) = &self.call else { return false };
        let mut keys = command.operations().map(OperationRef::key);
        keys.any(|key| match &earlier.call {
            MirrorCall::Write(earlier) => earlier.operations().any(|operation| match operation {
                OperationRef::Put(put) => {
                    put.key == *key || operation.is_recursive() && key.is_below(&put.key)
                }
                OperationRef::Delete(delete) => delete.key == *key || key.is_below(&delete.key),
                OperationRef::CreateInOrder(_) => false,
            }),
            MirrorCall::Revert(dir, ..) => dir == key || key.is_below(dir),
            _ => false,
        })
    }
}

impl<T> RequestTracker<T> {
    pub(super) fn new() -> Self {
        Self {
            unsent: VecDeque::new(),
            held: VecDeque::new(),
            sent: BTreeMap::new(),
            sent_bytes: 0,
            health_check: None,
            unknown_until: None,
            next_number: 0,
            next_expiry: None,
            done: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.unsent.len() + self.held.len() + self.sent.len()
    }

    pub(super) fn awaits_response(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Size of the oldest write in flight.
    pub(super) fn oldest_sent_write_bytes(&self) -> Option<usize> {
        self.sent.values().find(|(entry, _)| entry.is_write()).map(|(entry, _)| entry.bytes)
    }

    pub(super) fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    /// Whether a caller waits for a write.
    pub(super) fn has_writes(&self) -> bool {
        let mut all = self.sent.values().map(|(entry, _)| entry).chain(&self.held).chain(&self.unsent);
        all.any(|entry| entry.is_write() && entry.caller.is_some())
    }

    pub(super) fn push(&mut self, call: MirrorCall, deadline: Duration, caller: T) {
        let bytes = codec::encoded_len(&call) + HEADER_BYTES_MAX;
        self.unsent.push_back(PendingRequest { call, bytes, deadline, caller: Some(caller) });
        self.next_expiry = Some(self.next_expiry.map_or(deadline, |next| next.min(deadline)));
    }

    /// Sends requests in order, as far as the limits allow.
    pub(super) fn send(&mut self, now: Duration, context: SendContext<'_>) {
        if self.unknown_until.is_some_and(|last| context.log_time >= last.after(FENCE_MARGIN)) {
            self.unknown_until = None;
        }
        if !context.holds_writes {
            self.release_held();
        }

        while self.sent.len() < SENT_REQUESTS_MAX
            && self.sent_bytes < SENT_BYTES_MAX
            && let Some(entry) = self.unsent.pop_front()
        {
            let entry = entry.for_version(context.member_version);
            let actual = entry.bytes;
            let limit = context.frame_bytes_max;
            if actual > limit {
                let error = Error::TooLarge { what: "write", actual, limit, setting: "transaction_bytes" };
                self.complete(entry.caller, Err(error));
            } else if entry.deadline <= now {
                self.fail(entry.caller, false, Error::TimedOut);
            } else if context.holds_writes
                && (entry.needs_fence() || self.held.iter().any(|held| entry.follows(held)))
            {
                self.held.push_back(entry);
            } else {
                self.send_one(entry, now, context.log_time, context.outbox);
            }
        }
    }

    /// Gives a request its number, encodes it into `outbox`, and records it as sent.
    fn send_one(
        &mut self,
        entry: PendingRequest<T>,
        now: Duration,
        log_time: Timestamp,
        outbox: &mut Vec<u8>,
    ) {
        // Convert the deadline from the mirror's clock to the cluster's.
        let mut time_left = entry.deadline - now;
        if entry.is_write() {
            time_left = time_left.min(WRITE_TIME_MAX);
        }
        let deadline = log_time.after(time_left);

        // Move the operation into the frame and out again, to avoid cloning it.
        let number = self.next_number;
        let frame = ToMember::Request(Request { number, deadline, call: entry.call });
        protocol::encode(&frame, outbox).expect("the size was checked");
        let ToMember::Request(Request { call, .. }) = frame else { unreachable!("it was just made") };

        self.sent_bytes += entry.bytes;
        self.sent.insert(number, (PendingRequest { call, ..entry }, deadline));
        self.next_number += 1;
    }

    /// Sends a health check, which is a linearizable read, unless the previous check is still in flight.
    pub(super) fn send_health_check(&mut self, log_time: Timestamp, outbox: &mut Vec<u8>) {
        if self.health_check.is_none() {
            let number = self.next_number;
            let request =
                Request { number, deadline: log_time.after(HEALTH_CHECK_TIMEOUT), call: MirrorCall::Latest };
            protocol::encode(&ToMember::Request(request), outbox).expect("the frame is small");
            self.health_check = Some(number);
            self.next_number += 1;
        }
    }

    /// Returns true if `response` proves that the member can reach a quorum. Only successful writes and
    /// linearizable reads do, because a member can serve other requests on its own.
    pub(super) fn shows_progress(&self, response: &MemberResponse) -> bool {
        let needs_quorum = match self.sent.get(&response.number) {
            Some((entry, _)) => {
                matches!(entry.call, MirrorCall::Write(_) | MirrorCall::Latest | MirrorCall::Node(_))
            }
            None => self.health_check == Some(response.number),
        };
        needs_quorum && response.result.is_ok()
    }

    /// Completes the request that a response refers to. Returns false if there is no such request, or if the
    /// output is of the wrong kind.
    pub(super) fn handle_response(&mut self, MemberResponse { number, result }: MemberResponse) -> bool {
        if self.health_check == Some(number) {
            self.health_check = None;
            return true;
        }

        let Some((entry, _)) = self.sent.get(&number) else { return false };
        if result.as_ref().is_ok_and(|output| !is_valid_output(&entry.call, output)) {
            return false;
        }

        let result = result.map_err(Error::from);
        if let Some((entry, deadline)) = self.sent.remove(&number) {
            if entry.needs_fence() && matches!(result, Err(Error::Unavailable { may_have_applied: true, .. }))
            {
                self.unknown_until = self.unknown_until.max(Some(deadline));
            }
            self.sent_bytes -= entry.bytes;
            self.complete(entry.caller, result);
        }
        true
    }

    /// Handles a closed connection. Unanswered reads are queued again. Unanswered writes fail with `cause`,
    /// unless `can_resend_writes` says that the member has not run them.
    ///
    /// If some writes could still be applied, returns the latest of their deadlines. The caller must fence
    /// those writes until then, so that they cannot undo newer writes.
    pub(super) fn disconnect(
        &mut self,
        can_resend_writes: bool,
        cause: impl Fn() -> Error,
    ) -> Option<Timestamp> {
        self.health_check = None;
        self.release_held();
        self.sent_bytes = 0;

        let mut last_deadline = self.unknown_until.take();
        let mut to_resend = VecDeque::new();
        for (entry, deadline) in std::mem::take(&mut self.sent).into_values() {
            if entry.is_write() && !can_resend_writes {
                if entry.needs_fence() {
                    last_deadline = last_deadline.max(Some(deadline));
                }
                self.fail(entry.caller, true, cause());
            } else if entry.caller.is_some() {
                to_resend.push_back(entry);
            }
        }

        // The requests to resend are older than the unsent ones, so they go first.
        to_resend.append(&mut self.unsent);
        self.unsent = to_resend;
        last_deadline
    }

    /// Fails the requests that have timed out by `now` with `cause`.
    pub(super) fn expire(&mut self, now: Duration, cause: impl Fn() -> Error) {
        if self.next_expiry.is_none_or(|next| now < next) {
            return;
        }

        let mut expired = Vec::new();
        let mut next: Option<Duration> = None;
        // Takes the caller out of a request that has timed out. Returns true if the caller is still waiting.
        let mut check = |entry: &mut PendingRequest<T>, is_sent: bool| {
            let end = entry.deadline.saturating_add(if is_sent { RESPONSE_GRACE } else { Duration::ZERO });
            if end <= now {
                expired.push((entry.caller.take(), is_sent && entry.is_write()));
            } else {
                next = Some(next.map_or(end, |next| next.min(end)));
            }
            entry.caller.is_some()
        };

        // Sent requests stay in the map after they time out, because their responses may still arrive.
        for (entry, _) in self.sent.values_mut() {
            check(entry, true);
        }
        self.held.retain_mut(|entry| check(entry, false));
        self.unsent.retain_mut(|entry| check(entry, false));
        self.next_expiry = next.map(|next| next.max(now + EXPIRY_INTERVAL));

        for (caller, may_have_applied) in expired {
            self.fail(caller, may_have_applied, cause());
        }
    }

    /// Fails all requests with `cause`.
    pub(super) fn fail_all(&mut self, cause: impl Fn() -> Error) {
        self.disconnect(false, &cause);
        for entry in std::mem::take(&mut self.unsent) {
            self.complete(entry.caller, Err(cause()));
        }
    }

    fn release_held(&mut self) {
        while let Some(entry) = self.held.pop_back() {
            self.unsent.push_front(entry);
        }
    }

    fn fail(&mut self, caller: Option<T>, may_have_applied: bool, cause: Error) {
        let error = Error::Unavailable { may_have_applied, cause: Arc::new(cause) };
        self.complete(caller, Err(error));
    }

    /// Stores `result` for delivery. Does nothing if `caller` is `None` because the request has timed out.
    fn complete(&mut self, caller: Option<T>, result: Result<CallOutput, Error>) {
        if let Some(caller) = caller {
            self.done.push((caller, result));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::ids::Index;
    use crate::base::model::key::Key;
    use crate::state::tree::{Command, Delete, Facts, PutCommand, PutMode, Value};

    #[test]
    fn a_write_follows_what_may_change_its_key_and_nothing_else() {
        let key = Key::from_canonical;
        let entry = |call| PendingRequest::<()> { call, bytes: 0, deadline: Duration::ZERO, caller: None };
        let put = |path| {
            MirrorCall::Write(Command::Put(PutCommand {
                key: key(path),
                mode: PutMode::Set,
                value: Value::default(),
                ttl_ms: None,
                dir: false,
                refresh: false,
                omits_value: false,
                facts: Facts::DATA,
            }))
        };
        let delete = |path| {
            MirrorCall::Write(Command::Delete(Delete {
                key: key(path),
                dir: true,
                recursive: true,
                condition: None,
            }))
        };
        let revert = |path| MirrorCall::Revert(key(path), Index::default(), String::new());
        let follows = |earlier| entry(put("/a/b")).follows(&entry(earlier));
        assert_eq!(
            [put("/a/b"), delete("/a/b"), delete("/a"), revert("/a/b"), revert("/")].map(follows),
            [true; 5]
        );
        assert_eq!(
            [put("/a"), put("/a/c"), delete("/a/b/c"), delete("/a/bc"), revert("/b")].map(follows),
            [false; 5]
        );
    }
}
