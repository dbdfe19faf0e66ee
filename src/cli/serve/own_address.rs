//! Chooses the peer address that a member advertises if `--initial-advertise-peer-urls` is not set.
//!
//! Normally this is the member's entry in `--initial-cluster`. That entry may differ from
//! `--listen-peer-urls`, for example behind a forwarded port. But if the member replaces a lost one on
//! another machine, the entry still points to the lost machine. The member must then advertise the address
//! that it listens on.

use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use super::log;
use super::peers::PeerAddress;
use crate::store::Store;

/// Timeout for testing whether an address in `--initial-cluster` accepts connections. A machine that is gone
/// does not respond at all, so each of its addresses delays the start by this long.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the peer addresses that this member advertises. Normally these are `listed`, its entries in
/// `--initial-cluster`. If the member turns out to have moved, they are `listen`, the addresses that it
/// listens on. `may_join` tells whether the flags allow it to join an existing cluster.
pub(super) fn choose<'a>(
    listed: &'a [PeerAddress],
    listen: &'a [PeerAddress],
    data_dir: &Path,
    may_join: bool,
) -> &'a [PeerAddress] {
    if listed.is_empty() || listed.iter().any(|address| listen.contains(address)) {
        return listed;
    }

    // A wildcard address or port 0 cannot be advertised, because it does not tell peers where to connect.
    let sockets = resolve(listen);
    let is_specific = sockets.iter().all(|socket| !socket.ip().is_unspecified() && socket.port() != 0);
    if !is_specific && !may_join {
        return listed;
    }

    let targets = resolve(listed);
    // Other machines cannot reach a loopback address, so advertise one only if the listed addresses are
    // loopback, too. Otherwise the listed address may be a tunnel that leads here.
    let is_loopback = |sockets: &[SocketAddr]| sockets.iter().all(|socket| socket.ip().is_loopback());
    let may_advertise =
        is_specific && (!is_loopback(&sockets) || !targets.is_empty() && is_loopback(&targets));
    if targets.iter().any(|target| sockets.contains(target)) || !may_advertise && has_files(data_dir) {
        return listed;
    }

    let is_elsewhere = match published(data_dir) {
        // The member has run before, so keep the choice that it made at its first start.
        Some(published) => published.iter().eq(listen.iter().map(PeerAddress::as_str)),
        None => may_join && leads_nowhere(&targets, &sockets),
    };
    if !is_elsewhere {
        return listed;
    }

    let join =
        |addresses: &[PeerAddress]| addresses.iter().map(PeerAddress::as_str).collect::<Vec<_>>().join(",");
    let old = join(listed);
    let new = join(listen);
    if !may_advertise {
        log(&format!(
            "warning: this member advertises {old}, its address in --initial-cluster, but cannot connect to itself \
             there; if it has another address, set --initial-advertise-peer-urls"
        ));
        return listed;
    }
    log(&format!(
        "note: this member advertises {new}, where it listens, and not {old}, its address in --initial-cluster"
    ));
    listen
}

fn resolve(addresses: &[PeerAddress]) -> Vec<SocketAddr> {
    addresses.iter().filter_map(|address| address.as_str().to_socket_addrs().ok()).flatten().collect()
}

pub(super) fn has_files(data_dir: &Path) -> bool {
    data_dir.read_dir().is_ok_and(|mut files| files.next().is_some())
}

/// Returns this member's peer addresses from the membership stored in `data_dir`. Returns `None` unless it
/// has run in a cluster with other members before.
fn published(data_dir: &Path) -> Option<Vec<String>> {
    if !has_files(data_dir) {
        return None;
    }
    // Preparing a recovery only reads the directory.
    let recovery = Store::recover_cluster(data_dir).ok()?;
    Some(recovery.peer_addresses())
}

/// Listens on `sockets` for a moment, and tries to connect to each of `targets`. Returns true if all attempts
/// fail, which shows that no target is forwarded to this process.
fn leads_nowhere(targets: &[SocketAddr], sockets: &[SocketAddr]) -> bool {
    // Ignore addresses that cannot be bound. The store reports that error when it opens.
    let listeners: Vec<_> = sockets.iter().filter_map(|socket| TcpListener::bind(socket).ok()).collect();
    !listeners.is_empty()
        && targets.iter().all(|target| TcpStream::connect_timeout(target, CONNECT_TIMEOUT).is_err())
}
