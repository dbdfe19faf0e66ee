//! A shortcut through the leader's check of the new voters, for tests of what happens after that check.

use spinney::internals::raft::{AppendOutcome, Envelope, Input, Message, Request};
use spinney::{LogIndex, MemberId, Timestamp};

use super::{Cluster, Event};

impl Cluster {
    /// Gives `member` a request. If it sends heartbeats to check the voters, they are all answered at once, as if the
    /// current cuts and crashes had come a moment later.
    pub(crate) fn ask_with_instant_check(
        &mut self,
        member: MemberId,
        token: u64,
        request: Request,
        events: &mut Vec<Event>,
    ) {
        let in_flight = self.wire.len();
        let mut caused = Vec::new();
        self.step(member, Input::Ask { token, request }, &mut caused);
        if !self.is_up(member) || !self.raft(member).is_checking_voters() {
            return events.extend(caused);
        }

        self.wire.truncate(in_flight);
        for event in caused {
            match event {
                Event::Sent(sent) | Event::Lost(sent) => self.answer_heartbeat(&sent, events),
                other => events.push(other),
            }
        }
    }

    /// Confirms the round of a heartbeat, without acknowledging an entry or granting a lease.
    fn answer_heartbeat(&mut self, heartbeat: &Envelope, events: &mut Vec<Event>) {
        let Message::Append { round, .. } = heartbeat.message else { return };
        let message = Message::AppendAnswer {
            outcome: AppendOutcome::Matched(LogIndex::default()),
            round,
            lease_until: Timestamp::default(),
            space: self.options.uncommitted_bytes,
        };
        let answer = Envelope { from: heartbeat.to, to: heartbeat.from, term: heartbeat.term, message };
        self.step(heartbeat.from, Input::Receive(answer), events);
    }
}
