//! Requests of a mirror, from their submission to their result.
//!
//! ```text
//!   submit ─► unsent ─────────────► sent ─► answer
//!              │ ▲   ▲               │
//!              ▼ │   └─ `Goodbye`, or the connection breaks and it is a read
//!              held                  └─ the connection breaks and it is a write: the outcome is unknown
//!   writes, until an unknown one cannot be applied any more
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use crate::base::model::codec;
use crate::base::model::ids::Timestamp;
use crate::engine::mirror::protocol::{self, Answer, Ask, Reply, Request, ToMember};
use crate::error::Error;
use crate::state::tree::OperationRef;

/// Maximum number and size of the requests without an answer. A member reads at least as many, so that its socket
/// does not fill up.
const SENT_MAX: usize = 1_000;
const SENT_BYTES_MAX: usize = 4 << 20;

/// Time after its deadline for which a request waits for the member's answer, which has the exact reason.
const ANSWER_GRACE: Duration = Duration::from_millis(250);

/// Time by which a fence outlasts the deadlines of its writes. The log times of members differ by less.
pub(super) const FENCE_MARGIN: Duration = Duration::from_secs(1);

/// Maximum time that a member gets for a write, whatever `request_timeout` is. A fence has to outlast the deadlines of
/// its writes, and members create none for more than ten minutes.
const WRITE_TIME_MAX: Duration = Duration::from_secs(300);

/// Time that a member gets for the read that checks its progress.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Minimum interval between two searches for requests that have timed out.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(10);

/// Maximum size of a request's frame besides its content.
const HEADER_BYTES_MAX: usize = 32;

/// Requests without a result, and results for the callers `T`.
pub(super) struct Requests<T> {
    unsent: VecDeque<Entry<T>>,
    /// Writes that wait for a fence. They are older than all in `unsent`.
    held: VecDeque<Entry<T>>,
    /// Requests of the current connection without an answer, by number, with their deadlines in log time.
    sent: BTreeMap<u64, (Entry<T>, Timestamp)>,
    sent_bytes: usize,
    /// Number of the unanswered read that checks the member's progress. It has no caller, and is not in `sent`.
    check: Option<u64>,
    /// Last deadline of the writes whose outcome the member does not know. They may still be on their way to the leader.
    unknown_until: Option<Timestamp>,
    next_number: u64,
    /// No request times out before this.
    pub(super) next_expiry: Option<Duration>,
    pub(super) done: Vec<(T, Result<Reply, Error>)>,
}

struct Entry<T> {
    ask: Ask,
    bytes: usize,
    deadline: Duration,
    /// `None` once a sent request has timed out. It still needs a fence if the connection breaks.
    caller: Option<T>,
}

/// Conditions under which requests are sent.
pub(super) struct Channel<'a> {
    pub(super) outbox: &'a mut Vec<u8>,
    pub(super) frame_bytes_max: usize,
    pub(super) log_time: Timestamp,
    /// Whether a write with an unknown outcome can still be applied.
    pub(super) holds_writes: bool,
    /// Name of the member if it knows only version 1 of the protocol. It would end the connection after a newer question.
    pub(super) old_member: Option<&'a str>,
}

/// Whether `ask` only renews TTLs.
fn is_renewal(ask: &Ask) -> bool {
    matches!(ask, Ask::Write(command) if command.operations().all(OperationRef::is_renewal))
}

impl<T> Entry<T> {
    fn is_write(&self) -> bool {
        matches!(self.ask, Ask::Write(_) | Ask::Revert(..))
    }

    /// Whether the order matters between this request and a write with an unknown outcome.
    fn needs_fence(&self) -> bool {
        self.is_write() && !is_renewal(&self.ask)
    }

    /// Whether this is a write of a key that the `earlier` request may change.
    fn follows(&self, earlier: &Self) -> bool {
        let Ask::Write(command) = &self.ask else { return false };
        let mut keys = command.operations().map(OperationRef::key);
        keys.any(|key| match &earlier.ask {
            Ask::Write(earlier) => earlier.operations().any(|operation| match operation {
                OperationRef::Put(put) => put.key == *key,
                OperationRef::Delete(delete) => delete.key == *key || key.is_below(&delete.key),
                OperationRef::CreateInOrder(_) => false,
            }),
            Ask::Revert(dir, ..) => dir == key || key.is_below(dir),
            _ => false,
        })
    }
}

impl<T> Requests<T> {
    pub(super) fn new() -> Self {
        Self {
            unsent: VecDeque::new(),
            held: VecDeque::new(),
            sent: BTreeMap::new(),
            sent_bytes: 0,
            check: None,
            unknown_until: None,
            next_number: 0,
            next_expiry: None,
            done: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.unsent.len() + self.held.len() + self.sent.len()
    }

    pub(super) fn awaits_answer(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Size of the oldest write that was sent and is not answered yet.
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

    pub(super) fn push(&mut self, ask: Ask, deadline: Duration, caller: T) {
        let bytes = codec::encoded_len(&ask) + HEADER_BYTES_MAX;
        self.unsent.push_back(Entry { ask, bytes, deadline, caller: Some(caller) });
        self.next_expiry = Some(self.next_expiry.map_or(deadline, |next| next.min(deadline)));
    }

    /// Sends requests in order, as far as the limits allow.
    pub(super) fn send(&mut self, now: Duration, channel: Channel<'_>) {
        self.unknown_until = self.unknown_until.filter(|last| channel.log_time < last.after(FENCE_MARGIN));
        if !channel.holds_writes {
            self.release_held();
        }
        while self.sent.len() < SENT_MAX
            && self.sent_bytes < SENT_BYTES_MAX
            && let Some(entry) = self.unsent.pop_front()
        {
            let (actual, limit) = (entry.bytes, channel.frame_bytes_max);
            if actual > limit {
                let error = Error::TooLarge { what: "write", actual, limit, setting: "transaction_bytes" };
                self.done.extend(entry.caller.map(|caller| (caller, Err(error))));
            } else if let Some(member) = channel.old_member
                && matches!(entry.ask, Ask::Fallback(_) | Ask::SavedState(..))
            {
                let error = Error::NotUpgraded { member: member.to_owned() };
                self.done.extend(entry.caller.map(|caller| (caller, Err(error))));
            } else if entry.deadline <= now {
                self.fail(entry.caller, false, Error::TimedOut);
            } else if channel.holds_writes
                && (entry.needs_fence() || self.held.iter().any(|held| entry.follows(held)))
            {
                self.held.push_back(entry);
            } else {
                let mut time_left = entry.deadline - now;
                if entry.is_write() {
                    time_left = time_left.min(WRITE_TIME_MAX);
                }
                let number = self.next_number;
                let deadline = channel.log_time.after(time_left);
                let frame = ToMember::Request(Request { number, deadline, ask: entry.ask });
                protocol::encode(&frame, channel.outbox).expect("the size was checked");
                let ToMember::Request(Request { ask, .. }) = frame else { unreachable!("it was just made") };
                self.sent.insert(number, (Entry { ask, ..entry }, deadline));
                self.sent_bytes += actual;
                self.next_number += 1;
            }
        }
    }

    /// Asks the member for a linearizable read, unless it still has to answer the previous one.
    pub(super) fn send_check(&mut self, log_time: Timestamp, outbox: &mut Vec<u8>) {
        if self.check.is_none() {
            let number = self.next_number;
            let request = Request { number, deadline: log_time.after(CHECK_TIMEOUT), ask: Ask::Latest };
            protocol::encode(&ToMember::Request(request), outbox).expect("the frame is small");
            self.check = Some(number);
            self.next_number += 1;
        }
    }

    /// Whether `answer` proves that the member works with a majority. A member can answer other requests by itself.
    pub(super) fn shows_progress(&self, answer: &Answer) -> bool {
        let needs_majority = match self.sent.get(&answer.number) {
            Some((entry, _)) => matches!(entry.ask, Ask::Write(_) | Ask::Latest | Ask::Node(_)),
            None => self.check == Some(answer.number),
        };
        needs_majority && answer.result.is_ok()
    }

    /// Takes an answer. Returns whether it fits a request.
    pub(super) fn answered(&mut self, Answer { number, result }: Answer) -> bool {
        if self.check == Some(number) {
            self.check = None;
            return true;
        }
        let fits = |ask: &Ask, reply: &Reply| match (ask, reply) {
            (Ask::Write(command), Reply::Changes(changes)) => command.operations().count() == changes.len(),
            (Ask::Revert(..), Reply::Changes(_))
            | (Ask::Latest | Ask::Applied(..) | Ask::NodeAt(..) | Ask::SavedState(..), Reply::Done)
            | (Ask::Node(_) | Ask::NodeAt(..) | Ask::SavedState(..), Reply::Node(_))
            | (Ask::Fallback(_), Reply::Fallback(_))
            | (Ask::Edits(_), Reply::Edits(_))
            | (Ask::Members(_), Reply::Members(_)) => true,
            _ => false,
        };
        let Some((entry, _)) = self.sent.get(&number) else { return false };
        if result.as_ref().is_ok_and(|reply| !fits(&entry.ask, reply)) {
            return false;
        }
        let result = result.map_err(Error::from);
        if let Some((entry, deadline)) = self.sent.remove(&number) {
            if entry.needs_fence() && matches!(result, Err(Error::Unavailable { may_have_applied: true, .. }))
            {
                self.unknown_until = self.unknown_until.max(Some(deadline));
            }
            self.sent_bytes -= entry.bytes;
            self.done.extend(entry.caller.map(|caller| (caller, result)));
        }
        true
    }

    /// Ends the connection. Its writes fail with `cause`, unless the member has said that it `has_run_none`. Returns
    /// the last deadline of all its writes that need a fence.
    pub(super) fn disconnect(&mut self, has_run_none: bool, cause: impl Fn() -> Error) -> Option<Timestamp> {
        self.check = None;
        self.release_held();
        self.sent_bytes = 0;
        let (mut last, mut again) = (self.unknown_until.take(), VecDeque::new());
        for (entry, deadline) in std::mem::take(&mut self.sent).into_values() {
            if entry.is_write() && !has_run_none {
                last = last.max(entry.needs_fence().then_some(deadline));
                self.fail(entry.caller, true, cause());
            } else if entry.caller.is_some() {
                again.push_back(entry);
            }
        }
        again.append(&mut self.unsent);
        self.unsent = again;
        last
    }

    /// Fails the requests that have timed out by `now` with `cause`.
    pub(super) fn expire(&mut self, now: Duration, cause: impl Fn() -> Error) {
        if self.next_expiry.is_none_or(|next| now < next) {
            return;
        }
        let (mut expired, mut next) = (Vec::new(), None::<Duration>);
        let mut check = |entry: &mut Entry<T>, is_sent: bool| {
            let end = entry.deadline.saturating_add(if is_sent { ANSWER_GRACE } else { Duration::ZERO });
            if end <= now {
                expired.push((entry.caller.take(), is_sent && entry.is_write()));
            } else {
                next = Some(next.map_or(end, |next| next.min(end)));
            }
            entry.caller.is_some()
        };
        self.sent.values_mut().for_each(|(entry, _)| _ = check(entry, true));
        self.held.retain_mut(|entry| check(entry, false));
        self.unsent.retain_mut(|entry| check(entry, false));
        self.next_expiry = next.map(|next| next.max(now + EXPIRY_INTERVAL));
        for (caller, may_have_applied) in expired {
            self.fail(caller, may_have_applied, cause());
        }
    }

    /// Fails all requests with `cause`.
    pub(super) fn end(&mut self, cause: impl Fn() -> Error) {
        self.disconnect(false, &cause);
        for entry in std::mem::take(&mut self.unsent) {
            self.done.extend(entry.caller.map(|caller| (caller, Err(cause()))));
        }
    }

    fn release_held(&mut self) {
        while let Some(entry) = self.held.pop_back() {
            self.unsent.push_front(entry);
        }
    }

    fn fail(&mut self, caller: Option<T>, may_have_applied: bool, cause: Error) {
        let error = Error::Unavailable { may_have_applied, cause: Arc::new(cause) };
        self.done.extend(caller.map(|caller| (caller, Err(error))));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::ids::Index;
    use crate::base::model::key::Key;
    use crate::state::tree::{Command, Delete, Put, PutMode, Value};

    #[test]
    fn a_write_follows_what_may_change_its_key_and_nothing_else() {
        let (key, entry) = (Key::from_canonical, |ask| Entry::<()> {
            ask,
            bytes: 0,
            deadline: Duration::ZERO,
            caller: None,
        });
        let put = |path| {
            let (mode, value) = (PutMode::Set, Value::default());
            Ask::Write(Command::Put(Put {
                key: key(path),
                mode,
                value,
                ttl_ms: None,
                dir: false,
                refresh: false,
            }))
        };
        let delete = |path| {
            Ask::Write(Command::Delete(Delete {
                key: key(path),
                dir: true,
                recursive: true,
                condition: None,
            }))
        };
        let revert = |path| Ask::Revert(key(path), Index::default(), String::new());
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
