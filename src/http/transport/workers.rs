//! Workers, which serve the accepted connections.
//!
//! ```text
//!   listener ─► connection ─► the least loaded worker ─┬─► worker: a runtime with a task per connection
//!                                                      └─► worker: …
//! ```
//! [`Server::start`](crate::http::Server::start) creates one thread with a runtime for each worker. Workers
//! share nothing, and a connection stays with its worker. So a request is served on one thread, and wakes no
//! other. If the server runs on the caller's runtime instead, there is a single worker, whose tasks run on
//! the threads of that runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

use super::busy_poll::BusyPoll;
use super::connection::{self, ServerContext};
use super::listener::AcceptedConnection;
use super::wake_batch::WakeBatch;

/// Time after which a connection that no worker has taken is offered to another worker. A write to a stalled
/// disk can block the thread of a worker for minutes.
const OFFER_TIME: Duration = Duration::from_millis(100);

/// An accepted connection that is offered to one or more workers. The first worker to see the offer takes the
/// connection, and leaves `None`.
type ConnectionOffer = Arc<Mutex<Option<AcceptedConnection>>>;

/// Handles of all workers. When the pool is dropped, the workers finish their connections and exit.
pub(crate) struct WorkerPool(Vec<WorkerHandle>);

struct WorkerHandle {
    /// Unbounded, since [`Limits::connections`](crate::http::Limits::connections) bounds the number of
    /// connections.
    connections: UnboundedSender<ConnectionOffer>,
    counts: Arc<ConnectionCounts>,
}

/// Counts the connections of one worker, for load balancing.
#[derive(Default)]
struct ConnectionCounts {
    /// Open connections, including those in `offered`.
    open: AtomicUsize,
    /// Number of offered connections that are still waiting in the worker's channel.
    offered: AtomicUsize,
}

impl WorkerPool {
    /// Creates `count` workers, but at least one. Returns the pool that assigns connections, and the workers,
    /// which the caller must run.
    pub(crate) fn new(count: usize) -> (Self, Vec<Worker>) {
        let (handles, workers) = (0..count.max(1)).map(|_| worker()).unzip();
        (Self(handles), workers)
    }

    /// Assigns a connection to the worker with the fewest connections. If that worker does not take it in
    /// time, it is offered to the others, one by one. Must be called within a tokio runtime.
    pub(crate) fn assign(self: &Arc<Self>, connection: AcceptedConnection) {
        let offer = Arc::new(Mutex::new(Some(connection)));
        let mut candidates = (0..self.0.len()).collect();
        self.offer(&offer, &mut candidates);
        if candidates.is_empty() {
            return;
        }

        let pool = Arc::downgrade(self);
        tokio::spawn(async move {
            while !candidates.is_empty() {
                tokio::time::sleep(OFFER_TIME).await;
                match pool.upgrade() {
                    Some(pool) if offer.lock().is_some() => pool.offer(&offer, &mut candidates),
                    _ => return,
                }
            }
        });
    }

    /// Offers a connection to the worker with the fewest connections. A worker that has not picked up an
    /// earlier offer may be blocked, so it is chosen only if there is no other.
    ///
    /// `candidates` contains the indexes of the workers to choose from, and the chosen one is removed. So
    /// repeated calls reach every worker, even if a blocked worker has the fewest connections.
    fn offer(&self, offer: &ConnectionOffer, candidates: &mut Vec<usize>) {
        let chosen = candidates.iter().copied().min_by_key(|index| {
            let ConnectionCounts { open, offered } = &*self.0[*index].counts;
            (offered.load(Ordering::Relaxed) > 0, open.load(Ordering::Relaxed))
        });
        if let Some(chosen) = chosen {
            candidates.retain(|index| *index != chosen);
            let WorkerHandle { connections, counts } = &self.0[chosen];
            counts.open.fetch_add(1, Ordering::Relaxed);
            counts.offered.fetch_add(1, Ordering::Relaxed);
            // Sending fails only if the worker and its runtime have shut down. Dropping the offer then closes
            // the connection.
            let _ = connections.send(Arc::clone(offer));
        }
    }
}

fn worker() -> (WorkerHandle, Worker) {
    let (sender, connections) = unbounded_channel();
    let counts = Arc::<ConnectionCounts>::default();
    (WorkerHandle { connections: sender, counts: Arc::clone(&counts) }, Worker { connections, counts })
}

/// Serves the connections that the pool assigns to it.
pub(crate) struct Worker {
    connections: UnboundedReceiver<ConnectionOffer>,
    counts: Arc<ConnectionCounts>,
}

impl Worker {
    /// Runs the worker until the pool is dropped and the connections have closed. Pass `busy_poll` only if
    /// the worker has the current thread to itself.
    pub(crate) async fn run(mut self, context: ServerContext, busy_poll: Option<BusyPoll>) {
        let busy_poll = busy_poll.map(Arc::new);
        let mut background = JoinSet::new();
        let mut wake_batch = None;
        if let Some(busy_poll) = busy_poll.clone() {
            let batch = WakeBatch::for_this_thread();
            wake_batch = Some(Arc::clone(&batch));
            background.spawn(async move { batch.run().await });
            background.spawn(async move { busy_poll.poll_requests().await });
        }

        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                offer = self.connections.recv() => match offer {
                    Some(offer) => {
                        self.counts.offered.fetch_sub(1, Ordering::Relaxed);
                        let Some(connection) = offer.lock().take() else {
                            // Another worker has taken the connection first.
                            self.counts.open.fetch_sub(1, Ordering::Relaxed);
                            continue;
                        };
                        let thread = busy_poll.clone().zip(wake_batch.clone());
                        let task = connection::serve(connection, context.clone(), thread);
                        match &wake_batch {
                            Some(wake_batch) => tasks.spawn(Arc::clone(wake_batch).wrap(task)),
                            None => tasks.spawn(task),
                        };
                    }
                    None => break,
                },
                Some(_) = tasks.join_next() => {
                    self.counts.open.fetch_sub(1, Ordering::Relaxed);
                }
            }
        }

        let all_closed = async { while tasks.join_next().await.is_some() {} };
        // After the timeout, dropping the set cancels the remaining tasks.
        let _ = tokio::time::timeout(context.limits.stop_timeout, all_closed).await;
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    fn connect(listener: &TcpListener) -> AcceptedConnection {
        AcceptedConnection::for_test(TcpStream::connect(listener.local_addr().unwrap()).unwrap())
    }

    #[tokio::test]
    async fn a_connection_goes_to_the_worker_with_the_fewest() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (pool, workers) = WorkerPool::new(3);
        let pool = Arc::new(pool);
        (0..6).for_each(|_| pool.assign(connect(&listener)));
        let offered = || workers.iter().map(|worker| worker.connections.len()).collect::<Vec<_>>();
        assert_eq!(offered(), [2, 2, 2]);
        workers[1].counts.open.fetch_sub(1, Ordering::Relaxed);
        pool.assign(connect(&listener));
        assert_eq!(offered(), [2, 3, 2]);
    }

    /// During a burst, a worker that is merely busy has pending offers just like a blocked one, and more
    /// connections. It must still be offered the connection.
    #[tokio::test]
    async fn a_connection_that_is_not_taken_is_offered_to_each_worker_once() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (pool, mut workers) = WorkerPool::new(3);
        for busy in &workers[1..] {
            busy.counts.open.store(100, Ordering::Relaxed);
            busy.counts.offered.store(1, Ordering::Relaxed);
        }
        let pool = Arc::new(pool);
        pool.assign(connect(&listener));
        for worker in &mut workers {
            let offer = tokio::time::timeout(Duration::from_secs(20), worker.connections.recv()).await;
            assert!(offer.unwrap().unwrap().lock().is_some());
        }
        assert!(workers.iter().all(|worker| worker.connections.is_empty()));
    }
}
