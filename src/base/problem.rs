//! The health problems that a member reports, such as a full disk or an unreachable peer.
//!
//! Each problem consists of a kind, which code can match on, and a message for people, which appears in
//! [`Status::problems`](crate::Status::problems).

use std::fmt;

/// An ongoing condition that an operator should know about. It is reported for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HealthProblem {
    pub(crate) kind: ProblemKind,
    /// Distinguishes problems of the same kind. It names the affected peer or file, and includes the cause if
    /// different causes need different fixes. Empty if the problem concerns this member itself.
    subject: String,
    /// The message for people. It may change while the problem lasts, for example if it includes a duration.
    pub(crate) text: String,
}

/// The category of a [`HealthProblem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProblemKind {
    // Disk and memory.
    /// The log cannot be written any more, and may lack the newest writes.
    LogFailed,
    /// The log on disk is too full to store more data, either on this member or on the peer that the problem
    /// names.
    LogFull,
    /// The disk of a standalone store is so full that even deletes are refused.
    DiskFull,
    /// Log space is short, so all writes except deletes are refused.
    OnlyDeletes,
    /// The keys and values have reached the memory limit `tree_bytes`.
    TreeFull,
    SnapshotFailed,
    /// Syncs to disk are slow on average.
    SlowDisk,
    /// A sync to disk has been running for a long time, and has not finished.
    StalledSync,
    /// The thread that processes this store's writes is making no progress.
    Stalled,

    // The state of this member within its cluster.
    Stopped,
    Bootstrapping,
    NotCaughtUp,
    NoLeader,
    /// The member is waiting for something. The message says for what, and what the operator can do about it.
    Waiting,
    Learner,
    MembershipChange,
    /// This member's clock differs noticeably from the leader's.
    ClockDiffers,
    /// A peer has seen a newer process of this same member, and refuses this one.
    LaterBoot,
    /// The member was removed from the cluster, and is joining again.
    Rejoining,
    /// So many voters are absent that the cluster would lose its majority if one more failed.
    NoSpareVoter,
    /// Another cluster with related data, or with the same peers, serves beside this one.
    SecondCluster,

    // Problems with a peer, which `HealthProblem::subject` names.
    PeerUnreachable,
    PeerRefused,
    PeerLags,
    /// The peer has applied writes that this member lacks, and their logs can never agree again.
    PeerForked,
    /// The peer is configured with a different value for `voters` than this member.
    VotersDiffer,
    SnapshotUndeliverable,

    // Problems with a certificate file, which `HealthProblem::subject` names.
    CertificateExpires,
    CertificateExpired,
    CertificateRefused,

    /// The process is short of file descriptors for client connections.
    NoDescriptors,
    /// The cache of a mirror cannot be written.
    #[cfg(feature = "connect")]
    CacheFailed,
}

impl HealthProblem {
    pub(crate) fn new(kind: ProblemKind, text: impl Into<String>) -> Self {
        Self { kind, subject: String::new(), text: text.into() }
    }

    /// Sets the peer or file that the problem concerns.
    pub(crate) fn about(self, subject: impl fmt::Display) -> Self {
        Self { subject: subject.to_string(), ..self }
    }

    /// Returns whether `self` and `other` describe the same problem, even if its message has changed in
    /// between.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject
    }
}

/// Remembers which problems were already logged through `tracing`, so that each is only logged when it starts
/// and when it ends.
#[cfg(feature = "tracing")]
#[derive(Debug, Default)]
pub(crate) struct ReportedProblems(Vec<HealthProblem>);

#[cfg(feature = "tracing")]
impl ReportedProblems {
    /// Reports problems that have started or ended since the last call.
    pub(crate) fn update(&mut self, problems: Vec<HealthProblem>) {
        let is_in =
            |list: &[HealthProblem], problem: &HealthProblem| list.iter().any(|other| other.is_same(problem));
        for problem in problems.iter().filter(|problem| !is_in(&self.0, problem)) {
            tracing::warn!(target: "spinney::health", problem = problem.text.as_str(), "a problem has begun");
        }
        for problem in self.0.iter().filter(|problem| !is_in(&problems, problem)) {
            tracing::info!(target: "spinney::health", problem = problem.text.as_str(), "a problem is over");
        }
        self.0 = problems;
    }
}
