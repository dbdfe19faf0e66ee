//! Shows the peers that this member is alive while its driver is busy.
//!
//! One turn can take longer than an election timeout, for example when it applies the deletion of many keys. The
//! followers would then replace a healthy leader, or the leader would step down for lack of answers. So the driver
//! leaves [keepalives](crate::consensus::raft::Raft::keepalives) here, and a thread sends them
//! whenever the ticks stop.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;

use crate::consensus::raft::Envelope;
use crate::engine::clock::Clock;
use crate::engine::cluster::config::TICK;
use crate::engine::cluster::host::Network;
use crate::engine::cluster::local::message_codec;

/// For how long keepalives are sent at most. A driver that hangs must not keep its leadership.
const BUSY_TIME_MAX: Duration = Duration::from_secs(5);

/// The driver's end of the thread `spinney-pulse`. Dropping it ends the thread.
pub(crate) struct Pulse {
    latest: Arc<Mutex<Keepalives>>,
    _is_open: Sender<Infallible>,
}

/// The end that the thread owns.
pub(crate) struct PulseSender {
    latest: Arc<Mutex<Keepalives>>,
    closed: Receiver<Infallible>,
    interval: Duration,
}

struct Keepalives {
    envelopes: Vec<Envelope>,
    last_tick: Instant,
    /// For how much longer they may be sent. Each tick gives back only its own length, so that a driver that is
    /// busy nearly all the time runs out.
    budget: Duration,
}

impl Pulse {
    pub(crate) fn new(interval: Duration) -> (Self, PulseSender) {
        let none = Keepalives { envelopes: Vec::new(), last_tick: Clock::instant(), budget: BUSY_TIME_MAX };
        let latest = Arc::new(Mutex::new(none));
        let (is_open, closed) = bounded(0);
        (Self { latest: Arc::clone(&latest), _is_open: is_open }, PulseSender { latest, closed, interval })
    }

    /// Replaces the messages to send while the driver is busy.
    pub(super) fn set_keepalives(&self, envelopes: Vec<Envelope>) {
        self.latest.lock().envelopes = envelopes;
    }

    pub(super) fn tick(&self) {
        let mut latest = self.latest.lock();
        latest.last_tick = Clock::instant();
        latest.budget = BUSY_TIME_MAX.min(latest.budget + TICK);
    }
}

impl PulseSender {
    pub(super) fn run(&self, network: &dyn Network) {
        while self.closed.recv_timeout(self.interval) == Err(RecvTimeoutError::Timeout) {
            self.send_if_busy(network);
        }
    }

    pub(super) fn send_if_busy(&self, network: &dyn Network) {
        let mut latest = self.latest.lock();
        if Clock::since(latest.last_tick) < self.interval || latest.budget < self.interval {
            return;
        }
        latest.budget -= self.interval;
        for envelope in &latest.envelopes {
            message_codec::send(network, envelope, None);
        }
    }
}
