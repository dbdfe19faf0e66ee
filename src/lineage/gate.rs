//! [`Gate`]: keeps the messages of members with conflicting data away from Raft.
//!
//! ```text
//!   a connection opens ──► both sides send a greeting ──► no conflict ──► Raft's messages pass
//!   a member becomes leader ──► it greets each peer again, before its first entry
//! ```
//! A greeting describes the sender's data. A new leader greets again because logs can diverge after the
//! connection was opened: members that lag may elect a leader that lacks committed entries. Ordinary
//! replication messages trigger no comparison, so they cost only a map lookup.

use serde::{Deserialize, Serialize};

use super::conflict::{DataSummary, log_proves_divergence};
use super::profile::Profile;
use crate::base::collections::SmallMap;
use crate::base::model::entry::EntryId;
use crate::base::model::ids::{MemberId, Term};
use crate::consensus::raft::{Envelope, Message, Raft, RaftConfig, Role};
use crate::state::replica::Replica;

/// While the data of two members conflicts, they resend their profiles at this interval. Which member stops
/// depends on which has a leader, and leaders come and go.
const CONFLICT_GREETING_TICKS: u64 = 25;

/// After a voter connects, candidates that lack entries which it has applied are blocked for this many
/// maximum election timeouts. The time is limited because that voter may be unable to win an election itself.
const HEAD_START_TIMEOUTS: u64 = 10;

/// Describes the sender and its data to a peer. It is the first message on every connection between members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Greeting {
    /// Describes the sender.
    pub profile: Profile,
    /// True if the sender has found that its data conflicts with the receiver's data. The receiver then
    /// resends its profile periodically.
    pub is_in_conflict: bool,
}

/// Filters incoming Raft messages, so that none gets through from a member whose data conflicts with the
/// local data.
#[derive(Clone, Debug)]
pub struct Gate {
    peers: SmallMap<MemberId, GatePeer>,
    /// The last leader, with its term, whose log was found compatible with the local log. Its messages pass
    /// without another comparison.
    checked_leader: Option<(MemberId, Term)>,
    /// Ticks since the gate was created.
    now: u64,
    head_start_ticks: u64,
}

#[derive(Clone, Debug, Default)]
struct GatePeer {
    /// The newest greeting on this connection.
    greeting: Option<Greeting>,
    connected_at: u64,
    /// True if the peer's messages may reach Raft.
    is_admitted: bool,
    /// True if the local log has proved that the peer's log has diverged from it.
    has_log_diverged: bool,
    is_greeting_due: bool,
    /// If this member was the leader when it last greeted the peer, the term in which it led.
    greeted_as_leader: Option<Term>,
}

impl GatePeer {
    fn is_in_conflict(&self) -> bool {
        self.greeting.is_some() && !self.is_admitted
    }

    /// Compares the data that the peer has described with the current data of `replica`, and admits the peer
    /// only if they do not conflict.
    fn compare(&mut self, replica: &Replica) {
        let Some(greeting) = &self.greeting else { return };
        self.is_admitted = greeting.profile.conflict_for(&DataSummary::of(replica)).is_none();
    }

    /// Whether the peer's log, which now ends with `last`, certainly lacks `entry`.
    fn lacks_entry(&self, last: EntryId, entry: EntryId) -> bool {
        if last.index < entry.index {
            return true;
        }

        // The peer's log may have changed since its greeting. But if the greeting knows the term of `last`, it
        // is right about all earlier entries, by the Log Matching Property.
        let Some(Greeting { profile, .. }) = &self.greeting else { return false };
        let term_at = |index| profile.data.terms.term_start_at(index).map(|first| first.id.term);
        term_at(last.index) == Some(last.term) && term_at(entry.index).is_some_and(|term| term != entry.term)
    }
}

impl Gate {
    /// Creates a gate without connections.
    #[must_use]
    pub fn new(config: &RaftConfig) -> Self {
        let head_start_ticks = HEAD_START_TIMEOUTS * u64::from(config.election_ticks_max);
        Self { peers: SmallMap::new(), checked_leader: None, now: 0, head_start_ticks }
    }

    /// Handles a new connection, which replaces any earlier one with that member.
    pub fn connected(&mut self, member: MemberId) {
        let peer = GatePeer { is_greeting_due: true, connected_at: self.now, ..GatePeer::default() };
        self.peers.insert(member, peer);
    }

    /// Handles a closed connection.
    pub fn disconnected(&mut self, member: MemberId) {
        self.peers.remove(&member);
    }

    /// Advances time by one tick, and periodically schedules a new greeting for each peer whose data
    /// conflicts.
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

    /// Schedules a new greeting for every peer, so that they all learn that this member has stopped.
    pub fn greet_all_again(&mut self) {
        for peer in self.peers.values_mut() {
            peer.is_greeting_due = true;
        }
    }

    /// Whether `member` is connected, and its data does not conflict with the local data.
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
        peer.is_greeting_due || is_new_leader
    }

    /// Sends this member's current `profile` to `member` by calling `send`. If `send` returns `false`, the
    /// greeting was not sent and remains due.
    pub fn greet(&mut self, member: MemberId, mut profile: Profile, send: impl FnOnce(Greeting) -> bool) {
        let Some(peer) = self.peers.get_mut(&member) else { return };
        let led_term = if profile.data.is_leader { Some(profile.data.term) } else { None };
        profile.members.retain(|known, _| *known == member || *known == profile.member);
        profile.has_log_diverged = peer.has_log_diverged;
        if send(Greeting { profile, is_in_conflict: peer.is_in_conflict() }) {
            peer.is_greeting_due = false;
            peer.greeted_as_leader = led_term;
        }
    }

    /// Handles a greeting from `member`, and admits the member unless its data conflicts. Returns its profile
    /// for [`decide`](super::decide()), or `None` if it is not connected.
    pub fn receive(
        &mut self,
        replica: &Replica,
        member: MemberId,
        mut greeting: Greeting,
    ) -> Option<Profile> {
        let peer = self.peers.get_mut(&member)?;

        // Remember a divergence for as long as the connection lasts, because the entries that prove it may be
        // compacted later.
        if !peer.has_log_diverged && log_proves_divergence(replica, &greeting.profile.data) {
            peer.has_log_diverged = true;
            peer.is_greeting_due = true;
        }

        greeting.profile.has_log_diverged |= peer.has_log_diverged;
        let profile = greeting.profile.clone();
        peer.greeting = Some(greeting);
        peer.compare(replica);
        Some(profile)
    }

    /// Returns whether this message may be passed to Raft. Some messages cause the sender's data to be
    /// compared again, and if that finds a conflict, the sender's later messages are blocked too.
    pub fn allows(&mut self, replica: &Replica, envelope: &Envelope) -> bool {
        let Envelope { from, term, message, .. } = envelope;
        let Some(peer) = self.peers.get_mut(from) else { return false };
        if !peer.is_admitted {
            return false;
        }
        debug_assert!(peer.greeting.is_some(), "{from} has not described its data");
        debug_assert!(!peer.has_log_diverged, "{from} is admitted with a diverged log");

        match message {
            Message::Append { .. }
            | Message::Committed { .. }
            | Message::SnapshotOffer { .. }
            | Message::SnapshotChunk { .. }
            | Message::TimeoutNow { .. } => {
                // Only a leader sends these messages. Compare its data once per term.
                if self.checked_leader == Some((*from, *term)) {
                    return true;
                }
                let has_greeted_as_leader = peer.greeting.as_ref().is_some_and(|greeting| {
                    greeting.profile.data.is_leader && greeting.profile.data.term == *term
                });
                if !has_greeted_as_leader {
                    return false;
                }
                // Compare the data again, because this member may have received entries from another leader
                // since the greeting arrived.
                peer.compare(replica);
                if peer.is_admitted {
                    self.checked_leader = Some((*from, *term));
                }
                peer.is_admitted
            }
            Message::PreVote { last, .. } | Message::Vote { last, .. } => {
                peer.compare(replica);
                // Let the request of a removed member through even if its log is behind, because Raft's
                // response tells it of its removal.
                let is_removed = replica.raft().is_removed(*from);
                // Raft would vote for this candidate, although its log lacks entries that this member
                // has applied. The candidate can win only if voters run on stale disk copies. The gate would
                // then block it as leader, and it would be re-elected endlessly.
                let would_be_refused =
                    *last > replica.raft().last() && peer.lacks_entry(*last, replica.applied());
                peer.is_admitted
                    && (is_removed || !would_be_refused && !self.would_lose_entries(replica.raft(), *last))
            }
            Message::PreVoteResponse { granted: true, .. } => {
                // This member must not win an election either if it lacks entries that another voter has
                // applied.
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
    /// Normally Raft never elects such a candidate. But the candidate can win if one of the voters has lost
    /// those entries, for example by starting from an old copy of its disk.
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
