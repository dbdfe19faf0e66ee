//! Listeners of a member, and the addresses that it publishes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::base::model::entry::MemberAddresses;
use crate::engine::cluster::config::{ClusterConfig, without_scheme};
use crate::error::Error;

/// Maximum number of further attempts to listen at an address that is in use.
const BIND_RETRIES_MAX: u32 = 50;

/// Interval between these attempts.
const BIND_INTERVAL: Duration = Duration::from_millis(20);

/// Listens at all configured addresses. The listener of the setting `listen` comes first.
pub(super) fn listen(cluster: &ClusterConfig) -> Result<Vec<TcpListener>, Error> {
    let listen = |address: &String| {
        let address = without_scheme(address);
        bind(address).map_err(|source| Error::InvalidSetting {
            setting: "listen",
            reason: format!("cannot be {address}: {source}"),
        })
    };
    let listeners: Result<Vec<_>, _> =
        cluster.listen.iter().chain(&cluster.also_listen).map(listen).collect();
    let mut listeners = listeners?;
    // As in etcd, 0.0.0.0 stands for IPv6, too. A machine may have no IPv6, or use that port otherwise.
    let addresses = listeners.iter().filter_map(|listener| listener.local_addr().ok());
    let ports =
        addresses.filter(|address| address.ip() == Ipv4Addr::UNSPECIFIED).map(|address| address.port());
    let ipv6: Vec<_> = ports.filter_map(|port| bind_all_ipv6(port).ok()).collect();
    listeners.extend(ipv6);
    Ok(listeners)
}

/// Listens at `port` of all IPv6 addresses, and of no IPv4 address.
fn bind_all_ipv6(port: u16) -> io::Result<TcpListener> {
    // Stopping wakes the listener's thread by a connection to this address, so it must exist.
    TcpListener::bind((Ipv6Addr::LOCALHOST, 0))?;
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(true)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    socket.listen(i32::MAX)?;
    Ok(socket.into())
}

/// Listens at `address`, and waits a moment if it is in use. A child process that another thread starts has
/// a copy of each socket until it runs its own program. That copy can outlive a member that was just closed.
fn bind(address: &str) -> io::Result<TcpListener> {
    for _ in 0..BIND_RETRIES_MAX {
        match TcpListener::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => std::thread::sleep(BIND_INTERVAL),
            bound => return bound,
        }
    }
    TcpListener::bind(address)
}

/// The addresses that this member publishes: those of the setting `advertise`, else those in `peers`, else
/// the one where it listens.
pub(super) fn own_addresses(
    cluster: &ClusterConfig,
    listener: &TcpListener,
) -> Result<MemberAddresses, Error> {
    let mut peer_addresses: Vec<String> =
        cluster.advertise.iter().map(|address| without_scheme(address).to_owned()).collect();
    if peer_addresses.is_empty() {
        peer_addresses = configured_addresses(cluster, &cluster.name);
    }
    if peer_addresses.is_empty() {
        let reason = |source| Error::InvalidSetting { setting: "listen", reason: format!("{source}") };
        let address = listener.local_addr().map_err(reason)?;
        if address.ip().is_unspecified() {
            let reason =
                format!("is missing: peers cannot connect to {address}, which stands for all addresses");
            return Err(Error::InvalidSetting { setting: "advertise", reason });
        }
        peer_addresses.push(address.to_string());
    }
    Ok(MemberAddresses {
        name: cluster.name.clone(),
        peer_addresses,
        client_addresses: cluster.client_urls.clone(),
    })
}

/// The addresses that the setting `peers` has for the member `name`.
pub(super) fn configured_addresses(cluster: &ClusterConfig, name: &str) -> Vec<String> {
    let of_member = cluster.peers.iter().filter(|(member, _)| member == name);
    of_member.map(|(_, address)| without_scheme(address).to_owned()).collect()
}
