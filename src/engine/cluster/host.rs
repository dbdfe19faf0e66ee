//! [`Host`]: the sockets and threads that a member gets from its machine. `system` has the real ones, and a
//! simulation brings its own, as it does for the [`Disk`](crate::consensus::wal::Disk).

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use crossbeam_channel::Receiver;

use crate::base::collections::SmallMap;
use crate::base::model::ids::MemberId;
use crate::consensus::net::{
    DialError, Event, LocalIdentity, NetConfig, NetError, PeerTls, Priority, RefusedConnection,
    RejectedConnections, RemoteIdentity, Secret, SendError,
};
use crate::lineage::StopReason;

/// A boxed future whose `poll` may block the thread, as the module `blocking` explains.
pub type Task<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A request to a server that need not be a peer.
pub struct RpcRequest<'a> {
    /// The server's address, as it was configured or published.
    pub address: &'a str,
    /// The IP address to connect to, which `address` resolves to.
    pub candidate: SocketAddr,
    /// The encoded request.
    pub bytes: &'a [u8],
    /// The cluster's secret.
    pub secret: Option<&'a Secret>,
    /// The timeouts, and TLS.
    pub config: NetConfig,
}

/// The machine on which a member runs.
pub trait Host: Send + Sync {
    /// Listens at `addresses`, of which there is at least one. An error names the address that has failed.
    fn listen(&self, addresses: &[&str]) -> Result<Box<dyn Listener>, (String, io::Error)>;

    /// Sends a request, and returns the identity of the server and its encoded response.
    fn call_blocking<'a>(
        &'a self,
        request: RpcRequest<'a>,
    ) -> Task<'a, Result<(RemoteIdentity, Vec<u8>), NetError>>;

    /// Runs `task` in the background. The task is detached, so it must have timeouts of its own.
    fn spawn(&self, name: &str, task: Task<'static, ()>) -> io::Result<()>;

    /// Tells a simulation why the member may not start, because the error of `open` has the reason only as text.
    fn note_refused_start(&self, _reason: &StopReason) {}
}

/// Bound sockets that queue connections, but do not serve them yet.
pub trait Listener {
    /// Returns the addresses of the sockets, beginning with the first address passed to [`Host::listen`].
    fn addresses(&self) -> &[SocketAddr];

    /// Starts serving connections as `local`. After each event that it puts into the channel, the network
    /// calls `on_events`.
    fn start(
        self: Box<Self>,
        local: LocalIdentity,
        secret: Option<Secret>,
        config: NetConfig,
        on_events: Box<dyn Fn() + Send + Sync>,
    ) -> Result<(Arc<dyn Network>, Receiver<Event>), NetError>;
}

/// A member's connections to its peers. The methods of [`Endpoint`](crate::consensus::net::Endpoint) with the
/// same names have the details.
pub trait Network: Send + Sync {
    /// Queues a message for a peer.
    fn send(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError>;

    /// Queues a message that may wait for [`Network::flush`].
    fn queue(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        self.send(to, priority, message)
    }

    /// Writes the queued messages for a peer.
    fn flush(&self, _to: MemberId) {}

    /// Sets the peers to dial, and disconnects those that are no longer among them.
    fn set_members(&self, peers: &SmallMap<MemberId, Vec<String>>, learners: &BTreeSet<MemberId>);

    /// Closes all connections, and continues under another identity.
    fn set_identity(&self, local: LocalIdentity);

    /// Dials one of the learners that have been unreachable for a while.
    fn redial_learner(&self);

    /// Refuses peers with an older protocol from now on.
    fn require_version(&self, version: u16);

    /// Records that a peer has violated the protocol.
    fn count_bad_message(&self, from: MemberId, what: &str);

    /// Returns why the latest attempt to connect to `member` was refused.
    fn refused_connection(&self, member: MemberId) -> Option<RefusedConnection>;

    /// Returns why the latest attempt to dial `member` failed. Only error messages use the reason, so a
    /// simulated network need not provide it.
    fn dial_error(&self, _member: MemberId) -> Option<DialError> {
        None
    }

    /// Returns why no snapshot can be sent to `member`.
    fn bulk_error(&self, member: MemberId) -> Option<String>;

    /// Whether a peer has refused this process, because it has seen a newer process of the same member.
    fn has_later_boot(&self) -> bool;

    /// Returns the connections and messages that were rejected.
    fn rejected(&self) -> Vec<RejectedConnections>;

    /// Returns the options of TLS, if the members use it.
    fn tls(&self) -> Option<&PeerTls>;

    /// Closes all connections.
    fn stop(&self);

    /// Returns the scheme of peer URLs.
    fn url_scheme(&self) -> &'static str {
        if self.tls().is_some() { "https" } else { "http" }
    }
}
