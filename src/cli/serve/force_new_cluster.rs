//! `--force-new-cluster`: recovers the data directory before the start, unless other members still run.

use std::path::Path;

use super::log;
use super::peers::Membership;
use crate::cli::commands::recover::describe;
use crate::cli::failure::{Failure, explain};
use crate::engine::Clock;
use crate::engine::join_protocol::{JoinMessage, JoinQuestion, JoinResponse};
use crate::error::Error;
use crate::model::codec;
use crate::model::entry::LogPosition;
use crate::model::ids::ClusterId;
use crate::net::{self, Secret};
use crate::store::{ClusterRecovery, LostMember, Store};

const FLAG: &str = "--force-new-cluster";

/// Makes a new cluster of one member from the data directory at `path`, unless it is one already. Fails if another
/// member answers, as when the flag was left in a unit.
pub(super) fn run(path: &Path, membership: Option<&Membership>) -> Result<(), Failure> {
    let failed = |error: &Error| Failure::plain(format_args!("{FLAG}: {}", explain(error)));
    let recovery = match Store::recover_cluster(path) {
        Ok(recovery) => recovery,
        Err(Error::NothingToRecover { is_alone: true, .. }) => {
            log(&format!("note: {FLAG} is ignored: {} is already a cluster of one member", path.display()));
            return Ok(());
        }
        Err(error) => return Err(failed(&error)),
    };
    let (secret, tls) =
        membership.map(Membership::credentials).transpose().map_err(Failure::plain)?.unwrap_or_default();
    let config = net::NetConfig { tls, ..net::NetConfig::new(Clock::instant) };
    let mut running = Vec::new();
    for member in &recovery.lost {
        match cluster_of(&recovery, member, secret.as_ref(), &config) {
            Some(cluster) if cluster == recovery.cluster => running.push(member.name.as_str()),
            Some(cluster) => {
                return Err(Failure::plain(format_args!(
                    "{FLAG} would make a second cluster: {} was recovered or restored, and runs as cluster {cluster}; \
                     join it with an empty directory and --initial-cluster-state existing, or stop it first",
                    member.name
                )));
            }
            None => {}
        }
    }
    if !running.is_empty() {
        return Err(Failure::plain(format_args!(
            "{FLAG} would split cluster {}, which still runs on {}; remove the flag, or, if the majority is lost, stop \
             the other members first",
            recovery.cluster,
            running.join(", ")
        )));
    }
    describe(&recovery).iter().for_each(|line| log(&format!("{FLAG}: {line}")));
    recovery.recover().map_err(|error| failed(&error))?;
    log(&format!(
        "{FLAG}: done; remove the flag before the next start, which could recover again and lose changes of other members"
    ));
    Ok(())
}

/// Returns the cluster of `member`, if it answers and has data: that of `recovery`, or one that has replaced it.
///
/// The question is that of the bootstrap: it changes nothing, and all versions know it.
fn cluster_of(
    recovery: &ClusterRecovery,
    member: &LostMember,
    secret: Option<&Secret>,
    config: &net::NetConfig,
) -> Option<ClusterId> {
    let question =
        JoinQuestion::CheckInitialMember { cluster: recovery.cluster, from: recovery.member, to: member.id };
    let question = codec::encode(&JoinMessage::new(question));
    member.peer_addresses.iter().find_map(|address| {
        let (cluster, response) = net::ask(address, &|_| &question, secret, config).ok()?;
        match codec::decode(&response).ok()? {
            JoinResponse::AlreadyMember => Some(cluster),
            JoinResponse::NotSeen { position, .. } if position != LogPosition::default() => Some(cluster),
            _ => None,
        }
    })
}
