//! Encodes the messages of the Raft core, and gives each its priority.

use crate::model::ids::MemberId;
use crate::net::{Endpoint, Priority};
use crate::raft::{Envelope, Message};
use crate::replica::wire::{self, Extras};

/// Sends a message, with `extras` if the peer understands them. Returns its size in bytes. The network may
/// lose a message, so an error is ignored.
pub(super) fn send(endpoint: &Endpoint, envelope: &Envelope, extras: Option<Extras>) -> usize {
    let priority = match &envelope.message {
        Message::SnapshotChunk { .. } => Priority::Bulk,
        message if message.bypasses_queue() => Priority::Urgent,
        Message::Append { .. } | Message::Committed { .. } | Message::Forward { .. } => Priority::Data,
        _ => Priority::Urgent,
    };
    let encoded = wire::encode(envelope, extras);
    let bytes = encoded.len();
    let _ = endpoint.send(envelope.to, priority, encoded);
    bytes
}

/// Decodes a message that `from` has sent to `to`. Returns `None` if this version does not understand it.
pub(super) fn decode(bytes: &[u8], from: MemberId, to: MemberId) -> Option<(Envelope, Option<Extras>)> {
    wire::decode(bytes).ok().filter(|(envelope, _)| envelope.from == from && envelope.to == to)
}
