//! [`System`]: the [`Host`] with real sockets and threads. It contains no cluster logic.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Receiver;
use socket2::{Domain, Socket, Type};

use super::blocking::block_on;
use super::host::{Host, Listener, Network, RpcRequest, Task};
use crate::base::collections::SmallMap;
use crate::base::model::ids::MemberId;
use crate::base::os::threads::spawn;
use crate::consensus::net::{
    self, DialError, Endpoint, Event, LocalIdentity, NetConfig, NetError, PeerTls, Priority,
    RefusedConnection, RejectedConnections, RemoteIdentity, Secret, SendError,
};

/// Maximum number of further attempts to listen at an address that is in use.
const BIND_RETRIES_MAX: u32 = 50;

/// The backoff between attempts to listen at an address that is in use.
const BIND_INTERVAL: Duration = Duration::from_millis(20);

/// The operating system.
pub(crate) struct System;

impl Host for System {
    fn listen(&self, addresses: &[&str]) -> Result<Box<dyn Listener>, (String, io::Error)> {
        let mut sockets = Sockets::default();
        for &address in addresses {
            sockets.add(bind(address)).map_err(|error| (address.to_owned(), error))?;
        }

        // As in etcd, listening at 0.0.0.0 includes IPv6. Errors are ignored, because the machine may lack
        // IPv6, or another program may use the IPv6 port.
        for address in sockets.addresses.clone() {
            if address.ip() == Ipv4Addr::UNSPECIFIED {
                let _ = sockets.add(bind_all_ipv6(address.port()));
            }
        }
        Ok(Box::new(sockets))
    }

    fn call_blocking<'a>(
        &'a self,
        request: RpcRequest<'a>,
    ) -> Task<'a, Result<(RemoteIdentity, Vec<u8>), NetError>> {
        let RpcRequest { address, candidate, bytes, secret, config } = request;
        Box::pin(async move { net::send_request_at(address, candidate, bytes, secret, &config) })
    }

    fn spawn(&self, name: &str, task: Task<'static, ()>) -> io::Result<()> {
        spawn(name, move || block_on(task)).map(drop)
    }
}

#[derive(Default)]
struct Sockets {
    listeners: Vec<TcpListener>,
    addresses: Vec<SocketAddr>,
}

impl Sockets {
    fn add(&mut self, bound: io::Result<TcpListener>) -> io::Result<()> {
        let listener = bound?;
        self.addresses.push(listener.local_addr()?);
        self.listeners.push(listener);
        Ok(())
    }
}

impl Listener for Sockets {
    fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    fn start(
        mut self: Box<Self>,
        local: LocalIdentity,
        secret: Option<Secret>,
        config: NetConfig,
        on_events: Box<dyn Fn() + Send + Sync>,
    ) -> Result<(Arc<dyn Network>, Receiver<Event>), NetError> {
        let first = self.listeners.remove(0);
        let (mut endpoint, events) = Endpoint::start(first, local, secret, config, on_events)?;
        for listener in self.listeners {
            endpoint.also_listen(listener)?;
        }
        Ok((Arc::new(endpoint), events))
    }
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

impl Network for Endpoint {
    fn send(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        self.send(to, priority, message)
    }

    fn queue(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        self.queue(to, priority, message)
    }

    fn flush(&self, to: MemberId) {
        self.flush(to);
    }

    fn set_members(&self, peers: &SmallMap<MemberId, Vec<String>>, learners: &BTreeSet<MemberId>) {
        self.set_members(peers, learners);
    }

    fn set_identity(&self, local: LocalIdentity) {
        self.set_identity(local);
    }

    fn redial_learner(&self) {
        self.redial_learner();
    }

    fn require_version(&self, version: u16) {
        self.require_version(version);
    }

    fn count_bad_message(&self, from: MemberId, what: &str) {
        self.count_bad_message(from, what);
    }

    fn refused_connection(&self, member: MemberId) -> Option<RefusedConnection> {
        self.refused_connection(member)
    }

    fn dial_error(&self, member: MemberId) -> Option<DialError> {
        self.dial_error(member)
    }

    fn bulk_error(&self, member: MemberId) -> Option<String> {
        self.bulk_error(member)
    }

    fn has_later_boot(&self) -> bool {
        self.has_later_boot()
    }

    fn rejected(&self) -> Vec<RejectedConnections> {
        self.stats().rejected
    }

    fn tls(&self) -> Option<&PeerTls> {
        self.tls()
    }

    fn stop(&self) {
        self.stop();
    }
}
