//! Opens a connection to a member, upgrades it from HTTP to the mirror protocol, and reads its frames.

use std::hash::{BuildHasher, RandomState};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
#[cfg(unix)]
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Address, Attempt, ConnectError, Greeting};
use crate::base::collections::sort;
use crate::base::model::ids::ClusterId;
use crate::base::model::redact::Redacted;
use crate::base::options::USER;
use crate::base::os::sockets::unless_reset;
use crate::engine::Clock;
use crate::engine::mirror::protocol::{
    self, HELLO_BYTES_MAX, PATH, PREVIOUS_UPGRADE, PROGRESS_TIMEOUT, ToMember, ToMirror, UPGRADE,
};
use crate::error::excerpt;
#[cfg(feature = "connect-tls")]
use crate::tls::mirror::{ClientTls, TlsStream};

/// Maximum size of the head of an HTTP response.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// Maximum number of bytes that one read from the socket returns.
const READ_BYTES: usize = 16 << 10;

/// A route that needs no user, and whose response has the header `X-Etcd-Cluster-Id`.
const PATH_WITH_CLUSTER_ID: &str = "/v2/members";

/// The credentials with which a mirror authenticates to members.
#[derive(Clone, Debug, Default)]
pub(crate) struct Credentials {
    /// Name and password.
    pub(crate) user: Option<(String, Redacted<String>)>,
    #[cfg(feature = "connect-tls")]
    pub(crate) tls: Option<ClientTls>,
}

impl Credentials {
    /// Returns a hint to append to a permission error. If no user is configured, the hint explains as which
    /// user the mirror acts. Otherwise it is empty.
    fn hint(&self) -> String {
        if self.user.is_some() {
            return String::new();
        }
        #[cfg(feature = "connect-tls")]
        if self.tls.as_ref().is_some_and(ClientTls::has_certificate) {
            return "; with `--client-cert-auth`, the user of this mirror is the common name of its certificate".to_owned();
        }
        format!("; this mirror is a guest: set a user with {USER}")
    }

    pub(crate) fn has_tls(&self) -> bool {
        #[cfg(feature = "connect-tls")]
        return self.tls.is_some();
        #[cfg(not(feature = "connect-tls"))]
        false
    }
}

/// A socket that is connected to a member. Clones share the connection, so that one thread can read while
/// another writes.
#[derive(Clone)]
pub(super) enum Socket {
    Tcp(Arc<TcpStream>),
    #[cfg(unix)]
    Unix(Arc<UnixStream>),
    #[cfg(feature = "connect-tls")]
    Tls(TlsStream),
}

/// Evaluates an expression on the operating system's socket inside any variant of [`Socket`]. The second form
/// takes a separate expression for TLS, which is evaluated on the encrypted stream instead.
macro_rules! with_raw {
    ($self:expr, $raw:ident => $call:expr) => {
        with_raw!($self, $raw => $call, tls => {
            let $raw = tls.socket();
            $call
        })
    };
    ($self:expr, $raw:ident => $call:expr, $tls:ident => $encrypted:expr) => {
        match $self {
            Socket::Tcp($raw) => $call,
            #[cfg(unix)]
            Socket::Unix($raw) => $call,
            #[cfg(feature = "connect-tls")]
            Socket::Tls($tls) => $encrypted,
        }
    };
}

/// Reading side of a connection.
pub(super) struct Connection {
    pub(super) socket: Socket,
    /// The received bytes. The first `decoded` of them have already been consumed.
    buffer: Vec<u8>,
    decoded: usize,
}

impl Connection {
    /// Connects to a member, upgrades from HTTP, sends `Hello`, and waits for `Welcome`.
    ///
    /// `on_socket` is called as soon as a socket is connected, so that another thread can cancel the
    /// attempt by shutting the socket down.
    pub(super) fn open(
        attempt: &Attempt,
        credentials: &Credentials,
        on_socket: impl Fn(&Socket),
    ) -> Result<(Self, Greeting), ConnectError> {
        let Attempt { timeout, hello, .. } = attempt;
        let mut headers = format!("Connection: Upgrade\r\nUpgrade: {UPGRADE}, {PREVIOUS_UPGRADE}\r\n");
        if let Some((user, password)) = &credentials.user {
            // An advertised address may belong to another server by now, which must not get the password.
            if let Some(cluster) = attempt.advertised_by {
                Self::check_cluster(attempt, credentials, cluster, &on_socket)?;
            }
            headers +=
                &format!("Authorization: Basic {}\r\n", base64(format!("{user}:{}", password.0).as_bytes()));
        }
        let (mut connection, status) = Self::get(attempt, credentials, PATH, &headers, on_socket)?;
        if status != 101 {
            return Err(refusal(status, attempt, credentials));
        }

        let mut bytes = Vec::new();
        protocol::encode(&ToMember::Hello(hello.clone()), &mut bytes)
            .map_err(|error| ConnectError::Permanent(error.to_string()))?;
        connection.socket.write_all(&bytes)?;

        // The member may spend `timeout_ms` waiting for its cluster before it responds.
        let deadline = Clock::deadline(*timeout + Duration::from_millis(hello.timeout_ms));
        let mut lineage = None;
        loop {
            match connection.next_frame(HELLO_BYTES_MAX)? {
                None => connection.receive_until(deadline)?,
                Some(ToMirror::Lineage(named)) => lineage = Some(named),
                Some(ToMirror::Welcome(welcome)) => {
                    with_raw!(&connection.socket, raw => raw.set_read_timeout(None))?;
                    with_raw!(&connection.socket, raw => raw.set_write_timeout(Some(PROGRESS_TIMEOUT)))?;
                    return Ok((connection, Greeting { welcome, lineage }));
                }
                Some(ToMirror::Goodbye(reason)) => {
                    return Err(match reason.into() {
                        ConnectError::Unauthorized(why) => {
                            ConnectError::Unauthorized(why + &credentials.hint())
                        }
                        error => error,
                    });
                }
                Some(_) => {
                    return Err(ConnectError::Permanent(
                        "it did not start the session with a welcome message".to_owned(),
                    ));
                }
            }
        }
    }

    /// Checks that the server belongs to `cluster`, in a request without the password.
    fn check_cluster(
        attempt: &Attempt,
        credentials: &Credentials,
        cluster: ClusterId,
        on_socket: impl FnOnce(&Socket),
    ) -> Result<(), ConnectError> {
        let (connection, status) = Self::get(attempt, credentials, PATH_WITH_CLUSTER_ID, "", on_socket)?;
        let head = String::from_utf8_lossy(&connection.buffer[..connection.decoded]).to_ascii_lowercase();
        match head.lines().find_map(|line| line.strip_prefix("x-etcd-cluster-id:")) {
            Some(id) if id.trim() == format!("{:x}", cluster.short()) => Ok(()),
            Some(_) => Err(ConnectError::other_cluster()),
            None if matches!(status, 200..300 | 401 | 403 | 404) => Err(ConnectError::Permanent(
                "it shows no cluster id, and so gets no password: if it is a member, add it to the mirror's URLs".to_owned(),
            )),
            // A member that is starting or overloaded sends no id either.
            None => Err(refusal(status, attempt, credentials)),
        }
    }

    /// Sends an HTTP GET request on a new connection, and reads the response headers. Returns the connection
    /// and the status code.
    fn get(
        attempt: &Attempt,
        credentials: &Credentials,
        path: &str,
        headers: &str,
        on_socket: impl FnOnce(&Socket),
    ) -> Result<(Self, u16), ConnectError> {
        let mut socket = Socket::connect(&attempt.address, credentials, attempt.timeout)?;
        on_socket(&socket);
        let host = attempt.address.authority();
        socket.write_all(format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n").as_bytes())?;

        let mut connection = Self { socket, buffer: Vec::new(), decoded: 0 };
        let deadline = Clock::deadline(attempt.timeout);
        loop {
            connection.receive_until(deadline).map_err(|error| match error {
                // A member's peer port closes the connection without a response, but so does a member that is
                // shutting down. Mention both causes.
                ConnectError::Transient(why) => ConnectError::Transient(format!(
                    "{why}, without a response: is it running, and is this the port for clients?"
                )),
                error => error,
            })?;

            // Keep reading until the headers are complete, as long as the bytes look like HTTP.
            let received = &connection.buffer;
            let is_http = received.iter().zip(b"HTTP/1.").all(|(one, other)| one == other);
            let end = received.windows(4).position(|window| window == b"\r\n\r\n");
            if is_http && end.is_none() && received.len() < HEAD_BYTES_MAX {
                continue;
            }

            // The status code follows "HTTP/1.1 ".
            let status = received.get(9..12).and_then(|digits| str::from_utf8(digits).ok()?.parse().ok());
            let (true, Some(end), Some(status)) = (is_http, end, status) else {
                let why = "it does not answer in HTTP: check the scheme, and use the port for clients, not for peers";
                return Err(ConnectError::Permanent(why.to_owned()));
            };
            connection.decoded = end + 4;
            return Ok((connection, status));
        }
    }

    /// Decodes the next frame from the bytes received so far. Returns `None` if no complete frame is
    /// buffered.
    pub(super) fn next_frame(&mut self, limit: usize) -> Result<Option<ToMirror>, ConnectError> {
        let decoded = protocol::decode(&self.buffer[self.decoded..], limit);
        let decoded = decoded.map_err(|error| ConnectError::Invalid(error.to_string()))?;
        let Some((frame, length)) = decoded else { return Ok(None) };
        self.decoded += length;
        Ok(Some(frame))
    }

    /// Returns true if the start of an incomplete frame is buffered. Call this after
    /// [`Connection::next_frame`] has returned all complete frames.
    pub(super) fn has_partial_frame(&self) -> bool {
        self.buffer.len() > self.decoded
    }

    /// Waits for more bytes.
    pub(super) fn receive(&mut self) -> Result<(), ConnectError> {
        if self.decoded > 0 {
            self.buffer.drain(..std::mem::take(&mut self.decoded));
            self.buffer.shrink_to(8 * READ_BYTES);
        }

        let mut bytes = [0; READ_BYTES];
        loop {
            match self.socket.read(&mut bytes) {
                Ok(0) => return Err(ConnectError::Transient("it has closed the connection".to_owned())),
                Ok(count) => {
                    self.buffer.extend_from_slice(&bytes[..count]);
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn receive_until(&mut self, deadline: Instant) -> Result<(), ConnectError> {
        let left = Clock::until(deadline);
        if left.is_zero() {
            return Err(io::Error::from(ErrorKind::TimedOut).into());
        }
        with_raw!(&self.socket, raw => unless_reset(raw.set_read_timeout(Some(left))))?;
        self.receive()
    }
}

/// Builds the error for a server that has responded to the upgrade request with another HTTP status than 101.
fn refusal(status: u16, attempt: &Attempt, credentials: &Credentials) -> ConnectError {
    let address = &attempt.address;
    let permanent = |why: &str| ConnectError::Permanent(why.to_owned());
    match (status, &credentials.user) {
        (401, Some((user, _))) => ConnectError::Unauthorized(format!(
            "{address} does not accept user {:?} with this password: check {USER}",
            excerpt(user)
        )),
        (401, None) => ConnectError::Unauthorized(format!("{address} needs a user: set one with {USER}")),
        (404, _) => permanent(
            "it serves no mirrors: it is etcd, another server, or an outdated Spinney; use `spinney serve` of this version",
        ),
        (426, _) => permanent(
            "it does not know this mirror's version of the protocol: upgrade the older of the two, and servers before mirrors",
        ),
        (400, _) if !address.has_tls() => {
            permanent("it answers with status 400: if it expects TLS, use `https://`")
        }
        (501, _) => permanent(
            "it cannot upgrade the connection: connect to a member, or to a proxy that passes upgrades and has no `--readonly`",
        ),
        (502 | 503, _) => ConnectError::Transient(format!(
            "it answers with status {status}: it is overloaded, or a proxy that reaches no member, or its disk is failing"
        )),
        (408 | 429 | 500.., _) => ConnectError::Transient(format!("it answers with status {status}")),
        _ => ConnectError::Permanent(format!(
            "it answers with status {status}: check that the URL is a member's"
        )),
    }
}

impl Socket {
    /// Connects to `address` within `timeout`. The same timeout then applies to each write on the socket.
    #[cfg_attr(
        not(feature = "connect-tls"),
        allow(unused_variables, reason = "only TLS needs credentials here")
    )]
    fn connect(address: &Address, credentials: &Credentials, timeout: Duration) -> io::Result<Self> {
        let (host, port) = match address {
            Address::Tcp { host, port, .. } => (host, *port),
            #[cfg(not(unix))]
            Address::Unix(_) => return Err(ErrorKind::Unsupported.into()),
            #[cfg(unix)]
            Address::Unix(path) => {
                let stream = crate::base::os::calls::connect_unix(path, timeout)?;
                return Ok(Self::Unix(Arc::new(stream)));
            }
        };

        let stream = connect_tcp(host, port, timeout)?;
        #[cfg(feature = "connect-tls")]
        if address.has_tls()
            && let Some(tls) = &credentials.tls
        {
            return tls.connect(host, stream).map(Self::Tls);
        }
        Ok(Self::Tcp(Arc::new(stream)))
    }

    /// Shuts down the connection for all clones of the socket. This unblocks a thread that is reading or
    /// writing.
    pub(super) fn shut_down(&self, how: Shutdown) {
        let _ = with_raw!(self, raw => raw.shutdown(how));
    }
}

/// Resolves `host`, and tries its IP addresses in random order until one accepts the connection.
fn connect_tcp(host: &str, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let mut addresses: Vec<_> = (host, port).to_socket_addrs()?.collect();
    // One name can resolve to all members. Shuffle the addresses, so that the mirrors spread across them.
    let random = RandomState::new();
    sort::by_key(&mut addresses, |address| random.hash_one(address));
    let mut result = Err(io::Error::other("the name has no address"));
    for address in addresses {
        result = TcpStream::connect_timeout(&address, timeout);
        if result.is_ok() {
            break;
        }
    }

    let stream = result?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(stream)
}

impl Read for Socket {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        with_raw!(self, raw => (&**raw).read(bytes), tls => tls.read(bytes))
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        with_raw!(self, raw => (&**raw).write(bytes), tls => tls.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl From<io::Error> for ConnectError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => {
                Self::Transient("it does not answer in time".to_owned())
            }
            // TLS reports a rejected certificate as invalid data.
            ErrorKind::InvalidData => Self::Permanent(error.to_string()),
            _ => Self::Transient(error.to_string()),
        }
    }
}

/// Encodes `bytes` as in RFC 4648, with padding.
fn base64(bytes: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for group in bytes.chunks(3) {
        // Pack up to three bytes into 24 bits, and write those as four digits of six bits each.
        let mut bits = 0;
        for (&byte, shift) in group.iter().zip([16, 8, 0]) {
            bits |= usize::from(byte) << shift;
        }
        for digit in 0..4 {
            if digit <= group.len() {
                text.push(char::from(DIGITS[(bits >> (18 - 6 * digit)) & 63]));
            } else {
                text.push('=');
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn base64_is_that_of_the_standard() {
        let encoded = [&b""[..], b"f", b"fo", b"foo", b"foob", b"\xfb\xff\xfe"].map(super::base64);
        assert_eq!(encoded, ["", "Zg==", "Zm8=", "Zm9v", "Zm9vYg==", "+//+"]);
    }
}
