//! The engine of a mirror. It keeps a copy of some prefixes up to date from one member, and forwards writes
//! to that member. The [parent module](super) defines the terms.
//!
//! ```text
//!   callers ── submit ──► Session ── outbox ──► `spinney-send` ─────► member
//!      ▲                    ▲                                            │
//!      └── results ─────────┴── `spinney-mirror` ◄── frames ─────────────┘
//!                                     └─► tree, watchers ──► `spinney-cache`, if there is a cache
//! ```
//! Start with [`Session`], a state machine that makes all decisions and does no I/O. The threads in
//! [`threads`] and [`dialing`] report events to it and carry out its decisions. [`lifecycle`] starts and
//! stops them. The frames are defined in [`protocol`](super::protocol). [`calls`] contains the
//! requests that the store and its settings send to the member, such as reading earlier edits.
//!
//! Lock order: take `content` first, and then either `inner` or the tree's lock. Callers are never woken
//! while `inner` is held.

mod address;
mod cache;
mod calls;
mod connection;
mod dialing;
mod lifecycle;
mod next_batch;
mod progress;
mod provenance;
mod remembered;
mod requests;
mod search;
mod session;
mod threads;

use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use parking_lot::{Condvar, Mutex};

pub use address::Address;
pub use cache::{Cache, CacheHeader};
pub(crate) use connection::Credentials;
pub use remembered::CachedSettings;
pub use search::ConnectError;
pub use session::{Attempt, Greeting, Session};

use crate::base::model::ids::{ClusterId, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::os::calls::Process;
#[cfg(feature = "tracing")]
use crate::base::problem::tracker::ProblemTracker;
use crate::base::problem::{HealthProblem, ProblemKind};
use crate::engine::admission::WriteReservations;
use crate::engine::clock::TIMEOUT_MAX;
use crate::engine::mirror::protocol::{Ask, ConnectionId, Prefixes, Reply, ReportedSettings};
use crate::engine::result::pending::{Queued, WriteAnswer};
use crate::engine::result::responder::{Responder, ResultIfDropped};
use crate::engine::shared::{Deadline, Shared};
use crate::engine::{LogStats, StoreConfig};
use crate::error::Error;
use crate::state::replica::WriteResult;
use crate::state::tree::{Command, Expect};
use crate::state::watch::{CatchUp, Watch, WatchRequest};
use connection::{Connection, Socket};
use dialing::Dialer;
use next_batch::NextBatch;
use remembered::RememberedSettings;

/// Extra time, on top of `request_timeout`, for two operations that can be slow: downloading the initial copy
/// of the mirrored keys, and waiting in `Live::applied` for all processes to apply an edit.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// The options that only mirrors have. The options of all stores are in [`StoreConfig`].
#[derive(Clone, Debug)]
pub(crate) struct MirrorConfig {
    /// The configured addresses of members. The list is never empty.
    pub(crate) addresses: Vec<Address>,
    /// The address to try first. It is ignored unless it is one of `addresses`.
    pub(crate) preferred: Option<Address>,
    pub(crate) prefixes: Arc<Prefixes>,
    pub(crate) credentials: Credentials,
    pub(crate) request_timeout: Duration,
    pub(crate) cache: Option<PathBuf>,
}

/// Runs a mirror: owns its copy of the tree, its connection and its threads. It is started by
/// [`MirrorEngine::connect`] and stopped by [`MirrorEngine::close`].
pub(crate) struct MirrorEngine {
    pub(in crate::engine) shared: Arc<Shared>,
    pub(crate) config: MirrorConfig,
    started: Instant,
    inner: Mutex<MirrorState>,
    /// Notified whenever the mirror's connection or requests may have changed. Threads wait on it with the
    /// lock `inner`, for example for the first data to arrive.
    changed: Condvar,
    wake_writer: Condvar,
    /// Keeps the tree, its history and the record of how far the mirror has caught up consistent with each
    /// other. Hold this lock to change them, or to read them together.
    content: Mutex<()>,
    /// The content that the cache file had when the mirror started.
    cached: Option<Cache>,
    /// If the cache file could not be used when the mirror started, this says why.
    cache_warning: Option<String>,
    /// The process that started the mirror's threads. A forked child must not lock `inner`, because the
    /// thread that held the lock during the fork does not exist there to release it.
    process: Process,
    #[cfg(feature = "tracing")]
    traced: Mutex<ProblemTracker>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// The mutable state that a mirror's threads and its callers share under one lock.
struct MirrorState {
    session: Session<ReplyTarget>,
    /// The socket of the current connection to a member, if there is one.
    socket: Option<Socket>,
    /// When the writer thread will next wake up by itself, measured from the start of the mirror. `None` if
    /// it sleeps until it is notified.
    wake_at: Option<Duration>,
    next_batch: NextBatch,
    /// A newly accepted connection, which waits here until the reader thread takes it over.
    accepted: Option<(ConnectionId, Connection)>,
    dialers: Vec<Dialer>,
    /// Tells the cache thread that the file is stale. Dropping the sender stops that thread.
    to_cache: Option<Sender<()>>,
    settings: RememberedSettings,
    cache_failure: Option<String>,
}

impl MirrorState {
    /// Lets the session do its work that depends on time. Returns when the writer thread has to run next,
    /// either for the session's timers or to send bytes. `None` if it has nothing to do.
    fn tick(&mut self, now: Duration) -> Option<Duration> {
        let next_tick = self.session.tick(now);
        if !self.session.needs_writer() {
            return next_tick;
        }
        let send_at = self.next_batch.held_until(now).unwrap_or(now);
        Some(next_tick.map_or(send_at, |next| next.min(send_at)))
    }
}

/// The result of a request, and where to deliver it.
type Delivery = (ReplyTarget, Result<Reply, Error>);

/// Where the result of a request is delivered.
enum ReplyTarget {
    /// Delivers the member's reply as a [`WriteResult`], the list of changes that a write has made.
    Pending(Responder<WriteAnswer>),
    /// Delivers the member's reply without converting it. This is used for queries.
    Ask(Responder<Result<Reply, Error>>),
}

impl ResultIfDropped for Result<Reply, Error> {
    fn result_if_dropped() -> Self {
        Err(Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::Closed) })
    }
}

impl MirrorConfig {
    fn cache_header(&self) -> CacheHeader {
        let user = self.credentials.user.as_ref().map(|(user, _)| user.clone());
        CacheHeader { user, prefixes: (*self.prefixes).clone(), settings: Vec::new() }
    }
}

/// Returns the maximum number of bytes that a mirror loads in one transfer from a member or from its cache
/// file.
fn content_bytes_max(store: &StoreConfig) -> usize {
    store.tree_bytes.saturating_add(store.history.bytes)
}

impl MirrorEngine {
    /// Returns the time since the mirror started. [`Session`] expects all times in this form.
    fn running(&self) -> Duration {
        self.shared.clock.monotonic().saturating_duration_since(self.started)
    }

    /// Runs `action` with the locked state and the current time. Then wakes the threads that have new work,
    /// and delivers the results of finished requests.
    fn step<R>(&self, action: impl FnOnce(&mut MirrorState, Duration) -> R) -> R {
        let mut inner = self.inner.lock();
        let result = self.step_locked(&mut inner, action);
        let done = inner.session.take_done();
        drop(inner);
        self.deliver(done);
        result
    }

    /// Runs `action` on the mirror's already locked state, and wakes the background threads that have new
    /// work. Unlike [`MirrorEngine::step`], it does not deliver the results of finished requests, because
    /// callers must not be woken under the lock.
    fn step_locked<R>(
        &self,
        inner: &mut MirrorState,
        action: impl FnOnce(&mut MirrorState, Duration) -> R,
    ) -> R {
        let now = self.running();
        let result = action(inner, now);

        // The writer thread enforces timeouts, and sleeps until the next one. Wake it if `action` has set an
        // earlier deadline, or has queued bytes to send.
        let next_tick = inner.tick(now);
        let would_oversleep = next_tick.is_some_and(|next| inner.wake_at.is_none_or(|wake| next < wake));
        let is_due = next_tick.is_some_and(|next| next <= now);
        inner.close_unwanted_sockets();
        if would_oversleep || is_due {
            self.wake_writer.notify_one();
        }
        self.changed.notify_all();
        result
    }

    fn deliver(&self, done: Vec<Delivery>) {
        for (caller, result) in done {
            match caller {
                ReplyTarget::Ask(responder) => responder.send(result),
                ReplyTarget::Pending(responder) => responder.send(result.map(|reply| match reply {
                    Reply::Changes(changes) => WriteResult::new(changes.into_iter()),
                    _ => WriteResult::Many(Vec::new()),
                })),
            }
            self.changed.notify_all();
        }
    }

    /// Queues a request for the member. If any requests finish as a side effect, the writer thread delivers
    /// their results. Waking other callers here would be unsafe, because this caller may hold a lock.
    fn push(&self, ask: Ask, deadline: Deadline, caller: ReplyTarget) -> Result<(), Error> {
        let deadline =
            deadline.unwrap_or_else(|| self.request_deadline()).saturating_duration_since(self.started);
        let mut inner = self.inner.lock();
        inner.next_batch.add_request();
        let queued =
            self.step_locked(&mut inner, |inner, now| inner.session.submit(now, ask, deadline, caller));
        if !inner.session.requests().done.is_empty() {
            self.wake_writer.notify_one();
        }
        queued
    }

    /// Queues a request for the member. Returns a channel that receives the reply, converted to a
    /// [`WriteResult`].
    pub(in crate::engine) fn queue(
        &self,
        ask: Ask,
        reservations: WriteReservations,
        deadline: Deadline,
    ) -> Queued {
        let (responder, result) = Responder::new();
        self.push(ask, deadline, ReplyTarget::Pending(responder.holding(reservations))).map(|()| result)
    }

    /// Queues a write.
    pub(in crate::engine) fn submit(
        &self,
        command: Command,
        reservations: WriteReservations,
        deadline: Deadline,
    ) -> Queued {
        // An `Unchanged` condition contains a number of nodes that the caller has counted in the local tree.
        // That number is only correct for keys that are mirrored.
        if let Some(transaction) = command.transaction() {
            for check in &transaction.checks {
                if matches!(check.expect, Expect::Unchanged { .. }) {
                    self.config.prefixes.check(&check.key)?;
                }
            }
        }

        self.queue(Ask::Write(command), reservations, deadline)
    }

    /// Tells the member which version of the settings in `directory` this process uses. `id` identifies the
    /// instance of the settings. A `state` of `None` means that the program has stopped using them.
    pub(crate) fn report(&self, id: &str, directory: &Key, state: Option<ReportedSettings>) {
        if self.process.is_current() {
            self.step_locked(&mut self.inner.lock(), |inner, _| inner.session.report(id, directory, state));
            self.cache_changed();
        }
    }

    /// Remembers the values that typed settings currently run with, so that they can start with these values
    /// next time if the stored ones are invalid. The cache file is updated after the next call of
    /// [`MirrorEngine::report`].
    pub(crate) fn remember_settings(&self, state: CachedSettings) {
        if self.process.is_current() {
            self.inner.lock().settings.update(state);
        }
    }

    /// Returns the last active values of each instance of the settings in `directory`, whether they were
    /// remembered by this process or loaded from the cache file.
    pub(crate) fn remembered_settings(&self, directory: &Key) -> Vec<CachedSettings> {
        self.inner.lock().settings.of_directory(directory)
    }

    fn cache_changed(&self) {
        if let Some(to_cache) = &self.inner.lock().to_cache {
            let _ = to_cache.try_send(());
        }
    }

    pub(crate) fn request_deadline(&self) -> Instant {
        self.shared.clock.monotonic() + self.config.request_timeout.min(TIMEOUT_MAX)
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.inner.lock().session.log_time(self.running())
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.inner.lock().session.position().unwrap_or_default().cluster
    }

    #[cfg(feature = "client")]
    pub(crate) fn connected_address(&self) -> Option<Address> {
        self.inner.lock().session.connected_address().cloned()
    }

    /// Returns the lineage of the mirror's data, which identifies the store that it came from.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.inner.lock().session.lineage().cloned()
    }

    /// Returns true if all members support `version` of the member-to-member protocol, or if no member has
    /// reported a version yet. The protocol between a mirror and its member has separate version numbers.
    pub(crate) fn knows_version(&self, version: u16) -> bool {
        self.inner.lock().session.version().is_none_or(|known| known >= version)
    }

    pub(crate) fn pending_requests(&self) -> usize {
        self.inner.lock().session.requests().len()
    }

    /// Election timeout of the cluster, if this mirror is connected to one.
    pub(crate) fn election_timeout(&self) -> Option<Duration> {
        let milliseconds = self.inner.lock().session.welcome()?.election_timeout_ms;
        (milliseconds > 0).then(|| Duration::from_millis(milliseconds).min(TIMEOUT_MAX))
    }

    /// Returns the name of the connected member, and the time since the mirror's data was last known to be
    /// current. The name is `None` while disconnected, and the time is `None` if the data was never known to
    /// be current.
    pub(crate) fn member_and_age(&self) -> (Option<String>, Option<Duration>) {
        let inner = self.inner.lock();
        (inner.session.welcome().map(|welcome| welcome.member.clone()), inner.session.age(self.running()))
    }

    /// Returns true if the mirror is open, but no member with a leader has confirmed its data yet.
    pub(crate) fn awaits_first_leader(&self) -> bool {
        let inner = self.inner.lock();
        !inner.session.is_closed() && inner.session.age(self.running()).is_none()
    }

    /// Returns why the content of this mirror may be old, if it may.
    #[cfg(feature = "client")]
    pub(crate) fn why_behind(&self) -> Option<Error> {
        self.inner.lock().session.problem()
    }

    /// Returns the log statistics, which are always `None` because a mirror has no log, and the current
    /// problems.
    pub(crate) fn log_status(&self) -> (Option<LogStats>, Vec<HealthProblem>) {
        let inner = self.inner.lock();
        let old = inner.session.problem().map(|cause| match cause {
            Error::Stopped { .. } | Error::Closed => {
                HealthProblem::new(ProblemKind::Stopped, cause.to_string())
            }
            _ => HealthProblem::new(
                ProblemKind::NotCaughtUp,
                format!("the content of this mirror may be old: {cause}"),
            ),
        });
        let cache =
            inner.cache_failure.as_ref().map(|text| HealthProblem::new(ProblemKind::CacheFailed, text));
        (None, [old, cache, self.shared.tree_problem()].into_iter().flatten().collect())
    }

    /// Emits a `tracing` event for each problem that has begun or ended. There is no timer for this, because each
    /// heartbeat and each failed attempt to connect leads here.
    fn trace_problems(&self) {
        #[cfg(feature = "tracing")]
        {
            let mut traced = self.traced.lock();
            let (_, problems) = self.log_status();
            // The program knows that it has closed the mirror.
            let is_closed = self.inner.lock().session.is_closed();
            if !is_closed {
                traced.trace(problems, self.running());
            }
        }
    }

    pub(crate) fn watch(self: &Arc<Self>, request: WatchRequest) -> Watch {
        let (watch, catch_up) = self.shared.state.begin_watch(request);
        self.start_catch_up(catch_up);
        watch
    }

    fn start_catch_up(self: &Arc<Self>, catch_up: CatchUp) {
        let run = |engine: &Arc<Self>| engine.shared.state.run_catch_up();
        if catch_up == CatchUp::Start && self.start_thread("spinney-watch", run).is_err() {
            self.shared.state.catch_up_not_started();
        }
    }
}
