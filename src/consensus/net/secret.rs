//! The cluster's secret: proofs for the handshake, and message authentication codes (MACs) for frames.
//!
//! ```text
//!   secret ── derive ──► key ── keyed hash of (label │ hello │ challenge │ binding) ──┬─► proof of the dialler
//!                                                                                     ├─► MAC key of its frames
//!                                                                                     ├─► proof of the acceptor
//!                                                                                     └─► MAC key of its frames
//! ```
//! The hello and the challenge each contain a random nonce, so the proofs and keys are valid for one
//! connection only. The binding identifies the TLS connection, and is empty without TLS. A man in the middle
//! would need a separate TLS connection to each member. The two bindings would differ, so a proof that it
//! relays is invalid.
//!
//! BLAKE3 provides the key derivation, the keyed hashes, and the constant-time comparison.

use std::fmt;

use super::error::NetError;

/// Minimum length of a secret.
const SECRET_BYTES_MIN: usize = 16;

/// The context string for deriving the key. It ensures that using the same secret for another purpose yields
/// an unrelated key.
const CONTEXT: &str = "spinney 2026-11 the key that peers prove to each other";

/// The length of the hash with which each side of a handshake proves that it knows the secret.
pub(super) const PROOF_BYTES: usize = 32;

/// Length of a frame's MAC, which is a truncated keyed hash.
pub(super) const KEYED_MAC_BYTES: usize = 16;

/// Secret that all members of a cluster share.
///
/// It should be random, such as 32 bytes of `/dev/urandom`: an eavesdropper could guess a weak one. The
/// secret authenticates members and their messages, but does not encrypt them.
///
/// The secret can be rotated one member at a time, because a member can be configured to accept the previous
/// secret too: see [`with_previous`](Self::with_previous).
#[derive(Clone)]
pub struct Secret {
    key: [u8; 32],
    /// Older secrets that are still accepted during a rotation. The list is flat: their own `previous` lists
    /// are empty.
    previous: Vec<Secret>,
}

impl Secret {
    /// Derives the key from a secret of at least 16 bytes.
    ///
    /// Returns [`NetError::WeakSecret`] when it is shorter.
    pub fn new(bytes: &[u8]) -> Result<Self, NetError> {
        if bytes.len() < SECRET_BYTES_MIN {
            return Err(NetError::WeakSecret { bytes: bytes.len(), min: SECRET_BYTES_MIN });
        }
        Ok(Self { key: blake3::derive_key(CONTEXT, bytes), previous: Vec::new() })
    }

    /// Accepts `previous` besides this secret. A peer that refuses this secret is dialled with `previous`.
    #[must_use]
    pub fn with_previous(mut self, previous: Self) -> Self {
        self.previous.push(Self { key: previous.key, previous: Vec::new() });
        self.previous.extend(previous.previous);
        self
    }

    /// Calls `dial` with the current secret, and falls back to each previous secret in turn as long as
    /// `is_refused` says that the peer rejected the secret. Returns the last result. `dial` must open a new
    /// connection each time.
    pub(super) fn dial_with_each<T, E>(
        secret: Option<&Self>,
        is_refused: impl Fn(&E) -> bool,
        mut dial: impl FnMut(Option<&Self>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut result = dial(secret);
        for previous in secret.map_or(&[][..], |secret| &secret.previous) {
            if !result.as_ref().is_err_and(&is_refused) {
                break;
            }
            result = dial(Some(previous));
        }
        result
    }

    /// Derives a value from the secret that is unique to one connection, identified by `transcript`, and to
    /// one purpose, named by `label`.
    fn bind(&self, label: &[u8; 16], transcript: &Transcript<'_>) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.key);
        hasher.update(label).update(transcript.hello).update(transcript.challenge).update(transcript.binding);
        hasher.finalize()
    }
}

/// Does not show the key.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// Side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HandshakeSide {
    /// The member that opened the connection.
    Dialler,
    /// The member that accepted the connection.
    Acceptor,
}

impl HandshakeSide {
    /// The other side.
    pub(super) fn other(self) -> Self {
        match self {
            Self::Dialler => Self::Acceptor,
            Self::Acceptor => Self::Dialler,
        }
    }
}

/// The inputs from which a connection's proofs and frame keys are derived: the secret, and the first two
/// handshake messages.
#[derive(Clone, Copy)]
pub(super) struct Transcript<'a> {
    pub(super) secret: Option<&'a Secret>,
    pub(super) hello: &'a [u8],
    pub(super) challenge: &'a [u8],
    /// Identifies the TLS connection. Empty without TLS.
    pub(super) binding: &'a [u8],
}

impl Transcript<'_> {
    /// Checks the dialler's `proof` against the current secret and then against the previous ones. Returns a
    /// transcript that uses the matching secret, or `None` if none matches.
    pub(super) fn with_proved_secret(self, proof: [u8; PROOF_BYTES]) -> Option<Self> {
        if self.is_proof(HandshakeSide::Dialler, proof) {
            return Some(self);
        }
        for previous in &self.secret?.previous {
            let transcript = Transcript { secret: Some(previous), ..self };
            if transcript.is_proof(HandshakeSide::Dialler, proof) {
                return Some(transcript);
            }
        }
        None
    }

    /// Returns the hash with which `side` proves that it knows the secret. All zeros if no secret is
    /// configured.
    pub(super) fn proof(&self, side: HandshakeSide) -> [u8; PROOF_BYTES] {
        self.expected_proof(side).map_or([0; PROOF_BYTES], |hash| *hash.as_bytes())
    }

    /// Returns whether `proof` shows that `side` knows the secret. The comparison takes constant time.
    pub(super) fn is_proof(&self, side: HandshakeSide, proof: [u8; PROOF_BYTES]) -> bool {
        match self.expected_proof(side) {
            Some(expected) => expected == blake3::Hash::from_bytes(proof),
            None => proof == [0; PROOF_BYTES],
        }
    }

    /// MAC of the frames that `side` sends.
    pub(super) fn frame_mac(&self, side: HandshakeSide) -> FrameMac {
        let label = match side {
            HandshakeSide::Dialler => b"frames: dialler ",
            HandshakeSide::Acceptor => b"frames: acceptor",
        };
        match self.secret {
            Some(secret) => FrameMac::Keyed(secret.bind(label, self).into()),
            None => FrameMac::Crc,
        }
    }

    fn expected_proof(&self, side: HandshakeSide) -> Option<blake3::Hash> {
        let label = match side {
            HandshakeSide::Dialler => b"proof: dialler  ",
            HandshakeSide::Acceptor => b"proof: acceptor ",
        };
        self.secret.map(|secret| secret.bind(label, self))
    }
}

/// Checksum or message authentication code of frames.
#[derive(Clone)]
pub enum FrameMac {
    /// CRC-32, used if no secret is configured. It detects accidental corruption only.
    Crc,
    /// Keyed hash, with a key for one direction of one connection. It detects forgery, too.
    Keyed([u8; 32]),
}

impl FrameMac {
    /// Length of the MAC.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Crc => 4,
            Self::Keyed(_) => KEYED_MAC_BYTES,
        }
    }

    /// Computes the MAC of the frame in `bytes[start..]`, and appends it to `bytes`. `number` is the frame's
    /// sequence number.
    pub(super) fn write(&self, number: u64, start: usize, bytes: &mut Vec<u8>) {
        let frame = &bytes[start..];
        match self {
            Self::Crc => bytes.extend_from_slice(&crc_of(number, frame).to_le_bytes()),
            Self::Keyed(key) => {
                let hash = keyed_hash_of(key, number, frame);
                bytes.extend_from_slice(&hash.as_bytes()[..KEYED_MAC_BYTES]);
            }
        }
    }

    /// Returns whether `check` is the correct MAC for `frame` with the sequence number `number`. `check` must
    /// be [`bytes`](Self::bytes) long.
    pub(super) fn verify(&self, number: u64, frame: &[u8], check: &[u8]) -> bool {
        match self {
            Self::Crc => check == crc_of(number, frame).to_le_bytes(),
            Self::Keyed(key) => {
                // BLAKE3 only compares full hashes in constant time, but the received MAC is truncated. So
                // pad it with the rest of the expected hash.
                let expected = keyed_hash_of(key, number, frame);
                let mut whole = *expected.as_bytes();
                whole[..KEYED_MAC_BYTES].copy_from_slice(check);
                expected == blake3::Hash::from_bytes(whole)
            }
        }
    }
}

/// Does not show the key.
impl fmt::Debug for FrameMac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Crc => "Crc",
            Self::Keyed(_) => "Keyed",
        })
    }
}

fn crc_of(number: u64, frame: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(frame);
    hasher.finalize()
}

fn keyed_hash_of(key: &[u8; 32], number: u64, frame: &[u8]) -> blake3::Hash {
    blake3::Hasher::new_keyed(key).update(&number.to_le_bytes()).update(frame).finalize()
}
