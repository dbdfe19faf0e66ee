//! `--force-new-cluster`: recovers the data directory before the start, unless its cluster still works.

use std::path::Path;

use super::log;
use super::peers::Membership;
use crate::cli::commands::recover::describe;
use crate::cli::failure::{Failure, explain};
use crate::codec;
use crate::engine::Clock;
use crate::engine::join_protocol::{JoinMessage, JoinQuestion, JoinResponse};
use crate::entry::LogPosition;
use crate::error::Error;
use crate::net::{self, Secret};
use crate::store::{ClusterRecovery, LostMember, Store};

const FLAG: &str = "--force-new-cluster";

/// Makes a new cluster of one member from the data directory at `path`, unless it is one already.
///
/// # Errors
///
/// The members that answer are a majority with this one: the flag was probably left in a unit. Errors of the
/// directory.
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
    let settings = net::Settings { tls, ..net::Settings::new(Clock::instant) };
    let mut running: Vec<_> = recovery.lost.iter().collect();
    running.retain(|member| is_running(&recovery, member, secret.as_ref(), &settings));
    if !running.is_empty() && recovery.has_majority_with(running.iter().map(|member| member.id)) {
        let names: Vec<_> = running.iter().map(|member| member.name.as_str()).collect();
        return Err(Failure::plain(format_args!(
            "{FLAG} would split cluster {}, which has a majority with this member and {}; remove the flag, or stop \
             the other members first",
            recovery.cluster,
            names.join(", ")
        )));
    }
    describe(&recovery).iter().for_each(|line| log(&format!("{FLAG}: {line}")));
    recovery.recover().map_err(|error| failed(&error))?;
    log(&format!("{FLAG}: done; remove the flag before the next start"));
    Ok(())
}

/// Whether `member` answers as a member of the cluster of `recovery`, and has its data.
///
/// The question is that of the bootstrap: it changes nothing, and all versions know it.
fn is_running(
    recovery: &ClusterRecovery,
    member: &LostMember,
    secret: Option<&Secret>,
    settings: &net::Settings,
) -> bool {
    let question =
        JoinQuestion::CheckInitialMember { cluster: recovery.cluster, from: recovery.member, to: member.id };
    let question = codec::encode(&JoinMessage::new(question));
    member.peer_addresses.iter().any(|address| {
        let Ok(response) = net::join(address, &question, secret, settings) else { return false };
        match codec::decode(&response) {
            Ok(JoinResponse::AlreadyMember) => true,
            Ok(JoinResponse::NotSeen { position, .. }) => position != LogPosition::default(),
            _ => false,
        }
    })
}
