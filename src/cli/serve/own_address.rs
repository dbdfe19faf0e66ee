//! Address of a member that has no `--initial-advertise-peer-urls`.
//!
//! It is the one in `--initial-cluster`, which may differ from `--listen-peer-urls`, as behind a port forwarding.
//! But a replacement on another machine finds the address of the lost one there, and has to advertise its own.

use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs as _};
use std::path::Path;
use std::time::Duration;

use super::log;
use super::peers::Address;
use crate::store::Store;

/// A lost machine does not refuse connections, so the start waits so long for each of its addresses.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the addresses to advertise: `listed`, those in `--initial-cluster`, or `listen`.
pub(super) fn choose<'a>(
    listed: &'a [Address],
    listen: &'a [Address],
    data_dir: &Path,
    may_join: bool,
) -> &'a [Address] {
    if listed.is_empty() || listed.iter().any(|address| listen.contains(address)) {
        return listed;
    }
    let sockets = resolve(listen);
    let is_specific = sockets.iter().all(|socket| !socket.ip().is_unspecified() && socket.port() != 0);
    if !is_specific && !may_join {
        return listed;
    }
    let targets = resolve(listed);
    // Other machines cannot reach loopback, unless a tunnel leads there.
    let is_loopback = |sockets: &[SocketAddr]| sockets.iter().all(|socket| socket.ip().is_loopback());
    let may_advertise =
        is_specific && (!is_loopback(&sockets) || !targets.is_empty() && is_loopback(&targets));
    if targets.iter().any(|target| sockets.contains(target)) || !may_advertise && has_files(data_dir) {
        return listed;
    }
    let is_elsewhere = match published(data_dir) {
        // The first start has decided.
        Some(published) => published.iter().eq(listen.iter().map(Address::as_str)),
        None => may_join && leads_nowhere(&targets, &sockets),
    };
    if !is_elsewhere {
        return listed;
    }
    let [old, new] =
        [listed, listen].map(|all| all.iter().map(Address::as_str).collect::<Vec<_>>().join(","));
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

fn resolve(addresses: &[Address]) -> Vec<SocketAddr> {
    addresses.iter().filter_map(|address| address.as_str().to_socket_addrs().ok()).flatten().collect()
}

pub(super) fn has_files(data_dir: &Path) -> bool {
    data_dir.read_dir().is_ok_and(|mut files| files.next().is_some())
}

/// Returns the addresses that the cluster has for the member in `data_dir`, if it has run with others before.
fn published(data_dir: &Path) -> Option<Vec<String>> {
    has_files(data_dir)
        .then(|| Store::recover_cluster(data_dir).ok())
        .flatten()
        .map(|member| member.peer_addresses())
}

/// Whether no connection to `targets` succeeds while this process listens at `sockets`.
fn leads_nowhere(targets: &[SocketAddr], sockets: &[SocketAddr]) -> bool {
    // The store reports an address where it cannot listen.
    let listeners: Vec<_> = sockets.iter().filter_map(|socket| TcpListener::bind(socket).ok()).collect();
    !listeners.is_empty()
        && targets.iter().all(|target| TcpStream::connect_timeout(target, CONNECT_TIMEOUT).is_err())
}
