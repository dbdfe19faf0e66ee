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
//! [`threads`] report events to it and carry out its decisions. This file starts and stops them, and has the calls that
//! the store makes. The frames are defined in [`protocol`](super::protocol).
//!
//! Lock order: take `content` first, and then either `inner` or the tree's lock. Callers are never woken
//! while `inner` is held.

mod address;
mod cache;
mod connection;
mod failure_detector;
mod next_batch;
mod provenance;
mod remembered;
mod requests;
mod search;
mod session;
mod threads;

use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::Shutdown;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, bounded};
use parking_lot::{Condvar, Mutex};

pub use address::Address;
pub use cache::{Cache, CacheHeader};
use cache::{CacheFile, CacheSummary};
pub(crate) use connection::Credentials;
pub use remembered::CachedSettings;
pub use search::ConnectError;
pub use session::{Attempt, Greeting, Session};

use crate::base::model::edit::Edit;
use crate::base::model::event::Change;
use crate::base::model::ids::{ClusterId, Index, MemberId, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::model::settings_fallback::{FallbackPlan, FallbackRequest, SavedState};
use crate::base::node::Node;
use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;
#[cfg(feature = "tracing")]
use crate::base::problem::tracker::ProblemTracker;
use crate::base::problem::{HealthProblem, ProblemKind};
use crate::consensus::wal::Identity;
use crate::engine::admission::WriteReservations;
use crate::engine::clock::TIMEOUT_MAX;
use crate::engine::mirror::protocol::{
    CallOutput, ConnectionId, MemberSettingsState, MirrorCall, Prefixes, ReportedSettings,
};
use crate::engine::result::pending;
use crate::engine::result::pending::{Queued, WriteResponse};
use crate::engine::result::responder::{Responder, ResultIfDropped};
use crate::engine::shared::{Deadline, Shared};
use crate::engine::{Clock, LogStats, StoreConfig};
use crate::error::Error;
use crate::state::replica::{StateMachine, WriteResult};
use crate::state::tree::{Command, EditLog, Tree};
use crate::state::watch::{CatchUp, History, Watch, WatchRequest};
use connection::{Connection, Socket};
use next_batch::NextBatch;
use remembered::RememberedSettings;

/// Extra time, on top of `request_timeout`, for two operations that can be slow: downloading the initial
/// image, and waiting in `Live::applied` for all processes to apply an edit.
const SLOW_OPERATION_TIMEOUT: Duration = Duration::from_secs(60);

/// If a mirror is closed while it is disconnected and writes are pending, it waits this long for a
/// connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// The cache file that the mirror has found at its start, until the mirror has data.
    cache_file: Mutex<Option<CacheFile>>,
    /// If the cache file could not be used when the mirror started, this says why.
    cache_warning: Option<String>,
    /// The process that started the mirror's threads. A forked child must not lock `inner`, because the
    /// thread that held the lock during the fork does not exist there to release it.
    process: Process,
    #[cfg(feature = "tracing")]
    traced: Mutex<ProblemTracker>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl MirrorEngine {
    /// Starts a mirror, and waits until it has loaded its initial data from a member or from the cache file.
    pub(crate) fn connect(store: StoreConfig, config: MirrorConfig) -> Result<Arc<Self>, Error> {
        let engine = Arc::new(Self::new(store, config));
        let started = engine.start_threads().and_then(|()| engine.wait_for_content());
        if let Err(error) = started {
            engine.close();
            return Err(error);
        }
        Ok(engine)
    }

    fn new(mut store: StoreConfig, config: MirrorConfig) -> Self {
        let clock = Clock::start(Timestamp::default());
        // Forked processes inherit the same `RandomState`, so mix in the process id and the time.
        let seed = RandomState::new().hash_one((std::process::id(), clock.monotonic()));
        let name = store.name.get_or_insert_with(|| format!("process {}", std::process::id())).clone();
        let mut session =
            Session::new(name, (*config.prefixes).clone(), config.addresses.clone(), clock.now(), seed);
        if let Some(address) = &config.preferred {
            session.prefer(address);
        }
        let mut settings = RememberedSettings::default();
        let mut cache_file = None;
        let mut cache_warning = None;
        match config.open_cache(&store) {
            Ok(Some((file, cache))) => {
                session.set_cache_position(cache.position, cache.lineage.clone());
                settings = RememberedSettings::restore(cache);
                cache_file = Some(file);
            }
            Ok(None) => {}
            Err(error) => cache_warning = Some(config.ignored_cache(&error)),
        }

        // A mirror keeps no log of past edits, and fetches them from its member. Its state machine still
        // needs an `EditLog`, so create one that starts at the highest possible index, and thus never claims
        // to cover any edit.
        let edits = EditLog::new(store.edits, Index::new(u64::MAX));
        let state =
            Arc::new(StateMachine::new(Tree::new(), History::new(store.history, Index::default()), edits));
        let identity = Identity { cluster: ClusterId::default(), member: MemberId::default() };

        Self {
            shared: Shared::new(identity, store, clock, &state),
            config,
            started: clock.monotonic(),
            inner: Mutex::new(MirrorState {
                session,
                socket: None,
                wake_at: None,
                next_batch: NextBatch::default(),
                accepted: None,
                dialers: Vec::new(),
                to_cache: None,
                settings,
                cache_failure: None,
            }),
            changed: Condvar::new(),
            wake_writer: Condvar::new(),
            content: Mutex::new(()),
            cache_file: Mutex::new(cache_file),
            cache_warning,
            process: Process::current(),
            #[cfg(feature = "tracing")]
            traced: Mutex::default(),
            threads: Mutex::default(),
        }
    }

    fn start_threads(self: &Arc<Self>) -> Result<(), Error> {
        if let Some(path) = self.config.cache.clone() {
            let (to_cache, changes) = bounded(1);
            self.inner.lock().to_cache = Some(to_cache);
            self.start_thread("spinney-cache", move |engine| engine.run_cache(&path, &changes))?;
        }
        self.start_thread("spinney-send", Self::run_writer)?;
        self.start_thread("spinney-mirror", Self::run_reader)
    }

    /// Waits until the mirror has received current data. If that does not happen within `request_timeout`,
    /// settles for the possibly stale data of a member without a leader, or else for the cache file.
    fn wait_for_content(self: &Arc<Self>) -> Result<(), Error> {
        let mut inner = self.inner.lock();
        let timeout = self.config.request_timeout.min(TIMEOUT_MAX);
        while !inner.session.is_ready() {
            let end = match inner.session.welcome() {
                // A member has accepted the mirror, so allow extra time for the download.
                Some(_) => timeout + SLOW_OPERATION_TIMEOUT,
                None if inner.session.search().has_failed_permanently() => break,
                None => timeout,
            };
            let Some(left) = end.checked_sub(self.uptime()) else { break };
            self.changed.wait_for(&mut inner, left);
        }

        // If the member had no leader, its data may be stale. Use the remaining time to try a linearizable
        // read.
        if inner.session.is_ready() {
            let is_confirmed = inner.session.welcome().is_some_and(|welcome| welcome.has_leader);
            drop(inner);
            if !is_confirmed
                && let Ok(read) =
                    self.queue(MirrorCall::Latest, WriteReservations::default(), Some(self.started + timeout))
            {
                let _ = pending::wait(&read);
            }
            return Ok(());
        }
        drop(inner);
        self.fall_back_to_cache()
    }

    /// Loads the cached data, after no member has delivered any in time. Fails if there is no usable cache,
    /// or if a member has refused the mirror as unauthorized.
    fn fall_back_to_cache(self: &Arc<Self>) -> Result<(), Error> {
        let _content = self.content.lock();
        let inner = self.inner.lock();
        let has_content = inner.session.position().is_some();
        let problem = inner.session.problem();
        drop(inner);

        // An image may have arrived just before this thread took the lock. The cache is not needed then.
        if has_content {
            return Ok(());
        }

        if let Some(refusal @ Error::Unauthorized { .. }) = problem {
            return Err(refusal);
        }

        let mut warning = self.cache_warning.clone();
        let cache_file = self.cache_file.lock().take();
        match cache_file.map(|mut file| file.image(self.shared.config.history)) {
            Some(Ok(image)) => {
                self.install(image, None);
                return Ok(());
            }
            Some(Err(error)) => warning = Some(self.config.ignored_cache(&error)),
            None => {}
        }

        match (problem, warning) {
            (Some(Error::NotConnected { why }), Some(warning)) => {
                Err(Error::NotConnected { why: format!("{why}; {warning}") })
            }
            (problem, _) => Err(problem.unwrap_or(Error::TimedOut)),
        }
    }

    /// Returns a warning if the cache file was unusable.
    pub(crate) fn start_warning(&self) -> Option<String> {
        self.cache_warning.clone()
    }

    fn start_thread(
        self: &Arc<Self>,
        name: &str,
        run: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> Result<(), Error> {
        let engine = Arc::clone(self);
        let thread = spawn(name, move || run(&engine)).map_err(|source| Error::NoThread { source })?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Returns the time since the mirror started. [`Session`] expects all times in this form.
    fn uptime(&self) -> Duration {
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
        let now = self.uptime();
        let result = action(inner, now);

        // The writer thread enforces timeouts, and sleeps until the next timeout. Wake it if `action` has set
        // an earlier deadline, or has queued bytes to send.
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
                OutputTarget::Query(responder) => responder.send(result),
                OutputTarget::Write(responder) => responder.send(result.map(|output| match output {
                    CallOutput::Changes(changes) => WriteResult::new(changes.into_iter()),
                    _ => WriteResult::Many(Vec::new()),
                })),
            }
            self.changed.notify_all();
        }
    }

    /// Queues a request for the member. If any requests finish as a side effect, the writer thread delivers
    /// their results. Waking other callers here would be unsafe, because this caller may hold a lock.
    fn push(
        &self,
        call: MirrorCall,
        deadline: Deadline,
        caller: impl FnOnce() -> OutputTarget,
    ) -> Result<(), Error> {
        let deadline =
            deadline.unwrap_or_else(|| self.request_deadline()).saturating_duration_since(self.started);
        let mut inner = self.inner.lock();
        // Refuse a write before it has a responder, whose drop would make `shutdown` report a loss.
        if inner.session.is_closed() {
            return Err(Error::Closed);
        }
        inner.next_batch.add_request();
        let queued =
            self.step_locked(&mut inner, |inner, now| inner.session.submit(now, call, deadline, caller()));
        if !inner.session.requests().done.is_empty() {
            self.wake_writer.notify_one();
        }
        queued
    }

    /// Queues a request for the member. Returns a channel that receives the output, converted to a
    /// [`WriteResult`].
    pub(in crate::engine) fn queue(
        &self,
        call: MirrorCall,
        reservations: WriteReservations,
        deadline: Deadline,
    ) -> Queued {
        let (responder, result) = Responder::new();
        self.push(call, deadline, || OutputTarget::Write(responder.holding(reservations))).map(|()| result)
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
        for check in command.checks() {
            if check.expect.is_recursive() {
                self.config.prefixes.check(&check.key)?;
            }
        }

        // The session rewrites commands for a member of 0.11, too, but cannot see what a put has to replace.
        let replaces =
            command.operations().any(|operation| operation.is_recursive() && !operation.is_delete());
        let command = if replaces && self.has_member_without_facts() {
            command.without_statements(|key| self.shared.state.tree().get(key).ok().map(Node::is_dir))
        } else {
            command
        };
        self.queue(MirrorCall::Write(command), reservations, deadline)
    }

    pub(in crate::engine) fn has_member_without_facts(&self) -> bool {
        self.inner.lock().session.has_member_without_facts()
    }

    /// Tells the member which version of the settings in `directory` this process uses. `id` identifies the
    /// instance of the settings. A `state` of `None` means that the application has stopped using them.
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
        self.inner.lock().session.log_time(self.uptime())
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
        (inner.session.welcome().map(|welcome| welcome.member.clone()), inner.session.age(self.uptime()))
    }

    /// Returns true if the mirror is open, but no member with a leader has confirmed its data yet.
    pub(crate) fn awaits_first_leader(&self) -> bool {
        let inner = self.inner.lock();
        !inner.session.is_closed() && inner.session.age(self.uptime()).is_none()
    }

    /// Returns why the content of this mirror may be stale, or `None` if it is current.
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
            // The application knows that it has closed the mirror.
            let is_closed = self.inner.lock().session.is_closed();
            if !is_closed {
                traced.trace(problems, self.uptime());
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

    /// Closes the mirror. Waits for pending writes as long as it is connected, then ends all watches and
    /// stops the threads.
    pub(in crate::engine) fn close(&self) {
        let mut threads = std::mem::take(&mut *self.threads.lock());

        // This can run on one of the mirror's own threads, if a waker drops the last handle of the store. In
        // that case, do not wait for writes or threads, because the thread would wait for itself.
        let is_current = |thread: &JoinHandle<()>| thread.thread().id() == thread::current().id();
        let mut inner = self.inner.lock();
        let is_own_thread =
            threads.iter().any(is_current) || inner.dialers.iter().any(|dialer| is_current(&dialer.thread));

        let give_up_at = self.uptime() + CLOSE_TIMEOUT;
        while !is_own_thread
            && inner.session.requests().has_writes()
            && (inner.session.is_ready() || self.uptime() < give_up_at)
        {
            self.changed.wait_for(&mut inner, CLOSE_TIMEOUT);
        }

        // Keep the lock, or a write that was admitted before the store was sealed could still be sent, and then be lost.
        self.step_locked(&mut inner, |inner, _| {
            inner.session.close();
            inner.to_cache = None;
            // Each connection attempt has its own thread. Join only the threads that are done, because the
            // others may be blocked on the network. They exit by themselves when their attempts end.
            threads.extend(inner.dialers.extract_if(.., |dialer| dialer.is_done).map(|dialer| dialer.thread));
        });
        let failed = inner.session.take_done();
        drop(inner);
        self.deliver(failed);
        self.shared.state.close();

        if !is_own_thread {
            for thread in threads {
                let _ = thread.join();
            }
        }
    }
}

/// The calls that a mirror cannot serve from its own copy, and therefore sends to its member.
///
/// Each method sends one kind of [`MirrorCall`] and unpacks the [`CallOutput`], so that callers need to know neither.
/// The [parent module](super) lists the steps for adding a call.
impl MirrorEngine {
    /// Requests the current node at `key`. The request is queued at once, before the future is polled.
    pub(crate) fn node(&self, key: Key) -> impl Future<Output = Result<Node, Error>> + Send + use<> {
        let output = self.call(MirrorCall::Node(key));
        async move {
            match output.await? {
                CallOutput::Node(node) => Ok(node),
                _ => wrong_output(),
            }
        }
    }

    /// Requests the node at `key` as it was after the change `index`. Returns `None` if it did not exist
    /// then.
    pub(crate) async fn node_at(&self, key: Key, index: Index) -> Result<Option<Node>, Error> {
        self.call(MirrorCall::NodeAt(key, index)).await.map(optional_node)
    }

    /// Requests the edits at and below `key`, oldest first.
    pub(crate) async fn edits(&self, key: Key) -> Result<Vec<Edit>, Error> {
        match self.call(MirrorCall::Edits(key)).await? {
            CallOutput::Edits(edits) => Ok(edits.into_iter().map(|sent| sent.0).collect()),
            _ => wrong_output(),
        }
    }

    /// Asks the member to revert `dir` to the content that it had at `index`. Returns the resulting changes.
    pub(crate) async fn revert(
        &self,
        dir: Key,
        index: Index,
        note: String,
    ) -> Result<Vec<Arc<Change>>, Error> {
        match self.call(MirrorCall::Revert(dir, index, note)).await? {
            CallOutput::Changes(changes) => Ok(changes),
            _ => wrong_output(),
        }
    }

    /// Queries which version of the settings in `dir` each member and its mirrors are using.
    pub(crate) async fn member_states(&self, dir: Key) -> Result<Vec<MemberSettingsState>, Error> {
        match self.call(MirrorCall::Members(dir)).await? {
            CallOutput::Members(states) => Ok(states),
            _ => wrong_output(),
        }
    }

    /// Waits until all reachable replicas of the settings in `dir` have applied the change `index`.
    pub(crate) async fn wait_until_applied(&self, dir: Key, index: Index) -> Result<(), Error> {
        self.call(MirrorCall::Applied(dir, index)).await?;
        Ok(())
    }

    /// Queries which earlier versions of its settings this mirror may start with, if the current one is
    /// invalid.
    pub(crate) async fn fallback_plan(&self, request: FallbackRequest) -> Result<FallbackPlan, Error> {
        match self.call(MirrorCall::Fallback(request)).await? {
            CallOutput::Fallback(plan) => Ok(plan),
            _ => wrong_output(),
        }
    }

    /// Requests a saved earlier version of the settings in `dir`. Returns `None` if the directory did not
    /// exist in that version.
    pub(crate) async fn saved_state(&self, dir: Key, saved: SavedState) -> Result<Option<Node>, Error> {
        self.call(MirrorCall::SavedState(dir, saved)).await.map(optional_node)
    }

    /// Queues a request for the member, and returns a future of its output.
    fn call(&self, call: MirrorCall) -> impl Future<Output = Result<CallOutput, Error>> + Send + use<> {
        let extra =
            if matches!(call, MirrorCall::Applied(..)) { SLOW_OPERATION_TIMEOUT } else { Duration::ZERO };
        let (responder, result) = Responder::new();
        let queued = if self.process.is_current() {
            self.push(call, Some(self.request_deadline() + extra), || OutputTarget::Query(responder))
        } else {
            Err(Error::Forked)
        };

        async move {
            queued?;
            poll_fn(|context| result.poll(context)).await
        }
    }
}

/// The options that only mirrors have. The options of all stores are in [`StoreConfig`].
#[derive(Clone, Debug)]
pub(crate) struct MirrorConfig {
    /// The configured addresses of members. The list is never empty.
    pub(crate) addresses: Vec<Address>,
    /// The address to try first. It is ignored unless it is one of `addresses`.
    pub(crate) preferred: Option<Address>,
    /// Whether the mirror may also connect to the addresses that members advertise.
    pub(crate) uses_advertised: bool,
    pub(crate) prefixes: Arc<Prefixes>,
    pub(crate) credentials: Credentials,
    pub(crate) request_timeout: Duration,
    pub(crate) cache: Option<PathBuf>,
}

impl MirrorConfig {
    fn cache_header(&self) -> CacheHeader {
        let user = self.credentials.user.as_ref().map(|(user, _)| user.clone());
        CacheHeader { user, prefixes: (*self.prefixes).clone(), settings: Vec::new() }
    }

    /// Opens and validates the cache file. Returns `None` if there is none.
    fn open_cache(&self, store: &StoreConfig) -> io::Result<Option<(CacheFile, CacheSummary)>> {
        let Some(path) = &self.cache else { return Ok(None) };
        // Limit the size of the file to the mirrored data plus another `tree_bytes`, because the file also
        // contains separate copies of the last valid settings.
        let bytes_max = content_bytes_max(store).saturating_add(store.tree_bytes);
        let mut file = match CacheFile::open(path, bytes_max) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let summary = file.summary(&self.cache_header())?;
        Ok(Some((file, summary)))
    }

    /// Returns the warning that `error` has made the cache file unusable.
    fn ignored_cache(&self, error: &io::Error) -> String {
        format!("the cache {} was ignored: {error}", self.cache.clone().unwrap_or_default().display())
    }
}

/// The mutable state that a mirror's threads and its callers share under one lock.
struct MirrorState {
    session: Session<OutputTarget>,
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

    /// Closes the sockets of the connection and the connection attempts that the mirror has given up, so that
    /// their threads and members stop working on them.
    fn close_unwanted_sockets(&mut self) {
        if self.session.connection().is_none() {
            self.accepted = None;
            if let Some(socket) = self.socket.take() {
                socket.shut_down(Shutdown::Both);
            }
        }

        self.dialers.retain(|dialer| !dialer.thread.is_finished());
        for dialer in &mut self.dialers {
            if !self.session.awaits_attempt(dialer.id)
                && let Some(socket) = dialer.socket.take()
            {
                socket.shut_down(Shutdown::Both);
            }
        }
    }

    fn dialer_mut(&mut self, id: ConnectionId) -> Option<&mut Dialer> {
        self.dialers.iter_mut().find(|dialer| dialer.id == id)
    }
}

/// A handle to the thread that runs one connection attempt.
struct Dialer {
    id: ConnectionId,
    /// The attempt's socket, while the thread waits for the member to respond. Shutting it down cancels the
    /// attempt.
    socket: Option<Socket>,
    /// True once the thread has reported the result of its attempt. It no longer blocks on the network, so it
    /// can be joined.
    is_done: bool,
    thread: JoinHandle<()>,
}

/// The result of a request, and where to deliver it.
type Delivery = (OutputTarget, Result<CallOutput, Error>);

/// Where the result of a request is delivered.
enum OutputTarget {
    /// Delivers the member's output as a [`WriteResult`], the list of changes that a write has made.
    Write(Responder<WriteResponse>),
    /// Delivers the member's output without converting it. This is used for queries.
    Query(Responder<Result<CallOutput, Error>>),
}

impl ResultIfDropped for Result<CallOutput, Error> {
    fn result_if_dropped() -> Self {
        Err(Error::Unavailable { may_have_applied: true, cause: Arc::new(Error::Closed) })
    }
}

/// Returns the maximum number of bytes that a mirror loads in one transfer from a member or from its cache
/// file.
fn content_bytes_max(store: &StoreConfig) -> usize {
    store.tree_bytes.saturating_add(store.history.bytes)
}

/// Unpacks the output to a request for a node that may not exist.
fn optional_node(output: CallOutput) -> Option<Node> {
    match output {
        CallOutput::Node(node) => Some(node),
        CallOutput::Done => None,
        _ => wrong_output(),
    }
}

/// Panics on an output that does not match its request. A faulty member cannot cause this, because [`requests`]
/// rejects such an output before it reaches the caller.
#[track_caller]
fn wrong_output() -> ! {
    unreachable!("the session checks that each output fits its request")
}
