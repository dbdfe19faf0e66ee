//! State that all threads of an endpoint share, and the means to end them.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, select};
use parking_lot::{Condvar, Mutex};

use super::config::{LocalIdentity, NetConfig};
use super::connection::Connection;
use super::error::Refusal;
use super::event::Event;
use super::memory_budget::MemoryBudget;
use super::peer::Peer;
use super::rate_limiter::RateLimiter;
use super::secret::Secret;
use super::stats::Counters;
use crate::base::model::ids::MemberId;
use crate::base::os::threads::spawn;

/// Shared state of an endpoint.
pub(super) struct EndpointState {
    local: Mutex<LocalIdentity>,
    pub(super) secret: Option<Secret>,
    pub(super) config: NetConfig,
    /// Listed peers, and other members that have connected. The lock is never held while a thread waits.
    pub(super) peers: Mutex<BTreeMap<MemberId, Arc<Peer>>>,
    /// Id of the learner that was dialled again last.
    pub(super) redialled: AtomicU64,
    pub(super) counters: Counters,
    pub(super) budget: Arc<MemoryBudget>,
    pub(super) bulk_limiter: Mutex<RateLimiter>,
    pub(super) stop: Stop,
    pub(super) sockets: Arc<Sockets>,
    pub(super) threads: Arc<Threads>,
    /// Number of accepted connections in their handshake.
    pub(super) handshakes: AtomicUsize,
    /// Whether a peer has refused this boot, because it has seen a later one of this member.
    pub(super) has_later_boot: AtomicBool,
    /// Oldest version of the protocol that a peer may use.
    pub(super) version_min: AtomicU16,
    events: Sender<Event>,
    /// Callback of the owner: see [`notify_owner`](Self::notify_owner).
    on_events: Box<dyn Fn() + Send + Sync>,
    last_number: AtomicU64,
}

impl EndpointState {
    pub(super) fn new(
        local: LocalIdentity,
        secret: Option<Secret>,
        config: NetConfig,
        events: Sender<Event>,
        on_events: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self {
            local: Mutex::new(local),
            secret,
            peers: Mutex::default(),
            redialled: AtomicU64::new(0),
            counters: Counters::default(),
            budget: MemoryBudget::new(config.incoming_bytes_max),
            bulk_limiter: Mutex::new(RateLimiter::new(config.bulk_bytes_per_second)),
            stop: Stop::new(),
            sockets: Arc::default(),
            threads: Arc::default(),
            handshakes: AtomicUsize::new(0),
            has_later_boot: AtomicBool::new(false),
            version_min: AtomicU16::new(0),
            events,
            on_events: Box::new(on_events),
            last_number: AtomicU64::new(0),
            config,
        }
    }

    /// Returns the identity for a handshake, whose socket must be registered before.
    pub(super) fn local(&self) -> LocalIdentity {
        *self.local.lock()
    }

    /// Changes the identity, and ends all connections that may have shown the old one.
    pub(super) fn set_local(&self, local: LocalIdentity) {
        *self.local.lock() = local;
        self.sockets.state.lock().open.values().for_each(|connection| connection.close());
    }

    /// Checks the version of a new connection with a peer.
    pub(super) fn check_version(&self, version: u16) -> Result<(), Refusal> {
        if version < self.version_min.load(Ordering::Relaxed) { Err(Refusal::Version) } else { Ok(()) }
    }

    /// Returns a number for a new session, greater than all before.
    pub(super) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Sends an event to the owner. Waits while the channel is full. Returns false if the endpoint was
    /// stopped or the owner has dropped the channel.
    pub(super) fn emit(&self, event: Event) -> bool {
        select! {
            send(self.events, event) -> sent => sent.is_ok(),
            recv(self.stop.closed) -> _ => false,
        }
    }

    /// Tells the owner that there are events. The caller holds no lock, so the owner may call the endpoint.
    pub(super) fn notify_owner(&self) {
        (self.on_events)();
    }
}

/// Stop flag of an endpoint. Threads can check it, or wait for it.
pub(super) struct Stop {
    stopped: AtomicBool,
    /// Disconnected when the flag is set.
    closed: Receiver<()>,
    sender: Mutex<Option<Sender<()>>>,
}

impl Stop {
    fn new() -> Self {
        let (sender, closed) = crossbeam_channel::bounded(0);
        Self { stopped: AtomicBool::new(false), closed, sender: Mutex::new(Some(sender)) }
    }

    /// Sets the flag. Returns whether this is the first call.
    pub(super) fn set(&self) -> bool {
        let first = !self.stopped.swap(true, Ordering::SeqCst);
        self.sender.lock().take();
        first
    }

    pub(super) fn is_set(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Waits until the flag is set or `duration` has passed. Returns whether it is set.
    pub(super) fn wait(&self, duration: Duration) -> bool {
        // The channel carries no messages: it times out, or is disconnected.
        let _ = self.closed.recv_timeout(duration);
        self.is_set()
    }

    /// Channel that is disconnected when the flag is set, for `select!`.
    pub(super) fn closed(&self) -> &Receiver<()> {
        &self.closed
    }
}

/// Open sockets. Stopping shuts them down, which wakes the threads that read or write.
#[derive(Default)]
pub(super) struct Sockets {
    state: Mutex<SocketsState>,
}

#[derive(Default)]
struct SocketsState {
    open: BTreeMap<u64, Arc<Connection>>,
    last: u64,
    closed: bool,
}

impl Sockets {
    /// Registers a socket until the result is dropped. Returns `None` if the endpoint was stopped.
    pub(super) fn register(self: &Arc<Self>, connection: &Arc<Connection>) -> Option<RegisteredSocket> {
        let mut state = self.state.lock();
        if state.closed {
            return None;
        }
        state.last += 1;
        let key = state.last;
        state.open.insert(key, Arc::clone(connection));
        Some(RegisteredSocket { sockets: Arc::clone(self), key })
    }

    /// Shuts down all sockets, and registers no more.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.open.values().for_each(|connection| connection.close());
    }
}

/// Registration of a socket in [`Sockets`].
pub(super) struct RegisteredSocket {
    sockets: Arc<Sockets>,
    key: u64,
}

impl Drop for RegisteredSocket {
    fn drop(&mut self) {
        self.sockets.state.lock().open.remove(&self.key);
    }
}

/// Number of running threads, so that stopping can wait for them.
#[derive(Default)]
pub(super) struct Threads {
    running: Mutex<usize>,
    ended: Condvar,
}

impl Threads {
    /// Runs `work` on a new thread.
    pub(super) fn spawn(
        self: &Arc<Self>,
        name: String,
        work: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        *self.running.lock() += 1;
        let running = Running(Arc::clone(self));
        // If the thread cannot be started, the closure is dropped, and with it `running`.
        spawn(&name, move || {
            let _running = running;
            work();
        })?;
        Ok(())
    }

    /// Waits until all threads have ended, or for `timeout`.
    pub(super) fn wait(&self, timeout: Duration) {
        let mut running = self.running.lock();
        while *running > 0 && !self.ended.wait_for(&mut running, timeout).timed_out() {}
    }
}

struct Running(Arc<Threads>);

impl Drop for Running {
    fn drop(&mut self) {
        *self.0.running.lock() -= 1;
        self.0.ended.notify_all();
    }
}
