//! `--force-new-cluster`: recovers the data directory before the start, unless other members still run.
//!
//! The flag is easily left in a unit file. A second recovery would split the cluster that has grown since, so a file in
//! the directory records that the flag has done its work. A start without the flag removes that file.

use std::fs;
use std::path::Path;

use super::log;
use super::peers::Membership;
use crate::base::model::codec;
use crate::base::model::entry::LogPosition;
use crate::base::model::ids::ClusterId;
use crate::cli::commands::recover::describe;
use crate::cli::failure::{Failure, explain};
use crate::consensus::net::{self, Secret};
use crate::consensus::wal::{Disk, FORCED_FILE, FileDisk, STOP_FILE};
use crate::engine::Clock;
use crate::engine::join_protocol::{JoinMessage, JoinQuestion, JoinResponse};
use crate::error::Error;
use crate::store::{ClusterRecovery, LostMember, Store};

const FLAG: &str = "--force-new-cluster";

/// Recovers the data directory at `path`, unless an earlier start with the flag has done so.
pub(super) fn run(path: &Path, membership: Option<&Membership>) -> Result<(), Failure> {
    if path.join(FORCED_FILE).exists() {
        log(&format!(
            "note: {FLAG} is ignored: it has recovered {0} at an earlier start; remove the flag; to recover again, run \
             `spinney recover {0}`",
            path.display()
        ));
        return Ok(());
    }
    if path.join(STOP_FILE).exists() {
        // A recovery would stop the cluster that this member has given way to. The start goes on to fail with the reason.
        log(&format!(
            "note: {FLAG} is ignored: this member has stopped for good, and only `spinney recover` overrides that"
        ));
        return Ok(());
    }
    recover(path, membership)?;

    // After a crash at this point, the next start finds a cluster of one, and only creates the file.
    let disk = FileDisk::open(path, false)
        .map_err(|error| Failure::plain(format_args!("{FLAG}: {}", explain(&error))))?;
    let created =
        disk.create(FORCED_FILE).and_then(|mut file| file.sync()).and_then(|()| disk.sync_directory());
    created.map_err(|error| {
        Failure::plain(format_args!("{FLAG}: cannot create {}: {error}", disk.path(FORCED_FILE).display()))
    })
}

/// Lets the flag recover again when the operator adds it the next time.
pub(super) fn note_flag_removed(path: &Path) {
    // Usually there is no such file. If it cannot be removed, the flag stays without effect, and says so.
    let _ = fs::remove_file(path.join(FORCED_FILE));
}

/// Makes a new cluster of one member from the data directory at `path`, unless it is one already. Fails if another
/// member answers.
fn recover(path: &Path, membership: Option<&Membership>) -> Result<(), Failure> {
    let failed = |error: &Error| Failure::plain(format_args!("{FLAG}: {}", explain(error)));
    let recovery = match Store::recover_cluster(path) {
        Ok(recovery) => recovery,
        Err(Error::NothingToRecover { is_alone: true, .. }) => {
            log(&format!("note: {FLAG} is ignored: {} is already a cluster of one member", path.display()));
            return Ok(());
        }
        Err(error) => {
            let way_out = "to start without recovering, as with an empty directory, remove the flag";
            return Err(Failure::plain(format_args!("{FLAG}: {}; {way_out}", explain(&error))));
        }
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
    log(&format!("{FLAG}: done; further starts with the flag do not recover again"));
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
        let (net::Responder { cluster, .. }, response) =
            net::ask(address, &|_| question.clone(), secret, config).ok()?;
        match codec::decode(&response).ok()? {
            JoinResponse::AlreadyMember => Some(cluster),
            JoinResponse::NotSeen { position, .. } if position != LogPosition::default() => Some(cluster),
            _ => None,
        }
    })
}
