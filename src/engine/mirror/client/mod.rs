//! The engine of a mirror: a copy of some prefixes, which follows one member and sends its writes there.
//!
//! ```text
//!   callers ── submit ──► Session ── outbox ──► `spinney-send` ─────► member
//!      ▲                    ▲                                            │
//!      └── results ─────────┴── `spinney-mirror` ◄── frames ─────────────┘
//!                                     └─► tree, watchers ──► `spinney-cache`, if there is a cache
//! ```
//! [`Session`] makes the decisions. The threads do what it says: see [`threads`] and [`dialing`]. The frames are in
//! [`mirror`](crate::engine::mirror::protocol).
//!
//! Lock order: `content`, then `inner` or the tree. No caller is woken under `inner`.

mod address;
mod cache;
mod connection;
mod dialing;
mod lifecycle;
mod progress;
mod provenance;
mod remembered;
mod requests;
mod search;
mod session;
mod threads;

use std::future::poll_fn;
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
pub use search::Setback;
pub use session::{Attempt, Greeting, Session};

use crate::base::model::event::Change;
use crate::base::model::ids::{ClusterId, Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::node::Node;
use crate::base::os::calls::Process;
use crate::base::problem::{Problem, ProblemKind};
use crate::engine::admission::Ticket;
use crate::engine::clock::TIMEOUT_MAX;
use crate::engine::mirror::protocol::{Ask, ConnectionId, Followed, Prefixes, Reply};
use crate::engine::result::pending::{Answer, Queued, WriteResult};
use crate::engine::result::responder::{Responder, ResultIfDropped};
use crate::engine::shared::{Deadline, Shared};
use crate::engine::{LogStats, StoreConfig};
use crate::error::Error;
use crate::state::tree::{Command, Expect};
use crate::state::watch::{CatchUp, Watch, WatchRequest};
use connection::{Connection, Socket};
use dialing::Dialer;
use remembered::Remembered;

/// Maximum time beyond `request_timeout` for the first image, and for `Live::applied`.
const LONG_WAIT: Duration = Duration::from_secs(60);

/// Config of a mirror, besides that of any store.
#[derive(Clone, Debug)]
pub(crate) struct MirrorConfig {
    /// At least one address.
    pub(crate) addresses: Vec<Address>,
    pub(crate) prefixes: Arc<Prefixes>,
    pub(crate) credentials: Credentials,
    pub(crate) request_timeout: Duration,
    pub(crate) cache: Option<PathBuf>,
}

/// Engine of a mirror, from [`MirrorEngine::connect`] until [`MirrorEngine::close`].
pub(crate) struct MirrorEngine {
    pub(in crate::engine) shared: Arc<Shared>,
    pub(crate) config: MirrorConfig,
    started: Instant,
    inner: Mutex<Inner>,
    /// Notified after each step of the session.
    changed: Condvar,
    wake_writer: Condvar,
    /// Held while tree, history and position change, or are read together.
    content: Mutex<()>,
    /// The cache, as it was at the start.
    cached: Option<Cache>,
    /// Reason why the file was of no use then.
    cache_warning: Option<String>,
    /// The process that has the threads. In a fork, `inner` may stay locked.
    process: Process,
    #[cfg(feature = "tracing")]
    reported: Mutex<crate::base::problem::ReportedProblems>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

struct Inner {
    session: Session<Caller>,
    /// Socket of the session's connection.
    socket: Option<Socket>,
    /// Time until which the writer sleeps.
    wake_at: Option<Duration>,
    /// The session's connection, until the reader takes it.
    accepted: Option<(ConnectionId, Connection)>,
    dialers: Vec<Dialer>,
    to_cache: Option<Sender<()>>,
    settings: Remembered,
    cache_failure: Option<String>,
}

/// Receiver of a request's result.
enum Caller {
    Pending(Responder<Answer>),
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

/// Returns the maximum size of the content that a mirror takes at once, from a member or its cache.
fn content_bytes_max(store: &StoreConfig) -> usize {
    store.tree_bytes.saturating_add(store.history.bytes)
}

impl MirrorEngine {
    /// Time since the start, as the session counts it.
    fn running(&self) -> Duration {
        self.shared.clock.monotonic().saturating_duration_since(self.started)
    }

    /// Runs `action` on the session, then wakes the threads and callers for which there is news.
    fn step<R>(&self, action: impl FnOnce(&mut Inner, Duration) -> R) -> R {
        let mut inner = self.inner.lock();
        let result = self.step_locked(&mut inner, action);
        let done = inner.session.take_done();
        drop(inner);
        self.deliver(done);
        result
    }

    /// Does the same as [`MirrorEngine::step`], but wakes no caller.
    fn step_locked<R>(&self, inner: &mut Inner, action: impl FnOnce(&mut Inner, Duration) -> R) -> R {
        let now = self.running();
        let result = action(inner, now);
        let is_earlier =
            inner.session.tick(now).is_some_and(|next| inner.wake_at.is_none_or(|wake| next < wake));
        inner.close_unwanted_sockets();
        if is_earlier || inner.session.needs_writer() {
            self.wake_writer.notify_one();
        }
        self.changed.notify_all();
        result
    }

    fn deliver(&self, done: Vec<(Caller, Result<Reply, Error>)>) {
        for (caller, result) in done {
            match caller {
                Caller::Ask(responder) => responder.send(result),
                Caller::Pending(responder) => responder.send(result.map(|reply| match reply {
                    Reply::Changes(changes) => WriteResult::new(changes.into_iter()),
                    _ => WriteResult::Many(Vec::new()),
                })),
            }
            self.changed.notify_all();
        }
    }

    /// Queues a request. The caller may hold a lock, so no other caller is woken on this thread.
    fn push(&self, ask: Ask, deadline: Deadline, caller: Caller) -> Result<(), Error> {
        let deadline =
            deadline.unwrap_or_else(|| self.request_deadline()).saturating_duration_since(self.started);
        let mut inner = self.inner.lock();
        let queued =
            self.step_locked(&mut inner, |inner, now| inner.session.submit(now, ask, deadline, caller));
        if !inner.session.requests().done.is_empty() {
            self.wake_writer.notify_one();
        }
        queued
    }

    /// Queues a request whose result is that of a write.
    pub(in crate::engine) fn queue(&self, ask: Ask, ticket: Ticket, deadline: Deadline) -> Queued {
        let (responder, result) = Responder::new();
        self.push(ask, deadline, Caller::Pending(responder.holding(ticket))).map(|()| result)
    }

    /// Queues a write.
    pub(in crate::engine) fn submit(&self, command: Command, ticket: Ticket, deadline: Deadline) -> Queued {
        // The caller has counted the nodes in a view.
        let mut checks = command.transaction().into_iter().flat_map(|transaction| &transaction.checks);
        checks.try_for_each(|check| match check.expect {
            Expect::Unchanged { .. } => self.config.prefixes.check(&check.key),
            _ => Ok(()),
        })?;
        self.queue(Ask::Write(command), ticket, deadline)
    }

    /// Sends a request to the member. The reply has the kind that the request names.
    pub(crate) fn ask(&self, ask: Ask) -> impl Future<Output = Result<Reply, Error>> + Send + use<> {
        let extra = if matches!(ask, Ask::Applied(..)) { LONG_WAIT } else { Duration::ZERO };
        let (responder, result) = Responder::new();
        let queued = match self.process.is_current() {
            true => self.push(ask, Some(self.request_deadline() + extra), Caller::Ask(responder)),
            false => Err(Error::Forked),
        };
        async move {
            queued?;
            poll_fn(|context| result.poll(context)).await
        }
    }

    /// Asks the member for the node at `key`.
    pub(crate) fn node(&self, key: Key) -> impl Future<Output = Result<Node, Error>> + Send + use<> {
        let reply = self.ask(Ask::Node(key));
        async move {
            let Reply::Node(node) = reply.await? else { unreachable!("the session checks the kind") };
            Ok(node)
        }
    }

    /// Has the member revert `dir` to `index`.
    pub(crate) async fn revert(
        &self,
        dir: Key,
        index: Index,
        note: String,
    ) -> Result<Vec<Arc<Change>>, Error> {
        let reply = self.ask(Ask::Revert(dir, index, note)).await?;
        let Reply::Changes(changes) = reply else { unreachable!("the session checks the kind") };
        Ok(changes)
    }

    /// Tells the member the state of the settings `id` in `directory`. `None` ends them.
    pub(crate) fn report(&self, id: &str, directory: &Key, state: Option<Followed>) {
        if self.process.is_current() {
            self.step_locked(&mut self.inner.lock(), |inner, _| inner.session.report(id, directory, state));
            self.cache_changed();
        }
    }

    /// Keeps the state of settings for their next start. The [report](MirrorEngine::report) that follows writes the cache.
    pub(crate) fn remember_settings(&self, state: CachedSettings) {
        if self.process.is_current() {
            self.inner.lock().settings.update(state);
        }
    }

    /// Returns the last states of all settings in `directory`, from this process and from the cache.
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

    /// Lineage of the content.
    pub(crate) fn lineage(&self) -> Option<Lineage> {
        self.inner.lock().session.lineage().cloned()
    }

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

    /// Returns the name of the member, and the time since the content was that of a member with a leader.
    pub(crate) fn member_and_age(&self) -> (Option<String>, Option<Duration>) {
        let inner = self.inner.lock();
        (inner.session.welcome().map(|welcome| welcome.member.clone()), inner.session.age(self.running()))
    }

    pub(crate) fn awaits_first_leader(&self) -> bool {
        let inner = self.inner.lock();
        !inner.session.has_ended() && inner.session.age(self.running()).is_none()
    }

    /// A mirror has no log, only problems.
    pub(crate) fn log_status(&self) -> (Option<LogStats>, Vec<Problem>) {
        let inner = self.inner.lock();
        let old = inner.session.problem().map(|cause| match cause {
            Error::Stopped { .. } | Error::Closed => Problem::new(ProblemKind::Stopped, cause.to_string()),
            _ => Problem::new(
                ProblemKind::NotCaughtUp,
                format!("the content of this mirror may be old: {cause}"),
            ),
        });
        let cache = inner.cache_failure.as_ref().map(|text| Problem::new(ProblemKind::CacheFailed, text));
        (None, [old, cache, self.shared.tree_problem()].into_iter().flatten().collect())
    }

    /// Tells `tracing` of problems that have begun or ended.
    fn trace_problems(&self) {
        #[cfg(feature = "tracing")]
        self.reported.lock().update(self.log_status().1);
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
