//! The steps between opening the store and the first response to a client: [`until_ready`] waits until the
//! member has caught up, [`WaitLog`] reports what the member is waiting for, and [`enable_v3`] turns on
//! etcd's v3 API.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::log;
use crate::cli::args::{ClusterState, EnableV3, Serve};
use crate::cli::failure::explain;
use crate::engine::Clock;
use crate::http::NotReadyReason;
use crate::lineage::WaitReason;
use crate::state::tree::v3::Action;
use crate::store::{Cluster, Store};

/// Interval between checks of whether the member is ready. It is short, because clients are waiting
/// meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// If the member has not caught up with its cluster after this long, the log says that it is waiting.
const LOG_AFTER: Duration = Duration::from_secs(2);

/// Maximum time that a starting member waits to learn the client URLs of its peers. The wait must be limited,
/// because a member that serves no clients never publishes any.
const URLS_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay before the first log line about a wait, and minimum interval between such lines. Shorter waits are
/// not worth logging, because members that start together always wait for each other a little.
const LOG_INTERVAL: Duration = Duration::from_secs(3);

/// Index of a new store that no client has written to. It is not 0, because each store starts with
/// [`Command::begin`](crate::state::tree::Command::begin).
const INITIAL_INDEX: u64 = 3;

/// Interval between attempts to enable v3. It is short, because clients of a new cluster are refused
/// meanwhile.
const V3_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum time that a starting server keeps clients waiting while it tries to enable v3. After that, it
/// serves the v2 API, and keeps trying in the background.
pub(super) const V3_WAIT_MAX: Duration = Duration::from_secs(1);

/// Completes when this member may respond to clients.
///
/// The member must first apply all entries that the cluster had committed when it started. Otherwise a client
/// could read older data than it saw before the restart. The member also waits, for a limited time, for a
/// pending promotion to voter and for the client URLs of its peers.
pub(super) async fn until_ready(cluster: Option<Cluster>, wait_log: &WaitLog) {
    let Some(cluster) = cluster else { return };
    let is_caught_up = || {
        wait_log.report(cluster.wait_reason().as_ref());
        cluster.is_caught_up()
    };
    if !until(LOG_AFTER, is_caught_up).await {
        log(
            "waiting for a majority of the members before serving clients: without it, the data here may be old",
        );
        until(Duration::MAX, is_caught_up).await;
        log("a majority of the members has answered");
    }

    // If this member is about to become a voter, wait for the promotion. A rolling deployment stops the next
    // member as soon as this member is ready, which could otherwise cost the quorum.
    until(cluster.vote_timeout(), || !cluster.awaits_promotion()).await;
    until(URLS_TIMEOUT, || cluster.knows_client_urls()).await;
}

/// Waits until `condition` holds, for at most `timeout`. Returns whether it holds.
async fn until(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let mut waited = Duration::ZERO;
    while !condition() {
        if waited >= timeout {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        waited += POLL_INTERVAL;
    }
    true
}

/// Publishes the reason why a starting member is not ready yet, at once in `/health`, and in the log if the
/// wait lasts.
pub(super) struct WaitLog {
    health: NotReadyReason,
    /// The line that was logged last, and the earliest time at which the next line may be logged.
    logged: Mutex<(String, Instant)>,
}

impl WaitLog {
    pub(super) fn new(health: NotReadyReason) -> Self {
        Self { health, logged: Mutex::new((String::new(), Clock::deadline(LOG_INTERVAL))) }
    }

    /// Publishes what the member is waiting for, or `None` if nothing. Call this repeatedly during the wait,
    /// because log lines are rate-limited, and a suppressed line is only written by a later call.
    pub(super) fn report(&self, reason: Option<&WaitReason>) {
        let text = reason.map(WaitReason::to_string);
        self.health.set(text.clone());

        let (last_line, next_at) = &mut *self.logged.lock();
        if let Some(text) = text
            && text != *last_line
            && Clock::until(*next_at).is_zero()
        {
            log(&text);
            *last_line = text;
            *next_at = Clock::deadline(LOG_INTERVAL);
        }
    }
}

/// Enables v3 if the flags and the state of the store call for it, and logs whether v3 is on.
///
/// Enabling v3 cannot be undone. So without `--enable-v3`, the server enables v3 only for a store that has never
/// been written.
///
/// Start polling this future after the member has caught up, but before it serves clients, because the first
/// poll decides whether the store is still new.
pub(super) async fn enable_v3(store: &Store, serve: &Serve) {
    propose_v3_if_due(store, serve).await;
    log(match (store.is_v3_enabled(), serve.enable_v3) {
        (true, EnableV3::Never) => "the v3 API is on despite --enable-v3=false: enabling it cannot be undone",
        (true, _) => "the v3 API is on",
        (false, _) => "the v3 API is off; --enable-v3 turns it on",
    });
}

/// If v3 should be enabled, submits the command that enables it, and retries until that succeeds.
async fn propose_v3_if_due(store: &Store, serve: &Serve) {
    let view = store.view();
    let is_unwritten = view.index().get() <= INITIAL_INDEX && view.root().children().next().is_none();
    let is_new = is_unwritten && serve.initial_cluster_state != ClusterState::Existing;
    drop(view);
    let is_requested = serve.enable_v3 == EnableV3::Always;
    if !(is_requested || is_new && serve.enable_v3 == EnableV3::IfNew) {
        return;
    }

    let mut waited = Duration::ZERO;
    while !store.is_v3_enabled() {
        let Err(error) = store.submit_v3(Action::Enable, None).await else { return };
        if waited == V3_WAIT_MAX {
            log(&format!("warning: the v3 API is not enabled yet: {}", explain(&error)));
        }
        tokio::time::sleep(V3_RETRY_INTERVAL).await;
        waited += V3_RETRY_INTERVAL;
    }
}
