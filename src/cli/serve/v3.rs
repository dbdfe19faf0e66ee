//! `--enable-v3`: lets the store serve etcd's v3 API.
//!
//! Enabling v3 cannot be undone, and earlier versions of Spinney can no longer use the data afterwards. So
//! without the flag, the server enables v3 only for a store that has never been written, and gives up if
//! another member turns out to run an earlier version.

use std::time::Duration;

use super::log;
use crate::cli::args::{ClusterState, EnableV3, Serve};
use crate::cli::failure::explain;
use crate::error::Error;
use crate::state::tree::VERSION_WITH_V3;
use crate::state::tree::v3::Action;
use crate::store::Store;

/// Index of a new store that no client has written to. It is not 0, because each store starts with
/// [`Command::begin`](crate::state::tree::Command::begin).
const BEGUN_INDEX: u64 = 3;

/// Interval between attempts to enable v3. It is short, because clients of a new cluster are refused
/// meanwhile.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum time that a starting server keeps clients waiting while it tries to enable v3. After that, it
/// serves the v2 API, and keeps trying in the background.
pub(super) const CLIENTS_WAIT_MAX: Duration = Duration::from_secs(1);

/// Enables v3 if the flags and the state of the store call for it, and logs whether v3 is on.
///
/// Start polling this future after the member has caught up, but before it serves clients, because the first
/// poll decides whether the store is still new.
pub(super) async fn enable(store: &Store, serve: &Serve) {
    propose_if_due(store, serve).await;
    log(match (store.is_v3_enabled(), serve.enable_v3) {
        (true, EnableV3::Never) => "the v3 API is on despite --enable-v3=false: enabling it cannot be undone",
        (true, _) => "the v3 API is on",
        (false, _) => "the v3 API is off; --enable-v3 turns it on",
    });
}

/// If v3 should be enabled, submits the command that enables it, and retries until that succeeds.
async fn propose_if_due(store: &Store, serve: &Serve) {
    let view = store.view();
    let is_unwritten = view.index().get() <= BEGUN_INDEX && view.root().children().next().is_none();
    let is_new = is_unwritten && serve.initial_cluster_state != ClusterState::Existing;
    drop(view);
    let is_requested = serve.enable_v3 == EnableV3::Always;
    if !(is_requested || is_new && serve.enable_v3 == EnableV3::IfNew) {
        return;
    }

    let mut waited = Duration::ZERO;
    while !store.is_v3_enabled() {
        let Err(error) = store.submit_v3(Action::Enable, None).await else { return };
        if !is_requested && store.cluster().is_some_and(|cluster| cluster.has_member_below(VERSION_WITH_V3)) {
            return log(
                "note: the v3 API is not enabled automatically, because a member runs an earlier version",
            );
        }
        if waited == CLIENTS_WAIT_MAX {
            log(&match error {
                Error::NotUpgraded { member } => {
                    format!("note: the v3 API is served once member {member} is reached and has this version")
                }
                _ => format!("warning: the v3 API is not enabled yet: {}", explain(&error)),
            });
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        waited += RETRY_INTERVAL;
    }
}
