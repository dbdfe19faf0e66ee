//! [`WaitReason`]: what a member waits for. The log, `/health` and the error of `open` all show its text.

use std::fmt;
use std::path::PathBuf;

use super::phase::ConflictSighting;
use super::stop_reason::shell_word;
use crate::base::options::{CLUSTER_TOKEN, FORMING, JOINING, PEERS, WAITING_FOR_ALL};

/// The advice for a cluster that has lost a member before a late initial member has caught up.
const RECOVER_NEWEST: &str =
    "stop the other members, run `spinney recover` on the one with the newest data, and start it again";

/// Why a member cannot serve yet. The `Display` text also tells the operator what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// An initial member with an empty directory needs the responses of the members with these names.
    InitialMembers(Vec<String>),
    /// An empty member has found its cluster, which has no leader that could add it.
    NoLeaderToJoin {
        /// The name and address of a member of the cluster that was found.
        peer: String,
    },
    /// The cluster has not added this member yet, for this reason.
    NotAdded(String),
    /// This member was removed after a long absence, and cannot reach any member that could add it again.
    NoMemberToRejoin,
    /// This member has formed or joined a cluster, but no leader has sent it any data yet.
    NoData {
        /// This member's directory.
        directory: PathBuf,
    },
    /// A member with data has no leader.
    NoQuorum {
        /// The names of the voters that are disconnected, empty or stopped.
        missing: Vec<String>,
        /// This member's directory.
        directory: PathBuf,
    },
    /// This member has no leader, and cannot elect one together with a peer, because their data conflicts.
    OtherData {
        /// Describes this member's data.
        own: String,
        /// Names the peer.
        peer: String,
        /// Describes the peer's data.
        theirs: String,
    },
    /// This member has no leader, and a peer serves conflicting data. This member will stop if both remain
    /// true.
    UnconfirmedConflict {
        /// Identifies the peer's process, and the time at which it was observed.
        sighting: ConflictSighting,
        /// The name and address of the peer whose data conflicts.
        peer: String,
    },
    /// A member with data has no leader, and cannot resolve the host name of a voter. That voter may well be
    /// running, so a recovery is not advised. Lists the absent voters, each with its error.
    UnresolvedVoters(Vec<String>),
    /// Like `UnresolvedVoters`, but a voter is running, and the connection fails because of a certificate, a
    /// secret or a version.
    IncompatibleVoters(Vec<String>),
    /// This member waits for another reason, and cannot dial some peers.
    Unreachable {
        /// What the member waits for.
        reason: Box<Self>,
        /// The names or addresses of those peers, each with its error.
        peers: Vec<String>,
    },
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InitialMembers(names) => write!(
                f,
                "the data directory was empty: waiting for {} to confirm that this member has lost no data; start all \
                 members with the same {PEERS} and {CLUSTER_TOKEN}; if one is lost for good and the cluster runs, \
                 empty this directory, which holds no keys, and start with {JOINING}; if that loss has left the cluster \
                 without a leader, first {RECOVER_NEWEST}; only if this cluster never had data, a majority can form it: \
                 start them with {FORMING}, and without {WAITING_FOR_ALL}",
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
                 replaced or has removed this member, move {} away (it may hold the only copy of some writes) and \
                 start with {JOINING}; if one is lost for good and the rest elect no leader, first {RECOVER_NEWEST}",
                shell_word(directory)
            ),
            Self::NoQuorum { missing, .. } if missing.is_empty() => f.write_str(
                "waiting for the voters to elect a leader; if that lasts, check their disks with `spinney cluster-health`",
            ),
            Self::NoQuorum { missing, directory } => write!(
                f,
                "waiting for a majority of the voters: start {}, or check this member's network; only if their data \
                 is lost, stop all members and run `spinney recover {}`, or the same on a member with newer data",
                missing.join(" and "),
                shell_word(directory)
            ),
            Self::OtherData { own, peer, theirs } => write!(
                f,
                "waiting for a majority with the same data: this member has {own}, but {peer} has different data, of \
                 {theirs}; start the remaining members, or stop all and run `spinney recover` on the directory with the \
                 right data; then let the others join with new directories, and keep their old ones, which may hold \
                 the only copy of some writes"
            ),
            Self::UnconfirmedConflict { peer, .. } => {
                write!(f, "{peer} serves different data; this member will stop unless its own cluster finds a leader")
            }
            Self::UnresolvedVoters(peers) => write!(
                f,
                "waiting for a majority of the voters: cannot connect to {}; check DNS, and that these members run",
                peers.join(" and ")
            ),
            Self::IncompatibleVoters(peers) => write!(
                f,
                "waiting for a majority of the voters: cannot connect to {}; correct that cause, and the members reconnect",
                peers.join(" and ")
            ),
            Self::Unreachable { reason, peers } => write!(f, "{reason}; cannot connect to {}", peers.join(" and ")),
        }
    }
}
