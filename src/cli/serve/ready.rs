//! Delays the first response to a client until the member is ready.

use std::time::Duration;

use super::log;
use super::wait_log::WaitLog;
use crate::store::Cluster;

/// Interval between checks of the member. It is short, since clients wait.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Time after which the wait is logged.
const LOG_AFTER: Duration = Duration::from_secs(2);

/// Maximum wait for the client URLs of the other members. Members without clients never publish any.
const URLS_TIMEOUT: Duration = Duration::from_secs(1);

/// Completes when this member may respond to clients.
///
/// It then has applied all entries that the cluster had committed at its start, and knows the client URLs of
/// the other members. An earlier response could be older than one that a client got before the restart.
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
    // A rolling replacement stops the next member when this one is ready.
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
