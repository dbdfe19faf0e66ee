//! [`Progress`]: the rule by which a mirror judges its member.
//!
//! Heartbeats prove little. A member still sends them when its disk has stalled, when nothing that it sends reaches its
//! leader, and when it receives no requests. So a mirror judges by progress: a successful write or linearizable read.
//! While the mirror waits for progress, it takes one step every [`STEP`]:
//!
//! ```text
//!   Idle ──► Waiting ──► Checking ─────────────► Doubted ────────────► Overdue
//!            0 s         0.5 s: ask the member   1 s: ask the other    1.5 s: leave if another member has
//!                        for a linearizable read members for the same  answered, or if this one is silent
//! ```
//! Progress ends this at any stage. All members get the same question, so a mirror stays where it is during an election,
//! or when writes are slow in the whole cluster. Moving would not help then, and would fail the writes in flight.

use std::time::Duration;

use crate::engine::mirror::protocol::{HEARTBEAT_BUSY, PROGRESS_TIMEOUT};

/// Interval between two stages.
const STEP: Duration = HEARTBEAT_BUSY;

const _: () = assert!(3 * STEP.as_millis() == PROGRESS_TIMEOUT.as_millis());

/// Time after which a mirror without requests wants to see progress. It is long because each check costs a read.
const IDLE_MAX: Duration = Duration::from_millis(13_500);

/// Speed of the slowest link over which a large write still gets through, in bytes per second.
const UPLOAD_RATE_MIN: f64 = 64_000.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Idle,
    Waiting,
    Checking,
    Doubted,
    Overdue,
}

/// Activity of the thread that reads the connection, with the time at which it began.
#[derive(Clone, Copy, Debug)]
enum Reader {
    Listening(Duration),
    Applying(Duration),
}

/// The progress of the member at the other end of one connection.
#[derive(Debug)]
pub(super) struct Progress {
    stage: Stage,
    next_step_at: Duration,
    /// Time at which the mirror began to wait for progress.
    waiting_since: Duration,
    reader: Reader,
}

impl Progress {
    /// Starts to judge a new connection, whose member is overdue unless it sends content within `timeout`.
    pub(super) fn new(now: Duration, timeout: Duration) -> Self {
        let reader = Reader::Applying(now);
        let mut progress = Self { stage: Stage::Waiting, next_step_at: now, waiting_since: now, reader };
        progress.expect_within(now, timeout);
        progress
    }

    /// Records progress, which ends all doubt.
    pub(super) fn confirm(&mut self, now: Duration) {
        self.enter(Stage::Idle, now, IDLE_MAX);
    }

    /// Starts to wait for progress, unless the mirror is waiting already.
    pub(super) fn expect(&mut self, now: Duration) {
        if self.stage == Stage::Idle {
            self.waiting_since = now;
            self.enter(Stage::Waiting, now, STEP);
        }
    }

    /// Starts the wait anew, so that the member is overdue after `timeout`.
    pub(super) fn expect_within(&mut self, now: Duration, timeout: Duration) {
        self.enter(Stage::Waiting, now, timeout.saturating_sub(2 * STEP));
    }

    /// Lets a heartbeat restart the wait if a write of `bytes` may still be on its way to the member.
    pub(super) fn allow_for_upload(&mut self, now: Duration, bytes: usize) {
        let upload = Duration::from_secs_f64(bytes as f64 / UPLOAD_RATE_MIN);
        if now < self.waiting_since + upload {
            self.expect_within(now, PROGRESS_TIMEOUT);
        }
    }

    /// Records that bytes have arrived. If they continue a transfer, the time since the previous bytes does not count
    /// against the member, because its answer may be queued behind that transfer.
    pub(super) fn mark_received(&mut self, now: Duration, continues_transfer: bool) {
        if continues_transfer && let Reader::Listening(since) = self.reader {
            self.next_step_at += now.saturating_sub(since);
        }
        self.reader = Reader::Applying(now);
    }

    /// Records that the mirror has applied all that it received. The time that this took is not the member's fault.
    pub(super) fn mark_listening(&mut self, now: Duration) {
        if let Reader::Applying(since) = self.reader {
            self.next_step_at += now.saturating_sub(since);
        }
        self.reader = Reader::Listening(now);
    }

    /// Takes the next step if it is due. Returns whether the member should be asked for a linearizable read now.
    ///
    /// No stage is skipped. Otherwise a mirror whose own process was paused would leave a healthy member.
    pub(super) fn advance(&mut self, now: Duration) -> bool {
        if now < self.next_step_at || !self.is_listening() {
            return false;
        }
        let next = match self.stage {
            Stage::Idle => {
                self.expect(now);
                return false;
            }
            Stage::Waiting => Stage::Checking,
            Stage::Checking => Stage::Doubted,
            Stage::Doubted | Stage::Overdue => Stage::Overdue,
        };
        self.enter(next, now, STEP);
        true
    }

    pub(super) fn next_step_at(&self) -> Duration {
        self.next_step_at
    }

    /// Whether the member has made all progress that the mirror was waiting for.
    pub(super) fn is_idle(&self) -> bool {
        self.stage == Stage::Idle
    }

    /// Whether the mirror should ask the other members.
    pub(super) fn is_doubted(&self) -> bool {
        self.stage >= Stage::Doubted
    }

    /// Whether the mirror should leave for a member that works.
    pub(super) fn is_overdue(&self) -> bool {
        self.stage == Stage::Overdue
    }

    /// Whether the mirror has applied all frames. It leaves only then, because the others may contain answers.
    pub(super) fn is_listening(&self) -> bool {
        matches!(self.reader, Reader::Listening(_))
    }

    /// Whether not even a heartbeat has arrived for as long as the mirror waits for progress.
    pub(super) fn is_silent(&self, now: Duration) -> bool {
        matches!(self.reader, Reader::Listening(since) if since + PROGRESS_TIMEOUT <= now)
    }

    fn enter(&mut self, stage: Stage, now: Duration, duration: Duration) {
        self.stage = stage;
        self.next_step_at = now + duration;
        if let Reader::Applying(since) = &mut self.reader {
            *since = now;
        }
    }
}
