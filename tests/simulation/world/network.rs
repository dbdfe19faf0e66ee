//! Connections between machines. Like TCP, a connection delivers in order until it breaks. In a chaotic run,
//! it also loses, duplicates and reorders Raft messages. If its bandwidth is limited, messages first wait in a
//! [`SendQueue`].
//!
//! This module replaces `src/consensus/net`, and imitates its handshake.

use std::collections::VecDeque;
use std::sync::Arc;

use spinney::cluster::MemberId;
use spinney::internals::net::wire::VERSION_MAX;
use spinney::internals::net::{Event, Frames, LocalIdentity, Refusal, RefusedConnection, SessionId};
use spinney::internals::raft::Message;
use spinney::internals::replica::wire;

use super::oracle::MemberFacts;
use super::send_queue::SendQueue;
use super::sockets::{Connection, Content, Endpoint, Packet};
use super::{MACHINES, World, machine_at};
use crate::plan::Fault;
use crate::random::RandomExt;

/// More messages on one connection are a storm: responses that cause more responses.
const PACKETS_MAX: usize = 10_000;

/// The first bytes of the message in which a member describes itself.
const GREETING: [u8; 2] = [0, 2];

impl World {
    fn can_send(&self, from: usize, to: usize) -> bool {
        self.machines[from].side == self.machines[to].side && !self.cuts.contains(&(from, to))
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.can_send(from, to) && self.can_send(to, from) && !self.machines[to].is_off
    }

    /// Cuts some links of a machine, in one direction or both.
    pub(crate) fn cut_some_links(&mut self, at: usize) {
        for other in (0..MACHINES).filter(|other| *other != at) {
            match self.random.below(8) {
                0 | 1 => self.cuts.extend([(at, other), (other, at)]),
                2 => self.cuts.extend([(at, other)]),
                3 => self.cuts.extend([(other, at)]),
                _ => {}
            }
        }
        self.oracle.log(format!("the cuts are {:?}", self.cuts));
    }

    /// Breaks the connection from one machine to another.
    pub(crate) fn reset_connection(&mut self, at: usize, other: usize) {
        self.endpoint(at, |endpoint| {
            let (&member, _) = endpoint.connections.iter().find(|(_, end)| end.machine == other)?;
            endpoint.closed.extend(endpoint.connections.remove_entry(&member));
            Some(())
        });
    }

    /// Works with one end of a connection, if that end is still open.
    fn end<T>(&self, at: usize, session: u64, work: impl FnOnce(&mut Connection) -> T) -> Option<T> {
        self.endpoint(at, |endpoint| {
            endpoint.connections.values_mut().find(|end| end.session == session).map(work)
        })?
    }

    pub(crate) fn endpoint<T>(&self, at: usize, work: impl FnOnce(&mut Endpoint) -> T) -> Option<T> {
        self.machines[at].process.as_ref()?.sockets.endpoint(work)
    }

    /// Returns who accepts a connection from one machine to another.
    pub(super) fn acceptor(&self, from: usize, to: usize) -> Option<LocalIdentity> {
        if !self.reaches(from, to) || self.awake(to).is_none() {
            return None;
        }
        self.endpoint(to, |endpoint| endpoint.local)
    }

    /// Gives an event to the member on a machine, which handles it at once.
    pub(super) fn emit(&mut self, at: usize, event: Event) {
        if matches!(event, Event::Connected { .. } | Event::Disconnected { .. }) {
            self.machines[at].process.as_mut().unwrap().messages.note_connection_change();
        }
        let on_events = self.endpoint(at, |endpoint| {
            endpoint.events.send(event).unwrap();
            Arc::clone(&endpoint.on_events)
        });
        if let Some(on_events) = on_events {
            self.step(at, |_| on_events());
        }
    }

    /// Lets a member dial some of the peers that it is not connected to.
    pub(crate) fn dial(&mut self, from: usize) {
        let missing = self.endpoint(from, |endpoint| {
            let missing =
                endpoint.peers.iter().filter(|(member, _)| !endpoint.connections.contains_key(member));
            missing.map(|(member, addresses)| (*member, addresses.clone())).collect::<Vec<_>>()
        });
        for (member, addresses) in missing.unwrap_or_default() {
            if self.random.one_in(4) {
                self.endpoint(from, |endpoint| endpoint.refused.remove(&member));
                addresses.iter().any(|address| self.connect(from, member, machine_at(address)));
            }
        }
    }

    /// Returns whether the handshake has succeeded.
    fn connect(&mut self, from: usize, member: MemberId, to: usize) -> bool {
        let (Some(dialler), Some(acceptor)) = (self.acceptor(from, from), self.acceptor(from, to)) else {
            return false;
        };
        let is_outdated = self.knows_later_boot(to, from);
        let refusal = if acceptor.cluster != dialler.cluster {
            Some(Refusal::Cluster)
        } else if acceptor.member != member {
            Some(Refusal::Member)
        } else if is_outdated || self.knows_later_boot(from, to) {
            Some(Refusal::OldBoot)
        } else {
            None
        };
        if let Some(refusal) = refusal {
            self.endpoint(from, |endpoint| {
                endpoint.has_later_boot |= refusal == Refusal::OldBoot && is_outdated;
                endpoint.refused.insert(member, RefusedConnection { refusal, message: refusal.to_string() });
            });
            return false;
        }

        self.sessions += 1;
        let session = self.sessions;
        let ends = [(from, to, acceptor), (to, from, dialler)];
        for (at, machine, peer) in ends {
            self.endpoint(at, |endpoint| {
                endpoint.connections.insert(
                    peer.member,
                    Connection { machine, session, inbox: VecDeque::new(), unsent: SendQueue::default() },
                );
                endpoint.newest_boots.insert(peer.member, peer.boot);
                endpoint.refused.remove(&peer.member);
            });
        }
        for (at, _, LocalIdentity { member, boot, .. }) in ends {
            self.emit(
                at,
                Event::Connected { member, boot, session: SessionId(session), version: VERSION_MAX },
            );
        }
        true
    }

    /// Whether the member `at` has met a later process of the member on the machine `of`.
    pub(crate) fn knows_later_boot(&self, at: usize, of: usize) -> bool {
        let Some(peer) = self.endpoint(of, |endpoint| endpoint.local) else { return false };
        self.endpoint(at, |endpoint| endpoint.newest_boots.get(&peer.member) > Some(&peer.boot)) == Some(true)
    }

    /// Gives a member most of the messages that wait for it, and tells it about broken connections.
    pub(crate) fn deliver_to(&mut self, at: usize) {
        let connections = self.endpoint(at, |endpoint| {
            let connections = endpoint.connections.iter();
            connections.map(|(member, end)| (*member, end.machine, end.session)).collect::<Vec<_>>()
        });
        for (member, from, session) in connections.unwrap_or_default() {
            let is_broken = if self.can_send(from, at) && !self.machines[from].is_off {
                !self.deliver_from(at, member, from, session)
            } else {
                // A partition is noticed only after a timeout.
                self.random.one_in(100)
            };
            if is_broken {
                self.endpoint(at, |endpoint| {
                    endpoint.closed.extend(endpoint.connections.remove_entry(&member))
                });
            }
        }

        let closed = self.endpoint(at, |endpoint| std::mem::take(&mut endpoint.closed));
        for (member, Connection { session, .. }) in closed.unwrap_or_default() {
            self.emit(at, Event::Disconnected { member, session: SessionId(session) });
        }
    }

    /// Returns false once the member notices that the other side has closed the connection.
    fn deliver_from(&mut self, at: usize, member: MemberId, from: usize, session: u64) -> bool {
        // Sometimes the rest comes in the next tick. If that could repeat, a healthy link would sometimes
        // time out.
        let is_late = self.oracle.now.is_multiple_of(2) && self.random.one_in(2);
        let mut left = if is_late { self.random.below(3) } else { u64::MAX };
        while self.awake(at).is_some() && left > 0 {
            left -= 1;
            let is_slow =
                self.is_chaotic || self.machines[at].delay_ticks > 0 || self.is_unordered([from, at]);
            let is_due = |packet: &Packet| packet.arrives_at <= self.oracle.now || !is_slow;
            let next = self.end(at, session, |end| {
                if end.inbox.front().is_some_and(is_due) { end.inbox.pop_front() } else { None }
            });
            let Some(Some(packet)) = next else { return self.end(from, session, |_| ()).is_some() };
            self.deliver(at, member, packet);
        }
        true
    }

    fn deliver(&mut self, at: usize, from: MemberId, Packet { sent, content, confirmed_step, .. }: Packet) {
        let frames = Frames::simulated(sent.priority, sent.bytes);
        let event = Event::Messages { from, session: SessionId(sent.session), frames };
        let process = self.machines[at].process.as_mut().unwrap();
        if let Content::Raft(envelope) = &content {
            process.reads.note_received(envelope, confirmed_step);
            process.messages.note_received(from, envelope, process.raft.term, process.raft.last);
            process.shedding.note_received(&envelope.message, self.oracle.now);
            if let Message::Append { committed, .. } = envelope.message
                && (process.raft.leader, process.raft.term) == (Some(from), envelope.term)
                && process.member(|it| it.is_connected(from)) == Some(true)
            {
                process.shedding.note_leaders_commit(committed, self.oracle.now);
            }
        }
        match content {
            Content::Greeting(states) => states.into_iter().for_each(|facts| self.learn_of_peer(at, facts)),
            Content::Report => {}
            Content::Raft(envelope) => match envelope.message {
                // Some messages wait, so that one iteration of the driver handles several.
                Message::AppendResponse { .. } | Message::Forward { .. } if self.random.one_in(2) => {
                    process.sockets.endpoint(|endpoint| endpoint.events.send(event).unwrap());
                    return;
                }
                _ => {}
            },
        }
        self.emit(at, event);
        self.machines[at].process.as_mut().unwrap().messages.note_handled();
    }

    /// Checks the messages of a step, and sends them. `before` is the sender's state before the step.
    pub(super) fn post_messages(&mut self, at: usize, before: &MemberFacts) {
        let outbox = std::mem::take(&mut self.process(at).sockets.0.lock().outbox);
        for sent in outbox {
            let machine = &mut self.machines[at];
            match &mut machine.dies_after_messages {
                Some(0) => {
                    machine.process.as_mut().unwrap().is_dead = true;
                    return;
                }
                Some(left) => *left -= 1,
                None => {}
            }

            let content = if sent.bytes.starts_with(&GREETING) {
                Content::Greeting(Box::new([before.clone(), self.facts(at)]))
            } else if sent.bytes[0] == 0 {
                Content::Report
            } else {
                let (envelope, _) = wire::decode(&sent.bytes).unwrap();
                self.check_message(at, sent.to, &envelope);
                Content::Raft(envelope)
            };
            let confirmed_step = self.process(at).reads.confirmed_step();
            self.send(at, Packet { sent, content, confirmed_step, arrives_at: self.oracle.now });
        }
    }

    fn bytes_per_tick(&self, link: [usize; 2]) -> Option<usize> {
        link.iter().filter_map(|at| self.machines[*at].bytes_per_tick).min()
    }

    fn send(&mut self, from: usize, packet: Packet) {
        let session = packet.sent.session;
        let queued = self.end(from, session, |end| end.unsent.len()).unwrap_or(0);
        if queued == 0 && self.bytes_per_tick([from, packet.sent.to]).is_none() {
            return self.post(from, packet);
        }
        check!(traffic_is_bounded, queued < PACKETS_MAX, "too many messages wait for a link");
        self.end(from, session, |end| end.unsent.push(packet));
    }

    /// Sends as much of a machine's queued messages as its links carry in a tick.
    pub(super) fn transmit(&mut self, from: usize) {
        let mut sent = Vec::new();
        self.endpoint(from, |endpoint| {
            for end in endpoint.connections.values_mut().filter(|end| end.unsent.len() > 0) {
                let bytes = self.bytes_per_tick([from, end.machine]).unwrap_or(usize::MAX);
                end.unsent.transmit(bytes, self.oracle.now, &mut sent);
            }
        });
        for packet in sent {
            self.post(from, packet);
        }
    }

    fn post(&mut self, from: usize, mut packet: Packet) {
        let delay =
            self.random.exponential(self.plan.latency_ticks) + self.machines[packet.sent.to].delay_ticks;
        packet.arrives_at = self.oracle.now + delay;
        if !matches!(packet.content, Content::Raft(_)) {
            return self.enqueue(packet, false);
        }
        let link = [from, packet.sent.to];
        if self.draws_link_fault(link, Fault::Loss, self.plan.loss) {
            return;
        }
        if self.draws_link_fault(link, Fault::Reordering, 100) {
            packet.arrives_at += self.random.exponential(5);
        }
        if self.draws_link_fault(link, Fault::Duplication, self.plan.duplication) {
            let mean = *self.random.pick(&[3, 3, 3, 200]);
            let arrives_at = packet.arrives_at + self.random.exponential(mean);
            self.enqueue(Packet { arrives_at, ..packet.clone() }, true);
        }
        self.enqueue(packet, self.is_unordered(link));
    }

    fn enqueue(&self, packet: Packet, is_unordered: bool) {
        self.end(packet.sent.to, packet.sent.session, |end| {
            // Greetings and reports are urgent, so they overtake Raft messages, and nothing overtakes them.
            let may_overtake = is_unordered || self.is_chaotic && !matches!(packet.content, Content::Raft(_));
            let stays_ahead = |other: &Packet| {
                !may_overtake
                    || other.arrives_at <= packet.arrives_at
                    || !matches!(other.content, Content::Raft(_))
            };
            let position = end.inbox.iter().rposition(stays_ahead).map_or(0, |position| position + 1);
            end.inbox.insert(position, packet);
            check!(traffic_is_bounded, end.inbox.len() < PACKETS_MAX, "too many messages are in flight");
        });
    }
}
