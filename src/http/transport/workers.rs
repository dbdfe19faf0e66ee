//! Workers, which serve the accepted connections.
//!
//! ```text
//!   listener ─► connection ─► the worker with the fewest ─┬─► worker: a runtime with a task for each connection
//!                                                         └─► worker: …
//! ```
//! [`Server::start`](crate::http::Server::start) creates one thread with a runtime for each worker. Workers share
//! nothing, and a connection stays with its worker. So a request is served on one thread, and wakes no other.
//! On the caller's runtime there is one worker, whose tasks run on the threads of that runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;

use super::busy_poll::BusyPoll;
use super::connection::{self, Handler, ServerContext};
use super::listener::AcceptedConnection;
use super::wake_batch::WakeBatch;

/// Time after which a connection that no worker has taken is offered to another one. A write to a stalled disk can
/// block the thread of a worker for minutes.
const OFFER_TIME: Duration = Duration::from_millis(100);

/// A connection until a worker takes it.
type Offer = Arc<Mutex<Option<AcceptedConnection>>>;

/// Handles of all workers. When the pool is dropped, the workers finish their connections and end.
pub(crate) struct WorkerPool(Vec<WorkerHandle>);

struct WorkerHandle {
    /// Unbounded, since [`Limits::connections`](crate::http::Limits::connections) bounds the number of connections.
    connections: UnboundedSender<Offer>,
    counts: Arc<Counts>,
}

/// Numbers of a worker's connections.
#[derive(Default)]
struct Counts {
    /// Open connections, including those in `offered`.
    open: AtomicUsize,
    /// Offers that the worker has not seen yet.
    offered: AtomicUsize,
}

impl WorkerPool {
    /// Creates a pool of `count` workers, and at least one.
    pub(crate) fn new(count: usize) -> (Self, Vec<Worker>) {
        let (handles, workers) = (0..count.max(1)).map(|_| worker()).unzip();
        (Self(handles), workers)
    }

    /// Assigns a connection to the worker with the fewest, or to another one if that one is blocked. Needs the context
    /// of a runtime.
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

    /// Offers a connection to the worker with the fewest, but to one that has not seen its last offer only if there is
    /// no other.
    ///
    /// `candidates` has the indexes of the workers that may be chosen, and the chosen one is removed. So each worker
    /// gets the offer in the end, even if the counts of a blocked worker are the lowest.
    fn offer(&self, offer: &Offer, candidates: &mut Vec<usize>) {
        let chosen = candidates.iter().copied().min_by_key(|index| {
            let Counts { open, offered } = &*self.0[*index].counts;
            (offered.load(Ordering::Relaxed) > 0, open.load(Ordering::Relaxed))
        });
        if let Some(chosen) = chosen {
            candidates.retain(|index| *index != chosen);
            let WorkerHandle { connections, counts } = &self.0[chosen];
            counts.open.fetch_add(1, Ordering::Relaxed);
            counts.offered.fetch_add(1, Ordering::Relaxed);
            // If the worker has ended, so has its runtime, and the connection is closed.
            let _ = connections.send(Arc::clone(offer));
        }
    }
}

fn worker() -> (WorkerHandle, Worker) {
    let (sender, connections) = unbounded_channel();
    let counts = Arc::<Counts>::default();
    (WorkerHandle { connections: sender, counts: Arc::clone(&counts) }, Worker { connections, counts })
}

/// Serves the connections that the pool assigns to it.
pub(crate) struct Worker {
    connections: UnboundedReceiver<Offer>,
    counts: Arc<Counts>,
}

impl Worker {
    /// Runs the worker until the pool is dropped and the connections have ended. `busy_poll` requires a
    /// thread that runs nothing else.
    pub(crate) async fn run<H: Handler>(mut self, context: ServerContext<H>, busy_poll: Option<BusyPoll>) {
        let (busy_poll, mut background) = (busy_poll.map(Arc::new), JoinSet::new());
        let wake_batch = busy_poll.clone().map(|busy_poll| {
            let wake_batch = WakeBatch::for_this_thread();
            let running = Arc::clone(&wake_batch);
            background.spawn(async move { running.run().await });
            background.spawn(async move { busy_poll.poll_requests().await });
            wake_batch
        });
        let mut tasks = JoinSet::new();
        loop {
            tokio::select! {
                offer = self.connections.recv() => match offer {
                    Some(offer) => {
                        self.counts.offered.fetch_sub(1, Ordering::Relaxed);
                        let Some(connection) = offer.lock().take() else {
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
        let all_ended = async { while tasks.join_next().await.is_some() {} };
        // After the timeout, dropping the set cancels the remaining tasks.
        let _ = tokio::time::timeout(context.limits.stop_timeout, all_ended).await;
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

    /// During a burst of connections, a busy worker looks like a blocked one, and has more connections.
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
