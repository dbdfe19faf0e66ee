//! Encodes and decodes the messages between members, and chooses the priority with which each is sent.
//!
//! The first bytes tell three kinds of message apart. A Raft message starts with the id of its sender, which
//! is never zero. A [`Report`] about voters starts with a zero byte, followed by 0 or 1. A [`Greeting`]
//! starts with a zero byte, followed by 2.

use crate::base::model::codec;
use crate::base::model::ids::MemberId;
use crate::consensus::net::Priority;
use crate::consensus::raft::{Envelope, Message};
use crate::consensus::voters::Report;
use crate::engine::cluster::host::Network;
use crate::lineage::Greeting;
use crate::state::replica::wire::{self, Extras};

const GREETING_PREFIX: [u8; 2] = [0, 2];

/// Sends a Raft message and returns its size in bytes. Errors are ignored, because Raft tolerates lost messages.
pub(crate) fn send(endpoint: &dyn Network, envelope: &Envelope, extras: Option<Extras>) -> usize {
    let bytes = queue(endpoint, envelope, extras);
    endpoint.flush(envelope.to);
    bytes
}

/// Like [`send`], but the message may wait for [`Network::flush`].
pub(crate) fn queue(endpoint: &dyn Network, envelope: &Envelope, extras: Option<Extras>) -> usize {
    let priority = match &envelope.message {
        Message::SnapshotChunk { .. } => Priority::Bulk,
        message if message.bypasses_queue() => Priority::Urgent,
        Message::Append { .. } | Message::Committed { .. } | Message::Forward { .. } => Priority::Data,
        _ => Priority::Urgent,
    };
    let encoded = wire::encode(envelope, extras);
    let bytes = encoded.len();
    let _ = endpoint.queue(envelope.to, priority, encoded);
    bytes
}

/// Decodes a Raft message. Returns `None` if this version does not understand it, or if its sender and
/// recipient are not `from` and `to`.
pub(crate) fn decode(bytes: &[u8], from: MemberId, to: MemberId) -> Option<(Envelope, Option<Extras>)> {
    wire::decode(bytes).ok().filter(|(envelope, _)| envelope.from == from && envelope.to == to)
}

/// Tells a peer how many voters this member is configured for, and whether it wants to be one. Errors are
/// ignored, because a fresh report is sent on every new connection.
pub(crate) fn send_report(endpoint: &dyn Network, to: MemberId, report: &Report) {
    let _ = endpoint.send(to, Priority::Urgent, encode_report(report));
}

fn encode_report(report: &Report) -> Vec<u8> {
    let mut bytes = vec![0];
    codec::encode_into(report, &mut bytes);
    bytes
}

/// Decodes the report in which a peer says how many voters it is configured for, and whether it wants to be
/// one. Returns `None` for any other message.
pub(crate) fn decode_report(bytes: &[u8]) -> Option<Report> {
    codec::decode(bytes.strip_prefix(&[0])?).ok()
}

/// Sends a greeting. No later message overtakes it, because it has the highest priority. Returns whether it
/// was queued.
pub(crate) fn send_greeting(endpoint: &dyn Network, to: MemberId, greeting: &Greeting) -> bool {
    let mut bytes = GREETING_PREFIX.to_vec();
    codec::encode_into(greeting, &mut bytes);
    endpoint.send(to, Priority::Urgent, bytes).is_ok()
}

/// Decodes a greeting. Returns `None` for any other message.
pub(crate) fn decode_greeting(bytes: &[u8]) -> Option<Greeting> {
    codec::decode(bytes.strip_prefix(&GREETING_PREFIX)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::ids::LogIndex;
    use crate::consensus::voters::Intent;

    #[test]
    fn golden_bytes_of_a_report() {
        let absent = [(MemberId::new(7), 200)].into();
        let removed = [(MemberId::new(5), LogIndex::new(9))].into();
        let report = Report { count: Some(3), intent: Intent::Leave, absent, removed };
        let bytes = [0, 1, 3, 2, 1, 7, 200, 1, 5, 9];
        assert_eq!((encode_report(&report), decode_report(&bytes)), (bytes.to_vec(), Some(report)));
    }
}
