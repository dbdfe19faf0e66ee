//! [`BarrierQueue`]: decides which writes wait for a read-modify-write, and for how long.
//!
//! It uses no thread, clock or store, so a model can choose the order of its inputs. These are the rules:
//!
//! 1. A *rival*, which is a write that changes the directory, waits in the queue.
//! 2. Writes keep their order, so all later writes queue behind a submitted write. Only those pass whose order cannot
//!    matter: [independent](WriteSource::Independent) writes, and TTL renewals of unrelated keys.
//! 3. Once a write that is no rival has waited for the timeout, the barrier *yields*: all writes start, and the
//!    read-modify-write has to try again. But the rivals' results are *withheld* until it has ended. A rival that
//!    waits for each result therefore makes the barrier yield at most once.
//! 4. After each yield, the next attempt begins a *round* with a longer timeout. After three rounds, the
//!    read-modify-write gives up.
//!
//! A write whose deadline passes in the queue never starts. Once a write has started, only the engine decides its
//! result, however long that result is withheld.

use std::mem;
use std::time::{Duration, Instant};

use super::key_set::KeySet;
use crate::base::model::key::Key;
use crate::engine::shared::Deadline;
use crate::engine::write_scope::may_change_content;
use crate::state::tree::{Command, Expect, OperationRef};

/// A lease is not renewed while its own put waits. Even the shortest lease outlasts this delay.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);

/// A second round is disturbed only by new rivals, or by those that do not wait for their results.
const SECOND_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of the last round, in multiples of the quickest attempt. A slow edit then has time to lose against the
/// writes in flight, and to run again. An edit that waits for a delayed write was quick in the first round.
const LAST_TIMEOUT_ATTEMPTS: u32 = 3;

/// Who has sent a write, as far as its order is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteSource {
    /// A caller that may send further writes before this write has a result.
    Pipelining,
    /// A caller that waits for the result, so that no other write has to follow this write.
    Waiting,
    /// The lease service. It is never a rival, because a lease is not renewed until its write has a result.
    Leases,
    /// A writer that has no order relative to the application's writes, such as an HTTP client.
    Independent,
    /// The read-modify-write's own code, which would wait for itself.
    Edit,
}

/// What happens to a write that reaches the barrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BarrierDecision {
    Pass,
    /// The write has to be [pushed](BarrierQueue::push).
    Queue,
    /// The edit has tried to change its own directory.
    Refuse,
}

/// A write, and the `Caller` that gets its result.
pub(super) struct DelayedWrite<Caller> {
    pub(super) command: Command,
    pub(super) source: WriteSource,
    pub(super) deadline: Deadline,
    pub(super) caller: Caller,
}

/// A write whose caller may now get the result. `Started` is the engine's handle of that result.
pub(super) enum ReleasedWrite<Caller, Started> {
    Started(Caller, Started),
    /// The write was not applied.
    TimedOut(Caller),
}

#[derive(Clone, Copy)]
enum BarrierPhase {
    /// `yield_at` is set once a write waits that is no rival.
    Holding {
        timeout: Duration,
        yield_at: Option<Instant>,
    },
    Yielding,
}

/// The writes that wait for one read-modify-write.
pub(super) struct BarrierQueue<Caller, Started> {
    dir: Key,
    phase: BarrierPhase,
    round: u32,
    attempt_began: Instant,
    quickest_attempt: Duration,
    delayed: Vec<DelayedWrite<Caller>>,
    /// `None` if later writes need not follow any of `delayed`.
    to_follow: Option<KeysInUse>,
    withheld: Vec<ReleasedWrite<Caller, Started>>,
}

impl<Caller, Started> BarrierQueue<Caller, Started> {
    /// Creates the queue for a read-modify-write of `dir`, whose first attempt begins `now`.
    pub(super) fn new(dir: Key, now: Instant) -> Self {
        Self {
            dir,
            phase: BarrierPhase::Holding { timeout: FIRST_TIMEOUT, yield_at: None },
            round: 1,
            attempt_began: now,
            quickest_attempt: Duration::MAX,
            delayed: Vec::new(),
            to_follow: None,
            withheld: Vec::new(),
        }
    }

    /// Begins another attempt after a conflict. Returns false if the read-modify-write has to give up instead.
    pub(super) fn try_again(&mut self, now: Instant) -> bool {
        self.quickest_attempt = self.quickest_attempt.min(now - self.attempt_began);
        self.attempt_began = now;
        if let BarrierPhase::Holding { .. } = self.phase {
            return true;
        }

        self.round += 1;
        let timeout = match self.round {
            2 => SECOND_TIMEOUT,
            3 => SECOND_TIMEOUT.max(LAST_TIMEOUT_ATTEMPTS * self.quickest_attempt),
            _ => return false,
        };
        self.phase = BarrierPhase::Holding { timeout, yield_at: None };
        true
    }

    pub(super) fn decide(&self, command: &Command, source: WriteSource) -> BarrierDecision {
        match (source, may_change_content(command, &self.dir)) {
            (WriteSource::Edit, true) => BarrierDecision::Refuse,
            (_, true) => BarrierDecision::Queue,
            (WriteSource::Edit | WriteSource::Independent, false) => BarrierDecision::Pass,
            (_, false) if self.must_follow(command, source) => BarrierDecision::Queue,
            (_, false) => BarrierDecision::Pass,
        }
    }

    fn must_follow(&self, command: &Command, source: WriteSource) -> bool {
        let Some(keys) = &self.to_follow else { return false };
        if command.operations().next().is_none() || !command.operations().all(OperationRef::is_renewal) {
            return true;
        }
        // Leases are renewed at any time, so no caller can rely on the order of those renewals.
        source != WriteSource::Leases && keys.are_related_to(command)
    }

    fn is_rival(&self, write: &DelayedWrite<Caller>) -> bool {
        write.source != WriteSource::Leases && may_change_content(&write.command, &self.dir)
    }

    /// Adds a write to the queue. Call [`BarrierQueue::advance`] next, because the barrier may be yielding.
    pub(super) fn push(&mut self, write: DelayedWrite<Caller>, now: Instant) {
        if !self.is_rival(&write)
            && let BarrierPhase::Holding { timeout, yield_at } = &mut self.phase
        {
            yield_at.get_or_insert(now + *timeout);
        }
        if let WriteSource::Pipelining | WriteSource::Leases = write.source {
            self.to_follow.get_or_insert_default().add(&write.command);
        }
        self.delayed.push(write);
    }

    /// Returns when [`BarrierQueue::yield_if_due`] has to be called.
    pub(super) fn yield_at(&self) -> Option<Instant> {
        match self.phase {
            BarrierPhase::Holding { yield_at, .. } => yield_at,
            BarrierPhase::Yielding => None,
        }
    }

    /// Yields if the timeout has passed. Call [`BarrierQueue::advance`] next.
    pub(super) fn yield_if_due(&mut self, now: Instant) {
        if self.yield_at().is_some_and(|yield_at| yield_at <= now) {
            self.phase = BarrierPhase::Yielding;
        }
    }

    /// While the barrier yields, passes the delayed writes to `start`, in order.
    pub(super) fn advance(
        &mut self,
        now: Instant,
        mut start: impl FnMut(Command, Deadline) -> Started,
    ) -> Vec<ReleasedWrite<Caller, Started>> {
        let mut released = Vec::new();
        if let BarrierPhase::Holding { .. } = self.phase {
            return released;
        }

        self.to_follow = None;
        for write in mem::take(&mut self.delayed) {
            let results = if self.is_rival(&write) { &mut self.withheld } else { &mut released };
            results.push(write.release(now, &mut start));
        }
        released
    }

    /// Ends the read-modify-write: passes the delayed writes to `start`, in order, and releases all results.
    pub(super) fn finish(
        mut self,
        now: Instant,
        mut start: impl FnMut(Command, Deadline) -> Started,
    ) -> Vec<ReleasedWrite<Caller, Started>> {
        self.withheld.extend(self.delayed.into_iter().map(|write| write.release(now, &mut start)));
        self.withheld
    }
}

impl<Caller> DelayedWrite<Caller> {
    fn release<Started>(
        self,
        now: Instant,
        start: impl FnOnce(Command, Deadline) -> Started,
    ) -> ReleasedWrite<Caller, Started> {
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            return ReleasedWrite::TimedOut(self.caller);
        }
        ReleasedWrite::Started(self.caller, start(self.command, self.deadline))
    }
}

/// The keys of the delayed writes.
#[derive(Default)]
struct KeysInUse {
    changed: KeySet,
    /// The keys whose index is compared. A renewal can fail no other kind of condition.
    compared: KeySet,
}

impl KeysInUse {
    fn add(&mut self, command: &Command) {
        for operation in command.operations() {
            if operation.is_recursive() {
                self.changed.insert_subtree(operation.key());
            } else {
                self.changed.insert(operation.key());
            }
        }
        for check in command.checks() {
            match check.expect {
                Expect::Index(_) => self.compared.insert(&check.key),
                Expect::Unchanged { .. } => self.compared.insert_subtree(&check.key),
                Expect::Present | Expect::Absent | Expect::Value(_) => {}
            }
        }
    }

    /// Whether the order of `renewal` and the delayed writes can change a result.
    fn are_related_to(&self, renewal: &Command) -> bool {
        let mut renewed = renewal.operations().map(OperationRef::key);
        renewed.any(|key| self.changed.overlaps(key) || self.compared.overlaps(key))
            || renewal.checks().iter().any(|check| self.changed.overlaps(&check.key))
    }
}
