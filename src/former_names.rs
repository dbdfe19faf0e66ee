//! Former names, kept so that applications written for earlier versions still compile.
//!
//! They are hidden from the documentation, but not deprecated: they are safe to use, and a warning would break builds
//! that deny warnings.

#![allow(clippy::missing_errors_doc, reason = "each function has the errors of the one that it calls")]

use std::path::Path;

use crate::error::Error;
use crate::store::{ClusterRecovery, Store};

// Former name of `LeaderError`. It must be a re-export, because applications import its variants, as in
// `use spinney::Denied::NoLeader`, and a type alias does not allow that.
pub use crate::consensus::raft::LeaderError as Denied;

/// Former name of [`ClusterRecovery`].
pub type Survivor = ClusterRecovery;

/// Former name of [`RejectedConnections`](crate::cluster::RejectedConnections).
#[cfg(feature = "cluster")]
pub type TurnedAway = crate::consensus::net::RejectedConnections;

impl Store {
    /// Former name of [`Store::recover_cluster`].
    #[doc(hidden)]
    pub fn survivor(path: impl AsRef<Path>) -> Result<ClusterRecovery, Error> {
        Self::recover_cluster(path)
    }
}

#[cfg(feature = "cluster")]
mod cluster {
    use crate::base::model::ids::MemberId;
    use crate::consensus::net::RejectedConnections;
    use crate::error::Error;
    use crate::store::{Builder, Cluster};

    impl Builder {
        /// Former name of [`Builder::leader_leases`].
        #[doc(hidden)]
        pub fn leases(self) -> Self {
            self.leader_leases()
        }
    }

    #[doc(hidden)]
    impl Cluster {
        /// Former name of [`Cluster::member_id`].
        #[must_use]
        pub fn this(&self) -> MemberId {
            self.member_id()
        }

        /// Former name of [`Cluster::set_addresses`].
        pub fn readdress(
            &self,
            member: MemberId,
            addresses: impl IntoIterator<Item = impl Into<String>>,
        ) -> Result<(), Error> {
            self.set_addresses(member, addresses)
        }

        /// Former name of [`Cluster::bootstrap_waiting_for`].
        #[must_use]
        pub fn waits_for(&self) -> Vec<String> {
            self.bootstrap_waiting_for()
        }

        /// Former name of [`Cluster::must_rejoin`].
        #[must_use]
        pub fn is_forgotten(&self) -> bool {
            self.must_rejoin()
        }

        /// Former name of [`Cluster::rejected_connections`].
        #[must_use]
        pub fn turned_away(&self) -> Vec<RejectedConnections> {
            self.rejected_connections()
        }
    }
}
