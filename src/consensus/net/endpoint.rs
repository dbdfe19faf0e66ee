//! The endpoint: listens for other members, dials them, and sends and receives messages.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::Receiver;

use super::config::{LocalIdentity, NetConfig};
use super::connection::{Connection, PeerTls};
use super::credential::Credential;
use super::dial;
use super::endpoint_state::EndpointState;
use super::error::{DialError, NetError, Refusal, RefusedConnection, SendError};
use super::event::Event;
use super::handshake::Purpose;
use super::handshake_io::{self, DeadlineStream, HandshakeError, HandshakeResult};
use super::join;
use super::peer::{ConnectionKind, Peer, SendOutcome};
use super::queue::Priority;
use super::secret::Secret;
use super::session;
use super::stats::{PeerStats, Rejection, Stats};
use crate::base::collections::SmallMap;
use crate::base::model::ids::MemberId;

/// Capacity of the channel in which the endpoint delivers its events. The memory of the messages in these
/// events is limited separately, by [`NetConfig::incoming_bytes_max`].
const EVENTS_MAX: usize = 1024;

/// How long to wait before retrying a failed `accept`, for example when the process is out of file
/// descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(20);

/// How long [`Endpoint::stop`] waits for the threads to exit, in addition to the connect timeout. They exit
/// immediately unless the machine is overloaded.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Network endpoint of one member, with its connections to all peers.
///
/// No function blocks, except [`stop`](Self::stop), which also runs when the endpoint is dropped.
pub struct Endpoint {
    shared: Arc<EndpointState>,
    address: SocketAddr,
    /// The addresses that were added with [`also_listen`](Self::also_listen).
    extra_addresses: Vec<SocketAddr>,
}

impl Endpoint {
    /// Starts listening, and returns the endpoint with the channel of its events. No peer is dialled until
    /// [`set_peers`](Self::set_peers) is called.
    ///
    /// The caller should receive and drop the events promptly. If the channel is full, or undropped messages
    /// use too much memory, the endpoint stops reading from all peers. After each event, the endpoint calls
    /// `on_events` on one of its own threads. It holds no lock then, so the callback may handle the events
    /// itself.
    ///
    /// Returns [`NetError::Insecure`] when the listener can be reached from other machines, and
    /// [`NetConfig::may_listen_beyond_loopback`] is false; [`NetError::Setting`] when an option is invalid;
    /// [`NetError::Io`] when the system cannot start a thread or use the listener.
    pub fn start(
        listener: TcpListener,
        local: LocalIdentity,
        secret: Option<Secret>,
        config: NetConfig,
        on_events: impl Fn() + Send + Sync + 'static,
    ) -> Result<(Self, Receiver<Event>), NetError> {
        config.check()?;
        let address = check(&listener, config.may_listen_beyond_loopback(secret.as_ref()))?;
        let (events, receiver) = crossbeam_channel::bounded(EVENTS_MAX);
        let shared = Arc::new(EndpointState::new(local, secret, config, events, on_events));
        start_acceptor(&shared, listener)?;
        Ok((Self { shared, address, extra_addresses: Vec::new() }, receiver))
    }

    /// Listens on one more address.
    pub fn also_listen(&mut self, listener: TcpListener) -> Result<(), NetError> {
        let may_listen_beyond_loopback =
            self.shared.config.may_listen_beyond_loopback(self.shared.secret.as_ref());
        let address = check(&listener, may_listen_beyond_loopback)?;
        start_acceptor(&self.shared, listener)?;
        self.extra_addresses.push(address);
        Ok(())
    }

    /// Address where the endpoint listens.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// TLS options of the connections, if members use TLS.
    #[must_use]
    pub fn tls(&self) -> Option<&PeerTls> {
        self.shared.config.tls.as_ref()
    }

    /// Sets the peers with their addresses, such as `127.0.0.1:7001` or `host:7001`, in order of preference.
    /// A peer without an address is not dialled, but may connect by itself.
    ///
    /// This replaces the previous list, and disconnects the members that are no longer in it. Up to
    /// [`NetConfig::unlisted_members_max`] members may connect without being listed, because the caller may
    /// not know yet that they were added to the cluster. If only the addresses of a peer change, its
    /// connection stays open, and the new addresses are used for the next connection.
    pub fn set_peers(&self, peers: &SmallMap<MemberId, Vec<String>>) {
        self.set_members(peers, &BTreeSet::new());
    }

    /// Like [`set_peers`](Self::set_peers), but also says which of the peers are `learners`. The endpoint
    /// stops dialling an unreachable learner after a few attempts, and only tries again in
    /// [`redial_learner`](Self::redial_learner).
    pub fn set_members(&self, peers: &SmallMap<MemberId, Vec<String>>, learners: &BTreeSet<MemberId>) {
        let shared = &self.shared;
        let mut known = shared.peers.lock();
        for (&member, addresses) in peers.iter().filter(|(member, _)| **member != shared.local().member) {
            let peer = known.get_or_insert_with(member, || Arc::new(Peer::new(member, &shared.config)));
            peer.is_listed.store(true, Ordering::Relaxed);

            // Voters are dialled without limit. A learner gets a fresh set of attempts when it is new or has
            // moved.
            let mut state = peer.connection(ConnectionKind::Messages).state.lock();
            if !learners.contains(&member) {
                state.attempts_left = None;
            } else if state.attempts_left.is_none() || state.addresses != *addresses {
                state.attempts_left = Some(dial::LEARNER_ATTEMPTS);
            }
            drop(state);
            self.set_addresses(peer, addresses);
        }

        // Disconnect the members that were removed from the list.
        for (member, peer) in known.iter().filter(|(member, _)| !peers.contains_key(member)) {
            debug_assert_ne!(*member, shared.local().member);
            if peer.is_listed.swap(false, Ordering::Relaxed) {
                shared
                    .config
                    .resolver
                    .forget(&peer.connection(ConnectionKind::Messages).state.lock().addresses);
                self.set_addresses(peer, &[]);
                peer.disconnect();
            }
        }
        forget_unlisted(&mut known);
    }

    /// Changes the identity that this endpoint presents in handshakes. All connections are closed, and the
    /// peers are dialled again under the new identity.
    pub fn set_identity(&self, local: LocalIdentity) {
        self.shared.set_local(local);
    }

    /// Makes one more attempt to dial one of the learners that the endpoint has given up on. Call this
    /// regularly: successive calls go through those learners in turn.
    pub fn redial_learner(&self) {
        let shared = &self.shared;
        let known = shared.peers.lock();

        // Start after the learner that the previous call dialled, and wrap around.
        let last = MemberId::new(shared.last_redialled.load(Ordering::Relaxed));
        let later = known.iter().filter(|(member, _)| **member > last);
        let earlier = known.iter().filter(|(member, _)| **member <= last);
        for (member, peer) in later.chain(earlier) {
            let mut state = peer.connection(ConnectionKind::Messages).state.lock();
            let has_given_up = state.attempts_left == Some(0) && !state.has_dialler;
            if has_given_up && state.session.is_none() && !state.addresses.is_empty() && !shared.stop.is_set()
            {
                state.attempts_left = Some(1);
                state.has_dialler = true;
                drop(state);
                shared.last_redialled.store(member.get(), Ordering::Relaxed);
                return dial::start(shared, peer, ConnectionKind::Messages);
            }
        }
    }

    /// Records in the statistics that the caller could not understand a message from a peer. `what` describes
    /// the message. See [`Rejection::Nonsense`].
    pub fn count_bad_message(&self, from: MemberId, what: &str) {
        self.shared.counters.reject(Rejection::Nonsense, format!("member {from}: {what}"));
    }

    /// Queues a message for a peer, behind those with the same priority, and writes it at once if that does
    /// not block.
    ///
    /// Returns [`SendError`] if the message was not queued. A queued message is still lost if the connection
    /// breaks, so important messages need an acknowledgement from the peer.
    pub fn send(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        self.queue(to, priority, message).map(|()| self.flush(to))
    }

    /// Writes the queued messages for a peer, as far as that does not block.
    pub(crate) fn flush(&self, to: MemberId) {
        let peer = self.shared.peers.lock().get(&to).cloned();
        if let Some(peer) = peer {
            peer.flush(&self.shared);
        }
    }

    /// Like [`Endpoint::send`], but the message may wait for [`Endpoint::flush`], so that several share a system call.
    pub(crate) fn queue(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        let sent = self.try_queue(to, priority, message);
        if sent.is_err() {
            self.shared.counters.messages_dropped.add(1);
        }
        sent
    }

    /// If either side refused the latest attempt to connect to `member`, returns the reason.
    #[must_use]
    pub fn refused_connection(&self, member: MemberId) -> Option<RefusedConnection> {
        let peer = self.shared.peers.lock().get(&member).cloned()?;
        peer.connection(ConnectionKind::Messages).state.lock().refused.clone()
    }

    /// If the latest attempt to dial `member` failed, returns the reason.
    #[must_use]
    pub fn dial_error(&self, member: MemberId) -> Option<DialError> {
        let peer = self.shared.peers.lock().get(&member).cloned()?;
        peer.connection(ConnectionKind::Messages).state.lock().dial_error.clone()
    }

    /// If the latest attempt to open the snapshot connection to `member` failed, returns the address and the
    /// error as text.
    ///
    /// This can fail while other messages get through, because those can use a connection that the peer
    /// opened, whereas the sender of a snapshot always has to dial.
    #[must_use]
    pub fn bulk_error(&self, member: MemberId) -> Option<String> {
        let peer = self.shared.peers.lock().get(&member).cloned()?;
        peer.connection(ConnectionKind::BulkOut).state.lock().dial_error.clone().map(|error| error.message)
    }

    /// Returns whether a peer has refused this process because it has seen a newer process (a greater boot
    /// id) of the same member. That peer will never accept this process.
    #[must_use]
    pub fn has_later_boot(&self) -> bool {
        self.shared.has_later_boot.load(Ordering::Relaxed)
    }

    /// From now on, refuses connections with peers whose protocol is older than `version`. Join requests are
    /// still delivered, so that the response can explain why the server cannot join.
    pub fn require_version(&self, version: u16) {
        self.shared.version_min.store(version, Ordering::Relaxed);
    }

    /// Returns the statistics of the endpoint and its peers.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let mut stats = self.shared.counters.stats();
        stats.incoming_bytes = self.shared.budget.bytes_in_use();
        for (&member, peer) in self.shared.peers.lock().iter() {
            let mut peer_stats = PeerStats::default();
            for kind in [ConnectionKind::Messages, ConnectionKind::BulkOut] {
                let state = peer.connection(kind).state.lock();
                let (bytes, messages) = state.queue.size();
                peer_stats.waiting_bytes += bytes;
                peer_stats.waiting_messages += messages;
                if kind == ConnectionKind::Messages {
                    peer_stats.session = state.session.as_ref().map(|session| session.id);
                }
            }
            stats.peers.insert(member, peer_stats);
        }
        stats
    }

    /// Closes all connections, and waits for all threads to exit. If a peer is being dialled, this takes up
    /// to [`NetConfig::connect_timeout`]. Events that were not received yet stay in the channel.
    pub fn stop(&self) {
        let shared = &self.shared;
        if !shared.stop.set() {
            return;
        }

        // Wake every thread, wherever it is blocked, so that it sees the stop flag.
        shared.budget.close();
        shared.sockets.close();
        for peer in shared.peers.lock().values() {
            peer.wake();
        }
        for &address in &self.extra_addresses {
            self.wake_acceptor(address);
        }
        self.wake_acceptor(self.address);

        shared.threads.wait(shared.config.connect_timeout + STOP_TIMEOUT);
    }

    /// Stores the addresses of `peer`, and starts a thread to dial them if one is needed.
    fn set_addresses(&self, peer: &Arc<Peer>, addresses: &[String]) {
        for kind in [ConnectionKind::Messages, ConnectionKind::BulkOut] {
            let connection = peer.connection(kind);
            let mut state = connection.state.lock();
            if state.addresses != addresses {
                state.addresses = addresses.to_vec();
                connection.dial_wake.notify_all();
            }

            // The bulk connection is not dialled until there is a bulk message to send.
            let wants_dialler = kind == ConnectionKind::Messages
                && !addresses.is_empty()
                && !state.has_dialler
                && state.attempts_left != Some(0);
            if wants_dialler && !self.shared.stop.is_set() {
                state.has_dialler = true;
                drop(state);
                dial::start(&self.shared, peer, kind);
            }
        }
    }

    fn try_queue(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        if self.shared.stop.is_set() {
            return Err(SendError::Stopped);
        }
        if message.len() > self.shared.config.frame_bytes_max {
            return Err(SendError::TooLarge);
        }
        let peer = self.shared.peers.lock().get(&to).cloned().ok_or(SendError::Unknown)?;
        if peer.queue(&self.shared, priority, message)? == SendOutcome::NeedsDialler {
            dial::start(&self.shared, &peer, ConnectionKind::BulkOut);
        }
        Ok(())
    }

    /// Wakes the thread that listens on `address` by connecting to it, because there is no other way to
    /// interrupt `accept`.
    fn wake_acceptor(&self, mut address: SocketAddr) {
        if address.ip().is_unspecified() {
            address.set_ip(match address.ip() {
                IpAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
            });
        }
        // If the accept queue is full, this fails, and one of the waiting connections wakes the thread.
        let _ = TcpStream::connect_timeout(&address, self.shared.config.connect_timeout);
    }
}

/// Checks that it is safe to use `listener`, and returns its address. An address other than loopback is only
/// allowed if `may_listen_beyond_loopback` is true.
///
/// Returns [`NetError::Insecure`] if the address is not allowed, and [`NetError::Io`] if it cannot be
/// determined.
pub fn check(listener: &TcpListener, may_listen_beyond_loopback: bool) -> Result<SocketAddr, NetError> {
    let address = listener.local_addr();
    let address =
        address.map_err(|source| NetError::Io { action: "ask for the listener's address", source })?;
    check_address(address, may_listen_beyond_loopback)
}

/// Like [`check`], for a listener whose address is known.
pub(crate) fn check_address(
    address: SocketAddr,
    may_listen_beyond_loopback: bool,
) -> Result<SocketAddr, NetError> {
    if may_listen_beyond_loopback || address.ip().to_canonical().is_loopback() {
        return Ok(address);
    }
    Err(NetError::Insecure { address })
}

impl Drop for Endpoint {
    fn drop(&mut self) {
        self.stop();
    }
}

impl std::fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Endpoint({} at {})", self.shared.local().member, self.address)
    }
}

/// Starts the acceptor thread of a listener.
fn start_acceptor(shared: &Arc<EndpointState>, listener: TcpListener) -> Result<(), NetError> {
    let io = |action| move |source| NetError::Io { action, source };
    listener.set_nonblocking(false).map_err(io("prepare the listener"))?;
    let accepting = Arc::clone(shared);
    let accept = move || run_acceptor(&accepting, &listener);
    shared.threads.spawn("spinney-accept".to_owned(), accept).map_err(io("start a thread"))
}

/// Runs an acceptor thread until the endpoint is stopped.
fn run_acceptor(shared: &Arc<EndpointState>, listener: &TcpListener) {
    loop {
        let accepted = listener.accept();
        if shared.stop.is_set() {
            return;
        }
        match accepted {
            Ok((socket, address)) => {
                shared.counters.accepted.add(1);
                start_handshake(shared, socket, address);
            }
            Err(error) => {
                shared.counters.note_error(format!("accepting a connection: {error}"));
                shared.stop.wait(ACCEPT_BACKOFF);
            }
        }
    }
}

/// Starts a thread for an accepted connection, unless too many others are in their handshake.
fn start_handshake(shared: &Arc<EndpointState>, socket: TcpStream, address: SocketAddr) {
    let Some(permit) = HandshakePermit::take(shared) else {
        handshake_io::refuse_now(&socket, Refusal::Busy);
        shared.counters.rejected_busy.add(1);
        return count_rejected(shared, address, &HandshakeError::RefusedLocally(Refusal::Busy));
    };

    let name = "spinney-inbound".to_owned();
    let connection = match Connection::accepted(socket, shared.config.tls.as_ref()) {
        Ok(connection) => Arc::new(connection),
        Err(error) => return shared.counters.note_error(format!("cannot use TLS: {error}")),
    };

    let thread_shared = Arc::clone(shared);
    let thread_connection = Arc::clone(&connection);
    let work = move || handle_connection(&thread_shared, thread_connection, address, permit);
    if let Err(error) = shared.threads.spawn(name, work) {
        handshake_io::refuse_now(connection.socket(), Refusal::Busy);
        shared.counters.note_error(format!("cannot start a thread: {error}"));
    }
}

/// One of the [`NetConfig::handshakes_max`] slots for incoming connections that are still in their handshake.
/// Dropping the permit frees the slot.
struct HandshakePermit(Arc<EndpointState>);

impl HandshakePermit {
    /// Takes a slot, or returns `None` if all are in use.
    fn take(shared: &Arc<EndpointState>) -> Option<Self> {
        let taken = shared.handshakes.fetch_add(1, Ordering::Relaxed);
        // The permit is created even above the limit, because dropping it undoes the increment.
        let permit = Self(Arc::clone(shared));
        if taken < shared.config.handshakes_max { Some(permit) } else { None }
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.0.handshakes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs the handshake of an incoming connection, and then serves the connection until it closes.
fn handle_connection(
    shared: &Arc<EndpointState>,
    connection: Arc<Connection>,
    address: SocketAddr,
    permit: HandshakePermit,
) {
    let Some(_registered) = shared.sockets.register(&connection) else { return };

    let mut peer = None;
    let handshake = DeadlineStream::new(&connection, shared.config.handshake_timeout, shared.config.clock)
        .and_then(|mut stream| {
            let secret = shared.secret.as_ref();
            let number = shared.next_number();
            handshake_io::accept(&mut stream, secret, shared.local(), number, |handshake| {
                peer = admit(shared, &connection, handshake)?;
                Ok(())
            })
        });

    match (handshake, peer) {
        (Ok(handshake), Some((peer, kind))) => {
            drop(permit);
            session::run(shared, &peer, kind, handshake, connection);
        }
        (Ok(handshake), None) => {
            // This is a join request. It keeps its permit until the response is sent.
            if let Err(failure) = join::serve(shared, &connection, handshake) {
                count_rejected(shared, address, &failure);
            }
        }
        (Err(failure), _) => count_rejected(shared, address, &failure),
    }
}

/// Records a failed incoming connection in the statistics.
fn count_rejected(shared: &EndpointState, address: SocketAddr, failure: &HandshakeError) {
    let rejection = match failure {
        HandshakeError::RefusedLocally(refusal) => Rejection::Refused(*refusal),
        HandshakeError::Tls(_) => Rejection::Refused(Refusal::Tls),
        HandshakeError::Io(_) => Rejection::Disconnected,
        _ => Rejection::Garbage,
    };
    shared.counters.reject(rejection, format!("{address}: {failure}"));
}

/// Decides whether to accept an authenticated incoming connection. Returns the peer that it comes from and
/// the kind of the connection, or `None` for a join request, which belongs to no peer.
fn admit(
    shared: &EndpointState,
    connection: &Connection,
    handshake: &HandshakeResult,
) -> Result<Option<(Arc<Peer>, ConnectionKind)>, Refusal> {
    let kind = match handshake.purpose {
        Purpose::Messages => ConnectionKind::Messages,
        Purpose::Bulk => ConnectionKind::BulkIn,
        Purpose::Join => return Ok(None),
    };
    shared.check_version(handshake.version)?;
    let peer = peer_or_unlisted_member(shared, handshake.member)?;
    Credential::of(connection, handshake).check_claim_to_be(&peer)?;
    peer.admit(kind, handshake.boot, handshake.order)?;
    Ok(Some((peer, kind)))
}

/// Returns the state of `member`, and creates it if the member is unknown, because this process may not have
/// learned yet that the member was added to the cluster. Fails if too many such members are connected.
fn peer_or_unlisted_member(shared: &EndpointState, member: MemberId) -> Result<Arc<Peer>, Refusal> {
    let mut known = shared.peers.lock();
    if let Some(peer) = known.get(&member) {
        return Ok(Arc::clone(peer));
    }
    forget_unlisted(&mut known);
    if known.values().filter(|peer| is_unlisted(peer)).count() >= shared.config.unlisted_members_max {
        return Err(Refusal::Busy);
    }
    let peer = Arc::new(Peer::new(member, &shared.config));
    known.insert(member, Arc::clone(&peer));
    Ok(peer)
}

/// Forgets the members that are not in the configured list of peers, and are no longer connected.
fn forget_unlisted(known: &mut SmallMap<MemberId, Arc<Peer>>) {
    // The threads of a session hold references to their peer, so a count of 1 means that there is no session.
    // No session can start either, because the caller holds the lock on `known`.
    known.retain(|_, peer| !is_unlisted(peer) || Arc::strong_count(peer) > 1);
}

fn is_unlisted(peer: &Peer) -> bool {
    !peer.is_listed.load(Ordering::Relaxed)
}
