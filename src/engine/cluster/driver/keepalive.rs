//! Shows the peers that this member is alive while its driver is busy.
//!
//! One iteration can take longer than an election timeout, for example when it applies the deletion of many
//! keys. The followers would then replace a healthy leader, or the leader would step down for lack of
//! responses. So the driver stores [keepalives](crate::consensus::raft::Raft::keepalives) here, and a thread
//! sends them whenever the ticks stop.
//!
//! A driver that neither ticks nor works on the tree is *blocked*, usually in a write to the disk. A blocked
//! leader sends no keepalives, so that it is replaced as quickly as a dead one. A blocked follower keeps
//! sending them, because a healthy leader would otherwise step down whenever its followers' disks pause
//! together.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;

use super::watchdog::Watchdog;
use crate::consensus::raft::{Envelope, Role};
use crate::engine::clock::Clock;
use crate::engine::cluster::config::TICK;
use crate::engine::cluster::host::Network;
use crate::engine::cluster::local::message_codec;
use crate::state::replica::StateMachine;

/// The maximum time for which keepalives are sent. A driver that hangs must not keep its leadership.
const BUSY_TIME_MAX: Duration = Duration::from_secs(5);

/// If the keepalive thread also wakes this late, the whole process was paused or throttled, and the disk is
/// not the cause.
const PAUSE_MIN: Duration = Duration::from_millis(25);

/// The driver's handle to the keepalive thread, `spinney-pulse`. The thread exits when the handle is dropped.
pub(super) struct Keepalive {
    latest: Arc<Mutex<KeepaliveState>>,
    interval: Duration,
    _is_open: Sender<!>,
}

/// The state of the keepalive thread.
pub(crate) struct KeepaliveSender {
    latest: Arc<Mutex<KeepaliveState>>,
    closed: Receiver<!>,
    interval: Duration,
    watchdog: Arc<Watchdog>,
}

struct KeepaliveState {
    envelopes: Vec<Envelope>,
    role: Role,
    last_tick: Instant,
    /// For how much longer keepalives may be sent. Each tick refills the budget by only one `TICK`, so that a
    /// driver that is busy nearly all the time exhausts it.
    budget: Duration,
}

impl Keepalive {
    pub(super) fn new(interval: Duration, watchdog: Arc<Watchdog>) -> (Self, KeepaliveSender) {
        let none = KeepaliveState {
            envelopes: Vec::new(),
            role: Role::Follower,
            last_tick: Clock::instant(),
            budget: BUSY_TIME_MAX,
        };
        let latest = Arc::new(Mutex::new(none));
        let (is_open, closed) = bounded(0);
        (
            Self { latest: Arc::clone(&latest), interval, _is_open: is_open },
            KeepaliveSender { latest, closed, interval, watchdog },
        )
    }

    /// Replaces the messages to send while the driver is busy.
    pub(super) fn set_keepalives(&self, role: Role, envelopes: Vec<Envelope>) {
        let mut latest = self.latest.lock();
        latest.role = role;
        latest.envelopes = envelopes;
    }

    /// Returns the time since the previous tick.
    pub(super) fn tick(&self) -> Duration {
        let now = Clock::instant();
        let mut latest = self.latest.lock();
        let elapsed = now.saturating_duration_since(latest.last_tick);
        latest.last_tick = now;
        latest.budget = BUSY_TIME_MAX.min(latest.budget + TICK);
        elapsed
    }

    /// Returns how many ticks of the `gap` between two ticks count towards an fsync in progress.
    ///
    /// A long gap counts only as far as the thread has seen the driver `blocked`, because the whole process may have
    /// been paused. But the thread misses up to one interval at each end of a gap. That time has to count, or many
    /// short blocks would make a slow disk look fast.
    pub(super) fn missed_ticks(&self, gap: Duration, blocked: Duration) -> u32 {
        let missed = gap.saturating_sub(TICK).min(blocked + 2 * self.interval);
        u32::try_from(missed.as_millis() / TICK.as_millis()).unwrap_or(u32::MAX)
    }
}

impl KeepaliveSender {
    pub(super) fn run(&self, network: &dyn Network, state: &StateMachine) {
        let mut slept_at = Clock::instant();
        while self.closed.recv_timeout(self.interval) == Err(RecvTimeoutError::Timeout) {
            let overslept = Clock::since(slept_at).saturating_sub(self.interval);
            self.step(network, state.is_busy(), overslept);
            slept_at = Clock::instant();
        }
    }

    /// Sends the keepalives and feeds the watchdog if the driver's ticks have stopped. Call this once per
    /// interval. `overslept` says how late the call is.
    pub(super) fn step(&self, network: &dyn Network, is_busy: bool, overslept: Duration) {
        let mut latest = self.latest.lock();
        if Clock::since(latest.last_tick) < self.interval {
            return;
        }

        let is_blocked_leader = !is_busy && latest.role == Role::Leader;
        if !is_blocked_leader && latest.budget >= self.interval {
            latest.budget -= self.interval;
            for envelope in &latest.envelopes {
                message_codec::send(network, envelope, None);
            }
        }
        drop(latest);

        if !is_busy && overslept < PAUSE_MIN {
            self.watchdog.driver_blocked(self.interval);
        }
    }
}
