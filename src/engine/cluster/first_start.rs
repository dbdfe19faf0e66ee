//! [`Start`]: how a member finds its cluster. The builder, a store URL and the flags of `serve` each produce
//! one.

use std::time::Duration;

use crate::base::options::{JOIN, PEERS, StoreOption};

/// What a member with an empty directory does. A member with data uses its stored membership instead, and
/// probes the addresses of `InitialMembers` and `Join` only to find members that have moved, or a conflict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Start {
    /// Creates a cluster of one member, which others can join.
    #[default]
    Alone,
    /// Forms a cluster with the other initial members.
    InitialMembers {
        /// Names and addresses of the initial members, including this one. A name may have several addresses.
        peers: Vec<(String, String)>,
        /// How long to wait until all peers are running, or one of them has a cluster to join. If `None`, a
        /// quorum of the initial members is enough, and opening does not wait.
        wait: Option<Duration>,
    },
    /// Joins an existing cluster.
    Join {
        /// Addresses of its members. There is at least one.
        addresses: Vec<String>,
        /// How long to keep trying while no member responds. If `None`, opening fails after one request
        /// timeout. A refusal, such as for a wrong secret, always fails at once.
        wait: Option<Duration>,
    },
    /// Joins if a member responds within one request timeout, and otherwise creates a cluster of one. This is
    /// the member that the option `founder` names. Its directory is also empty after a lost disk or a typo in
    /// the path, and a second cluster would then cause split brain.
    FoundOrJoin {
        /// Addresses at which a running cluster would have members.
        addresses: Vec<String>,
        /// The `wait` of `Join`, which replaces this variant once the directory has joined a cluster.
        wait: Duration,
    },
}

impl Start {
    /// Returns the initial members. The list is empty for all other variants.
    pub(super) fn peers(&self) -> &[(String, String)] {
        match self {
            Self::InitialMembers { peers, .. } => peers,
            Self::Alone | Self::Join { .. } | Self::FoundOrJoin { .. } => &[],
        }
    }

    /// Returns the addresses of [`Start::Join`]. The list is empty for all other variants.
    pub(super) fn join_addresses(&self) -> &[String] {
        match self {
            Self::Join { addresses, .. } => addresses,
            Self::Alone | Self::InitialMembers { .. } | Self::FoundOrJoin { .. } => &[],
        }
    }

    /// Returns the option that lists the members which this member cannot start without, for error messages.
    pub(super) fn peers_option(&self) -> Option<StoreOption> {
        match self {
            Self::InitialMembers { .. } => Some(PEERS),
            Self::Join { .. } => Some(JOIN),
            Self::Alone | Self::FoundOrJoin { .. } => None,
        }
    }
}
