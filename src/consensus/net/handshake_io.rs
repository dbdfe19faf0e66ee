//! Runs the handshake on a socket, with a deadline.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use super::config::LocalIdentity;
use super::connection::{Connection, TLS_HANDSHAKE, tls_failure};
use super::error::{NetError, Refusal, RefusedConnection};
use super::handshake::{
    CLOSING_BYTES, Challenge, Conclusion, GREETING_BYTES, Hello, InvalidHandshake, NONCE_BYTES, Proof,
    Purpose, VERSION_MAX, VERSION_MIN,
};
use super::peer::SessionOrder;
use super::secret::{FrameMac, HandshakeSide, Secret, Transcript};
use crate::base::model::ids::{BootId, ClusterId, MemberId};
use crate::base::os::sockets::unless_reset;

/// How many received bytes are read and discarded before a refused connection is closed. This is enough for
/// the first message of a TLS handshake.
const UNREAD_BYTES: usize = 4 << 10;

/// Reason why a handshake failed.
#[derive(Debug)]
pub(super) enum HandshakeError {
    /// The connection broke, or the peer closed it.
    Io(io::Error),
    /// The deadline has passed.
    TimedOut,
    /// The peer speaks another protocol.
    Invalid(&'static str),
    /// The TLS handshake has failed, for this reason.
    Tls(String),
    /// The peer refused the connection.
    RefusedByPeer(Refusal),
    /// This member refused the connection.
    RefusedLocally(Refusal),
}

impl From<io::Error> for HandshakeError {
    fn from(error: io::Error) -> Self {
        if let Some(why) = tls_failure(&error) {
            return Self::Tls(why);
        }
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => Self::TimedOut,
            _ => Self::Io(error),
        }
    }
}

impl From<InvalidHandshake> for HandshakeError {
    fn from(error: InvalidHandshake) -> Self {
        Self::Invalid(error.0)
    }
}

impl HandshakeError {
    /// Reason of the refusal, if one of the two members refused the connection.
    pub(super) fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::RefusedByPeer(refusal) | Self::RefusedLocally(refusal) => Some(*refusal),
            Self::Tls(_) => Some(Refusal::Tls),
            Self::Io(_) | Self::TimedOut | Self::Invalid(_) => None,
        }
    }

    /// If either side refused the connection, returns the reason together with this error's message.
    pub(super) fn refused(&self) -> Option<RefusedConnection> {
        self.refusal().map(|refusal| RefusedConnection { refusal, message: self.to_string() })
    }
}

impl From<HandshakeError> for NetError {
    fn from(failure: HandshakeError) -> Self {
        match failure {
            HandshakeError::Io(source) => Self::Io { action: "talk to the member", source },
            HandshakeError::TimedOut => Self::TimedOut,
            HandshakeError::Invalid(problem) => Self::Broken { problem },
            HandshakeError::Tls(why) => Self::Tls { why },
            HandshakeError::RefusedByPeer(refusal) | HandshakeError::RefusedLocally(refusal) => {
                Self::Refused(refusal)
            }
        }
    }
}

impl std::fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Io(error) => write!(f, "the connection broke: {error}"),
            Self::TimedOut => f.write_str("the handshake timed out"),
            Self::Invalid(problem) => f.write_str(problem),
            Self::Tls(why) => f.write_str(why),
            Self::RefusedByPeer(refusal) => write!(f, "refused by the peer: {refusal}"),
            Self::RefusedLocally(refusal) => write!(f, "refused: {refusal}"),
        }
    }
}

/// A connection whose reads share one deadline, so that a peer cannot prolong a handshake by sending its
/// bytes slowly.
pub(super) struct DeadlineStream<'a> {
    connection: &'a Connection,
    deadline: Instant,
    clock: fn() -> Instant,
}

impl<'a> DeadlineStream<'a> {
    /// Wraps `connection`, with a deadline that is `timeout` from now.
    pub(super) fn new(
        connection: &'a Connection,
        timeout: Duration,
        clock: fn() -> Instant,
    ) -> Result<Self, HandshakeError> {
        unless_reset(connection.socket().set_nodelay(true))?;
        unless_reset(connection.socket().set_write_timeout(Some(timeout)))?;
        Ok(Self { connection, deadline: clock() + timeout, clock })
    }

    /// Sets a new deadline, `timeout` from now.
    pub(super) fn extend(&mut self, timeout: Duration) -> Result<(), HandshakeError> {
        unless_reset(self.connection.socket().set_write_timeout(Some(timeout)))?;
        self.deadline = (self.clock)() + timeout;
        Ok(())
    }

    /// Reads at least one byte, and returns the number of bytes read. The end of the stream is an error.
    pub(super) fn read_some(&mut self, bytes: &mut [u8]) -> Result<usize, HandshakeError> {
        match self.until_deadline(|connection| connection.read(bytes))? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            count => Ok(count),
        }
    }

    /// Calls `read` with the socket's timeout set to the time that remains until the deadline. Retries if a
    /// signal interrupts the call.
    fn until_deadline<T>(
        &self,
        mut read: impl FnMut(&Connection) -> io::Result<T>,
    ) -> Result<T, HandshakeError> {
        loop {
            let left = self.deadline.saturating_duration_since((self.clock)());
            if left.is_zero() {
                return Err(HandshakeError::TimedOut);
            }
            unless_reset(self.connection.socket().set_read_timeout(Some(left)))?;
            match read(self.connection) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                result => return Ok(result?),
            }
        }
    }

    /// Runs the TLS handshake if this member uses TLS. If the other side does not use TLS, both sides fail
    /// with [`Refusal::TlsMissing`], which is sent unencrypted.
    fn start_tls(&mut self, side: HandshakeSide) -> Result<(), HandshakeError> {
        if !self.connection.is_handshaking() {
            return Ok(());
        }

        if side == HandshakeSide::Dialler {
            // An empty write flushes the pending TLS messages, in this case the client's first one.
            self.write(&[])?;
        }
        if !self.until_deadline(Connection::receives_tls)? {
            return Err(self.refuse_without_tls(side)?);
        }

        while self.connection.is_handshaking() {
            let received = self.until_deadline(Connection::continue_handshake);
            // Sends the next messages of the handshake, or the reason why it has failed.
            let sent = self.write(&[]);
            received.and(sent)?;
        }
        Ok(())
    }

    /// Ends the handshake when this member uses TLS but the other side does not. Returns `Ok` with the
    /// refusal to report, or `Err` if the other side's unencrypted message cannot be read or decoded.
    fn refuse_without_tls(&self, side: HandshakeSide) -> Result<HandshakeError, HandshakeError> {
        let mut bytes = [0; GREETING_BYTES];
        let mut filled = 0;
        while filled < bytes.len() {
            filled +=
                match self.until_deadline(|connection| connection.socket().read(&mut bytes[filled..]))? {
                    0 => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                    count => count,
                };
        }

        if side == HandshakeSide::Acceptor {
            Hello::decode(&bytes)?;
            refuse_now(self.connection.socket(), Refusal::TlsMissing);
            return Ok(HandshakeError::RefusedLocally(Refusal::TlsMissing));
        }
        let refusal = Challenge::decode(&bytes)?.refusal;
        Ok(refusal.map_or(HandshakeError::RefusedLocally(Refusal::TlsMissing), HandshakeError::RefusedByPeer))
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), HandshakeError> {
        Ok(self.connection.write_all(bytes)?)
    }

    fn read<const N: usize>(&mut self) -> Result<[u8; N], HandshakeError> {
        let mut bytes = [0; N];
        let mut filled = 0;
        while filled < N {
            filled += self.read_some(&mut bytes[filled..])?;
        }
        Ok(bytes)
    }
}

/// The result of a successful handshake: who the peer is, and how the following frames are authenticated.
#[derive(Debug)]
pub(super) struct HandshakeResult {
    pub(super) cluster: ClusterId,
    pub(super) member: MemberId,
    pub(super) boot: BootId,
    pub(super) purpose: Purpose,
    /// Version of the protocol on this connection.
    pub(super) version: u16,
    pub(super) order: SessionOrder,
    /// MAC of the frames that this member sends.
    pub(super) outgoing: FrameMac,
    /// MAC of the frames that this member receives.
    pub(super) incoming: FrameMac,
}

/// Whom an outgoing connection is meant to reach.
#[derive(Clone, Copy, Debug)]
pub(super) enum DialTarget {
    /// The member `to`, which must belong to the same cluster as `local`.
    Member { local: LocalIdentity, to: MemberId, purpose: Purpose },
    /// Any member of any cluster, for a join request.
    Any,
}

/// Runs the handshake on a connection that this side has opened. `number` is the sequence number that it
/// proposes for the connection.
///
/// Only `secret` itself is tried. To fall back to a previous secret, the caller must open a new connection.
pub(super) fn dial(
    socket: &mut DeadlineStream<'_>,
    secret: Option<&Secret>,
    target: DialTarget,
    number: u64,
) -> Result<HandshakeResult, HandshakeError> {
    let no_member =
        LocalIdentity { cluster: ClusterId::new(0), member: MemberId::new(0), boot: BootId::new(0) };
    let (local, to, purpose) = match target {
        DialTarget::Member { local, to, purpose } => (local, to, purpose),
        DialTarget::Any => (no_member, MemberId::new(0), Purpose::Join),
    };
    let hello = Hello {
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        purpose,
        has_secret: secret.is_some(),
        cluster: local.cluster,
        from: local.member,
        to,
        boot: local.boot,
        session: number,
        nonce: nonce()?,
    };
    let hello_bytes = hello.encode();
    socket.start_tls(HandshakeSide::Dialler)?;
    socket.write(&hello_bytes)?;

    let challenge_bytes = socket.read::<GREETING_BYTES>()?;
    let challenge = Challenge::decode(&challenge_bytes)?;
    if let Some(refusal) = challenge.refusal {
        return Err(HandshakeError::RefusedByPeer(refusal));
    }
    check_challenge(&hello, &challenge)?;

    // Prove that we know the secret, and then check the acceptor's proof.
    let binding = socket.connection.binding()?;
    let transcript =
        Transcript { secret, hello: &hello_bytes, challenge: &challenge_bytes, binding: &binding };
    socket.write(&Proof { proof: transcript.proof(HandshakeSide::Dialler) }.encode())?;
    let conclusion = Conclusion::decode(&socket.read::<CLOSING_BYTES>()?)?;
    if let Some(refusal) = conclusion.refusal {
        return Err(HandshakeError::RefusedByPeer(refusal));
    }
    if !transcript.is_proof(HandshakeSide::Acceptor, conclusion.proof) {
        return Err(HandshakeError::RefusedLocally(Refusal::SecretDiffers));
    }
    Ok(result_of(&transcript, HandshakeSide::Dialler, &hello, &challenge))
}

/// Checks that the challenge comes from the member that was dialled, and that both sides agree on the
/// protocol version and on whether a secret is used.
fn check_challenge(hello: &Hello, challenge: &Challenge) -> Result<(), HandshakeError> {
    if !(hello.version_min..=hello.version_max).contains(&challenge.version) {
        return Err(HandshakeError::RefusedLocally(Refusal::Version));
    }
    if challenge.has_secret != hello.has_secret {
        return Err(HandshakeError::RefusedLocally(Refusal::SecretMissing));
    }
    if hello.purpose == Purpose::Join {
        return Ok(());
    }
    if challenge.cluster != hello.cluster {
        return Err(HandshakeError::RefusedLocally(Refusal::Cluster));
    }
    if challenge.from != hello.to || challenge.to != hello.from {
        return Err(HandshakeError::RefusedLocally(Refusal::Member));
    }
    if !numbered_by_acceptor(hello, challenge.from) && challenge.session != hello.session {
        return Err(HandshakeError::Invalid("a challenge for another session"));
    }
    Ok(())
}

/// Runs the handshake on an incoming connection. Once the other side has proved its identity, `admit` is
/// called, and may still refuse the connection. `number` becomes the connection's sequence number if it is
/// this side's job to assign one.
pub(super) fn accept(
    socket: &mut DeadlineStream<'_>,
    secret: Option<&Secret>,
    local: LocalIdentity,
    number: u64,
    admit: impl FnOnce(&HandshakeResult) -> Result<(), Refusal>,
) -> Result<HandshakeResult, HandshakeError> {
    socket.start_tls(HandshakeSide::Acceptor)?;
    let hello_bytes = socket.read::<GREETING_BYTES>()?;
    if hello_bytes[0] == TLS_HANDSHAKE {
        // The dialler uses TLS, but this member does not.
        refuse_now(socket.connection.socket(), Refusal::TlsMissing);
        return Err(HandshakeError::RefusedLocally(Refusal::TlsMissing));
    }
    let hello = Hello::decode(&hello_bytes)?;
    let version = match check_hello(&hello, secret, local) {
        Ok(version) => version,
        Err(refusal) => {
            socket.write(&Challenge::refusing(refusal).encode())?;
            return Err(HandshakeError::RefusedLocally(refusal));
        }
    };

    let challenge = Challenge {
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        version,
        refusal: None,
        has_secret: secret.is_some(),
        cluster: local.cluster,
        from: local.member,
        to: hello.from,
        boot: local.boot,
        session: if numbered_by_acceptor(&hello, local.member) { number } else { hello.session },
        nonce: nonce()?,
    };
    let challenge_bytes = challenge.encode();
    socket.write(&challenge_bytes)?;

    // Check the dialler's proof before sending ours, so that an unauthenticated dialler receives nothing
    // derived from the secret.
    let proof = Proof::decode(&socket.read::<CLOSING_BYTES>()?)?;
    let binding = socket.connection.binding()?;
    let transcript =
        Transcript { secret, hello: &hello_bytes, challenge: &challenge_bytes, binding: &binding };
    let proved = transcript.with_proved_secret(proof.proof).ok_or(Refusal::SecretDiffers);
    let conclusion = proved.and_then(|transcript| {
        let handshake = result_of(&transcript, HandshakeSide::Acceptor, &hello, &challenge);
        admit(&handshake).map(|()| (handshake, transcript))
    });
    match conclusion {
        Ok((handshake, transcript)) => {
            socket.write(
                &Conclusion { proof: transcript.proof(HandshakeSide::Acceptor), refusal: None }.encode(),
            )?;
            Ok(handshake)
        }
        Err(refusal) => {
            socket.write(&Conclusion { proof: [0; 32], refusal: Some(refusal) }.encode())?;
            Err(HandshakeError::RefusedLocally(refusal))
        }
    }
}

/// Sends an unencrypted refusal without running the handshake, if that is possible without blocking. Unlike
/// just closing the socket, this tells the other side that a member is running at this address.
pub(super) fn refuse_now(mut socket: &TcpStream, refusal: Refusal) {
    if socket.set_nonblocking(true).is_ok()
        && socket.write_all(&Challenge::refusing(refusal).encode()).is_ok()
    {
        // Closing a socket with unread bytes resets the connection, and the refusal could be lost.
        let _ = socket.shutdown(Shutdown::Write).and_then(|()| socket.read(&mut [0; UNREAD_BYTES]).map(drop));
    }
}

/// Checks that a hello is addressed to this member and is compatible with it. Returns the protocol version to
/// use.
fn check_hello(hello: &Hello, secret: Option<&Secret>, local: LocalIdentity) -> Result<u16, Refusal> {
    let version = hello.version().ok_or(Refusal::Version)?;
    if hello.purpose != Purpose::Join {
        if hello.cluster != local.cluster {
            return Err(Refusal::Cluster);
        }
        let no_member = MemberId::new(0);
        if hello.to != local.member || hello.from == local.member || hello.from == no_member {
            return Err(Refusal::Member);
        }
    }
    if hello.has_secret != secret.is_some() {
        return Err(Refusal::SecretMissing);
    }
    Ok(version)
}

/// Returns whether the accepting side assigns the connection's sequence number. For ordinary messages, the
/// member with the smaller id assigns it, no matter who dialled, so that the numbers of two competing
/// connections are comparable. Otherwise the dialling side assigns it.
fn numbered_by_acceptor(hello: &Hello, acceptor: MemberId) -> bool {
    hello.purpose == Purpose::Messages && acceptor < hello.from
}

/// Builds the result of a successful handshake from the point of view of `side`.
fn result_of(
    transcript: &Transcript<'_>,
    side: HandshakeSide,
    hello: &Hello,
    challenge: &Challenge,
) -> HandshakeResult {
    let by_acceptor = numbered_by_acceptor(hello, challenge.from);
    let (cluster, member, boot) = match side {
        HandshakeSide::Dialler => (challenge.cluster, challenge.from, challenge.boot),
        HandshakeSide::Acceptor => (hello.cluster, hello.from, hello.boot),
    };
    HandshakeResult {
        cluster,
        member,
        boot,
        purpose: hello.purpose,
        version: challenge.version,
        order: SessionOrder {
            boot: if by_acceptor { challenge.boot } else { hello.boot },
            number: challenge.session,
        },
        outgoing: transcript.frame_mac(side),
        incoming: transcript.frame_mac(side.other()),
    }
}

/// Random number that is used for one handshake only.
fn nonce() -> Result<[u8; NONCE_BYTES], HandshakeError> {
    let mut nonce = [0; NONCE_BYTES];
    getrandom::fill(&mut nonce).map_err(|error| HandshakeError::Io(error.into()))?;
    Ok(nonce)
}
