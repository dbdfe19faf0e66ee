//! The protocol between a mirror and a member. This module defines the messages and their encoding. It does
//! no I/O, reads no clock and keeps no state. Start reading in `frames.rs`.
//!
//! A mirror opens a connection with an HTTP request for [`PATH`], in which the `Upgrade` header is set to
//! [`UPGRADE`]. Once the member has responded with status 101, both sides exchange binary frames:
//!
//! ```text
//!   frame      │ length u32 │ kind u8 │ fields │        the length is little-endian and counts the bytes after it
//!
//!   mirror ─►  Hello                                    once, first
//!   member ─►  Lineage                                  if it has one, and again whenever it changes
//!   member ─►  Welcome, or Goodbye with the refusal     once
//!   member ─►  Image … Image(End), or Changes           the mirror is up to date after the first position
//!   mirror ─►  Request, Report                          from then on; requests also after a heartbeat
//!   member ─►  Changes, Image, Response, Goodbye
//! ```
//! The fields are encoded by `codec`. Any change to them requires a new version number in [`UPGRADE`].
//!
//! Invariants:
//! - A position in a [`Changes`] frame always lies between two commands, so a mirror never shows half a
//!   transaction.
//! - Keys below `/_spinney` are never sent. Neither are TTL renewals, except in the response to the renewal
//!   itself, and the first one of a key, by which the mirror learns that the key is kept alive.
//! - The member sends a [`MemberResponse`] only after the changes that the request has made or seen, so a
//!   mirror can read its own writes.
//! - The member sends [`ToMirror::Goodbye`] only after it has responded to every write that it ran. It runs
//!   no further writes from that connection.
//!
//! # Positions
//!
//! Heartbeats, which are empty [`Changes`] frames, advance the position. Otherwise the position of a mirror
//! whose keys rarely change would fall out of the member's history, and every reconnect would need an image.
//!
//! A position identifies its newest change by both index and time, because a cluster that starts from old
//! copies of its directories reaches the same indexes again. A member resumes only if its history contains
//! that exact change, and sends an image otherwise. A member without a leader serves only mirrors that are
//! not ahead of it.
//!
//! # Deadlines
//!
//! The mirror sets the deadline of each write, in log time. A frozen member might read the write only after
//! its fence has expired, and must not start a fresh timeout then.
//!
//! # Writes through etcd's v3 API
//!
//! These writes arrive as ordinary changes, whose nodes carry their v3 metadata. A file that moves appears as
//! a deletion and a creation, and the end of a lease as one deletion per key. A mirror has no revision, and
//! members refuse v3 commands from it.

mod error;
mod frames;
mod image;
mod prefixes;
mod succession;
#[cfg(feature = "http")]
mod without_facts;

use std::fmt;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackRequest, SavedState, SettingsProgress, StateSource,
};
pub use error::SentError;
pub use frames::{
    CallOutput, ChangeId, Changes, Fence, Hello, MemberResponse, MemberSettingsState, MirrorCall, Position,
    Report, ReportedSettings, Request, SentEdit, SentNode, ToMember, ToMirror, Welcome,
};
pub use image::{Image, ImageLoader, ImagePart};
pub use prefixes::{PREFIXES_MAX, Prefixes};
pub use succession::{ForeignData, check_succession};

use crate::base::model::codec;
use crate::base::model::key::Key;
use crate::error::Error;

/// Path of the request that opens a connection.
pub const PATH: &str = "/spinney/v1/mirror";

/// Name and version of the protocol, in the header `Upgrade`.
pub const UPGRADE: &str = "spinney-mirror/3";

/// The version of 0.11, in which nodes have no facts. A mirror offers both versions, and a member accepts both.
pub const PREVIOUS_UPGRADE: &str = "spinney-mirror/2";

/// When a mirror reports a problem with its settings, it truncates the explanation to this many characters.
/// Otherwise the frame could exceed the member's size limit, and the member would close the connection.
pub const REASON_CHARS_MAX: usize = 1_000;

/// A mirror remembers the last valid values of at most this many instances of typed settings, so that they
/// can start while the stored values are invalid. This also limits the number of cached versions that it
/// lists in a [`FallbackRequest`].
pub const CACHED_STATES_MAX: usize = 256;

/// A member sends a heartbeat to an idle mirror if it has sent nothing else for this long.
pub const HEARTBEAT_IDLE: Duration = Duration::from_secs(5);

/// The shorter heartbeat interval that a member uses while the mirror is waiting for a response or an image.
pub const HEARTBEAT_BUSY: Duration = Duration::from_millis(500);

/// If a mirror has waited this long for its member to complete a write or a linearizable read, it fails over
/// to a healthy member.
pub const PROGRESS_TIMEOUT: Duration = HEARTBEAT_BUSY.saturating_mul(3);

/// The time that a request takes if the mirror's member has failed, and another member has to serve the
/// request.
///
/// The mirror finds the other member while it waits for [`PROGRESS_TIMEOUT`]. After that, it only needs to
/// reconnect and to retry the request.
pub const FAILOVER_TIME: Duration = PROGRESS_TIMEOUT.saturating_add(Duration::from_millis(200));

/// Maximum length of the name of a mirror.
pub const NAME_BYTES_MAX: usize = 256;

/// Maximum length of a frame.
pub const FRAME_BYTES_MAX: usize = 60 << 20;

/// Maximum length in bytes of the first frame that each side sends on a connection.
pub const HELLO_BYTES_MAX: usize = 256 << 10;

/// Size of the length with which each frame begins.
pub(super) const LENGTH_BYTES: usize = size_of::<u32>();

const _: () = assert!(FRAME_BYTES_MAX < codec::ENCODED_BYTES_MAX);

/// Reason why a frame cannot be sent or received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrameError(String);

/// Appends `frame` to `bytes`.
///
/// # Errors
///
/// Fails if the encoded frame is longer than [`FRAME_BYTES_MAX`]. In that case `bytes` is left unchanged.
pub fn encode(frame: &impl Serialize, bytes: &mut Vec<u8>) -> Result<(), FrameError> {
    // Leave space for the length, which is known only after the frame is encoded.
    let start = bytes.len();
    bytes.extend([0; LENGTH_BYTES]);
    codec::encode_into(frame, bytes);

    let length = bytes.len() - start - LENGTH_BYTES;
    if length > FRAME_BYTES_MAX {
        bytes.truncate(start);
        return Err(too_long(length, FRAME_BYTES_MAX));
    }
    bytes[start..start + LENGTH_BYTES].copy_from_slice(&(length as u32).to_le_bytes());
    Ok(())
}

/// Decodes the frame at the start of `bytes`. Returns the frame and the number of bytes that it occupied, or
/// `None` if more bytes have to arrive first.
///
/// # Errors
///
/// Fails if the frame is invalid, or if its length prefix exceeds `limit`. The length is checked even if the
/// rest of the frame has not arrived.
pub fn decode<T: DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<Option<(T, usize)>, FrameError> {
    let Some((length, rest)) = bytes.split_first_chunk() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if length > limit {
        return Err(too_long(length, limit));
    }

    let Some(body) = rest.get(..length) else { return Ok(None) };
    let frame =
        codec::decode(body).map_err(|error| FrameError(format!("a frame cannot be decoded: {error}")))?;
    Ok(Some((frame, LENGTH_BYTES + length)))
}

fn too_long(bytes: usize, limit: usize) -> FrameError {
    FrameError(format!("a frame of {bytes} bytes exceeds the limit of {limit} between mirror and member"))
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for FrameError {}

impl From<FrameError> for Error {
    fn from(error: FrameError) -> Self {
        Self::Remote { code: None, message: error.0 }
    }
}

/// Random number that a mirror chooses for each connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionId(pub u128);

impl ConnectionId {
    /// Returns the key that a member creates after this connection has broken, to keep its unanswered writes
    /// from being applied late. Every write of the connection is conditional on this key not existing. See
    /// [`Fence`].
    #[must_use]
    pub fn fence_key(self) -> Key {
        Key::from_canonical(&format!("/_spinney/fences/{:032x}", self.0))
    }
}
