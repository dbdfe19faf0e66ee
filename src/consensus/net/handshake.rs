//! Messages of the handshake, before the first frame of a connection.
//!
//! ```text
//!   dialler ──► Hello                  its identity, the member that it dials, the purpose
//!           ◄── Challenge              the chosen version and the acceptor's identity, or a refusal
//!           ──► Proof                  proof that the dialler knows the secret
//!           ◄── Conclusion             proof that the acceptor knows it, or a refusal
//!
//!   hello      │ magic 8 │ version min u16 │ max u16 │ purpose u8 │ secret u8 │ zeros 2 │ cluster u128 │
//!              │ from u64 │ to u64 │ boot u64 │ session u64 │ nonce 32 │ zeros 28 │ crc32 u32 │
//!   challenge  │ magic 8 │ version min u16 │ max u16 │ version u16 │ refusal u8 │ secret u8 │ cluster u128 │
//!              │ from u64 │ to u64 │ boot u64 │ session u64 │ nonce 32 │ zeros 28 │ crc32 u32 │
//!   proof      │ magic 8 │ proof 32 │ zeros 4 │ crc32 u32 │
//!   conclusion │ magic 8 │ proof 32 │ refusal u8 │ zeros 3 │ crc32 u32 │
//! ```
//! The dialler is the side that opens the connection, and the acceptor is the other side. Hello and challenge
//! are 128 bytes long, proof and conclusion 48.
//!
//! All integers are little-endian, and the checksum covers the bytes before it. These layouts are the same in
//! all versions of the protocol. The dialler sends its proof first, so that an unauthenticated dialler
//! receives nothing that was computed from the secret. A refusal in place of the challenge does not reveal
//! the acceptor's identity.

use super::error::Refusal;
use super::secret::PROOF_BYTES;
use crate::base::model::ids::{BootId, ClusterId, MemberId};

/// First bytes of each message.
const MAGIC: [u8; 8] = *b"SPINPEER";

/// The oldest version of the protocol between members that this build supports: that of Spinney 0.11.
pub const VERSION_MIN: u16 = 9;

/// The newest version of the protocol between members that this build supports.
pub const VERSION_MAX: u16 = 10;

/// The encoded length of a [`Hello`] or a [`Challenge`], the first two messages of a handshake.
pub const GREETING_BYTES: usize = 128;

/// The encoded length of a [`Proof`] or a [`Conclusion`], the last two messages of a handshake.
pub const CLOSING_BYTES: usize = 48;

/// Length of the random number that each side adds to a handshake.
pub const NONCE_BYTES: usize = 32;

/// Purpose of a connection. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Purpose {
    /// Messages in both directions.
    Messages = 1,
    /// Bulk messages (snapshots), sent only by the side that opened the connection.
    Bulk = 2,
    /// One request of a server that is not a member yet, and one response.
    Join = 3,
}

impl Purpose {
    const ALL: [Self; 3] = [Self::Messages, Self::Bulk, Self::Join];
}

/// The reason why received bytes are not a valid handshake message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidHandshake(pub &'static str);

/// The first message of a handshake. It is sent by the dialler, the side that opened the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Oldest version that the dialler supports.
    pub version_min: u16,
    /// Newest version that the dialler supports.
    pub version_max: u16,
    /// Purpose of the connection.
    pub purpose: Purpose,
    /// Whether the dialler is configured with a cluster secret.
    pub has_secret: bool,
    /// Cluster of the dialler; 0 if it is not a member yet.
    pub cluster: ClusterId,
    /// Member id of the dialler; 0 if it is not a member yet.
    pub from: MemberId,
    /// Member that the dialler wants to reach; 0 for any.
    pub to: MemberId,
    /// Identifies this run of the dialler's process. It increases with every restart.
    pub boot: BootId,
    /// The sequence number that the dialler proposes for this connection. On a connection for ordinary
    /// messages, an acceptor with the smaller member id replaces it by its own.
    pub session: u64,
    /// Random bytes from the dialler, which prevent the replay of an earlier handshake.
    pub nonce: [u8; NONCE_BYTES],
}

impl Hello {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> [u8; GREETING_BYTES] {
        let mut bytes = [0; GREETING_BYTES];
        put(&mut bytes, 0, MAGIC);
        put(&mut bytes, 8, self.version_min.to_le_bytes());
        put(&mut bytes, 10, self.version_max.to_le_bytes());
        put(&mut bytes, 12, [self.purpose as u8, u8::from(self.has_secret)]);
        put(&mut bytes, 16, self.cluster.get().to_le_bytes());
        put(&mut bytes, 32, self.from.get().to_le_bytes());
        put(&mut bytes, 40, self.to.get().to_le_bytes());
        put(&mut bytes, 48, self.boot.get().to_le_bytes());
        put(&mut bytes, 56, self.session.to_le_bytes());
        put(&mut bytes, 64, self.nonce);
        write_checksum(&mut bytes);
        bytes
    }

    /// Decodes the message.
    pub fn decode(bytes: &[u8; GREETING_BYTES]) -> Result<Self, InvalidHandshake> {
        check_magic_and_checksum(bytes)?;
        check_reserved(&bytes[14..16])?;
        check_reserved(&bytes[96..124])?;
        let purpose = Purpose::ALL.into_iter().find(|&purpose| purpose as u8 == bytes[12]);
        Ok(Self {
            version_min: u16::from_le_bytes(field_at(bytes, 8)),
            version_max: u16::from_le_bytes(field_at(bytes, 10)),
            purpose: purpose.ok_or(InvalidHandshake("a hello for an unknown purpose"))?,
            has_secret: decode_flag(bytes[13])?,
            cluster: ClusterId::new(u128::from_le_bytes(field_at(bytes, 16))),
            from: MemberId::new(u64::from_le_bytes(field_at(bytes, 32))),
            to: MemberId::new(u64::from_le_bytes(field_at(bytes, 40))),
            boot: BootId::new(u64::from_le_bytes(field_at(bytes, 48))),
            session: u64::from_le_bytes(field_at(bytes, 56)),
            nonce: field_at(bytes, 64),
        })
    }

    /// Newest version that both sides support.
    #[must_use]
    pub fn version(&self) -> Option<u16> {
        let newest = self.version_max.min(VERSION_MAX);
        (newest >= self.version_min.max(VERSION_MIN)).then_some(newest)
    }
}

/// The second message of a handshake: the acceptor's response to a [`Hello`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Challenge {
    /// Oldest version that the acceptor supports.
    pub version_min: u16,
    /// Newest version that the acceptor supports.
    pub version_max: u16,
    /// Version of this connection; 0 in a refusal.
    pub version: u16,
    /// Reason why the acceptor refuses the connection.
    pub refusal: Option<Refusal>,
    /// Whether the acceptor is configured with a cluster secret.
    pub has_secret: bool,
    /// Cluster of the acceptor.
    pub cluster: ClusterId,
    /// Member id of the acceptor.
    pub from: MemberId,
    /// Member id of the dialler.
    pub to: MemberId,
    /// Identifies this run of the acceptor's process. It increases with every restart.
    pub boot: BootId,
    /// The sequence number of this connection. If two connections exist between the same processes, both
    /// sides keep the one with the greater number.
    pub session: u64,
    /// Random bytes from the acceptor, which prevent the replay of an earlier handshake.
    pub nonce: [u8; NONCE_BYTES],
}

impl Challenge {
    /// Creates a challenge that refuses the connection, without revealing the acceptor's identity.
    #[must_use]
    pub fn refusing(refusal: Refusal) -> Self {
        Self {
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            version: 0,
            refusal: Some(refusal),
            has_secret: false,
            cluster: ClusterId::new(0),
            from: MemberId::new(0),
            to: MemberId::new(0),
            boot: BootId::new(0),
            session: 0,
            nonce: [0; NONCE_BYTES],
        }
    }

    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> [u8; GREETING_BYTES] {
        let mut bytes = [0; GREETING_BYTES];
        put(&mut bytes, 0, MAGIC);
        put(&mut bytes, 8, self.version_min.to_le_bytes());
        put(&mut bytes, 10, self.version_max.to_le_bytes());
        put(&mut bytes, 12, self.version.to_le_bytes());
        put(&mut bytes, 14, [encode_refusal(self.refusal), u8::from(self.has_secret)]);
        put(&mut bytes, 16, self.cluster.get().to_le_bytes());
        put(&mut bytes, 32, self.from.get().to_le_bytes());
        put(&mut bytes, 40, self.to.get().to_le_bytes());
        put(&mut bytes, 48, self.boot.get().to_le_bytes());
        put(&mut bytes, 56, self.session.to_le_bytes());
        put(&mut bytes, 64, self.nonce);
        write_checksum(&mut bytes);
        bytes
    }

    /// Decodes the message.
    pub fn decode(bytes: &[u8; GREETING_BYTES]) -> Result<Self, InvalidHandshake> {
        check_magic_and_checksum(bytes)?;
        check_reserved(&bytes[96..124])?;
        Ok(Self {
            version_min: u16::from_le_bytes(field_at(bytes, 8)),
            version_max: u16::from_le_bytes(field_at(bytes, 10)),
            version: u16::from_le_bytes(field_at(bytes, 12)),
            refusal: decode_refusal(bytes[14])?,
            has_secret: decode_flag(bytes[15])?,
            cluster: ClusterId::new(u128::from_le_bytes(field_at(bytes, 16))),
            from: MemberId::new(u64::from_le_bytes(field_at(bytes, 32))),
            to: MemberId::new(u64::from_le_bytes(field_at(bytes, 40))),
            boot: BootId::new(u64::from_le_bytes(field_at(bytes, 48))),
            session: u64::from_le_bytes(field_at(bytes, 56)),
            nonce: field_at(bytes, 64),
        })
    }
}

/// The third message of a handshake, in which the dialler authenticates itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proof {
    /// Proof that the dialler knows the secret; zeros without a secret.
    pub proof: [u8; PROOF_BYTES],
}

impl Proof {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> [u8; CLOSING_BYTES] {
        let mut bytes = [0; CLOSING_BYTES];
        put(&mut bytes, 0, MAGIC);
        put(&mut bytes, 8, self.proof);
        write_checksum(&mut bytes);
        bytes
    }

    /// Decodes the message.
    pub fn decode(bytes: &[u8; CLOSING_BYTES]) -> Result<Self, InvalidHandshake> {
        check_magic_and_checksum(bytes)?;
        check_reserved(&bytes[40..44])?;
        Ok(Self { proof: field_at(bytes, 8) })
    }
}

/// The last message of a handshake, in which the acceptor either authenticates itself or refuses the
/// connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conclusion {
    /// Proof that the acceptor knows the cluster secret. All zeros if no secret is configured, or if the
    /// connection is refused.
    pub proof: [u8; PROOF_BYTES],
    /// Reason why the acceptor refuses the connection.
    pub refusal: Option<Refusal>,
}

impl Conclusion {
    /// Encodes the message.
    #[must_use]
    pub fn encode(&self) -> [u8; CLOSING_BYTES] {
        let mut bytes = [0; CLOSING_BYTES];
        put(&mut bytes, 0, MAGIC);
        put(&mut bytes, 8, self.proof);
        bytes[40] = encode_refusal(self.refusal);
        write_checksum(&mut bytes);
        bytes
    }

    /// Decodes the message.
    pub fn decode(bytes: &[u8; CLOSING_BYTES]) -> Result<Self, InvalidHandshake> {
        check_magic_and_checksum(bytes)?;
        check_reserved(&bytes[41..44])?;
        Ok(Self { proof: field_at(bytes, 8), refusal: decode_refusal(bytes[40])? })
    }
}

fn put<const N: usize>(bytes: &mut [u8], offset: usize, field: [u8; N]) {
    bytes[offset..offset + N].copy_from_slice(&field);
}

fn field_at<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[offset..offset + N]);
    field
}

/// Writes the checksum to the last four bytes.
fn write_checksum(bytes: &mut [u8]) {
    let (checked, crc) = bytes.split_at_mut(bytes.len() - 4);
    crc.copy_from_slice(&crc32fast::hash(checked).to_le_bytes());
}

fn check_magic_and_checksum(bytes: &[u8]) -> Result<(), InvalidHandshake> {
    let (checked, crc) = bytes.split_at(bytes.len() - 4);
    if checked[..8] != MAGIC {
        return Err(InvalidHandshake("not the protocol of cluster members"));
    }
    if crc != crc32fast::hash(checked).to_le_bytes() {
        return Err(InvalidHandshake("a handshake message with a wrong checksum"));
    }
    Ok(())
}

/// Checks that reserved bytes are all zero.
fn check_reserved(bytes: &[u8]) -> Result<(), InvalidHandshake> {
    if bytes.iter().any(|&byte| byte != 0) {
        return Err(InvalidHandshake("a handshake message with unknown fields"));
    }
    Ok(())
}

fn decode_flag(byte: u8) -> Result<bool, InvalidHandshake> {
    match byte {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(InvalidHandshake("a handshake message with an invalid flag")),
    }
}

fn encode_refusal(refusal: Option<Refusal>) -> u8 {
    refusal.map_or(0, |refusal| refusal as u8)
}

fn decode_refusal(number: u8) -> Result<Option<Refusal>, InvalidHandshake> {
    match number {
        0 => Ok(None),
        number => Refusal::from_number(number).map(Some).ok_or(InvalidHandshake("an unknown refusal")),
    }
}
