//! State that the request handlers share.
//!
//! Every handler receives an [`ApiContext`]. The dependency goes one way: the context calls no handler, and
//! knows nothing about routes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::auth::passwords::Passwords;
use super::mirror::Mirrors;
use super::v2::encode::EncodedEventCache;
use super::v2::error::ApiError;
use super::v2::stats::StoreCounters;
use crate::base::model::ids::{Index, MemberId, Timestamp};
use crate::base::problem::ProblemFinder;
use crate::consensus::wal::Identity;
use crate::http::metrics::RequestMetrics;
use crate::http::transport::limits::Limits;
use crate::http::transport::memory::MemoryBudget;
use crate::http::transport::own_thread::{Threads, run_on_own_thread};
use crate::http::transport::request_body::{self, BodyError};
#[cfg(feature = "tls")]
use crate::http::transport::tls::Tls;
use crate::state::tree::Command;
use crate::store::{Status, Store};

/// Maximum number of backups that are sent at the same time. Each backup occupies a thread, and keeps the
/// nodes that are deleted during the transfer in memory.
const BACKUPS_MAX: usize = 4;

/// Maximum number of threads that read the store's state for monitoring requests. A stalled disk blocks these
/// threads while new requests keep arriving, so their number would otherwise grow without bound.
const STATUS_THREADS_MAX: usize = 64;

/// Maximum number of v3 reads at earlier revisions that run at the same time. They all block while one of
/// them indexes the history, so they must not be able to occupy all of the [`Threads`].
#[cfg(feature = "v3")]
const PAST_READS_MAX: usize = 8;

/// Counts an open watch against the server's limit, [`Limits::waits`]. Dropping the permit frees capacity for
/// another watch.
pub(crate) type WatchPermit = OwnedSemaphorePermit;

/// The parts of the server's configuration that handlers need, such as the name and URLs for `/v2/members`.
#[derive(Clone, Debug)]
pub(crate) struct ServerInfo {
    pub(crate) name: String,
    pub(crate) client_urls: Vec<String>,
    pub(crate) peer_urls: Vec<String>,
    /// Writes a line to the log of the application that runs the server. `None` if the application keeps no
    /// log.
    pub(crate) log: Option<fn(&str)>,
    /// True if the server serves the web page at `/ui/`.
    #[cfg(feature = "ui")]
    pub(crate) has_ui: bool,
    /// TLS config of the listeners.
    #[cfg(feature = "tls")]
    pub(crate) tls: Vec<Tls>,
}

/// State that the request handlers share.
pub(crate) struct ApiContext {
    store: Store,
    cluster_id: HeaderValue,
    started: Timestamp,
    info: ServerInfo,
    limits: Limits,
    stats: StoreCounters,
    request_metrics: RequestMetrics,
    passwords: Passwords,
    #[cfg(feature = "v3")]
    pub(super) token_uses: super::auth::token::TokenUses,
    memory: MemoryBudget,
    threads: Threads,
    mirrors: Mirrors,
    pub(super) queue_census: super::routes::queues::gauges::SharedCensus,
    #[cfg(feature = "ui")]
    pub(super) peers: super::ui::browse::cluster::PeerStatuses,
    #[cfg(feature = "v3")]
    pub(super) shared_events: super::v3::SharedEvents,
    /// Each open watch of the v3 API holds a clone, so that the reference count tells their number.
    pub(super) v3_watch_token: Arc<()>,
    event_cache: Arc<EncodedEventCache>,
    watch_permits: Arc<Semaphore>,
    #[cfg(feature = "v3")]
    health_watch_permits: Arc<Semaphore>,
    #[cfg(feature = "v3")]
    past_read_permits: Arc<Semaphore>,
    backup_permits: Arc<Semaphore>,
    status_permits: Arc<Semaphore>,
    /// Set once the store's index was seen to be above 0, so that later requests can skip the initialization
    /// in [`Self::ensure_store_initialized`].
    is_store_initialized: AtomicBool,
    /// These finders add the problems of this server to those of its store.
    _problem_finders: Vec<ProblemFinder>,
}

impl ApiContext {
    pub(crate) fn new(store: Store, info: ServerInfo, limits: Limits, finders: Vec<ProblemFinder>) -> Self {
        let Identity { cluster, .. } = store.identity();
        let cluster_id = HeaderValue::try_from(format!("{:x}", cluster.short()))
            .expect("hexadecimal digits are valid in a header");
        Self {
            cluster_id,
            started: store.now(),
            store,
            info,
            stats: StoreCounters::default(),
            request_metrics: RequestMetrics::new(),
            passwords: Passwords::new(limits.buffer_bytes),
            #[cfg(feature = "v3")]
            token_uses: Default::default(),
            memory: MemoryBudget::new(&limits),
            threads: Threads::new(),
            mirrors: Mirrors::new(),
            queue_census: Arc::default(),
            #[cfg(feature = "ui")]
            peers: Default::default(),
            #[cfg(feature = "v3")]
            shared_events: Default::default(),
            v3_watch_token: Arc::default(),
            event_cache: Arc::default(),
            watch_permits: Arc::new(Semaphore::new(limits.waits.min(Semaphore::MAX_PERMITS))),
            #[cfg(feature = "v3")]
            health_watch_permits: Arc::new(Semaphore::new(limits.connections.min(Semaphore::MAX_PERMITS))),
            #[cfg(feature = "v3")]
            past_read_permits: Arc::new(Semaphore::new(PAST_READS_MAX)),
            backup_permits: Arc::new(Semaphore::new(BACKUPS_MAX)),
            status_permits: Arc::new(Semaphore::new(STATUS_THREADS_MAX)),
            limits,
            is_store_initialized: AtomicBool::new(false),
            _problem_finders: finders,
        }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    pub(crate) fn info(&self) -> &ServerInfo {
        &self.info
    }

    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn stats(&self) -> &StoreCounters {
        &self.stats
    }

    pub(crate) fn request_metrics(&self) -> &RequestMetrics {
        &self.request_metrics
    }

    pub(crate) fn passwords(&self) -> &Passwords {
        &self.passwords
    }

    /// Waits until a v3 read at an earlier revision may start. Move the permit to the thread that reads,
    /// because that thread can outlive a cancelled call.
    #[cfg(feature = "v3")]
    pub(crate) async fn past_read_permit(&self) -> OwnedSemaphorePermit {
        Arc::clone(&self.past_read_permits).acquire_owned().await.expect("the semaphore is never closed")
    }

    /// Returns the number of open watches of the v3 API. The store does not count them among its own.
    pub(crate) fn v3_watches(&self) -> usize {
        Arc::strong_count(&self.v3_watch_token) - 1
    }

    pub(crate) fn memory(&self) -> &MemoryBudget {
        &self.memory
    }

    pub(crate) fn threads(&self) -> &Threads {
        &self.threads
    }

    pub(super) fn mirrors(&self) -> &Mirrors {
        &self.mirrors
    }

    pub(crate) fn event_cache(&self) -> Arc<EncodedEventCache> {
        Arc::clone(&self.event_cache)
    }

    pub(crate) fn member_id(&self) -> MemberId {
        self.store.identity().member
    }

    /// Returns the time at which the server was created, according to the store's clock.
    pub(crate) fn started(&self) -> Timestamp {
        self.started
    }

    /// Value of the header `X-Etcd-Cluster-Id`.
    pub(crate) fn cluster_id(&self) -> HeaderValue {
        self.cluster_id.clone()
    }

    pub(crate) async fn status(&self) -> Status {
        self.read_state(Store::status).await
    }

    /// Calls `read` on a separate thread and returns its result. Reading the store's state may block until an
    /// fsync completes, which must not stall the other connections of the current thread.
    pub(crate) async fn read_state<T: Send + 'static>(
        &self,
        read: impl Fn(&Store) -> T + Clone + Send + 'static,
    ) -> T {
        let permit = Arc::clone(&self.status_permits).acquire_owned().await;

        // The closure owns the permit, so that the thread still counts if this request is cancelled.
        let held = Arc::new((self.store.clone(), permit));
        run_on_own_thread(move || read(&held.0)).await
    }

    /// If the store is new, advances its index with [`Command::begin`] and waits until the command is
    /// applied, so that no client sees index 0. If the initialization fails, the next call tries again.
    pub(crate) async fn ensure_store_initialized(&self) {
        if self.is_store_initialized.load(Ordering::Relaxed) {
            return;
        }

        let is_new = || self.store.index() == Index::default();
        if is_new()
            && let Some(latest) = self.store.linearizable_read()
            && latest.await.is_err()
        {
            // Without a quorum, this member cannot tell whether the cluster is new, or whether it merely has
            // not received the cluster's data yet.
            return;
        }

        if is_new() {
            // The command is a transaction, which yields a list of changes. They are not needed here.
            let _: Result<(), _> = self.store.submit(Command::begin()).await;
        }
        self.is_store_initialized.store(!is_new(), Ordering::Relaxed);
    }

    /// Acquires a permit for one more open watch. Fails with status 503 if the server's limit is reached.
    pub(crate) fn watch_permit(&self) -> Result<WatchPermit, ApiError> {
        Arc::clone(&self.watch_permits).try_acquire_owned().map_err(|_| {
            ApiError::without_index(300, "too many watches are waiting")
                .with_status(StatusCode::SERVICE_UNAVAILABLE)
        })
    }

    /// Reserves `count` additional watch permits for a v3 watch stream that already holds one. Returns `None`
    /// if less than a quarter of all permits would remain, so that one stream cannot lock out new streams.
    #[cfg(feature = "v3")]
    pub(crate) fn further_watch_permits(&self, count: usize) -> Option<WatchPermit> {
        let permits = Arc::clone(&self.watch_permits).try_acquire_many_owned(count.try_into().ok()?).ok()?;

        let kept_free = self.limits.waits.min(Semaphore::MAX_PERMITS) / 4;
        if count > 0 && self.watch_permits.available_permits() < kept_free {
            return None;
        }
        Some(permits)
    }

    /// Acquires a permit for one more watch of gRPC's health service. A client needs one health watch per
    /// connection. Health watches have their own limit, so that unauthenticated clients cannot crowd out key
    /// watches.
    #[cfg(feature = "v3")]
    pub(crate) fn health_watch_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.health_watch_permits).try_acquire_owned().ok()
    }

    /// Acquires a permit for sending one more backup. Fails with status 503 if [`BACKUPS_MAX`] are in
    /// progress.
    pub(crate) fn backup_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.backup_permits).try_acquire_owned().map_err(|_| {
            ApiError::without_index(300, format!("{BACKUPS_MAX} backups are being sent already"))
                .with_status(StatusCode::SERVICE_UNAVAILABLE)
        })
    }

    /// Reads a whole request body. Fails if it exceeds the server's size limit, or takes too long to arrive.
    pub(crate) async fn read_body(&self, body: &mut Body) -> Result<Bytes, BodyError> {
        request_body::read(body, &self.limits).await
    }
}
