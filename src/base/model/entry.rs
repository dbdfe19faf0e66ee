//! Types of the replicated log, shared by Raft, the log on disk and the peer protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::codec::{self, DecodeError};
use super::ids::{BootId, LogIndex, MemberId, Term, Timestamp};

/// Term and position of an entry. Two entries with the same id are the same entry.
///
/// Ordered by term first, as Raft compares logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EntryId {
    /// Term of the leader that created the entry.
    pub term: Term,
    /// Position in the log.
    pub index: LogIndex,
}

/// One slot of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// Term and position. Terms never decrease along a log.
    pub id: EntryId,
    /// When the leader created the entry, according to the cluster's clock. Never decreases along a log.
    pub time: Timestamp,
    /// The id by which a retried proposal is recognized as a duplicate. `None` for entries that are never
    /// retried: those that a leader adds on its own, and the proposals of a leader that is the only member.
    pub proposal_id: Option<ProposalId>,
    /// Content of the entry.
    pub payload: Payload,
}

/// Id of a proposal. Each member counts its proposals from 1 after every start of its process, without gaps.
///
/// A member that does not learn the outcome of a proposal proposes it again under the same id. The members
/// apply it once: see [`AppliedProposals`](super::dedup::AppliedProposals).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ProposalId {
    /// The member on which the write was submitted.
    pub member: MemberId,
    /// Identifies the run of the member's process that made the proposal.
    pub boot: BootId,
    /// The number of the proposal, counted from 1 since the member's process started.
    pub sequence: u64,
}

/// Content of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Payload {
    /// Nothing. A new leader starts its term with this entry.
    Noop,
    /// Membership that takes effect with this entry. Boxed, because it is rare and large.
    Membership(Box<Membership>),
    /// An encoded command for the tree of keys. Raft and the log treat it as opaque bytes.
    Command(#[serde(with = "super::codec::bytes")] Arc<[u8]>),
}

/// The members of the cluster, and which of them vote.
///
/// While the voters change, the configuration is *joint*: a decision needs a majority of `voters` and a
/// majority of `outgoing`.
///
/// `contacts` contains exactly the members that are in `voters`, `outgoing` or `learners`. No member is in
/// both `voters` and `learners`, but one that is being demoted may be in both `outgoing` and `learners`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Membership {
    /// Members that vote, and whose durable copies count towards a quorum.
    pub voters: BTreeSet<MemberId>,
    /// Voters before the current change. Empty unless the configuration is joint.
    pub outgoing: BTreeSet<MemberId>,
    /// Members that receive the log but do not vote.
    pub learners: BTreeSet<MemberId>,
    /// Name and addresses of each member.
    pub contacts: BTreeMap<MemberId, MemberAddresses>,
    /// Whether a member was added, removed, promoted or demoted since bootstrap.
    pub was_changed: bool,
}

/// Name and addresses of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "StoredAddresses", into = "StoredAddresses")]
pub struct MemberAddresses {
    /// Human-readable name.
    pub name: String,
    /// The addresses at which other members reach this member.
    pub peer_addresses: Vec<String>,
    /// The addresses at which clients reach this member. Empty if it serves no clients.
    pub client_addresses: Vec<String>,
    /// Whether the member was added as a learner, and gets its vote only when an operator promotes it.
    pub stays_learner: bool,
}

/// [`MemberAddresses`] in logs, snapshots and messages. This format has no field for `stays_learner`, which is written
/// as a last client address instead.
#[derive(Serialize, Deserialize)]
struct StoredAddresses {
    name: String,
    peer_addresses: Vec<String>,
    client_addresses: Vec<String>,
}

impl StoredAddresses {
    const STAYS_LEARNER: &str = "learner:";
}

impl From<MemberAddresses> for StoredAddresses {
    fn from(addresses: MemberAddresses) -> Self {
        let MemberAddresses { name, peer_addresses, mut client_addresses, stays_learner } = addresses;
        if stays_learner {
            client_addresses.push(Self::STAYS_LEARNER.to_owned());
        }
        Self { name, peer_addresses, client_addresses }
    }
}

impl From<StoredAddresses> for MemberAddresses {
    fn from(stored: StoredAddresses) -> Self {
        let StoredAddresses { name, peer_addresses, mut client_addresses } = stored;
        let mark = client_addresses.pop_if(|address| address == StoredAddresses::STAYS_LEARNER);
        Self { name, peer_addresses, client_addresses, stays_learner: mark.is_some() }
    }
}

/// Raft's hard state: a member makes it durable before it sends anything that relies on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct HardState {
    /// Newest term that this member knows.
    pub term: Term,
    /// Candidate that this member voted for in that term.
    pub vote: Option<MemberId>,
    /// The id of the most recent start of this member's process.
    pub boot: BootId,
    /// How far this member's log may have reached before it lost its disk, as learned from the other members.
    /// The member votes for no candidate whose log is behind this position, because that candidate could lack
    /// committed entries.
    pub min_log_position: LogPosition,
}

/// How far a member has progressed: its newest term and its last log entry. A member that starts with an
/// empty disk requests the positions of the other initial members, in case it has lost data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogPosition {
    /// The newest term that the member has seen, or may have seen before it lost its disk.
    pub term: Term,
    /// The last entry that the member stores, or may have stored before it lost its disk.
    pub last: EntryId,
}

impl LogPosition {
    /// Combines two positions by taking the maximum of each field separately.
    #[must_use]
    pub fn fieldwise_max(self, other: Self) -> Self {
        Self { term: self.term.max(other.term), last: self.last.max(other.last) }
    }
}

/// One record of the log, made durable by one fsync. The fields are applied in this order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogAppend {
    /// New hard state, if it changed.
    pub hard_state: Option<HardState>,
    /// If set, the entries from this position on are removed, because a new leader is overwriting them.
    pub truncate_from: Option<LogIndex>,
    /// New entries at consecutive positions, after the truncation.
    pub entries: Vec<Entry>,
    /// If set, a snapshot that is already on disk replaces the log up to and including this entry.
    pub snapshot: Option<EntryId>,
    /// The commit index when this record was written, or 0. After a restart, the member can apply the log up
    /// to here without waiting for a leader. It is only a hint, so a new commit index alone never causes an
    /// fsync.
    pub committed: LogIndex,
}

impl LogAppend {
    /// Returns the range of log indexes that an encoded `LogAppend` contains, without decoding all of it.
    /// Only the fields before `entries`, the number of entries, and the id of the first entry are read.
    pub(crate) fn decode_indexes(bytes: &[u8]) -> Result<Range<LogIndex>, DecodeError> {
        let ((_, _, count), read) =
            codec::decode_prefix::<(Option<HardState>, Option<LogIndex>, u64)>(bytes)?;
        if count == 0 {
            return Ok(Range::default());
        }
        let (EntryId { index, .. }, _) = codec::decode_prefix(&bytes[read..])?;
        Ok(index..LogIndex::new(index.get().saturating_add(count)))
    }
}

impl Membership {
    /// Creates the membership of a new cluster: these members, all of them voters.
    #[must_use]
    pub fn initial(members: impl IntoIterator<Item = (MemberId, MemberAddresses)>) -> Self {
        let contacts: BTreeMap<_, _> = members.into_iter().collect();
        Self { voters: contacts.keys().copied().collect(), contacts, ..Self::default() }
    }

    /// Creates the membership of a cluster with one member and no addresses.
    #[must_use]
    pub fn alone(member: MemberId) -> Self {
        Self::initial([(member, MemberAddresses::default())])
    }

    /// Whether a change of the voters is in progress.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `member` votes, under the new or the old configuration.
    #[must_use]
    pub fn is_voter(&self, member: MemberId) -> bool {
        self.voters.contains(&member) || self.outgoing.contains(&member)
    }

    /// Whether `member` is a learner that only an operator may promote.
    #[must_use]
    pub fn stays_learner(&self, member: MemberId) -> bool {
        self.learners.contains(&member)
            && self.contacts.get(&member).is_some_and(|contact| contact.stays_learner)
    }

    /// Whether `member` is a voter or a learner.
    #[must_use]
    pub fn contains(&self, member: MemberId) -> bool {
        self.is_voter(member) || self.learners.contains(&member)
    }

    /// Returns all members in order, each once.
    pub fn members(&self) -> impl Iterator<Item = MemberId> + '_ {
        let all: BTreeSet<_> =
            self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied().collect();
        all.into_iter()
    }

    /// Whether `member` is the only voter, and so a quorum by itself.
    #[must_use]
    pub fn has_sole_voter(&self, member: MemberId) -> bool {
        self.voters.len() == 1 && self.voters.contains(&member) && self.outgoing.is_empty()
    }

    /// Whether `member` is the only member.
    #[must_use]
    pub fn is_alone(&self, member: MemberId) -> bool {
        self.has_sole_voter(member) && self.learners.is_empty()
    }
}
