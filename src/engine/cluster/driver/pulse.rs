//! Shows the peers that this member is alive while its driver is busy.
//!
//! One turn can take longer than an election timeout, for example when it applies the deletion of many keys. The
//! followers would then replace a healthy leader, or the leader would step down for lack of answers. So the driver
//! leaves [keepalives](crate::consensus::raft::Raft::keepalives) here at each tick, and a thread sends them
//! whenever the ticks stop.

use std::convert::Infallible;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use parking_lot::Mutex;

use crate::base::os::threads::spawn;
use crate::consensus::net::Endpoint;
use crate::consensus::raft::Envelope;
use crate::engine::clock::Clock;
use crate::engine::cluster::config::ClusterConfig;
use crate::engine::cluster::local::message_codec;

/// The driver's end of the thread `spinney-pulse`. Dropping it ends the thread.
pub(crate) struct Pulse {
    latest: Arc<Mutex<Keepalives>>,
    _is_open: Sender<Infallible>,
}

struct Keepalives {
    envelopes: Vec<Envelope>,
    left_at: Instant,
}

impl Pulse {
    pub(crate) fn start(
        endpoint: &Arc<Endpoint>,
        cluster: &ClusterConfig,
        threads: &mut Vec<JoinHandle<()>>,
    ) -> io::Result<Self> {
        let latest = Arc::new(Mutex::new(Keepalives { envelopes: Vec::new(), left_at: Clock::instant() }));
        let (is_open, closed) = bounded(0);
        let interval = cluster.heartbeat;
        // A driver that hangs for good must not keep its leadership.
        let busy_times = interval..cluster.commit_timeout();

        let endpoint = Arc::clone(endpoint);
        let keepalives = Arc::clone(&latest);
        threads.push(spawn("spinney-pulse", move || {
            while closed.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                keepalives.lock().send_if_busy(&endpoint, &busy_times);
            }
        })?);
        Ok(Self { latest, _is_open: is_open })
    }

    /// Notes that the driver runs, and replaces the messages to send if it no longer does.
    pub(super) fn leave(&self, envelopes: Vec<Envelope>) {
        *self.latest.lock() = Keepalives { envelopes, left_at: Clock::instant() };
    }
}

impl Keepalives {
    fn send_if_busy(&self, endpoint: &Endpoint, busy_times: &Range<Duration>) {
        if busy_times.contains(&Clock::since(self.left_at)) {
            for envelope in &self.envelopes {
                message_codec::send(endpoint, envelope, None);
            }
        }
    }
}
