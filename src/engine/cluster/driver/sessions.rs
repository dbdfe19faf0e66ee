//! Tracks the connections to other members.
//!
//! On a new connection, both members send a *greeting* that summarizes their data. The rest of the engine
//! treats a peer as connected only after the [`Gate`](crate::lineage::Gate) has *admitted* it, which means
//! that its data does not conflict with ours.

use crate::base::model::ids::MemberId;
use crate::consensus::net::SessionId;
use crate::consensus::raft::Envelope;
use crate::engine::cluster::local::LocalMember;
use crate::engine::cluster::local::message_codec;
use crate::lineage::{Greeting, Profile};
use crate::state::replica::ReplicaInput;
use crate::state::tree::VERSION_WITH_LINEAGE;

impl LocalMember {
    pub(crate) fn connection_opened(&mut self, member: MemberId, session: SessionId, version: u16) {
        let log = self.event_log();
        log.emit(format_args!("connected to {} with protocol version {version}", log.name(member)));

        // A new connection replaces the old one, whose last messages may be lost. So report a disconnect
        // first.
        if self.sessions.remove(&member).is_some() {
            self.votes.disconnected(member);
            self.step(ReplicaInput::Disconnected(member));
        }
        self.connections.insert(member, (session, version));
        self.gate.connected(member, version < VERSION_WITH_LINEAGE);
        self.greet_if_due(member);
        self.update_admission(member);
    }

    pub(crate) fn connection_closed(&mut self, member: MemberId, session: SessionId) {
        if self.connections.get(&member).is_some_and(|(current, _)| *current == session) {
            let log = self.event_log();
            log.emit(format_args!("disconnected from {}", log.name(member)));
            self.connections.remove(&member);
            self.gate.disconnected(member);
            self.update_admission(member);
        }
    }

    /// Checks the greeting of `member`, and starts or stops exchanging Raft messages with it accordingly.
    /// Returns the sender's profile, from which the caller decides whether this member must stop, or `None`
    /// if the sender is not connected.
    pub(crate) fn receive_greeting(&mut self, member: MemberId, greeting: Greeting) -> Option<Profile> {
        let profile = self.gate.receive(&self.replica, member, greeting);
        self.update_admission(member);
        profile
    }

    /// Returns true if the [`Gate`] allows this message from a peer to reach Raft.
    pub(crate) fn lets_pass(&mut self, envelope: &Envelope) -> bool {
        let passes = self.gate.lets_pass(&self.replica, envelope);
        if !passes {
            self.update_admission(envelope.from);
        }
        passes
    }

    /// Sends a greeting to each connected peer for which one is due.
    pub(crate) fn greet_peers(&mut self) {
        let is_due = |member: &MemberId| self.gate.is_greeting_due(*member, self.replica.raft());
        let due: Vec<_> = self.connections.keys().copied().filter(is_due).collect();
        for member in due {
            self.greet_if_due(member);
        }
    }

    pub(crate) fn greet_if_due(&mut self, member: MemberId) {
        if self.gate.is_greeting_due(member, self.replica.raft()) {
            let profile = self.profile();
            self.gate.greet(member, profile, |greeting| {
                message_codec::send_greeting(&*self.endpoint, member, &greeting)
            });
        }
    }

    /// Reports `member` to the replica as connected or disconnected, if that has changed. A member counts as
    /// connected while it has an open connection and its data is compatible with ours.
    fn update_admission(&mut self, member: MemberId) {
        let is_admitted = self.gate.is_admitted(member);
        if is_admitted == self.sessions.contains_key(&member) {
            return;
        }
        if is_admitted {
            let (session, version) = self.connections[&member];
            self.sessions.insert(member, session);
            self.versions.insert(member, version);
            self.space_reporters.remove(&member);
            self.votes.connected(&*self.endpoint, member, version);
            self.step(ReplicaInput::Connected(member));
        } else {
            self.sessions.remove(&member);
            self.votes.disconnected(member);
            self.stats.disconnected(member);
            self.step(ReplicaInput::Disconnected(member));
        }
    }
}
