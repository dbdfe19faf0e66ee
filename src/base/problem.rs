//! Problems of a member. Code decides by their kinds; [`Status::problems`](crate::Status::problems) lists their texts.
#![cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only the server has all kinds of problems"))]

use std::fmt;

/// A condition that an operator should know of, for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) kind: ProblemKind,
    /// The peer or file that has the problem, with the cause if another one has another remedy. Empty for this member.
    subject: String,
    /// Message for people. It may change while the problem lasts, as when it has a duration.
    pub(crate) text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProblemKind {
    // Disk and memory.
    /// The log cannot be written any more, and may lack the newest writes.
    LogFailed,
    /// The log of this member, or of the subject, has no space for data.
    LogFull,
    /// A store without a cluster has no space even for deletes.
    DiskFull,
    OnlyDeletes,
    TreeFull,
    SnapshotFailed,
    SlowDisk,
    StalledSync,
    /// The writer or the driver makes no progress.
    Stalled,

    // This member in its cluster.
    Stopped,
    Bootstrapping,
    NotCaughtUp,
    NoLeader,
    /// What the member waits for, and what the operator can do about it.
    Waiting,
    Learner,
    MembershipChange,
    ClockDiffers,
    LaterBoot,
    /// The member was removed, and joins anew.
    Rejoining,
    /// Absent voters leave no further failure to tolerate.
    NoSpareVoter,

    // The subject is a peer.
    PeerUnreachable,
    PeerRefused,
    PeerLags,
    /// It has applied writes that this member lacks, and the two can never agree again.
    PeerForked,
    /// It has another setting `voters`.
    VotersDiffer,
    SnapshotUndeliverable,

    // The subject is a file.
    CertificateExpires,
    CertificateExpired,
    CertificateRefused,

    NoDescriptors,
    /// The cache of a mirror cannot be written.
    #[cfg(feature = "connect")]
    CacheFailed,
}

impl Problem {
    pub(crate) fn new(kind: ProblemKind, text: impl Into<String>) -> Self {
        Self { kind, subject: String::new(), text: text.into() }
    }

    pub(crate) fn about(self, subject: impl fmt::Display) -> Self {
        Self { subject: subject.to_string(), ..self }
    }

    /// Whether both are reports of one problem, perhaps from different times.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.kind == other.kind && self.subject == other.subject
    }
}

/// Problems that were reported to `tracing`.
#[cfg(feature = "tracing")]
#[derive(Debug, Default)]
pub(crate) struct ReportedProblems(Vec<Problem>);

#[cfg(feature = "tracing")]
impl ReportedProblems {
    /// Reports problems that have started or ended since the last call.
    pub(crate) fn update(&mut self, problems: Vec<Problem>) {
        let is_in = |list: &[Problem], problem: &Problem| list.iter().any(|other| other.is_same(problem));
        for problem in problems.iter().filter(|problem| !is_in(&self.0, problem)) {
            tracing::warn!(target: "spinney::health", problem = problem.text.as_str(), "a problem has begun");
        }
        for problem in self.0.iter().filter(|problem| !is_in(&problems, problem)) {
            tracing::info!(target: "spinney::health", problem = problem.text.as_str(), "a problem is over");
        }
        self.0 = problems;
    }
}
