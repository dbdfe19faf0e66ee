//! Delays the first response to a client until the member is ready.

use std::time::Duration;

use super::log;
use super::wait_log::WaitLog;
use crate::store::Cluster;

/// Interval between checks of whether the member is ready. It is short, because clients are waiting
/// meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// If the member has not caught up with its cluster after this long, the log says that it is waiting.
const LOG_AFTER: Duration = Duration::from_secs(2);

/// Maximum time that a starting member waits to learn the client URLs of its peers. The wait must be limited,
/// because a member that serves no clients never publishes any.
const URLS_TIMEOUT: Duration = Duration::from_secs(1);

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
    until(cluster.vote_timeout(), || !cluster.is_due_a_vote()).await;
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
