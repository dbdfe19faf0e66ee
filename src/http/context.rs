//! State that the request handlers share.
//!
//! Handlers are functions of an [`ApiContext`]. The context knows none of them, and no route.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, StatusCode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::auth::passwords::Passwords;
use super::mirror::Mirrors;
use super::v2::encode::EncodedEventCache;
use super::v2::error::ApiError;
use super::v2::stats::Stats;
use crate::base::model::ids::{ClusterId, Index, MemberId, Timestamp};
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

/// Maximum number of backups that are sent at the same time. Each takes a thread, and the memory of the nodes
/// that are deleted meanwhile.
const BACKUPS_MAX: usize = 4;

/// Maximum number of threads that read the state of the store for monitoring. On a stalled disk each of
/// them waits, and the monitoring continues to ask.
const STATUS_THREADS_MAX: usize = 64;

/// Permit of one waiting watch. Dropping it lets another watch wait.
pub(crate) type WatchPermit = OwnedSemaphorePermit;

/// Name and addresses of the server, as `/v2/members` shows them.
#[derive(Clone, Debug)]
pub(crate) struct ServerInfo {
    pub(crate) name: String,
    pub(crate) client_urls: Vec<String>,
    pub(crate) peer_urls: Vec<String>,
    /// Replaces the names of settings in a message by those that the user of this program can set. `None`
    /// keeps the library's names.
    pub(crate) name_settings: Option<fn(&str) -> String>,
    /// Writes a line to the log of the program, if it has one.
    pub(crate) log: Option<fn(&str)>,
    #[cfg(feature = "ui")]
    pub(crate) has_ui: bool,
    /// TLS settings of the listeners.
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
    stats: Stats,
    request_metrics: RequestMetrics,
    passwords: Passwords,
    memory: MemoryBudget,
    threads: Threads,
    mirrors: Mirrors,
    #[cfg(feature = "ui")]
    pub(super) peers: super::ui::browse::peers::Peers,
    event_cache: Arc<EncodedEventCache>,
    watch_permits: Arc<Semaphore>,
    backup_permits: Arc<Semaphore>,
    status_permits: Arc<Semaphore>,
    /// Whether the store was seen at an index other than 0.
    has_begun: AtomicBool,
}

impl ApiContext {
    pub(crate) fn new(store: Store, info: ServerInfo, limits: Limits) -> Self {
        let Identity { cluster, .. } = store.identity();
        let cluster_id =
            HeaderValue::try_from(short_id(cluster)).expect("hexadecimal digits are valid in a header");
        Self {
            cluster_id,
            started: store.now(),
            store,
            info,
            stats: Stats::default(),
            request_metrics: RequestMetrics::new(),
            passwords: Passwords::new(),
            memory: MemoryBudget::new(&limits),
            threads: Threads::new(),
            mirrors: Mirrors::new(),
            #[cfg(feature = "ui")]
            peers: Default::default(),
            event_cache: Arc::default(),
            watch_permits: Arc::new(Semaphore::new(limits.waits.min(Semaphore::MAX_PERMITS))),
            backup_permits: Arc::new(Semaphore::new(BACKUPS_MAX)),
            status_permits: Arc::new(Semaphore::new(STATUS_THREADS_MAX)),
            limits,
            has_begun: AtomicBool::new(false),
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

    pub(crate) fn stats(&self) -> &Stats {
        &self.stats
    }

    pub(crate) fn request_metrics(&self) -> &RequestMetrics {
        &self.request_metrics
    }

    pub(crate) fn passwords(&self) -> &Passwords {
        &self.passwords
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

    /// Log time at which the server was created.
    pub(crate) fn started(&self) -> Timestamp {
        self.started
    }

    /// Value of the header `X-Etcd-Cluster-Id`.
    pub(crate) fn cluster_id(&self) -> HeaderValue {
        self.cluster_id.clone()
    }

    /// Reads the status of the store, with the problems of the server's certificates.
    pub(crate) async fn status(&self) -> Status {
        #[cfg(feature = "tls")]
        let tls = self.info.tls.clone();
        self.read_state(move |store| {
            #[cfg_attr(not(feature = "tls"), allow(unused_mut))]
            let mut status = store.status();
            #[cfg(feature = "tls")]
            for problem in tls.iter().filter_map(Tls::certificate_problem) {
                // Listeners and members may have the same certificate.
                if !status.problems.contains(&problem.text) {
                    status.problems.push(problem.text);
                }
            }
            status
        })
        .await
    }

    /// Calls `read` on another thread, because the store may wait for a sync.
    pub(crate) async fn read_state<T: Send + 'static>(
        &self,
        read: impl Fn(&Store) -> T + Clone + Send + 'static,
    ) -> T {
        let permit = Arc::clone(&self.status_permits).acquire_owned().await;
        let held = Arc::new((self.store.clone(), permit));
        run_on_own_thread(move || read(&held.0)).await
    }

    /// Initializes a new store with [`Command::begin`], so that no client sees index 0.
    pub(crate) async fn wait_until_begun(&self) {
        if self.has_begun.load(Ordering::Relaxed) {
            return;
        }
        let is_new = || self.store.index() == Index::default();
        if is_new()
            && let Some(latest) = self.store.linearizable_read()
            && latest.await.is_err()
        {
            // Without a quorum, this member cannot tell a new store from one that it has yet to catch up
            // with.
            return;
        }
        if is_new() {
            // The result is that of a transaction: several changes.
            let _: Result<(), _> = self.store.submit(Command::begin()).await;
        }
        self.has_begun.store(!is_new(), Ordering::Relaxed);
    }

    /// Takes a permit for a waiting watch.
    pub(crate) fn watch_permit(&self) -> Result<WatchPermit, ApiError> {
        Arc::clone(&self.watch_permits).try_acquire_owned().map_err(|_| {
            ApiError::bad_request(300, "too many watches are waiting")
                .with_status(StatusCode::SERVICE_UNAVAILABLE)
        })
    }

    /// Takes `count` further permits for a stream that has one. A quarter of all stays free, for other streams.
    #[cfg(feature = "v3")]
    pub(crate) fn further_watch_permits(&self, count: usize) -> Option<WatchPermit> {
        let permits = Arc::clone(&self.watch_permits).try_acquire_many_owned(count.try_into().ok()?).ok()?;
        (count == 0
            || self.watch_permits.available_permits() >= self.limits.waits.min(Semaphore::MAX_PERMITS) / 4)
            .then_some(permits)
    }

    /// Takes a permit for sending a backup.
    pub(crate) fn backup_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.backup_permits).try_acquire_owned().map_err(|_| {
            ApiError::bad_request(300, format!("{BACKUPS_MAX} backups are being sent already"))
                .with_status(StatusCode::SERVICE_UNAVAILABLE)
        })
    }

    /// Applies [`ServerInfo::name_settings`] to a message.
    pub(crate) fn name_settings(&self, message: &str) -> String {
        self.info.name_settings.map_or_else(|| message.to_owned(), |name_settings| name_settings(message))
    }

    /// Applies [`ServerInfo::name_settings`] to the cause of an error. With codes below 200, the cause is a key or
    /// a value.
    pub(crate) fn name_settings_in(&self, mut error: ApiError) -> ApiError {
        if error.code >= 200
            && let Ok(cause) = str::from_utf8(&error.cause)
        {
            error.cause = self.name_settings(cause).into();
        }
        error
    }

    /// Reads a whole request body, within the limits of size and time.
    pub(crate) async fn read_body(&self, body: &mut Body) -> Result<Bytes, BodyError> {
        request_body::read(body, &self.limits).await
    }
}

/// Folds a cluster's id of 128 bits to the 64 bits that etcd's ids have, in hexadecimal digits.
fn short_id(cluster: ClusterId) -> String {
    let (high, low) = (cluster.get() >> 64, cluster.get() & u128::from(u64::MAX));
    format!("{:x}", high ^ low)
}
