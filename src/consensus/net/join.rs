//! Join requests: one request and one response, between a member and a server that is not a member yet.
//!
//! Both are opaque bytes here. The endpoint delivers a request as an [`Event::Join`], and whoever receives
//! that event chooses the response.

use std::cell::Cell;
use std::io;
use std::net::{SocketAddr, TcpStream};

use crossbeam_channel::select;

use super::config::NetConfig;
use super::connection::Connection;
use super::credential::Credential;
use super::endpoint_state::EndpointState;
use super::error::{NetError, Refusal};
use super::event::{Event, JoinRequest};
use super::frame::{Decoder, Encoder, Kind};
use super::handshake_io::{self, DeadlineStream, DialTarget, HandshakeError, HandshakeResult};
use super::secret::Secret;
use crate::base::model::ids::{ClusterId, MemberId};

/// Maximum size of a request and of a response: 1 MiB.
pub const JOIN_BYTES_MAX: usize = 1 << 20;

/// Size of the read buffer.
const READ_BYTES: usize = 4 << 10;

/// The member that responds to a join request, as it identified itself in the handshake.
#[derive(Clone, Copy, Debug)]
pub struct RemoteIdentity {
    /// The cluster that the responding member belongs to.
    pub cluster: ClusterId,
    /// The id of the responding member.
    pub member: MemberId,
}

/// Sends a request to the member at `address` (`127.0.0.1:7001`, `host:7001`), whichever member that is, and
/// returns its response.
///
/// If a host name resolves to several addresses, they are tried in order. As soon as a member may have
/// received the request, no further address is tried.
///
/// This blocks for the connect and handshake timeouts of each address, and once for
/// [`NetConfig::join_timeout`]. Resolving a host name may take longer than the connect timeout. Then this
/// call fails, and a later call with the same [`Resolver`](super::Resolver) gets the result.
///
/// Returns [`NetError::Refused`] when the member has another secret or version, or too many connections;
/// [`NetError::TooLarge`] when the request exceeds [`JOIN_BYTES_MAX`]; [`NetError::Io`] and
/// [`NetError::Broken`] when no member could be reached; [`NetError::TimedOut`] and [`NetError::Unanswered`]
/// when a member did not respond, but may have received the request.
pub fn join(
    address: &str,
    request: &[u8],
    secret: Option<&Secret>,
    config: &NetConfig,
) -> Result<Vec<u8>, NetError> {
    if request.len() > JOIN_BYTES_MAX {
        return Err(NetError::TooLarge { bytes: request.len(), limit: JOIN_BYTES_MAX });
    }
    send_request(address, request, secret, config).map(|(_, response)| response)
}

/// Like [`join`], but also returns the member that has responded.
pub fn send_request(
    address: &str,
    request: &[u8],
    secret: Option<&Secret>,
    config: &NetConfig,
) -> Result<(RemoteIdentity, Vec<u8>), NetError> {
    config.check()?;

    // A server that falls silent during the handshake has not received the request.
    let may_be_sent = Cell::new(false);

    let mut failed = None;
    for candidate in config.resolver.resolve(address, config.connect_timeout, config.clock)? {
        let error = match dial_and_send(address, candidate, request, secret, config, &may_be_sent) {
            // The member may have received the request, so do not send it to another address.
            Err(error) if may_be_sent.get() => return Err(error),
            Err(error) => error,
            response => return response,
        };
        if failed.as_ref().is_none_or(|before| error_rank(&error) > error_rank(before)) {
            failed = Some(error);
        }
    }
    Err(failed.unwrap_or(NetError::Broken { problem: "the host name has no address" }))
}

/// Like [`send_request`], but only tries `candidate`, which is one of the IP addresses that `address` resolves to.
pub(crate) fn send_request_at(
    address: &str,
    candidate: SocketAddr,
    request: &[u8],
    secret: Option<&Secret>,
    config: &NetConfig,
) -> Result<(RemoteIdentity, Vec<u8>), NetError> {
    dial_and_send(address, candidate, request, secret, config, &Cell::new(false))
}

/// Implements [`send_request_at`], and sets `may_be_sent` when a handshake has succeeded.
fn dial_and_send(
    address: &str,
    candidate: SocketAddr,
    request: &[u8],
    secret: Option<&Secret>,
    config: &NetConfig,
    may_be_sent: &Cell<bool>,
) -> Result<(RemoteIdentity, Vec<u8>), NetError> {
    let is_refused = |error: &NetError| matches!(error, NetError::Refused(Refusal::SecretDiffers));
    Secret::dial_with_each(secret, is_refused, |secret| {
        let socket = TcpStream::connect_timeout(&candidate, config.connect_timeout)
            .and_then(|socket| Connection::dialled(socket, address, config.tls.as_ref()))
            .map_err(|source| NetError::Io { action: "connect to the member", source })?;
        let mut stream = DeadlineStream::new(&socket, config.handshake_timeout, config.clock)?;
        let handshake = handshake_io::dial(&mut stream, secret, DialTarget::Any, 0)?;
        let responder = RemoteIdentity { cluster: handshake.cluster, member: handshake.member };

        may_be_sent.set(true);
        match exchange(&mut stream, handshake, request, config) {
            Ok(response) => Ok((responder, response)),
            Err(HandshakeError::Io(_) | HandshakeError::Invalid(_)) => Err(NetError::Unanswered),
            Err(other) => Err(other.into()),
        }
    })
}

/// Ranks an error by how informative it is. If all addresses of a host name fail, the error with the highest
/// rank is reported.
///
/// The ranks are:
/// - 3: A member is running, and refused the connection.
/// - 2: It is unknown whether a member is running.
/// - 1: No member is running at the address.
/// - 0: This machine has no route to the address.
fn error_rank(error: &NetError) -> u8 {
    use std::io::ErrorKind::{
        AddrNotAvailable, ConnectionAborted, ConnectionRefused, ConnectionReset, NetworkUnreachable,
    };
    match error {
        NetError::Refused(_) | NetError::Tls { .. } => 3,
        NetError::TimedOut => 2,
        NetError::Io { source, .. } => match source.kind() {
            AddrNotAvailable | NetworkUnreachable => 0,
            _ if is_family_unsupported(source) => 0,
            ConnectionRefused | ConnectionReset | ConnectionAborted => 1,
            _ => 2,
        },
        _ => 1,
    }
}

/// Returns whether `error` says that this machine does not support the address family, usually because IPv6
/// is disabled.
pub fn is_family_unsupported(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EAFNOSUPPORT)
}

/// Sends the request as one frame, and reads the response.
fn exchange(
    stream: &mut DeadlineStream<'_>,
    handshake: HandshakeResult,
    request: &[u8],
    config: &NetConfig,
) -> Result<Vec<u8>, HandshakeError> {
    let mut bytes = Vec::new();
    Encoder::new(handshake.outgoing).encode(Kind::JoinRequest, request, &mut bytes);
    stream.write(&bytes)?;
    stream.extend(config.join_timeout)?;
    read_one(stream, Decoder::new(handshake.incoming, &[Kind::JoinResponse], JOIN_BYTES_MAX))
}

/// Serves an incoming join connection after its handshake. Reads the request, delivers it as an
/// [`Event::Join`], waits for the event's receiver to respond, and writes that response.
pub(super) fn serve(
    shared: &EndpointState,
    connection: &Connection,
    handshake: HandshakeResult,
) -> Result<(), HandshakeError> {
    let config = &shared.config;
    let mut stream = DeadlineStream::new(connection, config.handshake_timeout, config.clock)?;
    let credential = Credential::of(connection, &handshake);
    let decoder = Decoder::new(handshake.incoming, &[Kind::JoinRequest], JOIN_BYTES_MAX);
    let bytes = read_one(&mut stream, decoder)?;

    let (response, responses) = crossbeam_channel::bounded(1);
    let socket = connection.socket().try_clone()?;
    let is_abandoned = Box::new(move || has_hung_up(&socket));

    let version = handshake.version;
    if !shared.emit(Event::Join(JoinRequest { bytes, version, credential, response, is_abandoned })) {
        return Ok(());
    }
    shared.notify_owner();

    let response: Vec<u8> = select! {
        recv(responses) -> response => match response {
            Ok(response) => response,
            Err(_) => return Ok(()), // The owner has dropped the request.
        },
        recv(shared.stop.closed()) -> _ => return Ok(()),
        default(config.join_timeout) => return Err(HandshakeError::TimedOut),
    };

    let mut bytes = Vec::new();
    Encoder::new(handshake.outgoing).encode(Kind::JoinResponse, &response, &mut bytes);
    stream.write(&bytes)
}

/// Whether the requester has stopped waiting for the response. `socket` is a second handle to the connection, whose own
/// thread does not touch it until there is a response.
fn has_hung_up(socket: &TcpStream) -> bool {
    // A waiting requester sends nothing after its request. So any result other than `WouldBlock` means that it has
    // given up.
    let peeked = socket.set_nonblocking(true).and_then(|()| socket.peek(&mut [0]));
    let is_silent = peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
    socket.set_nonblocking(false).is_err() || !is_silent
}

/// Reads exactly one frame, and returns its payload.
fn read_one(socket: &mut DeadlineStream<'_>, mut decoder: Decoder) -> Result<Vec<u8>, HandshakeError> {
    let mut bytes = Vec::new();
    let mut spans = Vec::new();
    let mut buffer = [0; READ_BYTES];
    loop {
        let count = socket.read_some(&mut buffer)?;
        bytes.extend_from_slice(&buffer[..count]);
        let decoded = decoder
            .decode(&bytes, &mut spans)
            .map_err(|_| HandshakeError::Invalid("an invalid or unexpected frame"))?;
        match spans.as_slice() {
            [] => {}
            [span] if decoded.taken == bytes.len() => return Ok(bytes[span.start..span.end].to_vec()),
            _ => return Err(HandshakeError::Invalid("more than one frame")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(feature = "testing")]
    #[allow(clippy::disallowed_methods, reason = "the config needs a clock")]
    fn the_next_address_is_tried_after_a_handshake_has_timed_out() {
        use std::net::TcpListener;
        use std::time::{Duration, Instant};

        let silent = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses: Vec<_> = silent.iter().map(|listener| listener.local_addr().unwrap()).collect();
        let resolver = crate::consensus::net::Resolver::fixed(move |_| addresses.clone());
        let config = NetConfig {
            resolver,
            connect_timeout: Duration::from_secs(30),
            handshake_timeout: Duration::from_millis(50),
            ..NetConfig::new(Instant::now)
        };

        let result = join("both:1", b"request", None, &config);
        assert!(matches!(result, Err(NetError::TimedOut)), "{result:?}");
        for listener in silent {
            listener.set_nonblocking(true).unwrap();
            listener.accept().expect("each address was dialled");
        }
    }

    #[test]
    fn the_most_important_error_of_several_addresses_is_returned() {
        let io = |kind: io::ErrorKind| NetError::Io { action: "test", source: kind.into() };
        let unsupported_family =
            NetError::Io { action: "test", source: io::Error::from_raw_os_error(libc::EAFNOSUPPORT) };
        let no_route =
            [io(io::ErrorKind::AddrNotAvailable), io(io::ErrorKind::NetworkUnreachable), unsupported_family];
        let not_running = [io(io::ErrorKind::ConnectionRefused), NetError::Broken { problem: "test" }];
        let unknown = [NetError::TimedOut, io(io::ErrorKind::TimedOut), io(io::ErrorKind::Other)];
        let ordered = [&no_route[..], &not_running, &unknown, &[NetError::Refused(Refusal::Busy)]];
        for (expected, errors) in ordered.iter().enumerate() {
            for error in *errors {
                assert_eq!(usize::from(error_rank(error)), expected, "{error:?}");
            }
        }
    }
}
