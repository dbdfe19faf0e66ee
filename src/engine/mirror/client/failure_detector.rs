//! [`FailureDetector`]: how a mirror detects that its member has stopped working.
//!
//! Heartbeats do not prove that a member is healthy. A member still sends them when its disk has stalled,
//! when nothing that it sends reaches its leader, and when it receives no requests. So a mirror judges by
//! progress: a successful write or linearizable read. While the mirror waits for progress, it takes one step
//! every [`ESCALATION_STEP`]:
//!
//! ```text
//!   Idle ──► Waiting ──► Checking ─────────────► Suspected ──────────► Overdue
//!            0 s         0.5 s: health check,    1 s: probe the other  1.5 s: leave if another member has
//!                        a linearizable read     members likewise      responded, or if this one is silent
//! ```
//! As soon as the member makes progress, the mirror returns to `Idle`. Because all members are tested with
//! the same read, a mirror stays with its member during an election, or when writes are slow in the whole
//! cluster. A failover would not help in those cases, and would fail the writes in flight.

use std::time::Duration;

use crate::engine::mirror::protocol::{HEARTBEAT_BUSY, PROGRESS_TIMEOUT};

/// While its member completes no request, a mirror takes one further step after each such interval: it sends
/// a health check, then probes other members, and finally fails over to one of them.
const ESCALATION_STEP: Duration = HEARTBEAT_BUSY;

const _: () = assert!(3 * ESCALATION_STEP.as_millis() == PROGRESS_TIMEOUT.as_millis());

/// A mirror that has no requests pending checks that its member still works after this long without new
/// changes or responses. The interval is long, because each check costs the cluster a linearizable read.
const IDLE_TIME_MAX: Duration = Duration::from_millis(13_500);

/// The slowest upload speed that a mirror allows for, in bytes per second. A large write gets enough extra
/// time to reach the member at this speed.
const UPLOAD_RATE_MIN: f64 = 64_000.0;

/// How far a mirror has escalated while its member completes no request. It first waits, then sends a health
/// check (`Checking`), then probes other members (`Suspected`), and is finally ready to leave (`Overdue`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SuspicionStage {
    Idle,
    Waiting,
    Checking,
    Suspected,
    Overdue,
}

/// Whether the reader thread is waiting for bytes or applying frames, and since when.
#[derive(Clone, Copy, Debug)]
enum ReaderActivity {
    Listening(Duration),
    Applying(Duration),
}

/// Tracks whether the connected member still completes requests, and decides when the mirror should leave it.
#[derive(Debug)]
pub(super) struct FailureDetector {
    stage: SuspicionStage,
    next_step_at: Duration,
    /// When the mirror began to wait for its member to complete a request.
    waiting_since: Duration,
    reader: ReaderActivity,
}

impl FailureDetector {
    /// Starts to track a new connection. If the member sends no data within `timeout`, the mirror may fail
    /// over to another member.
    pub(super) fn new(now: Duration, timeout: Duration) -> Self {
        let reader = ReaderActivity::Applying(now);
        let mut detector =
            Self { stage: SuspicionStage::Waiting, next_step_at: now, waiting_since: now, reader };
        detector.expect_within(now, timeout);
        detector
    }

    /// Records that the member has shown that it works, for example by completing a write. The mirror then
    /// stops testing it and looking for another member.
    pub(super) fn confirm(&mut self, now: Duration) {
        self.enter(SuspicionStage::Idle, now, IDLE_TIME_MAX);
    }

    /// Starts the timer within which the member has to complete a write or a linearizable read, unless that
    /// timer is running already.
    pub(super) fn expect(&mut self, now: Duration) {
        if self.stage == SuspicionStage::Idle {
            self.waiting_since = now;
            self.enter(SuspicionStage::Waiting, now, ESCALATION_STEP);
        }
    }

    /// Restarts the member's timeout. If the member does not show within `timeout` from now that it works,
    /// the mirror may fail over to another member.
    pub(super) fn expect_within(&mut self, now: Duration, timeout: Duration) {
        self.enter(SuspicionStage::Waiting, now, timeout.saturating_sub(2 * ESCALATION_STEP));
    }

    /// Called when a heartbeat arrives while a write of size `bytes` is unanswered. Restarts the member's
    /// timeout if a slow network could still be uploading that write.
    pub(super) fn allow_for_upload(&mut self, now: Duration, bytes: usize) {
        let upload = Duration::from_secs_f64(bytes as f64 / UPLOAD_RATE_MIN);
        if now < self.waiting_since + upload {
            self.expect_within(now, PROGRESS_TIMEOUT);
        }
    }

    /// Records that bytes have arrived. If they continue a large frame or batch of changes, the member's
    /// timeout is extended by the time since the previous bytes, because the awaited response may be queued
    /// behind that data.
    pub(super) fn mark_received(&mut self, now: Duration, continues_transfer: bool) {
        if continues_transfer && let ReaderActivity::Listening(since) = self.reader {
            self.next_step_at += now.saturating_sub(since);
        }
        self.reader = ReaderActivity::Applying(now);
    }

    /// Records that the mirror has applied all frames that it received. The member's timeout is extended by
    /// the time that this took, because the delay was not the member's fault.
    pub(super) fn mark_listening(&mut self, now: Duration) {
        if let ReaderActivity::Applying(since) = self.reader {
            self.next_step_at += now.saturating_sub(since);
        }
        self.reader = ReaderActivity::Listening(now);
    }

    /// If the member has completed no request for too long, moves one stage closer to leaving it. Returns
    /// true if the mirror should now test the member with a linearizable read.
    ///
    /// Each call advances by at most one stage, however much time has passed. Otherwise a mirror whose own
    /// process was paused would leave a healthy member.
    pub(super) fn advance(&mut self, now: Duration) -> bool {
        if now < self.next_step_at || !self.is_listening() {
            return false;
        }
        let next = match self.stage {
            SuspicionStage::Idle => {
                self.expect(now);
                return false;
            }
            SuspicionStage::Waiting => SuspicionStage::Checking,
            SuspicionStage::Checking => SuspicionStage::Suspected,
            SuspicionStage::Suspected | SuspicionStage::Overdue => SuspicionStage::Overdue,
        };
        self.enter(next, now, ESCALATION_STEP);
        true
    }

    pub(super) fn next_step_at(&self) -> Duration {
        self.next_step_at
    }

    /// Returns true if the mirror is not waiting for its member to respond, or to show that it still works.
    pub(super) fn is_idle(&self) -> bool {
        self.stage == SuspicionStage::Idle
    }

    /// Returns true if the member has stalled for so long that the mirror should probe the other members.
    pub(super) fn is_suspected(&self) -> bool {
        self.stage >= SuspicionStage::Suspected
    }

    /// Returns true if the member has stalled for so long that the mirror should fail over to a healthy
    /// member.
    pub(super) fn is_overdue(&self) -> bool {
        self.stage == SuspicionStage::Overdue
    }

    /// Returns true if the mirror has applied all received frames. It leaves a member only in this state,
    /// because unprocessed frames may contain responses.
    pub(super) fn is_listening(&self) -> bool {
        matches!(self.reader, ReaderActivity::Listening(_))
    }

    /// Returns true if nothing has arrived from the member for [`PROGRESS_TIMEOUT`], not even a heartbeat.
    pub(super) fn is_silent(&self, now: Duration) -> bool {
        matches!(self.reader, ReaderActivity::Listening(since) if since + PROGRESS_TIMEOUT <= now)
    }

    fn enter(&mut self, stage: SuspicionStage, now: Duration, duration: Duration) {
        self.stage = stage;
        self.next_step_at = now + duration;
        if let ReaderActivity::Applying(since) = &mut self.reader {
            *since = now;
        }
    }
}
