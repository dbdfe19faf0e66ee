//! Errors of the network between members: for the setup, for a message, and for a connection.

use std::fmt;
use std::io;
use std::net::SocketAddr;

use crate::base::options::{SECRET_FILE, hint};

/// Reason why an endpoint cannot be started, or a join request cannot be sent.
#[non_exhaustive]
pub enum NetError {
    /// Other machines can reach `address`, but the endpoint cannot authenticate them. Listening there
    /// requires a secret, certificates for all members, or `allow_insecure_peers`.
    Insecure {
        /// Address of the listener.
        address: SocketAddr,
    },
    /// The secret is too short.
    WeakSecret {
        /// Length of the given secret.
        bytes: usize,
        /// Minimum length.
        min: usize,
    },
    /// An option is invalid.
    Setting {
        /// Name of the option, and its valid values.
        problem: &'static str,
    },
    /// The message is larger than a frame may be.
    TooLarge {
        /// Size of the message.
        bytes: usize,
        /// Maximum size.
        limit: usize,
    },
    /// The operating system refused `action`.
    Io {
        /// Action that failed.
        action: &'static str,
        /// Error of the operating system.
        source: io::Error,
    },
    /// The member at the address refuses the connection.
    Refused(Refusal),
    /// The TLS handshake failed, usually because a certificate is not valid.
    Tls {
        /// A description of the failure.
        why: String,
    },
    /// A server accepted the connection, but did not respond in time.
    TimedOut,
    /// A member closed the connection without a response.
    Unanswered,
    /// The server at the address does not speak this protocol, or the connection broke.
    Broken {
        /// A description of what went wrong.
        problem: &'static str,
    },
}

impl fmt::Display for NetError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Insecure { address } => {
                write!(
                    f,
                    "listening for peers on {address} needs a secret{} or certificates, because other machines can reach it",
                    hint(&[SECRET_FILE])
                )
            }
            Self::WeakSecret { bytes, min } => {
                write!(f, "the cluster's secret has {bytes} bytes, but needs at least {min}")
            }
            Self::Setting { problem } => f.write_str(problem),
            Self::TooLarge { bytes, limit } => {
                write!(f, "a frame of {bytes} bytes exceeds frame_bytes_max, {limit}")
            }
            Self::Io { action, .. } => write!(f, "cannot {action}"),
            Self::Refused(refusal) => write!(f, "refused: {refusal}"),
            Self::Tls { why } => f.write_str(why),
            Self::TimedOut => f.write_str("the member did not respond in time"),
            Self::Unanswered => f.write_str("the member closed the connection without a response"),
            Self::Broken { problem } => f.write_str(problem),
        }
    }
}

impl std::error::Error for NetError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}

/// The reason why a message was not queued. The endpoint never retries, so the caller has to send the message
/// again later if it still matters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SendError {
    /// The member is neither a listed peer nor connected.
    Unknown,
    /// The member is not connected.
    NotConnected,
    /// Backpressure: the queue for this peer is full. The newest message is dropped, because the peer cannot
    /// use the later part of a sequence without the earlier one.
    Full,
    /// The message is larger than [`NetConfig::frame_bytes_max`](super::NetConfig::frame_bytes_max).
    TooLarge,
    /// The endpoint was stopped.
    Stopped,
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "no such peer",
            Self::NotConnected => "the peer is not connected",
            Self::Full => "the queue for the peer is full",
            Self::TooLarge => "the message is larger than a frame may be",
            Self::Stopped => "the endpoint was stopped",
        })
    }
}

impl std::error::Error for SendError {}

/// Reason why a member refuses a connection. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
#[repr(u8)]
pub enum Refusal {
    /// The two members have no version of the protocol in common.
    Version = 1,
    /// The two members belong to different clusters.
    Cluster = 2,
    /// The address belongs to another member, or both members have the same id.
    Member = 3,
    /// Only one of the two members has a secret.
    SecretMissing = 4,
    /// The two members have different secrets.
    SecretDiffers = 5,
    /// A newer process of the same member, with a greater boot id, has already connected.
    OldBoot = 6,
    /// A newer connection of the same member is open.
    OldSession = 7,
    /// The member is at its limit for concurrent handshakes, or for connections from members that it does not
    /// know yet.
    Busy = 8,
    /// Only one of the two members uses TLS.
    TlsMissing = 9,
    /// The TLS handshake failed, or a certificate was not accepted.
    Tls = 10,
}

impl Refusal {
    /// All variants except [`TlsMissing`](Self::TlsMissing) and [`Tls`](Self::Tls).
    pub const ALL: [Self; 8] = [
        Self::Version,
        Self::Cluster,
        Self::Member,
        Self::SecretMissing,
        Self::SecretDiffers,
        Self::OldBoot,
        Self::OldSession,
        Self::Busy,
    ];

    /// Returns whether this refusal also occurs in a healthy cluster, and goes away without intervention.
    pub(super) const fn is_transient(self) -> bool {
        matches!(self, Self::OldSession | Self::Busy)
    }

    /// Returns whether two members of one cluster refuse each other for this reason until their configurations match.
    pub(crate) const fn is_misconfiguration(self) -> bool {
        matches!(
            self,
            Self::Version | Self::SecretMissing | Self::SecretDiffers | Self::TlsMissing | Self::Tls
        )
    }

    /// Decodes a refusal from its number in the protocol. Returns `None` for an unknown number.
    pub(super) fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().chain([Self::TlsMissing, Self::Tls]).find(|&refusal| refusal as u8 == number)
    }
}

/// A connection that one of the two members has refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedConnection {
    /// Why the connection was refused.
    pub refusal: Refusal,
    /// The reason as a message for people, which also says which side refused.
    pub message: String,
}

/// Why an attempt to dial a peer has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DialError {
    /// Each address that was tried, with its error, as a message for people.
    pub message: String,
    /// True if a host name of the peer could not be resolved, so that the attempt does not tell whether the peer runs.
    pub is_unresolved: bool,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Version => {
                "the members have no protocol version in common (to upgrade from a version before 0.11, stop all \
                 members first, or go through 0.11)"
            }
            Self::Cluster => "the members belong to different clusters",
            Self::Member => "the address belongs to another member",
            Self::SecretMissing => "only one of the members has a secret",
            Self::SecretDiffers => "the secrets differ",
            Self::OldBoot => "a newer process of the member has connected",
            Self::OldSession => "a newer connection is open",
            Self::Busy => "too many connections",
            Self::TlsMissing => "only one of the members uses TLS",
            Self::Tls => "the members do not agree on TLS",
        })
    }
}
