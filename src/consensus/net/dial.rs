//! Dials a peer, and dials it again when the connection has closed.
//!
//! Each listed peer gets a *dialler* thread. However, a cluster can contain many learners that are gone for
//! good, and they should not occupy a thread each. So the dialler of a learner exits after a few failed
//! attempts, and [`Endpoint::redial_learner`](super::Endpoint::redial_learner) restarts it for one attempt at
//! a time. A learner that comes back does not have to wait for its turn, because it dials its peers itself.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::config::NetConfig;
use super::connection::Connection;
use super::endpoint_state::{EndpointState, RegisteredSocket};
use super::error::{DialError, Refusal};
use super::handshake_io::{self, DeadlineStream, DialTarget, HandshakeError, HandshakeResult};
use super::peer::{ConnectionKind, Peer};
use super::secret::Secret;
use super::session;
use crate::base::model::random::Random;

/// The thread that dials a learner gives up after this many consecutive failures, which take about a second.
pub(super) const LEARNER_ATTEMPTS: u32 = 6;

/// Exponential backoff with jitter. Half of each delay is random, so that members that lost each other at the
/// same time do not dial each other at the same time.
#[derive(Debug)]
pub(super) struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
    random: Random,
}

impl Backoff {
    /// Creates a backoff. `salt` is mixed into the seed, so that each connection gets different delays.
    pub(super) fn new(config: &NetConfig, salt: u64) -> Self {
        Self {
            min: config.reconnect_delay_min,
            max: config.reconnect_delay_max,
            failures: 0,
            random: Random::new(config.seed ^ salt.wrapping_mul(0x9e37_79b9_7f4a_7c15)),
        }
    }

    /// Returns to the shortest delay. Called after a connection has proved to work.
    fn reset(&mut self) {
        self.failures = 0;
    }

    fn record_failure(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Returns how long to wait before the next attempt. Of two members, the one that `dials_first` does not
    /// wait until an attempt has failed.
    fn delay(&mut self, dials_first: bool) -> Duration {
        if self.failures == 0 && dials_first {
            return Duration::ZERO;
        }
        let doubled = self.min.saturating_mul(1 << self.failures.min(16));
        let whole = doubled.min(self.max);
        let half = whole / 2;
        let nanos = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).saturating_add(1);
        half + Duration::from_nanos(self.random.next_u64() % nanos)
    }
}

/// An outgoing connection whose handshake has succeeded.
struct DialledConnection {
    handshake: HandshakeResult,
    connection: Arc<Connection>,
    /// As long as this guard lives, stopping the endpoint closes the connection.
    registered: RegisteredSocket,
}

/// Starts the thread that dials a peer. The caller must already have set `has_dialler` in the connection's
/// state, so that no second thread is started.
pub(super) fn start(shared: &Arc<EndpointState>, peer: &Arc<Peer>, kind: ConnectionKind) {
    let name = format!("spinney-dial-{}", peer.member);
    let work = {
        let shared = Arc::clone(shared);
        let peer = Arc::clone(peer);
        move || run_dialler(&shared, &peer, kind)
    };
    if let Err(error) = shared.threads.spawn(name, work) {
        shared.counters.note_error(format!("cannot start a thread: {error}"));
        peer.connection(kind).state.lock().has_dialler = false;
    }
}

/// The main loop of a dialler thread. It dials the peer whenever a connection is needed and none is open.
/// After a successful attempt, the same thread reads from the connection until it closes.
fn run_dialler(shared: &Arc<EndpointState>, peer: &Arc<Peer>, kind: ConnectionKind) {
    let salt = peer.member.get() << 2 | kind as u64;
    let mut backoff = Backoff::new(&shared.config, salt);
    // The member with the smaller id dials first, so that usually only one of the two dials.
    let dials_first = kind == ConnectionKind::BulkOut || shared.local().member < peer.member;

    while wait_until_needed(shared, peer, kind, &mut backoff) {
        if !wait_for_delay(shared, peer, kind, backoff.delay(dials_first)) {
            continue;
        }
        match dial(shared, peer, kind) {
            Ok(DialledConnection { handshake, connection, registered: _registered }) => {
                let mut state = peer.connection(kind).state.lock();
                state.dial_error = None;
                if state.attempts_left.is_some() {
                    state.attempts_left = Some(LEARNER_ATTEMPTS);
                }
                drop(state);

                // This blocks until the session ends.
                if session::run(shared, peer, kind, handshake, connection) {
                    backoff.reset();
                } else {
                    // The peer closed the connection, or another connection became the current one.
                    backoff.record_failure();
                }
            }
            Err(DialError { message, is_unresolved }) => {
                backoff.record_failure();
                shared.counters.dial_failures.add(1);
                shared.counters.note_error(format!("dialling member {}: {message}", peer.member));
                let mut state = peer.connection(kind).state.lock();
                state.dial_error = Some(DialError { message, is_unresolved });
                state.attempts_left = state.attempts_left.map(|left| left.saturating_sub(1));
                drop(state);

                if kind == ConnectionKind::BulkOut {
                    peer.drop_bulk_messages(shared);
                }
            }
        }
    }
}

/// Blocks while the peer is connected. Returns true when the peer must be dialled, and false when the dialler
/// thread should exit.
///
/// If a connection that the peer opened delivers a frame in the meantime, `backoff` is reset.
fn wait_until_needed(
    shared: &EndpointState,
    peer: &Peer,
    kind: ConnectionKind,
    backoff: &mut Backoff,
) -> bool {
    let connection = peer.connection(kind);
    let mut state = connection.state.lock();
    loop {
        let is_idle = kind == ConnectionKind::BulkOut && state.queue.is_empty() && state.session.is_none();
        if shared.stop.is_set() || state.addresses.is_empty() || is_idle || state.attempts_left == Some(0) {
            state.has_dialler = false;
            return false;
        }
        let Some(session) = state.session.clone() else { return true };
        connection.dial_wake.wait(&mut state);
        if session.has_received.load(Ordering::Relaxed) {
            backoff.reset();
        }
    }
}

/// Sleeps for `delay`, and returns true if the peer should then be dialled. Returns false if the situation
/// changed in the meantime, for example because the peer connected, or the endpoint was stopped.
fn wait_for_delay(shared: &EndpointState, peer: &Peer, kind: ConnectionKind, delay: Duration) -> bool {
    if delay.is_zero() {
        return true;
    }
    let connection = peer.connection(kind);
    let mut state = connection.state.lock();
    let is_over = connection.dial_wake.wait_for(&mut state, delay).timed_out();
    is_over && !shared.stop.is_set() && state.session.is_none()
}

/// Dials the peer's addresses in order until a handshake succeeds. If none does, describes the failures at all
/// of them, because the last address is often just an outdated fallback.
fn dial(shared: &EndpointState, peer: &Peer, kind: ConnectionKind) -> Result<DialledConnection, DialError> {
    let addresses = peer.connection(kind).state.lock().addresses.clone();
    let mut failures = Vec::new();
    let mut refused = Vec::new();
    let mut is_unresolved = false;
    for address in &addresses {
        let NetConfig { resolver, connect_timeout, clock, .. } = &shared.config;
        let candidates = match resolver.resolve(address, *connect_timeout, *clock) {
            Ok(candidates) => candidates,
            Err(problem) => {
                failures.push(format!("{address}: {problem}"));
                is_unresolved = true;
                continue;
            }
        };
        for candidate in candidates {
            if shared.stop.is_set() {
                return Err(DialError { message: "stopped".to_owned(), is_unresolved });
            }
            let is_refused = |error: &HandshakeError| error.refusal() == Some(Refusal::SecretDiffers);
            let dial = |secret: Option<&Secret>| dial_address(shared, peer, kind, address, candidate, secret);
            match Secret::dial_with_each(shared.secret.as_ref(), is_refused, dial) {
                Ok(connected) => return Ok(connected),
                Err(failure) => {
                    if matches!(failure, HandshakeError::RefusedByPeer(Refusal::OldBoot)) {
                        shared.has_later_boot.store(true, Ordering::Relaxed);
                    }
                    failures.push(match &failure {
                        HandshakeError::Io(error) => format!("{address}: {error}"),
                        failure => format!("{address}: {failure}"),
                    });
                    refused.extend(failure.refused());
                }
            }
        }
    }

    peer.note_refused(kind, refused);
    failures.dedup();
    let message = if failures.is_empty() { "it has no address".to_owned() } else { failures.join(", ") };
    Err(DialError { message, is_unresolved })
}

/// Connects to `candidate`, one of the IP addresses that `address` resolves to, and runs the handshake.
fn dial_address(
    shared: &EndpointState,
    peer: &Peer,
    kind: ConnectionKind,
    address: &str,
    candidate: SocketAddr,
    secret: Option<&Secret>,
) -> Result<DialledConnection, HandshakeError> {
    let config = &shared.config;
    let socket = TcpStream::connect_timeout(&candidate, config.connect_timeout)?;
    let connection = Arc::new(Connection::dialled(socket, address, config.tls.as_ref())?);
    let registered = shared.sockets.register(&connection).ok_or(HandshakeError::TimedOut)?;

    let mut stream = DeadlineStream::new(&connection, config.handshake_timeout, config.clock)?;
    let target = DialTarget::Member { local: shared.local(), to: peer.member, purpose: kind.purpose() };
    let handshake = handshake_io::dial(&mut stream, secret, target, shared.next_number())?;
    shared.check_version(handshake.version).map_err(HandshakeError::RefusedLocally)?;
    Ok(DialledConnection { handshake, connection, registered })
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "connecting needs a clock")]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_depend_on_the_seed() {
        let config = NetConfig::new(std::time::Instant::now);
        let delays = |seed: u64| {
            let mut backoff = Backoff::new(&NetConfig { seed, ..config.clone() }, 7);
            let mut delays = vec![backoff.delay(false)];
            for _ in 0..40 {
                backoff.record_failure();
                delays.push(backoff.delay(true));
            }
            delays
        };
        let (min, max) = (config.reconnect_delay_min, config.reconnect_delay_max);
        for (failures, delay) in delays(1).into_iter().enumerate() {
            let whole = (min * (1 << failures.min(16))).min(max);
            assert!((whole / 2..=whole).contains(&delay), "{failures}: {delay:?}");
        }
        assert_eq!(delays(1), delays(1));
        assert_ne!(delays(1), delays(2));
        assert_eq!(Backoff::new(&config, 7).delay(true), Duration::ZERO);
    }
}
