//! Encoding of messages between members.
//!
//! ```text
//!   version 1   │ envelope │
//!   version 2   │ envelope │ extras │
//!   version 3   │ envelope │ extras │ space report │
//! ```
//! The envelope is the Raft message with its sender, receiver and term. A sender appends only the parts that
//! the peer's version of the protocol understands. The receiver needs no version number, because it decodes
//! further parts as long as bytes remain.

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

/// What a member tells its peers about the free space in its log. The default value means that all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceReport {
    /// The reason why the sender's log is full, or `None` if it is not.
    pub full: Option<String>,
    /// Whether new writes have to wait until space is freed in the sender's log.
    pub is_waiting: bool,
    /// If the sender is the leader and refuses writes for lack of space, the reason that it gives.
    pub refusal: Option<String>,
}

/// Additional fields that are sent after a Raft message, since version 2 of the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// Wall clock of the sender, to warn users if clocks differ.
    pub wall: Timestamp,
    /// Log time, if the sender knows it.
    pub log_time: Option<Timestamp>,
    /// The deadline of a [`Message::Forward`]. It is sent here because the encoding of the message itself
    /// leaves it out.
    deadline: Option<Timestamp>,
    /// The sender's report on its log space. It is encoded separately after the other fields, because only
    /// version 3 and later understand it.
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
