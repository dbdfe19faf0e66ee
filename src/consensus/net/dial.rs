//! Dials a peer, and dials it again when the connection has ended.
//!
//! A cluster can have many learners that have ended for good. So the dialler of a learner ends after a few attempts,
//! and [`Endpoint::redial_learner`](super::Endpoint::redial_learner) starts it again for one more. A learner that
//! returns dials by itself.

use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::config::NetConfig;
use super::connection::Connection;
use super::endpoint_state::{EndpointState, RegisteredSocket};
use super::error::Refusal;
use super::handshake_io::{self, DeadlineStream, DialTarget, HandshakeError, HandshakeResult};
use super::peer::{ConnectionKind, Peer};
use super::secret::Secret;
use super::session;

/// Number of attempts in a row to dial a learner. Together they take about a second.
pub(super) const LEARNER_ATTEMPTS: u32 = 6;

/// Exponential backoff with jitter. Half of each delay is random, so that members that lost each other at the
/// same time do not dial each other at the same time.
#[derive(Debug)]
pub(super) struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
    random: u64,
}

impl Backoff {
    pub(super) fn new(config: &NetConfig, salt: u64) -> Self {
        Self {
            min: config.reconnect_delay_min,
            max: config.reconnect_delay_max,
            failures: 0,
            random: config.seed ^ salt.wrapping_mul(0x9e37_79b9_7f4a_7c15),
        }
    }

    /// Ends the backoff, after a session that was of use.
    fn reset(&mut self) {
        self.failures = 0;
    }

    fn fail(&mut self) {
        self.failures = self.failures.saturating_add(1);
    }

    /// Delay before the next attempt. There is none before the first attempt if `is_first`.
    fn delay(&mut self, is_first: bool) -> Duration {
        if self.failures == 0 && is_first {
            return Duration::ZERO;
        }
        let doubled = self.min.saturating_mul(1 << self.failures.min(16));
        let whole = doubled.min(self.max);
        let half = whole / 2;
        let nanos = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX).saturating_add(1);
        half + Duration::from_nanos(self.draw() % nanos)
    }

    /// Pseudorandom number (splitmix64). The same seed always gives the same numbers.
    fn draw(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

/// Starts the thread that dials a peer. The caller has set the connection's `has_dialler`.
pub(super) fn start(shared: &Arc<EndpointState>, peer: &Arc<Peer>, kind: ConnectionKind) {
    let name = format!("spinney-dial-{}", peer.member);
    let (shared_, peer_) = (Arc::clone(shared), Arc::clone(peer));
    if let Err(error) = shared.threads.spawn(name, move || run_dialler(&shared_, &peer_, kind)) {
        shared.counters.note_error(format!("cannot start a thread: {error}"));
        peer.connection(kind).state.lock().has_dialler = false;
    }
}

/// Dials the peer whenever it is not connected and should be. Reads from the connection while it is open.
fn run_dialler(shared: &Arc<EndpointState>, peer: &Arc<Peer>, kind: ConnectionKind) {
    let salt = peer.member.get() << 2 | kind as u64;
    let mut backoff = Backoff::new(&shared.config, salt);
    // The member with the smaller id dials first, so that usually only one of the two dials.
    let is_first = kind == ConnectionKind::BulkOut || shared.local().member < peer.member;
    while wait_until_needed(shared, peer, kind, &mut backoff) {
        if !wait_for_delay(shared, peer, kind, backoff.delay(is_first)) {
            continue;
        }
        match dial(shared, peer, kind) {
            Ok((handshake, connection, _registered)) => {
                let mut state = peer.connection(kind).state.lock();
                state.dial_error = None;
                state.attempts_left = state.attempts_left.map(|_| LEARNER_ATTEMPTS);
                drop(state);
                if session::run(shared, peer, kind, handshake, connection) {
                    backoff.reset();
                } else {
                    // The peer closed the connection, or another connection became the current one.
                    backoff.fail();
                }
            }
            Err(message) => {
                backoff.fail();
                shared.counters.dial_failures.add(1);
                shared.counters.note_error(format!("dialling member {}: {message}", peer.member));
                let mut state = peer.connection(kind).state.lock();
                state.dial_error = Some(message);
                state.attempts_left = state.attempts_left.map(|left| left.saturating_sub(1));
                drop(state);
                if kind == ConnectionKind::BulkOut {
                    peer.drop_bulk_messages(shared);
                    shared.notify_owner();
                }
            }
        }
    }
}

/// Waits until the peer has to be dialled. Returns false when it will not be dialled any more. A session that
/// the peer has opened ends the backoff, too.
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

/// Waits for the delay. Returns false if there is a session or a change before its end.
fn wait_for_delay(shared: &EndpointState, peer: &Peer, kind: ConnectionKind, delay: Duration) -> bool {
    if delay.is_zero() {
        return true;
    }
    let connection = peer.connection(kind);
    let mut state = connection.state.lock();
    let is_over = connection.dial_wake.wait_for(&mut state, delay).timed_out();
    is_over && !shared.stop.is_set() && state.session.is_none()
}

/// Dials the addresses of the peer one after the other, until a handshake succeeds.
fn dial(
    shared: &EndpointState,
    peer: &Peer,
    kind: ConnectionKind,
) -> Result<(HandshakeResult, Arc<Connection>, RegisteredSocket), String> {
    let addresses = peer.connection(kind).state.lock().addresses.clone();
    let mut message = "it has no address".to_owned();
    let mut refused = Vec::new();
    for address in &addresses {
        let NetConfig { resolver, connect_timeout, clock, .. } = &shared.config;
        let candidates = match resolver.resolve(address, *connect_timeout, *clock) {
            Ok(candidates) => candidates,
            Err(problem) => {
                message = format!("{address}: {problem}");
                continue;
            }
        };
        for candidate in candidates {
            if shared.stop.is_set() {
                return Err("stopped".to_owned());
            }
            let is_refused = |error: &HandshakeError| error.refusal() == Some(Refusal::SecretDiffers);
            let dial =
                |secret: Option<&Secret>| dial_address(shared, peer, kind, (address, candidate), secret);
            match Secret::dial_with_each(shared.secret.as_ref(), is_refused, dial) {
                Ok(connected) => return Ok(connected),
                Err(failure) => {
                    if matches!(failure, HandshakeError::RefusedByPeer(Refusal::OldBoot)) {
                        shared.has_later_boot.store(true, Ordering::Relaxed);
                    }
                    message = format!("{address}: {failure}");
                    refused.extend(failure.refused());
                }
            }
        }
    }
    peer.note_refused(kind, refused);
    Err(message)
}

fn dial_address(
    shared: &EndpointState,
    peer: &Peer,
    kind: ConnectionKind,
    (address, candidate): (&str, SocketAddr),
    secret: Option<&Secret>,
) -> Result<(HandshakeResult, Arc<Connection>, RegisteredSocket), HandshakeError> {
    let config = &shared.config;
    let socket = TcpStream::connect_timeout(&candidate, config.connect_timeout)?;
    let connection = Arc::new(Connection::dialled(socket, address, config.tls.as_ref())?);
    let registered = shared.sockets.register(&connection).ok_or(HandshakeError::TimedOut)?;
    let mut stream = DeadlineStream::new(&connection, config.handshake_timeout, config.clock)?;
    let target = DialTarget::Member(shared.local(), peer.member, kind.purpose());
    let handshake = handshake_io::dial(&mut stream, secret, target, shared.next_number())?;
    shared.check_version(handshake.version).map_err(HandshakeError::RefusedLocally)?;
    Ok((handshake, connection, registered))
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "settings need a clock")]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_depend_on_the_seed() {
        let config = NetConfig::new(std::time::Instant::now);
        let delays = |seed: u64| {
            let mut backoff = Backoff::new(&NetConfig { seed, ..config.clone() }, 7);
            let mut delays = vec![backoff.delay(false)];
            for _ in 0..40 {
                backoff.fail();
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
