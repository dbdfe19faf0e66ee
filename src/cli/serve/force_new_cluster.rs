//! `--force-new-cluster`: after a cluster has lost quorum, turns this member's data directory into a new
//! cluster of one before the server starts. This is refused while other members still run.
//!
//! Operators easily forget the flag in a unit file. If members have joined since, a second recovery would
//! cause a split brain. And a supervisor retries a refused start until the other members happen to be down.
//! So the flag applies only to the first start that uses it, and a marker file in the data directory records
//! that start. A start without the flag removes the marker.

use std::fs;
use std::path::Path;

use super::log;
use super::peers::MemberFlags;
use crate::base::model::codec;
use crate::base::model::entry::LogPosition;
use crate::base::model::ids::ClusterId;
use crate::cli::commands::recover::describe;
use crate::cli::failure::{CommandFailure, explain};
use crate::consensus::net::{self, Secret};
use crate::consensus::wal::{Disk, FORCED_FILE, FileDisk, REFUSED_FILE, STOP_FILE};
use crate::engine::Clock;
use crate::engine::join_protocol::{JoinMessage, JoinRequestBody, JoinResponse};
use crate::error::Error;
use crate::store::{ClusterRecovery, LostMember, Store};

const FLAG: &str = "--force-new-cluster";

/// Turns the data directory at `path` into a new cluster of one member, unless an earlier start with
/// `--force-new-cluster` has already done so, or was refused.
pub(super) fn run(path: &Path, membership: Option<&MemberFlags>) -> Result<(), CommandFailure> {
    if path.join(FORCED_FILE).exists() {
        log(&format!(
            "note: {FLAG} is ignored: an earlier start has used it on {0}, or was refused; remove the flag; to recover \
             now, stop all members and run `spinney recover {0}`",
            path.display()
        ));
        return Ok(());
    }
    if path.join(STOP_FILE).exists() || path.join(REFUSED_FILE).exists() {
        // This member has stopped permanently, possibly in favour of another cluster, with which a recovery
        // would compete. Skip the recovery. Opening the store then fails with the stored reason.
        log(&format!("note: {FLAG} is ignored: this member has stopped for good"));
        return Ok(());
    }
    recover(path, membership)?;

    // A crash before the marker exists is harmless: the next start finds a cluster of one, and skips the
    // recovery.
    create_marker(path)
}

fn create_marker(path: &Path) -> Result<(), CommandFailure> {
    let disk = FileDisk::open(path, false)
        .map_err(|error| CommandFailure::plain(format_args!("{FLAG}: {}", explain(&error))))?;
    let created =
        disk.create(FORCED_FILE).and_then(|mut file| file.sync()).and_then(|()| disk.sync_directory());
    created.map_err(|error| {
        CommandFailure::plain(format_args!(
            "{FLAG}: cannot create {}: {error}",
            disk.path(FORCED_FILE).display()
        ))
    })
}

/// Removes the marker after a start without `--force-new-cluster`, so that the flag
/// works again the next time it is given.
pub(super) fn remove_marker(path: &Path) {
    // Ignore errors, because usually the marker does not exist. If it cannot be removed, the next start with
    // the flag logs that the flag is ignored.
    let _ = fs::remove_file(path.join(FORCED_FILE));
}

/// Makes a new cluster of one member from the data directory at `path`, unless it already is such a cluster.
/// Fails if another member responds.
fn recover(path: &Path, membership: Option<&MemberFlags>) -> Result<(), CommandFailure> {
    let failed = |error: &Error| CommandFailure::plain(format_args!("{FLAG}: {}", explain(error)));
    let recovery = match Store::recover_cluster(path) {
        Ok(recovery) => recovery,
        Err(Error::NothingToRecover { is_alone: true, .. }) => {
            log(&format!("note: {FLAG} is ignored: {} is already a cluster of one member", path.display()));
            return Ok(());
        }
        Err(error) => {
            let remedy = "to start without recovering, as with an empty directory, remove the flag";
            return Err(CommandFailure::plain(format_args!("{FLAG}: {}; {remedy}", explain(&error))));
        }
    };

    if let Some(why) = why_refused(&recovery, membership, path)? {
        // This unlocks the directory.
        drop(recovery);
        create_marker(path)?;
        return Err(CommandFailure::plain(format_args!("{FLAG} {why}; further starts ignore the flag")));
    }

    for line in describe(&recovery) {
        log(&format!("{FLAG}: {line}"));
    }
    recovery.recover().map_err(|error| failed(&error))?;
    log(&format!("{FLAG}: done; further starts with the flag do not recover again"));
    Ok(())
}

/// Returns the reason to refuse the `recovery` of the directory at `path`, if one of the other members still
/// runs.
fn why_refused(
    recovery: &ClusterRecovery,
    membership: Option<&MemberFlags>,
    path: &Path,
) -> Result<Option<String>, CommandFailure> {
    let (secret, tls) = match membership {
        Some(flags) => flags.credentials().map_err(CommandFailure::plain)?,
        None => (None, None),
    };
    let config = net::NetConfig { tls, ..net::NetConfig::new(Clock::instant) };
    let mut running = Vec::new();
    for member in &recovery.lost {
        match cluster_of(recovery, member, secret.as_ref(), &config) {
            Some(cluster) if cluster == recovery.cluster => running.push(member.name.as_str()),
            Some(cluster) => {
                return Ok(Some(format!(
                    "would make a second cluster: {} was recovered or restored, and runs as cluster {cluster}; stop it \
                     and run `spinney recover {}`, or move this directory away (it may hold the only copy of some \
                     writes) and join it with --initial-cluster-state existing",
                    member.name,
                    path.display()
                )));
            }
            None => {}
        }
    }
    if running.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!(
        "would split cluster {}, which still runs on {}; remove the flag, or, if the majority is lost, stop the other \
         members and run `spinney recover {}`",
        recovery.cluster,
        running.join(", "),
        path.display()
    )))
}

/// Queries the cluster id of a supposedly lost `member`: the id of the cluster being recovered, or of a
/// cluster that has replaced it. Returns `None` if the member does not respond, or stores no data.
///
/// Unlike a probe, this request changes nothing at the member.
fn cluster_of(
    recovery: &ClusterRecovery,
    member: &LostMember,
    secret: Option<&Secret>,
    config: &net::NetConfig,
) -> Option<ClusterId> {
    let request = JoinRequestBody::CheckInitialMember {
        cluster: recovery.cluster,
        from: recovery.member,
        to: member.id,
    };
    let request = codec::encode(&JoinMessage::new(request));
    member.peer_addresses.iter().find_map(|address| {
        let (net::RemoteIdentity { cluster, .. }, response) =
            net::send_request(address, &request, secret, config).ok()?;
        match codec::decode(&response).ok()? {
            JoinResponse::AlreadyMember => Some(cluster),
            JoinResponse::NotSeen { position, .. } if position != LogPosition::default() => Some(cluster),
            _ => None,
        }
    })
}
