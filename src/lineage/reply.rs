//! The inputs of [`decide`](super::decide): the state of this member, and what it has heard from others.

use super::phase::RivalClaim;
use super::profile::Profile;
use super::targets::Target;
use crate::base::model::ids::{BootId, Index};

/// What a member knows about itself.
#[derive(Clone, Debug, Default)]
pub struct OwnState {
    /// What it tells the others.
    pub profile: Profile,
    /// The newest boot that its directory had recorded before this start. `None` if the directory was empty.
    pub stored_boot: Option<BootId>,
    /// Whether it is an initial member with an empty directory that takes no part yet.
    pub is_bootstrapping: bool,
    /// Whether the cluster has removed it after a long absence, so that it has to join again.
    pub is_forgotten: bool,
    /// Whether it has had no leader for longer than an election takes. The phase of an empty member does not show that.
    pub is_leader_overdue: bool,
    /// See [`PhaseTracker::rival_claims`](super::PhaseTracker::rival_claims).
    pub rival_claims: Vec<RivalClaim>,
    /// The index that a restore would have given at the time of its last change. Versions before 0.4 record no ancestors,
    /// so a greater index is the only sign that their data was restored later.
    pub restored_index: Index,
}

/// What a member has heard from one address.
#[derive(Clone, Debug)]
pub struct Reply {
    /// Which side began the exchange.
    pub source: ReplySource,
    /// What came of it.
    pub response: Response,
}

/// Which side began an exchange of profiles.
#[derive(Clone, Debug)]
pub enum ReplySource {
    /// This member asked at this target.
    Asked(Target),
    /// The other member asked, or sent a greeting.
    Told,
}

/// Result of a question.
#[derive(Clone, Debug)]
pub enum Response {
    /// No member runs at the address.
    Absent,
    /// A connection timed out. The machine may be off, or the member may be suspended.
    TimedOut,
    /// An error of this machine prevented the question, such as too many open files.
    NotAsked,
    /// A member runs there, or did so a moment ago, but has sent no profile.
    Silent,
    /// A member has described itself.
    Member(Box<Profile>),
}

impl Reply {
    /// Creates the reply for a profile that another member has sent by itself.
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

    /// The target that this member asked.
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

    /// Names the other member for people, such as `n2 at 10.0.0.2:2380`.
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
