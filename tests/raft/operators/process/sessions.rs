//! Takes the place of the handshake, and of `src/engine/cluster/driver/sessions.rs`.

use spinney::MemberId;
use spinney::internals::BootId;
use spinney::internals::lineage::{Reply, StopKind};
use spinney::internals::raft::{Envelope, Message};
use spinney::internals::replica::Input;

use super::Process;
use crate::operators::network::Frame;
use crate::operators::truth::{Facts, Truth};
use crate::operators::world::clock;

impl Process {
    pub(crate) fn member_and_boot(&self) -> (MemberId, BootId) {
        (self.replica.raft().id(), self.replica.raft().boot())
    }

    pub(crate) fn is_connected_to(&self, machine: usize) -> bool {
        self.connections.values().any(|connected| *connected == machine)
    }

    /// Whether this member dials the address of `peer`, and finds the member there that it expects.
    pub(crate) fn expects(&self, peer: &Self) -> bool {
        let raft = self.replica.raft();
        let identity = peer.replica.identity();
        if identity.cluster != self.replica.identity().cluster || identity.member == raft.id() {
            return false;
        }
        let is_stored = [raft.membership(), raft.applied_membership()].iter().any(|membership| {
            membership
                .contacts
                .get(&identity.member)
                .is_some_and(|known| known.peer_addresses == peer.standing.addresses)
        });
        is_stored || self.discovery.found_members.get(&identity.member) == Some(&peer.standing.addresses)
    }

    pub(crate) fn knows_later_boot_of(&self, peer: &Self) -> bool {
        let (member, boot) = peer.member_and_boot();
        self.newest_boots.get(&member).is_some_and(|newest| *newest > boot)
    }

    /// Whether the handshake accepts `peer`. Only a later boot replaces a connection.
    pub(crate) fn accepts(&self, peer: &Self) -> bool {
        let (member, boot) = peer.member_and_boot();
        if self.connections.contains_key(&member) {
            return boot > self.newest_boots[&member];
        }
        !self.knows_later_boot_of(peer)
    }

    pub(crate) fn handle_refused_boot(&mut self, truth: &mut Truth) {
        if self.answered_read.is_none() {
            self.retire_for(StopKind::RunsElsewhere, truth);
        }
    }

    pub(crate) fn connected(&mut self, machine: usize, member: MemberId, boot: BootId, truth: &mut Truth) {
        self.disconnected(member, truth);
        self.connections.insert(member, machine);
        self.newest_boots.insert(member, boot);
        self.gate.connected(member, false);
        self.greet_if_due(member);
    }

    pub(crate) fn disconnected(&mut self, member: MemberId, truth: &mut Truth) {
        self.connections.remove(&member);
        self.gate.disconnected(member);
        self.update_admission(member, truth);
    }

    pub(crate) fn receive(&mut self, from: MemberId, frame: Frame, sender: &Facts, truth: &mut Truth) {
        match frame {
            Frame::Greeting(greeting) => {
                let profile = self.gate.receive(&self.replica, from, *greeting).unwrap();
                self.update_admission(from, truth);
                self.consider(&Reply::told(profile), sender, truth);
            }
            Frame::Raft(envelope, log_time) if self.gate.lets_pass(&self.replica, &envelope) => {
                if let Some(time) = log_time {
                    self.replica.learn_log_time(clock(self.machine, truth.now), time);
                }
                self.pass_to_raft(envelope, sender, truth);
            }
            Frame::Raft(..) => self.update_admission(from, truth),
        }
        assert!(
            truth.has_tampered || self.gate.is_admitted(from),
            "false alarm: m{} shuts out {sender:?}",
            self.machine
        );
    }

    fn pass_to_raft(&mut self, envelope: Envelope, sender: &Facts, truth: &mut Truth) {
        let raft = self.replica.raft();
        let is_from_leader =
            matches!(envelope.message, Message::Append { .. } | Message::SnapshotOffer { .. })
                && envelope.term >= raft.hard_state().term
                && !raft.is_stopped();
        if is_from_leader && !self.facts().has_data {
            self.directory.history = sender.history;
        }
        self.step(Input::Receive(envelope), truth);
        if is_from_leader {
            let own = self.facts();
            assert!(own.agrees_with(sender), "rules 3 and 4: {own:?} follows {sender:?}");
        }
    }

    pub(super) fn send(&mut self, envelope: Envelope, truth: &Truth) {
        if self.admitted.contains(&envelope.to) {
            self.greet_if_due(envelope.to);
            let log_time = self.replica.known_log_time(clock(self.machine, truth.now));
            self.transmit(envelope.to, Frame::Raft(envelope, log_time));
        }
    }

    pub(super) fn transmit(&mut self, to: MemberId, frame: Frame) {
        if let Some(&machine) = self.connections.get(&to) {
            self.outbox.push((machine, (frame, self.facts())));
        }
    }

    pub(super) fn greet_peers(&mut self) {
        for member in self.connections.clone().into_keys() {
            self.greet_if_due(member);
        }
    }

    fn greet_if_due(&mut self, member: MemberId) {
        if !self.gate.is_greeting_due(member, self.replica.raft()) {
            return;
        }
        let facts = self.facts();
        let profile = self.own_state().profile;
        self.gate.greet(member, profile, |greeting| {
            self.outbox.push((self.connections[&member], (Frame::Greeting(Box::new(greeting)), facts)));
            true
        });
    }

    fn update_admission(&mut self, member: MemberId, truth: &mut Truth) {
        if self.gate.is_admitted(member) {
            if self.admitted.insert(member) {
                self.step(Input::Connected(member), truth);
            }
        } else if self.admitted.remove(&member) {
            self.step(Input::Disconnected(member), truth);
        }
    }
}
