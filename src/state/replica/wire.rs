//! Encoding of messages between members.
//!
//! ```text
//!   version 1   │ envelope │
//!   version 2   │ envelope │ extras │
//!   version 3   │ envelope │ extras │ space report │
//! ```
//! A receiver knows the version by the bytes after the envelope. A sender adds only what the peer's version
//! knows.

use serde::{Deserialize, Serialize};

use super::clock::ClockReading;
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::ids::Timestamp;
use crate::consensus::raft::{Envelope, Message};

/// First version of the protocol with [`Extras`] and with
/// [`Command::AdvanceIndex`](crate::state::tree::Command::AdvanceIndex).
#[cfg(feature = "cluster")]
pub(crate) const VERSION_WITH_EXTRAS: u16 = 2;

/// First version of the protocol with a [`SpaceReport`].
#[cfg(feature = "cluster")]
pub(crate) const VERSION_WITH_SPACE_REPORT: u16 = 3;

/// Report of a member about space for data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceReport {
    /// Reason why the log of the sender has no space.
    pub full: Option<String>,
    /// Whether data waits for space in the log of the sender.
    pub is_waiting: bool,
    /// Reason why the sender refuses data as the leader.
    pub refusal: Option<String>,
}

/// Data after the envelope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// Wall clock of the sender, to warn users if clocks differ.
    pub wall: Timestamp,
    /// Log time, if the sender knows it.
    pub log_time: Option<Timestamp>,
    /// `deadline` of a [`Message::Forward`].
    deadline: Option<Timestamp>,
    /// Report of the sender about space for data. It follows the other fields.
    #[serde(skip)]
    pub space: Option<SpaceReport>,
}

impl Extras {
    /// Creates the extras for a message that is sent at this clock reading.
    #[must_use]
    pub fn new(reading: ClockReading, log_time: Option<Timestamp>, space: Option<SpaceReport>) -> Self {
        Self { wall: reading.wall, log_time, deadline: None, space }
    }
}

/// Encodes `envelope`, followed by `extras` if there are any.
#[must_use]
pub fn encode(envelope: &Envelope, extras: Option<Extras>) -> Vec<u8> {
    let mut bytes = codec::encode(envelope);
    if let Some(mut extras) = extras {
        if let Message::Forward { deadline, .. } = envelope.message {
            extras.deadline = deadline;
        }
        codec::encode_into(&extras, &mut bytes);
        if let Some(space) = &extras.space {
            codec::encode_into(space, &mut bytes);
        }
    }
    bytes
}

/// Decodes a message and its extras.
pub fn decode(bytes: &[u8]) -> Result<(Envelope, Option<Extras>), DecodeError> {
    let (mut envelope, read) = codec::decode_prefix::<Envelope>(bytes)?;
    if read == bytes.len() {
        return Ok((envelope, None));
    }
    let (mut extras, extras_length) = codec::decode_prefix::<Extras>(&bytes[read..])?;
    let space = &bytes[read + extras_length..];
    if !space.is_empty() {
        extras.space = Some(codec::decode(space)?);
    }
    if let Message::Forward { deadline, .. } = &mut envelope.message {
        *deadline = extras.deadline;
    }
    Ok((envelope, Some(extras)))
}
