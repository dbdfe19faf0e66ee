//! Listeners of a member, and the addresses that it publishes.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::time::Duration;

use socket2::{Domain, Socket, Type};

use crate::base::model::entry::MemberAddresses;
use crate::base::options::{ADVERTISE, LISTEN};
use crate::engine::cluster::config::{ClusterConfig, without_scheme};
use crate::error::Error;

/// Maximum number of further attempts to listen at an address that is in use.
const BIND_RETRIES_MAX: u32 = 50;

/// The pause between attempts to listen at an address that is in use.
const BIND_INTERVAL: Duration = Duration::from_millis(20);

/// Listens at all configured addresses. The listener of the option `listen` comes first.
pub(super) fn listen(cluster: &ClusterConfig) -> Result<Vec<TcpListener>, Error> {
    let listen = |address: &String| {
        let address = without_scheme(address);
        bind(address)
            .map_err(|source| Error::invalid_option(LISTEN, format!("cannot be {address}: {source}")))
    };
    let listeners: Result<Vec<_>, _> =
        cluster.listen.iter().chain(&cluster.also_listen).map(listen).collect();
    let mut listeners = listeners?;

    // As in etcd, listening at 0.0.0.0 includes IPv6. Errors are ignored, because the machine may lack IPv6,
    // or another program may use the IPv6 port.
    let mut ipv6 = Vec::new();
    for listener in &listeners {
        if let Ok(address) = listener.local_addr()
            && address.ip() == Ipv4Addr::UNSPECIFIED
            && let Ok(ipv6_listener) = bind_all_ipv6(address.port())
        {
            ipv6.push(ipv6_listener);
        }
    }
    listeners.extend(ipv6);
    Ok(listeners)
}

/// Listens at `port` of all IPv6 addresses, and of no IPv4 address.
fn bind_all_ipv6(port: u16) -> io::Result<TcpListener> {
    // Check that the IPv6 loopback address exists, because shutting down wakes the listener's thread by
    // connecting to it.
    TcpListener::bind((Ipv6Addr::LOCALHOST, 0))?;
    let socket = Socket::new(Domain::IPV6, Type::STREAM, None)?;
    socket.set_only_v6(true)?;
    socket.set_reuse_address(true)?;
    socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)).into())?;
    socket.listen(i32::MAX)?;
    Ok(socket.into())
}

/// Listens at `address`, retrying for about a second if it is in use.
///
/// The address of a member that was just closed can stay in use briefly: if another thread spawns a child
/// process, the child holds a copy of every socket until it calls `exec`.
fn bind(address: &str) -> io::Result<TcpListener> {
    for _ in 0..BIND_RETRIES_MAX {
        match TcpListener::bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => std::thread::sleep(BIND_INTERVAL),
            bound => return bound,
        }
    }
    TcpListener::bind(address)
}

/// Returns the name and addresses that this member publishes to the cluster. The peer addresses come from the
/// option `advertise`, or else from this member's entries in `peers`, or else from `listener`.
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
        let reason = |source| Error::invalid_option(LISTEN, format!("{source}"));
        let address = listener.local_addr().map_err(reason)?;
        if address.ip().is_unspecified() {
            let reason =
                format!("is missing: peers cannot connect to {address}, which stands for all addresses");
            return Err(Error::invalid_option(ADVERTISE, reason));
        }
        peer_addresses.push(address.to_string());
    }
    Ok(MemberAddresses {
        name: cluster.name.clone(),
        peer_addresses,
        client_addresses: cluster.client_urls.clone(),
    })
}

/// Returns the addresses that the option `peers` lists for the member `name`.
pub(super) fn configured_addresses(cluster: &ClusterConfig, name: &str) -> Vec<String> {
    let of_member = cluster.peers.iter().filter(|(member, _)| member == name);
    of_member.map(|(_, address)| without_scheme(address).to_owned()).collect()
}
