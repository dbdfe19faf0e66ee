//! Encoding of messages between members.
//!
//! ```text
//!   │ envelope │ extras │ space report │ stall report, unless all is well │
//! ```
//! The envelope is the Raft message with its sender, receiver and term. The threads that send without the replica,
//! such as keepalives, send the envelope alone. The receiver decodes further parts as long as bytes remain.

use serde::{Deserialize, Serialize};

use super::clock::ClockReading;
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::ids::Timestamp;
use crate::consensus::raft::{Envelope, Message};

/// What a member tells its peers about the free space in its log. The default value means that all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpaceReport {
    /// The reason why the sender's log is full, or `None` if it is not.
    pub full: Option<String>,
    /// Whether new writes have to wait until space is freed in the sender's log.
    pub is_waiting: bool,
    /// If the sender is the leader and refuses writes for lack of space, the reason that it gives.
    pub refusal: Option<String>,
    /// Encoded separately, after the other fields.
    #[serde(skip)]
    pub stall: StallReport,
}

/// What a member tells its peers if its writes make no progress. The default value means that all is well.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StallReport {
    /// Whether the sender's fsyncs take too long.
    pub is_disk_unhealthy: bool,
    /// If the sender is the leader and cannot commit, the reason that it gives.
    pub why_no_commit: Option<String>,
}

/// Additional fields that are sent after a Raft message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// Wall clock of the sender, to warn users if clocks differ.
    pub wall: Timestamp,
    /// Log time, if the sender knows it.
    pub log_time: Option<Timestamp>,
    /// The deadline of a [`Message::Forward`]. It is sent here because the encoding of the message itself
    /// leaves it out.
    deadline: Option<Timestamp>,
    /// The sender's report on its log space. It is encoded separately, after the other fields.
    #[serde(skip)]
    pub space: SpaceReport,
}

impl Extras {
    /// Creates the extras for a message that is sent at this clock reading.
    #[must_use]
    pub fn new(reading: ClockReading, log_time: Option<Timestamp>, space: SpaceReport) -> Self {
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
        codec::encode_into(&extras.space, &mut bytes);
        if extras.space.stall != StallReport::default() {
            codec::encode_into(&extras.space.stall, &mut bytes);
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
    let reports = &bytes[read + extras_length..];
    let (space, space_length) = codec::decode_prefix::<SpaceReport>(reports)?;
    extras.space = space;
    if space_length < reports.len() {
        extras.space.stall = codec::decode(&reports[space_length..])?;
    }
    if let Message::Forward { deadline, .. } = &mut envelope.message {
        *deadline = extras.deadline;
    }
    Ok((envelope, Some(extras)))
}
