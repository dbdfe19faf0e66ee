//! [`SecondCluster`]: another cluster that serves beside this one, and that clients could mistake for it.

use std::fmt;

use super::conflict::Conflict;
use super::phase::Phase;
use super::profile::Profile;
use super::reply::Reply;
use super::retirement::is_meant_as_one_cluster;
use crate::base::model::ids::ClusterId;

/// A split brain: this member's cluster and a second cluster with conflicting data both have a leader, and
/// clients could mistake one for the other. Only an operator can know which cluster is right, so both keep
/// serving, and report the `Display` text as a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecondCluster {
    /// The id of the other cluster.
    pub id: ClusterId,
    /// Describes the data of both sides.
    finding: String,
}

impl SecondCluster {
    /// Returns the split brain that `reply` reveals to the member `own`, if any.
    #[must_use]
    pub fn find(own: &Profile, reply: &Reply) -> Option<Self> {
        let peer = reply.profile()?;
        if own.phase != Phase::Serving || peer.phase != Phase::Serving {
            return None;
        }

        // An unrelated cluster may simply have reused an address.
        let is_related = peer.conflict_for(&own.data)? != Conflict::Strangers;
        if !is_related && peer.data.cluster != own.data.cluster && !is_meant_as_one_cluster(own, peer) {
            return None;
        }

        let mut sender = reply.describe_sender();
        if reply.target().is_none() {
            // A server that runs with a copy of another server's flags also advertises that server's address.
            sender = format!("a server that claims to be {sender}");
        }
        let finding =
            format!("this member has {}, and {sender} has {}", own.data.describe(), peer.data.describe());
        Some(Self { id: peer.data.cluster, finding })
    }
}

impl fmt::Display for SecondCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "two clusters serve, and do not see each other's writes: {}; stop the wrong one, and keep its directories, \
             which may hold the only copy of some writes; until then, either may stop for the other if it loses its \
             leader; if you need both, give them separate addresses and secrets",
            self.finding
        )
    }
}
