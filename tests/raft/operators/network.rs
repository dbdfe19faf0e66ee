//! Connections and questions between machines. Like TCP, a connection delivers in order until it breaks.

use std::collections::VecDeque;

use spinney::Timestamp;
use spinney::internals::lineage::{Greeting, Profile, Reply, ReplySource, Response, Target};
use spinney::internals::raft::Envelope;

use super::truth::Facts;
use super::world::{MACHINES, World, machine_at};

pub(super) enum Frame {
    Greeting(Box<Greeting>),
    /// A message, and the log time of its sender.
    Raft(Envelope, Option<Timestamp>),
}

/// The frames in flight from one machine to another, each with the true state of its sender.
pub(super) type Link = VecDeque<(Frame, Facts)>;

/// A reply, and the true state of the member that has sent it.
pub(super) type TracedReply = (Reply, Option<Facts>);

impl World {
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        self.machines[from].side == self.machines[to].side && !self.machines[to].is_off
    }

    pub(super) fn update_connections(&mut self) {
        for from in 0..MACHINES {
            for to in (0..MACHINES).filter(|to| *to != from) {
                if !self.reaches(from, to) {
                    // A partition is noticed only after a timeout.
                    if self.random.one_in(60) {
                        self.disconnect(from, to);
                    }
                } else if !self.links.contains_key(&(from, to)) && self.random.one_in(4) {
                    self.dial(from, to);
                }
            }
        }
    }

    /// Connects two members if the handshake would succeed.
    fn dial(&mut self, from: usize, to: usize) {
        let (Some(dialler), Some(acceptor)) = (self.awake(from), self.awake(to)) else { return };
        // Both have to notice the end of their last connection first.
        if dialler.is_connected_to(to) || acceptor.is_connected_to(from) || !dialler.expects(acceptor) {
            return;
        }
        if acceptor.knows_later_boot_of(dialler) {
            self.with_process(from, |process, truth, _| process.handle_refused_boot(truth));
            return;
        }
        if !dialler.accepts(acceptor) || !acceptor.accepts(dialler) {
            return;
        }

        let ends = [(from, to, acceptor.member_and_boot()), (to, from, dialler.member_and_boot())];
        for (at, peer, (member, boot)) in ends {
            if let Some(&replaced) = self.awake(at).unwrap().connections.get(&member) {
                self.disconnect(at, replaced);
            }
            self.links.insert((at, peer), Link::new());
            self.with_process(at, |process, truth, _| process.connected(peer, member, boot, truth));
        }
    }

    fn disconnect(&mut self, one: usize, other: usize) {
        self.links.remove(&(one, other));
        self.links.remove(&(other, one));
    }

    pub(super) fn disconnect_all(&mut self, at: usize) {
        self.links.retain(|(from, to), _| *from != at && *to != at);
    }

    /// Gives a process most of the frames that wait for it, and tells it about broken connections.
    pub(super) fn deliver_to(&mut self, at: usize) {
        let Some(process) = self.awake(at) else { return };
        for (member, from) in process.connections.clone() {
            if !self.links.contains_key(&(from, at)) {
                self.with_process(at, |process, truth, _| process.disconnected(member, truth));
                continue;
            }
            while self.reaches(from, at)
                && !self.random.one_in(8)
                && let Some((frame, sender)) = self.links.get_mut(&(from, at)).and_then(Link::pop_front)
            {
                self.with_process(at, |process, truth, _| process.receive(member, frame, &sender, truth));
            }
        }
    }

    /// Exchanges profiles with the members at `targets`.
    pub(super) fn ask(&mut self, profile: &Profile, asker: &Facts, targets: Vec<Target>) -> Vec<TracedReply> {
        let mut replies = Vec::new();
        for target in targets {
            let to = machine_at(&target.address);
            let response = if !self.reaches(asker.machine, to) {
                Response::TimedOut
            } else if self.machines[to].process.is_none() {
                Response::Absent
            } else {
                let answer =
                    self.with_process(to, |process, truth, _| process.answer(profile.clone(), asker, truth));
                answer.map_or(Response::Silent, |profile| Response::Member(Box::new(profile)))
            };
            let facts = self.awake(to).map(|process| process.facts());
            replies.push((Reply { source: ReplySource::Asked(target), response }, facts));
        }
        replies
    }

    /// Runs a round of questions for a running member. The replies arrive at later ticks, so they may be stale.
    pub(super) fn ask_if_due(&mut self, at: usize) {
        let Some(process) = self.awake(at) else { return };
        if !process.is_round_due() {
            return;
        }
        let refuses = |address: &str, expected| {
            let to = machine_at(address);
            self.reaches(at, to)
                && self.awake(to).is_some_and(|peer| {
                    peer.replica.identity() != expected
                        || process.knows_later_boot_of(peer)
                        || peer.knows_later_boot_of(process)
                })
        };
        let targets = process.targets(refuses);
        let profile = process.own_state().profile;
        let replies = self.ask(&profile, &process.facts(), targets);
        self.with_process(at, |process, _, _| process.begin_round(replies));
    }
}
