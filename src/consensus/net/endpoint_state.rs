//! The state that all threads of an endpoint share, including what is needed to shut those threads down.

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
use crate::base::collections::SmallMap;
use crate::base::model::ids::MemberId;
use crate::base::os::threads::spawn;

/// Shared state of an endpoint.
pub(super) struct EndpointState {
    local: Mutex<LocalIdentity>,
    pub(super) secret: Option<Secret>,
    pub(super) config: NetConfig,
    /// The configured peers, and any other members that have connected to this one. No thread blocks while it
    /// holds this lock.
    pub(super) peers: Mutex<SmallMap<MemberId, Arc<Peer>>>,
    /// The id of the learner that `Endpoint::redial_learner` dialled most recently. The next call continues
    /// after it.
    pub(super) last_redialled: AtomicU64,
    pub(super) counters: Counters,
    pub(super) budget: Arc<MemoryBudget>,
    pub(super) bulk_limiter: Mutex<RateLimiter>,
    pub(super) stop: StopFlag,
    pub(super) sockets: Arc<Sockets>,
    pub(super) threads: Arc<Threads>,
    /// Number of accepted connections in their handshake.
    pub(super) handshakes: AtomicUsize,
    /// Set when a peer refuses this process because it has seen a newer process of the same member.
    pub(super) has_later_boot: AtomicBool,
    /// Oldest version of the protocol that a peer may use.
    pub(super) version_min: AtomicU16,
    events: Sender<Event>,
    /// The callback that was passed to `Endpoint::start`. It is called when new events are in the channel.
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
            last_redialled: AtomicU64::new(0),
            counters: Counters::default(),
            budget: MemoryBudget::new(config.incoming_bytes_max),
            bulk_limiter: Mutex::new(RateLimiter::new(config.bulk_bytes_per_second)),
            stop: StopFlag::new(),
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

    /// Returns the current identity of this member. A handshake must register its socket before it calls
    /// this, so that a concurrent [`set_local`](Self::set_local) closes the connection if the identity is
    /// stale.
    pub(super) fn local(&self) -> LocalIdentity {
        *self.local.lock()
    }

    /// Changes this member's identity, and closes all connections, because their handshakes may have used the
    /// old identity.
    pub(super) fn set_local(&self, local: LocalIdentity) {
        *self.local.lock() = local;
        for connection in self.sockets.state.lock().open.values() {
            connection.close();
        }
    }

    /// Refuses a new connection if its protocol `version` is older than the required minimum.
    pub(super) fn check_version(&self, version: u16) -> Result<(), Refusal> {
        if version < self.version_min.load(Ordering::Relaxed) { Err(Refusal::Version) } else { Ok(()) }
    }

    /// Returns a number for a new session, greater than all before.
    pub(super) fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Puts an event into the endpoint's event channel, and blocks while the channel is full. Returns false
    /// if the endpoint was stopped, or the receiver was dropped.
    pub(super) fn emit(&self, event: Event) -> bool {
        select! {
            send(self.events, event) -> sent => sent.is_ok(),
            recv(self.stop.closed) -> _ => false,
        }
    }

    /// Runs the `on_events` callback to announce new events. The caller must hold no lock, because the
    /// callback may call back into the endpoint.
    pub(super) fn notify_owner(&self) {
        (self.on_events)();
    }
}

/// Stop flag of an endpoint. Threads can check it, or wait for it.
pub(super) struct StopFlag {
    stopped: AtomicBool,
    /// A channel without messages. Setting the flag drops its sender, which wakes all threads that wait on
    /// it.
    closed: Receiver<()>,
    sender: Mutex<Option<Sender<()>>>,
}

impl StopFlag {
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

/// The registry of an endpoint's open sockets. When the endpoint stops, it shuts them all down to wake the
/// threads that are blocked in a read or write.
#[derive(Default)]
pub(super) struct Sockets {
    state: Mutex<SocketsState>,
}

#[derive(Default)]
struct SocketsState {
    open: SmallMap<u64, Arc<Connection>>,
    last_key: u64,
    closed: bool,
}

impl Sockets {
    /// Registers a socket until the returned guard is dropped. Returns `None` if the endpoint was stopped.
    pub(super) fn register(self: &Arc<Self>, connection: &Arc<Connection>) -> Option<RegisteredSocket> {
        let mut state = self.state.lock();
        if state.closed {
            return None;
        }
        state.last_key += 1;
        let key = state.last_key;
        state.open.insert(key, Arc::clone(connection));
        Some(RegisteredSocket { sockets: Arc::clone(self), key })
    }

    /// Shuts down all registered sockets, and makes later registrations fail.
    pub(super) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        for connection in state.open.values() {
            connection.close();
        }
    }
}

/// A guard that keeps a socket in [`Sockets`] until it is dropped.
pub(super) struct RegisteredSocket {
    sockets: Arc<Sockets>,
    key: u64,
}

impl Drop for RegisteredSocket {
    fn drop(&mut self) {
        self.sockets.state.lock().open.remove(&self.key);
    }
}

/// Starts and counts the threads of an endpoint, so that the endpoint can wait for them when it stops.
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
        let running = RunningThread(Arc::clone(self));
        // If the thread cannot be started, the closure is dropped along with `running`, which undoes the
        // increment.
        spawn(&name, move || {
            let _running = running;
            work();
        })?;
        Ok(())
    }

    /// Waits until all threads have exited. Gives up if no thread exits for `timeout`.
    pub(super) fn wait(&self, timeout: Duration) {
        let mut running = self.running.lock();
        while *running > 0 && !self.ended.wait_for(&mut running, timeout).timed_out() {}
    }
}

/// A guard that decrements the number of running threads when its thread exits.
struct RunningThread(Arc<Threads>);

impl Drop for RunningThread {
    fn drop(&mut self) {
        *self.0.running.lock() -= 1;
        self.0.ended.notify_all();
    }
}
