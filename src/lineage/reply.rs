//! The inputs of [`decide`](super::decide()): the state of this member, and what it has heard from others.

use super::phase::RivalClaim;
use super::profile::Profile;
use super::targets::Target;
use crate::base::model::ids::{BootId, Index};

/// What a member knows about itself.
#[derive(Clone, Debug, Default)]
pub struct OwnState {
    /// The description of itself that this member sends to its peers.
    pub profile: Profile,
    /// The option `cluster_token`.
    pub token: String,
    /// The id of this member's previous start, according to its data directory. `None` if the directory was
    /// empty.
    pub stored_boot: Option<BootId>,
    /// True if the directory was [unused](super::DataSummary::is_unused_restore) before this start.
    pub is_unused_restore: bool,
    /// True while this is an initial member that started with an empty directory, and may not take part yet.
    pub is_bootstrapping: bool,
    /// True if the cluster removed this member after a long absence, so that it has to rejoin.
    pub is_forgotten: bool,
    /// True if this member has had no leader for longer than an election takes. This is needed for a member
    /// without data, whose phase is `Empty` with or without a leader.
    pub is_leader_overdue: bool,
    /// True if another member of this cluster has recently reported that it has a leader.
    pub is_leader_reported: bool,
    /// The first sighting of each peer process that serves conflicting data, from
    /// [`PhaseTracker::rival_claims`](super::PhaseTracker::rival_claims).
    pub rival_claims: Vec<RivalClaim>,
    /// A restore derives the store's new index from the current time. This is the index that a restore would
    /// have produced at the time of this member's last change. Versions before 0.4 do not record what a store
    /// was restored from, so a greater index is the only sign that a peer's data was restored later.
    pub restored_index: Index,
}

impl OwnState {
    /// Whether this member's cluster has a leader, even if this member is not connected to it yet.
    pub(super) fn has_cluster_leader(&self) -> bool {
        self.profile.phase.has_leader() || self.is_leader_reported
    }
}

/// A finished attempt to exchange profiles with one server.
#[derive(Clone, Debug)]
pub struct Reply {
    /// Which side began the exchange.
    pub source: ReplySource,
    /// The other member's profile, or the reason why none was received.
    pub response: Response,
}

/// Which side began an exchange of profiles.
#[derive(Clone, Debug)]
pub enum ReplySource {
    /// This member probed the given target.
    Asked(Target),
    /// The other member sent its profile unsolicited, in a probe or a greeting.
    Told,
}

/// The result of probing one address.
#[derive(Clone, Debug)]
pub enum Response {
    /// No member runs at the address.
    Absent,
    /// A connection timed out. The machine may be off, or the member may be suspended.
    TimedOut,
    /// The request could not be sent because of a local error, such as too many open files.
    NotAsked,
    /// A member runs at the address, or did a moment ago, but has sent no profile.
    Silent,
    /// A member has described itself.
    Member(Box<Profile>),
}

impl Reply {
    /// Wraps a profile that another member has sent unsolicited.
    #[must_use]
    pub fn told(profile: Profile) -> Self {
        Self { source: ReplySource::Told, response: Response::Member(Box::new(profile)) }
    }

    /// The profile of the other member, if it has sent one.
    #[must_use]
    pub fn profile(&self) -> Option<&Profile> {
        match &self.response {
            Response::Member(profile) => Some(profile),
            _ => None,
        }
    }

    /// Returns the target that this member probed, or `None` for an incoming probe.
    #[must_use]
    pub fn target(&self) -> Option<&Target> {
        match &self.source {
            ReplySource::Asked(target) => Some(target),
            ReplySource::Told => None,
        }
    }

    /// The address of the other member, if it is known.
    #[must_use]
    pub fn address(&self) -> Option<&str> {
        match self.target() {
            Some(target) => Some(&target.address),
            None => self.profile()?.addresses.first().map(String::as_str),
        }
    }

    /// Names the other member for messages to the operator, such as `n2 at 10.0.0.2:2380`.
    #[must_use]
    pub fn describe_sender(&self) -> String {
        let name = match self.profile() {
            Some(profile) if !profile.name.is_empty() => profile.name.escape_debug().to_string(),
            _ => "a member".to_owned(),
        };
        match self.address() {
            Some(address) => format!("{name} at {}", address.escape_debug()),
            None => name,
        }
    }
}
