//! [`Gate`]: keeps the messages of members with conflicting data away from Raft.
//!
//! ```text
//!   a connection opens ──► both sides send a greeting ──► no conflict ──► Raft's messages pass
//!   a member becomes leader ──► it greets each peer again, before its first entry
//! ```
//! The second greeting is needed because a fork can arise later: members that lag may elect a leader that lacks
//! committed entries. In between, nothing is compared, so replication pays only for a lookup.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::conflict::{DataSummary, disputes_log};
use super::profile::Profile;
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{MemberId, Term};
use crate::consensus::raft::{Envelope, Message, Raft, RaftConfig, Role};
use crate::state::replica::Replica;

/// Number of ticks between two greetings in a conflict. Which side stops depends on phases, and those change.
const CONFLICT_GREETING_TICKS: u64 = 25;

/// Number of longest election timeouts for which a voter that is ahead keeps others from being elected. There is a limit
/// because that voter may be unable to win.
const HEAD_START_TIMEOUTS: u64 = 10;

/// The first message on a connection between members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// Describes the sender.
    pub profile: Profile,
    /// Whether the sender has found a conflict, and so needs current profiles of the receiver.
    pub is_in_conflict: bool,
}

/// Decides which messages of connected members reach Raft.
#[derive(Clone, Debug)]
pub struct Gate {
    peers: BTreeMap<MemberId, Peer>,
    /// The leader whose log was last found to continue this member's log.
    checked_leader: Option<(MemberId, Term)>,
    now: u64,
    head_start_ticks: u64,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    /// Versions before 0.4 send no greeting. They are trusted, as they always were.
    is_older_version: bool,
    /// The newest greeting on this connection.
    greeting: Option<Greeting>,
    connected_at: u64,
    is_admitted: bool,
    /// Whether this member's own log has shown a fork from the peer.
    is_log_disputed: bool,
    is_greeting_due: bool,
    /// The newest term in which this member has greeted the peer as its leader.
    greeted_as_leader: Option<Term>,
}

impl Peer {
    fn is_in_conflict(&self) -> bool {
        self.greeting.is_some() && !self.is_admitted
    }

    /// Compares the peer's greeting with the current data of `replica`.
    fn compare(&mut self, replica: &Replica) {
        let Some(greeting) = &self.greeting else { return };
        self.is_admitted = greeting.profile.conflict_for(&DataSummary::of(replica)).is_none();
    }
}

impl Gate {
    /// Creates a gate without connections.
    #[must_use]
    pub fn new(config: &RaftConfig) -> Self {
        let head_start_ticks = HEAD_START_TIMEOUTS * u64::from(config.election_ticks_max);
        Self { peers: BTreeMap::new(), checked_leader: None, now: 0, head_start_ticks }
    }

    /// Handles a new connection, which replaces any earlier one with that member.
    pub fn connected(&mut self, member: MemberId, is_older_version: bool) {
        let peer = Peer {
            is_older_version,
            is_admitted: is_older_version,
            is_greeting_due: true,
            connected_at: self.now,
            ..Peer::default()
        };
        self.peers.insert(member, peer);
    }

    /// Handles the end of a connection.
    pub fn disconnected(&mut self, member: MemberId) {
        self.peers.remove(&member);
    }

    /// Handles a tick.
    pub fn tick(&mut self) {
        self.now += 1;
        if !self.now.is_multiple_of(CONFLICT_GREETING_TICKS) {
            return;
        }
        for peer in self.peers.values_mut() {
            if peer.is_in_conflict() || peer.greeting.as_ref().is_some_and(|greeting| greeting.is_in_conflict)
            {
                peer.is_greeting_due = true;
            }
        }
    }

    /// Lets all peers receive a new greeting, because this member has stopped.
    pub fn greet_all_again(&mut self) {
        for peer in self.peers.values_mut() {
            peer.is_greeting_due = true;
        }
    }

    /// Whether `member` is connected, and its data does not conflict with that of this member.
    #[must_use]
    pub fn is_admitted(&self, member: MemberId) -> bool {
        self.peers.get(&member).is_some_and(|peer| peer.is_admitted)
    }

    /// Whether `member` must receive a greeting before any other message.
    #[must_use]
    pub fn is_greeting_due(&self, member: MemberId, raft: &Raft) -> bool {
        let Some(peer) = self.peers.get(&member) else { return false };
        let is_new_leader =
            raft.role() == Role::Leader && peer.greeted_as_leader != Some(raft.hard_state().term);
        !peer.is_older_version && (peer.is_greeting_due || is_new_leader)
    }

    /// Greets `member` with this member's current `profile`. If `send` returns false, the greeting stays due.
    pub fn greet(&mut self, member: MemberId, mut profile: Profile, send: impl FnOnce(Greeting) -> bool) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let led_term = profile.data.is_leader.then_some(profile.data.term);
        profile.members.retain(|known, _| *known == member || *known == profile.member);
        profile.is_log_disputed = peer.is_log_disputed;
        if send(Greeting { profile, is_in_conflict: peer.is_in_conflict() }) {
            peer.is_greeting_due = false;
            peer.greeted_as_leader = led_term;
        }
    }

    /// Handles a greeting of `member`. Returns its profile for [`decide`](super::decide).
    pub fn receive(
        &mut self,
        replica: &Replica,
        member: MemberId,
        mut greeting: Greeting,
    ) -> Option<Profile> {
        let peer = self.peers.get_mut(&member)?;
        // The proof may be compacted away later, so it counts for the whole connection.
        if !peer.is_log_disputed && disputes_log(replica, &greeting.profile.data) {
            peer.is_log_disputed = true;
            peer.is_greeting_due = true;
        }
        greeting.profile.is_log_disputed |= peer.is_log_disputed;
        let profile = greeting.profile.clone();
        peer.greeting = Some(greeting);
        peer.compare(replica);
        Some(profile)
    }

    /// Returns whether Raft may receive this message. Afterwards, its sender may no longer be admitted.
    pub fn lets_pass(&mut self, replica: &Replica, envelope: &Envelope) -> bool {
        let Envelope { from, term, message, .. } = envelope;
        let Some(peer) = self.peers.get_mut(from) else { return false };
        if !peer.is_admitted {
            return false;
        }
        match message {
            Message::Append { .. }
            | Message::Committed { .. }
            | Message::SnapshotOffer { .. }
            | Message::SnapshotChunk { .. }
            | Message::TimeoutNow { .. } => {
                if self.checked_leader == Some((*from, *term)) {
                    return true;
                }
                let has_greeted_as_leader = peer.greeting.as_ref().is_some_and(|greeting| {
                    greeting.profile.data.is_leader && greeting.profile.data.term == *term
                });
                if !has_greeted_as_leader && !peer.is_older_version {
                    return false;
                }
                // This member may have followed another leader since that greeting.
                peer.compare(replica);
                if peer.is_admitted {
                    self.checked_leader = Some((*from, *term));
                }
                peer.is_admitted
            }
            Message::PreVote { last, .. } | Message::Vote { last, .. } => {
                peer.compare(replica);
                // A removed member learns of its removal from the answer.
                let is_removed = replica.raft().is_removed(*from);
                peer.is_admitted && (is_removed || !self.would_lose_entries(replica.raft(), *last))
            }
            Message::PreVoteAnswer { granted: true, .. } => {
                !self.would_lose_entries(replica.raft(), replica.raft().last())
            }
            Message::Removed { .. } => {
                peer.compare(replica);
                peer.is_admitted
            }
            _ => true,
        }
    }

    /// Whether a leader whose log ends with `last` would lack entries that another voter has applied.
    ///
    /// Normally such a candidate finds no majority. But it does if a voter has forgotten those entries.
    fn would_lose_entries(&self, raft: &Raft, last: EntryId) -> bool {
        self.peers.iter().any(|(&member, peer)| {
            let Some(Greeting { profile, .. }) = &peer.greeting else { return false };
            peer.is_admitted
                && profile.data.applied > last
                && profile.runs_with_data()
                && raft.membership().is_voter(member)
                && self.now - peer.connected_at < self.head_start_ticks
        })
    }
}
