//! [`WaitReason`]: what a member waits for. The log, `/health` and the error of `open` all show its text.

use std::fmt;
use std::path::PathBuf;

use super::phase::RivalClaim;
use super::stop_reason::shell_word;

/// What a member waits for. The text for people also says what the operator can do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// An initial member with an empty directory needs the replies of the members with these names.
    Founders(Vec<String>),
    /// An empty member has found its cluster, which has no leader that could add it.
    NoLeaderToJoin {
        /// A member of that cluster.
        peer: String,
    },
    /// The cluster has not added this member yet, for this reason.
    NotAdded(String),
    /// A member that its cluster has forgotten reaches no member that could add it again.
    NoMemberToRejoin,
    /// A member has begun or joined a cluster, but no leader has sent it any data.
    NoData {
        /// This member's directory.
        directory: PathBuf,
    },
    /// A member with data has no leader.
    NoMajority {
        /// Names of the voters that take no part.
        missing: Vec<String>,
        /// This member's directory.
        directory: PathBuf,
    },
    /// A member with data has no leader, and a peer cannot vote with it because their data conflicts.
    OtherData {
        /// Describes this member's data.
        own: String,
        /// Names the peer.
        peer: String,
        /// Describes the peer's data.
        theirs: String,
    },
    /// A member with conflicting data claims to serve. This one stops unless that turns out to be wrong.
    Contested {
        /// The claim of that member.
        rival: RivalClaim,
        /// Names that member.
        peer: String,
    },
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Founders(names) => write!(
                f,
                "the data directory was empty: waiting for {} to confirm that this member has lost no data; start all \
                 members with the same setting `peers`; if one is lost for good, empty this directory and start with \
                 setting `join`",
                names.join(" and ")
            ),
            Self::NoLeaderToJoin { peer } => write!(
                f,
                "waiting to join the cluster of {peer}, which has no leader; start its other members; if their data is \
                 lost, stop that member and run `spinney recover` on its directory"
            ),
            Self::NotAdded(why) => {
                write!(f, "waiting to be added to the cluster: {why}; check the cluster with `spinney cluster-health`")
            }
            Self::NoMemberToRejoin => f.write_str(
                "waiting for a member with a leader that adds this one again; start the other members, or start this one \
                 with the address of one that runs",
            ),
            Self::NoData { directory } => write!(
                f,
                "waiting for a leader to send this member its first data; start the other members; if their cluster was \
                 replaced or has removed this member, delete {} and start with setting `join`",
                shell_word(directory)
            ),
            Self::NoMajority { missing, .. } if missing.is_empty() => f.write_str(
                "waiting for the voters to elect a leader; if that lasts, check their disks with `spinney cluster-health`",
            ),
            Self::NoMajority { missing, directory } => write!(
                f,
                "waiting for a majority of the voters: start {}; if their data is lost, stop all members and run \
                 `spinney recover {}`, or the same on a member with newer data",
                missing.join(" and "),
                shell_word(directory)
            ),
            Self::OtherData { own, peer, theirs } => write!(
                f,
                "waiting for a majority with the same data: this member has {own}, but {peer} has different data, of \
                 {theirs}; start the remaining members, or stop all and run `spinney recover` on the directory with the \
                 right data; then let the others join with empty directories"
            ),
            Self::Contested { peer, .. } => {
                write!(f, "{peer} serves different data; this member will stop unless that one stops first")
            }
        }
    }
}
