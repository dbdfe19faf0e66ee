//! The messages that wait for a link with little bandwidth.

use std::collections::VecDeque;

use spinney::internals::net::Priority;

use super::sockets::Packet;

/// As in `src/consensus/net`, urgent messages go first, and snapshots share the rest of the link with entries.
#[derive(Default)]
pub(crate) struct SendQueue {
    urgent: Lane,
    data: Lane,
    bulk: Lane,
}

#[derive(Default)]
struct Lane {
    packets: VecDeque<Packet>,
    /// How much of the first packet has crossed the link.
    sent_bytes: usize,
}

impl SendQueue {
    pub(super) fn len(&self) -> usize {
        self.urgent.packets.len() + self.data.packets.len() + self.bulk.packets.len()
    }

    pub(super) fn push(&mut self, packet: Packet) {
        let lane = match packet.sent.priority {
            Priority::Urgent => &mut self.urgent,
            Priority::Data => &mut self.data,
            Priority::Bulk => &mut self.bulk,
        };
        lane.packets.push_back(packet);
    }

    /// Sends up to `bytes` bytes in the tick `now`, and adds the packets that are complete to `sent`.
    pub(super) fn transmit(&mut self, mut bytes: usize, now: u64, sent: &mut Vec<Packet>) {
        let Self { urgent, data, bulk } = self;
        for lane in if now.is_multiple_of(2) { [urgent, data, bulk] } else { [urgent, bulk, data] } {
            while let Some(packet) = lane.packets.front() {
                let rest = packet.sent.bytes.len() - lane.sent_bytes;
                if rest > bytes {
                    lane.sent_bytes += bytes;
                    return;
                }
                bytes -= rest;
                lane.sent_bytes = 0;
                sent.extend(lane.packets.pop_front());
            }
        }
    }
}
