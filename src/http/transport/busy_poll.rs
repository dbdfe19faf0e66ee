//! Busy polling for a single client.
//!
//! If one client sends one request after the other, most of its time goes to waking threads: the connection's
//! thread, the thread that fsyncs the log, and the connection's thread again. So while a single client is
//! active, the thread of its connection executes writes itself, and polls for the next request before it
//! sleeps. The first request of another client ends this mode.
//!
//! To measure the gain, make `on_request` always return `Load::Shared`, and run
//! `benches/compare HEAD --all v2-get v2-put`. If the gain for one connection falls below 10 %,
//! this module is no longer worth keeping.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::task::yield_now;

/// After this many consecutive requests from one connection, its client counts as the only active one.
const SINGLE_CLIENT_STREAK: u32 = 4;

/// After a thread has seen requests from different connections, it assumes for this many requests that
/// several clients are active, without checking. This keeps the threads from contending for
/// [`BusyPollShared::last`].
const SHARED_REQUESTS: u32 = 64;

/// How often a thread polls for the next request before it sleeps. Together, these polls take about 30 us.
const POLLS_MAX: u32 = 64;

/// After this many consecutive polling rounds that end without a new request, the thread backs off: it polls
/// only once every [`RETRY_RESPONSES`] responses.
const EMPTY_ROUNDS_MAX: u32 = 4;
const RETRY_RESPONSES: u32 = 64;

/// Whether one client or several are active when a request arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Load {
    /// The sender is the only active client, and the current thread belongs to the server. So the handler may
    /// block the thread while it fsyncs a write.
    SingleClient,
    /// Other clients or tasks may need the current thread, so the handler must not block it.
    Shared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId(u64);

/// State that the threads of one server share.
#[derive(Debug, Default)]
pub(crate) struct BusyPollShared {
    /// Number of connection ids that have been handed out.
    connections: AtomicU64,
    /// Id of the connection that sent the most recent request, among the requests that
    /// [`BusyPoll::on_request`] has checked.
    last: AtomicU64,
}

/// The busy-polling state of one worker thread. Only that thread writes the counters, so plain loads and
/// stores are enough.
#[derive(Debug)]
pub(crate) struct BusyPoll {
    shared: Arc<BusyPollShared>,
    /// Number of consecutive requests from one connection.
    streak: AtomicU32,
    /// Number of upcoming requests that count as [`Load::Shared`] without a check of who sent them.
    unchecked: AtomicU32,
    /// Number of requests whose sender was checked. The polling task watches this counter to notice a new
    /// request.
    requests: AtomicU64,
    responded: Notify,
}

impl BusyPoll {
    pub(crate) fn new(shared: &Arc<BusyPollShared>) -> Self {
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

    /// Records a request from a connection, and returns whether its client is the only active one.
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

        // The previous request came from another connection.
        self.shared.last.store(connection, Ordering::Relaxed);
        self.streak.store(0, Ordering::Relaxed);
        self.unchecked.store(SHARED_REQUESTS, Ordering::Relaxed);
        Load::Shared
    }

    /// Starts a round of polling. Call this after responding to the only active client, which may send its
    /// next request soon.
    pub(crate) fn on_response(&self) {
        self.responded.notify_one();
    }

    /// Polls for the next request after each response. Runs as a task of the thread, until it is cancelled.
    pub(crate) async fn poll_requests(&self) {
        let mut seen = 0;
        let mut empty_rounds = 0;
        let mut skipped = 0;
        loop {
            self.responded.notified().await;
            let requests = || self.requests.load(Ordering::Relaxed);
            let received = requests();
            if received == seen {
                // This request arrived during the previous round of polling, which has already polled for its
                // successor.
                continue;
            }
            seen = received;

            // If polling keeps finding nothing, back off.
            if empty_rounds >= EMPTY_ROUNDS_MAX {
                skipped += 1;
                if skipped % RETRY_RESPONSES != 0 {
                    continue;
                }
            }

            // Each yield lets the runtime check the sockets without sleeping. A new request restarts the
            // count.
            let mut polls = 0;
            while polls < POLLS_MAX {
                yield_now().await;
                polls += 1;
                if requests() != seen {
                    seen = requests();
                    polls = 0;
                    empty_rounds = 0;
                }
            }
            empty_rounds += 1;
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
        for iteration in 0..10_000 {
            assert_eq!(busy_poll.on_request(connections[iteration % 3]), Load::Shared);
        }
    }
}
