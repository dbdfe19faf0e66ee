//! Protocol between a mirror and a member. It has no I/O, no clock and no state.
//!
//! A mirror is a store in a process that is no member. It asks for [`PATH`] with the header `Upgrade` and the value
//! [`UPGRADE`]. After status 101, both sides send frames:
//!
//! ```text
//!   frame      │ length u32 │ kind u8 │ fields │        the length is little-endian and counts the bytes after it
//!
//!   mirror ─►  Hello                                    once, first
//!   member ─►  Lineage                                  if it has one, and again whenever it changes
//!   member ─►  Welcome, or Goodbye with the refusal     once
//!   member ─►  Image … Image(End), or Changes           the mirror is up to date after the first position
//!   mirror ─►  Request, Report                          from then on; requests also after a heartbeat
//!   member ─►  Changes, Image, Answer, Goodbye
//! ```
//! Fields are encoded by `codec`. Any change of them needs a new version in [`UPGRADE`].
//!
//! Invariants:
//! - [`Changes`] with a position end between two commands, so a mirror never shows half a transaction.
//! - Renewals of TTLs and keys below `/_spinney` are in no frame, except for a renewal in its own answer.
//! - An [`Answer`] follows the changes that the request has made or seen.
//! - A [`ToMirror::Goodbye`] follows the answer to each write that the member has run. It runs no later one.

mod failure;
mod frames;
mod framing;
mod image;
mod prefixes;
mod succession;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use failure::Failure;
pub use frames::{
    Answer, Ask, Changes, Fence, Followed, Hello, MemberState, Position, Reply, Report, Request, SentEdit,
    SentNode, Stamp, ToMember, ToMirror, Welcome,
};
pub use framing::{FRAME_BYTES_MAX, FrameError, HELLO_BYTES_MAX, decode, encode};
pub use image::{Image, ImageLoader, ImagePart};
pub use prefixes::{PREFIXES_MAX, Prefixes};
pub use succession::{ForeignData, check_succession};

use crate::base::model::key::Key;
pub use crate::base::model::settings_fallback::{
    Candidate, FallbackPlan, FallbackQuestion, SavedState, Standing, StateSource,
};

/// Path of the request that opens a connection.
pub const PATH: &str = "/spinney/v1/mirror";

/// Name and version of the protocol, in the header `Upgrade`.
pub const UPGRADE: &str = "spinney-mirror/2";

/// The version of Spinney 0.3, which lacks [`ToMirror::Lineage`], [`Ask::Fallback`] and [`Ask::SavedState`]. A mirror
/// offers both versions, and the member's response names the newest that it knows.
pub const UPGRADE_1: &str = "spinney-mirror/1";

/// Maximum length of the reason of a problem that a mirror sends. A member ends a connection with a frame beyond its limit.
pub const REASON_CHARS_MAX: usize = 1_000;

/// Maximum number of settings whose states a mirror remembers, and so of the cached states in a [`FallbackQuestion`].
pub const CACHED_STATES_MAX: usize = 256;

/// Maximum interval between two frames of a member.
pub const HEARTBEAT_IDLE: Duration = Duration::from_secs(5);

/// Maximum interval between two frames of a member while a request waits, or the mirror waits for an image.
pub const HEARTBEAT_BUSY: Duration = Duration::from_millis(500);

/// Time without progress after which a mirror leaves its member for one that works.
pub const PROGRESS_TIMEOUT: Duration = HEARTBEAT_BUSY.saturating_mul(3);

/// Time from a request that a failed member does not answer until another member has answered it again. The mirror has
/// found that member by the time it leaves, so only a new connection and the request itself remain.
pub const FAILOVER_TIME: Duration = PROGRESS_TIMEOUT.saturating_add(Duration::from_millis(200));

/// Maximum length of the name of a mirror.
pub const NAME_BYTES_MAX: usize = 256;

/// Random number that a mirror chooses for each connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionId(pub u128);

impl ConnectionId {
    /// Returns the key of the connection's [`Fence`]. No write of the connection is applied while it exists.
    #[must_use]
    pub fn fence_key(self) -> Key {
        Key::from_canonical(&format!("/_spinney/fences/{:032x}", self.0))
    }
}
