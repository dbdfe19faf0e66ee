//! The endpoint: listens for other members, dials them, and sends and receives messages.

use std::collections::{BTreeMap, BTreeSet};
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
use super::error::{NetError, Refusal, RefusedConnection, SendError};
use super::event::Event;
use super::handshake::Purpose;
use super::handshake_io::{self, DeadlineStream, HandshakeError, HandshakeResult};
use super::join;
use super::peer::{ConnectionKind, Peer, SendOutcome};
use super::queue::Priority;
use super::secret::Secret;
use super::session;
use super::stats::{PeerStats, Rejection, Stats};
use crate::base::model::ids::MemberId;

/// Maximum number of events in the owner's channel. The memory of messages has a limit of its own.
const EVENTS_MAX: usize = 1024;

/// Pause after the system could not accept a connection, for lack of file descriptors for example.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// Time that stopping waits for the threads, besides the connect timeout. On a machine that is not
/// overloaded, they end at once.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Network endpoint of one member, with its connections to all peers.
///
/// No function blocks, except [`stop`](Self::stop), which also runs when the endpoint is dropped.
pub struct Endpoint {
    shared: Arc<EndpointState>,
    address: SocketAddr,
    /// Further addresses where the endpoint listens.
    others: Vec<SocketAddr>,
}

impl Endpoint {
    /// Starts to listen. The endpoint dials no peer before [`set_peers`](Self::set_peers).
    ///
    /// The owner takes the events from the channel, and should drop them soon. If the channel is full, or the
    /// owner holds too many messages, the endpoint reads nothing more from any peer. After each event it
    /// calls `on_events`, on one of its own threads and without a lock. The owner may handle the events in
    /// that call.
    ///
    /// Returns [`NetError::Insecure`] when the listener can be reached from other machines, and
    /// [`NetConfig::may_be_reached`] is false; [`NetError::Setting`] when a setting is invalid;
    /// [`NetError::Io`] when the system cannot start a thread or use the listener.
    pub fn start(
        listener: TcpListener,
        local: LocalIdentity,
        secret: Option<Secret>,
        config: NetConfig,
        on_events: impl Fn() + Send + Sync + 'static,
    ) -> Result<(Self, Receiver<Event>), NetError> {
        config.check()?;
        let address = check(&listener, config.may_be_reached(secret.as_ref()))?;
        let (events, receiver) = crossbeam_channel::bounded(EVENTS_MAX);
        let shared = Arc::new(EndpointState::new(local, secret, config, events, on_events));
        accept(&shared, listener)?;
        Ok((Self { shared, address, others: Vec::new() }, receiver))
    }

    /// Listens on one more address.
    pub fn also_listen(&mut self, listener: TcpListener) -> Result<(), NetError> {
        let may_be_reached = self.shared.config.may_be_reached(self.shared.secret.as_ref());
        let address = check(&listener, may_be_reached)?;
        accept(&self.shared, listener)?;
        self.others.push(address);
        Ok(())
    }

    /// Address where the endpoint listens.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// TLS settings of the connections, if members use TLS.
    #[must_use]
    pub fn tls(&self) -> Option<&PeerTls> {
        self.shared.config.tls.as_ref()
    }

    /// Scheme of peer URLs: `https` if members use TLS.
    #[must_use]
    pub fn url_scheme(&self) -> &'static str {
        if self.tls().is_some() { "https" } else { "http" }
    }

    /// Sets the peers with their addresses, such as `127.0.0.1:7001` or `host:7001`, in order of preference.
    /// A peer without an address is not dialled, but may connect by itself.
    ///
    /// This replaces the earlier list. Sessions with members that are not listed any more end. Such a member
    /// may connect again, as any member of the cluster may, up to [`NetConfig::unlisted_members_max`]: perhaps
    /// the owner does not know yet that it was added. If only the addresses of a peer change, its session
    /// goes on, and the new addresses are used for the next connection.
    pub fn set_peers(&self, peers: &BTreeMap<MemberId, Vec<String>>) {
        self.set_members(peers, &BTreeSet::new());
    }

    /// Does the same as [`set_peers`](Self::set_peers), for peers of which some are `learners`. After a few attempts,
    /// these are dialled only by [`redial_learner`](Self::redial_learner).
    pub fn set_members(&self, peers: &BTreeMap<MemberId, Vec<String>>, learners: &BTreeSet<MemberId>) {
        let shared = &self.shared;
        let mut known = shared.peers.lock();
        for (&member, addresses) in peers.iter().filter(|(member, _)| **member != shared.local().member) {
            let peer = known.entry(member).or_insert_with(|| Arc::new(Peer::new(member, &shared.config)));
            peer.is_listed.store(true, Ordering::Relaxed);
            let mut state = peer.connection(ConnectionKind::Messages).state.lock();
            let attempts_left = state.attempts_left.filter(|_| state.addresses == *addresses);
            state.attempts_left =
                learners.contains(&member).then(|| attempts_left.unwrap_or(dial::LEARNER_ATTEMPTS));
            drop(state);
            self.set_addresses(peer, addresses);
        }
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

    /// Goes on as another member. All connections end, and the peers are dialled again.
    pub fn set_identity(&self, local: LocalIdentity) {
        self.shared.set_local(local);
    }

    /// Dials the next learner whose dialler has given up, once. The owner calls this regularly.
    pub fn redial_learner(&self) {
        let shared = &self.shared;
        let known = shared.peers.lock();
        let last = MemberId::new(shared.redialled.load(Ordering::Relaxed));
        let later = known.iter().filter(|(member, _)| **member > last);
        for (member, peer) in later.chain(known.range(..=last)) {
            let mut state = peer.connection(ConnectionKind::Messages).state.lock();
            let has_given_up = state.attempts_left == Some(0) && !state.has_dialler;
            if has_given_up && state.session.is_none() && !state.addresses.is_empty() && !shared.stop.is_set()
            {
                (state.attempts_left, state.has_dialler) = (Some(1), true);
                drop(state);
                shared.redialled.store(member.get(), Ordering::Relaxed);
                return dial::start(shared, peer, ConnectionKind::Messages);
            }
        }
    }

    /// Counts a message that the owner does not understand: see [`Rejection::Nonsense`].
    pub fn count_bad_message(&self, from: MemberId, what: &str) {
        self.shared.counters.reject(Rejection::Nonsense, format!("member {from}: {what}"));
    }

    /// Queues a message for a peer, behind those with the same priority, and writes it at once if that does
    /// not block.
    ///
    /// Returns [`SendError`] when the message was not accepted. An accepted message may still be lost with
    /// the connection, so the peer must acknowledge what matters.
    pub fn send(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        let sent = self.try_send(to, priority, message);
        if sent.is_err() {
            self.shared.counters.messages_dropped.add(1);
        }
        sent
    }

    /// The last connection with a peer, if it was refused.
    #[must_use]
    pub fn refused_connection(&self, member: MemberId) -> Option<RefusedConnection> {
        let peer = self.shared.peers.lock().get(&member).cloned()?;
        peer.connection(ConnectionKind::Messages).state.lock().refused.clone()
    }

    /// Address and reason if the last attempt to open a connection for snapshots to a peer has failed. That
    /// connection needs the peer's own address, even if the peer has opened the one for other messages.
    #[must_use]
    pub fn bulk_error(&self, member: MemberId) -> Option<String> {
        let peer = self.shared.peers.lock().get(&member).cloned()?;
        peer.connection(ConnectionKind::BulkOut).state.lock().dial_error.clone()
    }

    /// Whether a peer has refused this boot, because it has seen a later one of this member. This boot will
    /// never be accepted there.
    #[must_use]
    pub fn has_later_boot(&self) -> bool {
        self.shared.has_later_boot.load(Ordering::Relaxed)
    }

    /// Refuses new connections with peers that do not know this `version` of the protocol. Requests to join still
    /// arrive, so that the owner can give a reason.
    pub fn require_version(&self, version: u16) {
        self.shared.version_min.store(version, Ordering::Relaxed);
    }

    /// Returns the statistics of the endpoint and its peers.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let mut stats = self.shared.counters.stats();
        stats.incoming_bytes = self.shared.budget.bytes_in_use();
        for (&member, peer) in &*self.shared.peers.lock() {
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

    /// Closes all connections, ends all threads, and waits for them. If a peer is being dialled, this takes
    /// up to [`NetConfig::connect_timeout`]. Events that the owner has not taken stay in the channel.
    pub fn stop(&self) {
        let shared = &self.shared;
        if !shared.stop.set() {
            return;
        }
        shared.budget.close();
        shared.sockets.close();
        for peer in shared.peers.lock().values() {
            peer.wake();
        }
        self.others.iter().chain([&self.address]).for_each(|&address| self.wake_acceptor(address));
        shared.threads.wait(shared.config.connect_timeout + STOP_TIMEOUT);
    }

    fn set_addresses(&self, peer: &Arc<Peer>, addresses: &[String]) {
        for kind in [ConnectionKind::Messages, ConnectionKind::BulkOut] {
            let connection = peer.connection(kind);
            let mut state = connection.state.lock();
            if state.addresses != addresses {
                state.addresses = addresses.to_vec();
                connection.dial_wake.notify_all();
            }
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

    fn try_send(&self, to: MemberId, priority: Priority, message: Vec<u8>) -> Result<(), SendError> {
        if self.shared.stop.is_set() {
            return Err(SendError::Stopped);
        }
        if message.len() > self.shared.config.frame_bytes_max {
            return Err(SendError::TooLarge);
        }
        let peer = self.shared.peers.lock().get(&to).cloned().ok_or(SendError::Unknown)?;
        if peer.send(&self.shared, priority, message)? == SendOutcome::NeedsDialler {
            dial::start(&self.shared, &peer, ConnectionKind::BulkOut);
        }
        Ok(())
    }

    /// Wakes an acceptor thread by a connection to it, because `accept` cannot be interrupted otherwise.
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

/// Checks that the listener may be used: it is on loopback, or `may_be_reached` from other machines. Returns
/// its address.
///
/// Returns [`NetError::Insecure`] when it may not, and [`NetError::Io`] when the listener cannot be used.
pub fn check(listener: &TcpListener, may_be_reached: bool) -> Result<SocketAddr, NetError> {
    let address = listener.local_addr();
    let address =
        address.map_err(|source| NetError::Io { action: "ask for the listener's address", source })?;
    if may_be_reached || address.ip().to_canonical().is_loopback() {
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
fn accept(shared: &Arc<EndpointState>, listener: TcpListener) -> Result<(), NetError> {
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
                shared.stop.wait(ACCEPT_PAUSE);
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
    let (serving, served) = (Arc::clone(shared), Arc::clone(&connection));
    if let Err(error) =
        shared.threads.spawn(name, move || handle_connection(&serving, served, address, permit))
    {
        handshake_io::refuse_now(connection.socket(), Refusal::Busy);
        shared.counters.note_error(format!("cannot start a thread: {error}"));
    }
}

/// Admission control: permit for an accepted connection until its handshake is done.
struct HandshakePermit(Arc<EndpointState>);

impl HandshakePermit {
    fn take(shared: &Arc<EndpointState>) -> Option<Self> {
        let taken = shared.handshakes.fetch_add(1, Ordering::Relaxed);
        let permit = Self(Arc::clone(shared));
        (taken < shared.config.handshakes_max).then_some(permit)
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.0.handshakes.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Runs the handshake of an accepted connection, and then its session.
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
            let (secret, number) = (shared.secret.as_ref(), shared.next_number());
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
            if let Err(failure) = join::serve(shared, &connection, handshake) {
                count_rejected(shared, address, &failure);
            }
        }
        (Err(failure), _) => count_rejected(shared, address, &failure),
    }
}

fn count_rejected(shared: &EndpointState, address: SocketAddr, failure: &HandshakeError) {
    let rejection = match failure {
        HandshakeError::RefusedLocally(refusal) => Rejection::Refused(*refusal),
        HandshakeError::Tls(_) => Rejection::Refused(Refusal::Tls),
        HandshakeError::Io(_) => Rejection::Disconnected,
        _ => Rejection::Garbage,
    };
    shared.counters.reject(rejection, format!("{address}: {failure}"));
}

/// Finds the peer and the kind of an accepted connection. Returns `None` for a join request.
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

/// Finds the peer, or adds a member that is not listed: the owner may not know yet that it was added to the
/// cluster. The number of such members is limited.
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

/// Drops the members that are neither listed nor connected.
fn forget_unlisted(known: &mut BTreeMap<MemberId, Arc<Peer>>) {
    // A peer without another reference has no session. It cannot get one while the lock of `known` is held.
    known.retain(|_, peer| !is_unlisted(peer) || Arc::strong_count(peer) > 1);
}

fn is_unlisted(peer: &Peer) -> bool {
    !peer.is_listed.load(Ordering::Relaxed)
}
