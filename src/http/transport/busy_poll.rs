//! Busy polling for a single client.
//!
//! If one client sends one request after the other, most of its time goes to waking threads: the one that
//! serves the connection, the one that syncs the log, and the first one again. So while a single client is
//! active, the thread of its connection executes writes itself, and polls for the next request before it
//! sleeps. The first request of another client ends this.
//!
//! To measure the gain, build `benches/http` with an `on_request` that returns `Load::Shared`, and pass that program
//! to the normal build as `--earlier=`. Below a tenth for one connection, this module is not worth its lines.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::task::yield_now;

/// Number of requests in a row after which a client counts as the only one.
const SINGLE_CLIENT_STREAK: u32 = 4;

/// Number of requests that are not checked after a request of another client. This keeps the threads from
/// contending for [`Shared::last`].
const SHARED_REQUESTS: u32 = 64;

/// Number of polls for the next request before the thread sleeps. They take about 30 us.
const POLLS_MAX: u32 = 64;

/// Number of fruitless rounds of polls after which the thread polls only after each [`RETRY_RESPONSES`]th
/// response.
const FRUITLESS_MAX: u32 = 4;
const RETRY_RESPONSES: u32 = 64;

/// Clients that are active at the time of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// Only this one, and the thread belongs to the server. So the handler may block it for a sync.
    SingleClient,
    Shared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId(u64);

/// State that the threads of one server share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    connections: AtomicU64,
    /// Id of the connection with the last request that was checked.
    last: AtomicU64,
}

/// Busy polling of one thread. Only that thread writes the counters, so they need no read-modify-write
/// operations.
#[derive(Debug)]
pub(crate) struct BusyPoll {
    shared: Arc<Shared>,
    /// Number of requests in a row from one connection.
    streak: AtomicU32,
    /// Number of requests until the next check.
    unchecked: AtomicU32,
    /// Number of checked requests.
    requests: AtomicU64,
    responded: Notify,
}

impl BusyPoll {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self {
            shared: Arc::clone(shared),
            streak: AtomicU32::new(0),
            unchecked: AtomicU32::new(0),
            requests: AtomicU64::new(0),
            responded: Notify::new(),
        }
    }

    pub(crate) fn new_connection(&self) -> ConnectionId {
        ConnectionId(self.shared.connections.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// Records a request.
    pub(crate) fn on_request(&self, ConnectionId(connection): ConnectionId) -> Load {
        let unchecked = self.unchecked.load(Ordering::Relaxed);
        if unchecked > 0 {
            self.unchecked.store(unchecked - 1, Ordering::Relaxed);
            return Load::Shared;
        }
        self.requests.store(self.requests.load(Ordering::Relaxed).wrapping_add(1), Ordering::Relaxed);
        let streak = self.streak.load(Ordering::Relaxed);
        if self.shared.last.load(Ordering::Relaxed) == connection {
            self.streak.store(streak.saturating_add(1), Ordering::Relaxed);
            return if streak >= SINGLE_CLIENT_STREAK { Load::SingleClient } else { Load::Shared };
        }
        self.shared.last.store(connection, Ordering::Relaxed);
        self.streak.store(0, Ordering::Relaxed);
        self.unchecked.store(SHARED_REQUESTS, Ordering::Relaxed);
        Load::Shared
    }

    /// Records a response to a single client, which may send the next request soon.
    pub(crate) fn on_response(&self) {
        self.responded.notify_one();
    }

    /// Polls for the next request after each response. Runs as a task of the thread, until it is cancelled.
    pub(crate) async fn poll_requests(&self) {
        let (mut seen, mut fruitless, mut skipped) = (0, 0, 0);
        loop {
            self.responded.notified().await;
            let requests = || self.requests.load(Ordering::Relaxed);
            let received = requests();
            if received == seen {
                // The last round of polls has seen this request.
                continue;
            }
            seen = received;
            if fruitless >= FRUITLESS_MAX {
                skipped += 1;
                if skipped % RETRY_RESPONSES != 0 {
                    continue;
                }
            }
            let mut polls = 0;
            while polls < POLLS_MAX {
                yield_now().await;
                polls += 1;
                if requests() != seen {
                    (seen, polls, fruitless) = (requests(), 0, 0);
                }
            }
            fruitless += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn send(busy_poll: &BusyPoll, connection: ConnectionId, requests: usize) -> Load {
        (0..requests).map(|_| busy_poll.on_request(connection)).last().expect("there are requests")
    }

    #[test]
    fn a_single_client_is_found_until_another_one_is_active() {
        let shared = Arc::default();
        let (busy_poll, other_thread) = (BusyPoll::new(&shared), BusyPoll::new(&shared));
        let [one, other] = [busy_poll.new_connection(), other_thread.new_connection()];
        assert_ne!(one, other);
        assert_eq!(send(&busy_poll, one, 10), Load::Shared);
        assert_eq!(send(&busy_poll, one, 100), Load::SingleClient);
        // The other client may be on another thread.
        assert_eq!(send(&other_thread, other, 1), Load::Shared);
        assert_eq!(send(&busy_poll, one, 1), Load::Shared);
        assert_eq!(send(&busy_poll, one, 100), Load::SingleClient);
    }

    #[test]
    fn alternating_clients_always_share() {
        let busy_poll = BusyPoll::new(&Arc::default());
        let connections =
            [busy_poll.new_connection(), busy_poll.new_connection(), busy_poll.new_connection()];
        for turn in 0..10_000 {
            assert_eq!(busy_poll.on_request(connections[turn % 3]), Load::Shared);
        }
    }
}
