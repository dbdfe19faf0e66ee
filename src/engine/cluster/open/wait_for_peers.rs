//! Opens a member with the setting `wait_for_peers`, which never begins a cluster without all of its peers.
//!
//! ```text
//!   directory with data ───────────────────────────────────────────► the member that it belongs to
//!   empty directory ──► ask the peers ─┬─ all of them are new ─────► an initial member
//!                             ▲        ├─ one has a cluster ───────► join it
//!                             └────────┴─ some do not run
//! ```
//! While it waits, the member runs as an initial one, so that it can reply to its peers.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::{ListenConfig, open_once, open_replica, start};
use crate::engine::clock::Clock;
use crate::engine::cluster::config::without_scheme;
use crate::engine::cluster::join_request::JoinFailure;
use crate::engine::{ClusterConfig, ClusterEngine, ClusterStatus, StoreConfig};
use crate::error::Error;
use crate::raft::StopReason;
use crate::replica::StartMode;
use crate::wal::{Disk, Recovery};

/// Pause before the peers are asked again, if they have a cluster but have not added this member.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Opens the member whose data is on `disk`. With an empty directory, waits for the peers up to `timeout`.
///
/// Fails with [`Error::NotJoined`] after `timeout`, and if the cluster refuses this member.
pub(super) fn open(
    disk: &Arc<dyn Disk>,
    config: &StoreConfig,
    cluster: &ClusterConfig,
    timeout: Duration,
) -> Result<Arc<ClusterEngine>, Error> {
    let deadline = Clock::deadline(timeout);
    loop {
        let why = match open_once(Arc::clone(disk), config.clone(), cluster) {
            Ok(engine) => match wait_for_replies(&engine, deadline) {
                Ok(()) => return Ok(engine),
                Err(why) => {
                    engine.close();
                    why
                }
            },
            Err(Error::Forgotten { known_at, .. }) => {
                let net = ListenConfig::bind(cluster)?;
                match net.join(&members_to_ask(cluster, known_at), cluster) {
                    Ok(identity) => {
                        Recovery::scan(Arc::clone(disk))?.discard_replaced()?;
                        let replica =
                            open_replica(Arc::clone(disk), config, cluster, identity, StartMode::Join)?;
                        return start(replica, config.clone(), cluster, net, None);
                    }
                    Err(JoinFailure { why, is_final: false }) => why,
                    Err(refusal) => return Err(refusal.into()),
                }
            }
            Err(error) => return Err(error),
        };
        if Clock::until(deadline).is_zero() {
            return Err(Error::NotJoined { why });
        }
        thread::sleep(RETRY_PAUSE);
    }
}

/// Waits until all peers have replied to an initial member. The error is the reason why it takes no part.
fn wait_for_replies(engine: &ClusterEngine, deadline: Instant) -> Result<(), String> {
    // A member that stops waits no longer.
    engine.status().wait_for(deadline, |status: &ClusterStatus| status.bootstrap_waiting_for.is_empty());
    let status = engine.status().get();
    if status.stopped == Some(StopReason::MustRejoin) {
        return Err("the peers have a cluster, but none of its members has responded".to_owned());
    }
    let describe = |member: &_| {
        let peer = status.peers.iter().find(|peer| peer.member == *member);
        let refused =
            peer.and_then(|peer| peer.refused.as_ref()).map(|refused| format!(" ({})", refused.message));
        status.name_of(*member) + &refused.unwrap_or_default()
    };
    let silent: Vec<_> = status.bootstrap_waiting_for.iter().map(describe).collect();
    if silent.is_empty() {
        return Ok(());
    }
    Err(format!(
        "no reply from {}, which may have data: start all members with the same setting `peers`",
        silent.join(" and ")
    ))
}

/// Addresses of the peers. `known_at` comes first, because that member is known to have the cluster.
fn members_to_ask(cluster: &ClusterConfig, known_at: String) -> Vec<String> {
    let others = cluster.peers.iter().filter(|(name, _)| *name != cluster.name);
    let mut addresses: Vec<_> = others.map(|(_, address)| without_scheme(address).to_owned()).collect();
    addresses.retain(|address| *address != known_at);
    addresses.insert(0, known_at);
    addresses
}
