//! `recover`: turns the data directory of one member into a new cluster, after the old cluster has lost
//! quorum.

use std::io::{self, Write};
use std::net::{TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::confirm::confirm;
use crate::cli::args::Recover;
use crate::cli::failure::{CommandFailure, exit, explain};
use crate::cli::output::{after_change, before_change, count};
use crate::cli::ownership;
use crate::cli::transfer::backend::not_a_data_directory;
use crate::consensus::wal::FileDisk;
use crate::error::Error;
use crate::store::{BackupInfo, ClusterRecovery, Store, recover_cluster_on};

/// Maximum time to connect to an address of another member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) fn run(recover: &Recover) -> Result<(), CommandFailure> {
    let path = &recover.directory;
    let opened = if recover.dry_run {
        open_read_only(path)
    } else {
        ownership::check_existing(path)?;
        Store::recover_cluster(path)
    };
    let failed = |error| CommandFailure::plain(explain(&error));
    let recovery = opened.map_err(|error| not_a_data_directory(&error).unwrap_or_else(|| failed(error)))?;
    let mut out = anstream::stdout();
    before_change(describe(&recovery).iter().try_for_each(|line| writeln!(out, "{line}")))?;

    // Warn if another member still seems to be running. This is not an error, because the directory may be a
    // copy that is meant for a different network.
    for member in &recovery.lost {
        if let Some(address) = member.peer_addresses.iter().find(|address| accepts_connections(address)) {
            eprintln!(
                "warning: {} seems to run at {address}; recover only if the majority is lost, and stop the other members first",
                member.name
            );
        }
    }

    if recover.dry_run {
        return Err(CommandFailure::silent(exit::BAD_ARGUMENTS));
    }
    if !recover.yes {
        confirm("Make a new cluster of this member alone?")?;
    }

    let name = recovery.name.clone();
    let member = recovery.member;
    let BackupInfo { cluster, index, .. } = recovery.recover().map_err(failed)?;
    let next = index.next().get();
    after_change(writeln!(
        io::stdout(),
        "{} is now cluster {cluster}, with {name} (member {member}) alone; the next index is {next}",
        path.display()
    ))
}

/// Like [`Store::recover_cluster`], but creates no lock file and changes no permissions. The returned recovery
/// can only be described.
fn open_read_only(path: &Path) -> Result<ClusterRecovery, Error> {
    recover_cluster_on(Arc::new(FileDisk::open_read_only(path)?))
}

/// Returns whether any process listens at `address`. Checking that it really is a member would require the
/// cluster's secret and certificates.
fn accepts_connections(address: &str) -> bool {
    let mut candidates = address.to_socket_addrs().into_iter().flatten();
    candidates.any(|candidate| TcpStream::connect_timeout(&candidate, CONNECT_TIMEOUT).is_ok())
}

/// Describes which members and data a recovery will keep and which it will lose, as lines to show to the
/// user.
pub(in crate::cli) fn describe(recovery: &ClusterRecovery) -> Vec<String> {
    let ClusterRecovery {
        cluster, member, name, lost, term, index, files, unconfirmed, is_incomplete, ..
    } = recovery;
    let keys = count(*files, "key", "keys");
    let mut lines = vec![format!(
        "kept: {name} (member {member} of cluster {cluster}), {keys}, term {term}, index {index}"
    )];
    for member in lost {
        let learner = if member.is_voter { "" } else { ", a learner" };
        let addresses = member.peer_addresses.join(", ");
        lines.push(format!("lost: {} (member {}, {addresses}{learner})", member.name, member.id));
    }
    if *unconfirmed > 0 {
        lines.push(format!(
            "kept: up to {unconfirmed} entries at the end of its log that may not have been committed"
        ));
    }
    if *is_incomplete {
        lines.push("lost: some changes that this member acknowledged before it lost its disk".to_owned());
    }
    lines.push(format!("lost: changes after index {index}, if the other members have committed any"));
    if !lost.is_empty() {
        lines.push(
            "Switch the lost machines off first. If they are only cut off, they keep serving.".to_owned(),
        );
    }
    lines
}
