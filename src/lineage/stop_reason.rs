//! [`StopReason`]: why a member has stopped. The log, `/health` and the error of `open` all show its text.

use std::fmt;
use std::path::{Path, PathBuf};

use super::conflict::DataSummary;
use super::probe::{JoinConfig, Probe};
use crate::base::options::{JOINING, PEERS};
use crate::consensus::wal::STOP_FILE;

/// Why a member no longer takes part in its cluster. `Cluster::stop_reason` returns it.
///
/// Applications should match on [`kind`](Self::kind). The `Display` text is for operators: it describes the
/// data of the member and of its cluster, and says what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopReason {
    kind: StopKind,
    /// The part of the message that says what happened. `Display` adds advice that depends on `kind`.
    pub(super) finding: String,
    directory: PathBuf,
    /// Address of the member that has caused the stop.
    known_at: Option<String>,
    /// If a restored directory was refused because its former cluster served, the file that blocks further
    /// starts.
    pub(super) refusal_file: Option<&'static str>,
    /// Whether the start was refused beside a serving process of this member, whose log has diverged. Either directory
    /// may be the original.
    is_beside_diverged_copy: bool,
}

/// The kinds of [`StopReason`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StopKind {
    /// The member was removed from its cluster.
    Removed,
    /// The member's data directory is an old copy, which lacks data that the member had acknowledged.
    LostData,
    /// The member's data directory is empty, but the cluster already exists. It can only join as a new
    /// member.
    MustRejoin,
    /// One of the member's peers belongs to an unrelated cluster, or to the cluster that the member was
    /// restored from. Keep the member's data directory, because it may hold the only copy of its data.
    OtherCluster,
    /// The member's cluster had no leader, and was replaced by one that was restored from a backup, or
    /// recovered. The member's data directory may hold the only copy of the newest writes.
    Superseded,
    /// The logs have diverged: the cluster has lost writes that this member stores, and has continued without
    /// them. The member's data directory may hold the only copy of those writes.
    Forked,
    /// Another process is, or has been, running as the same member.
    RunsElsewhere,
    /// The member can no longer write to its log.
    DiskFailed,
    /// The member stopped during an earlier run, but the file that records the reason is corrupt.
    Unknown,
}

impl StopReason {
    /// Returns the kind of the reason.
    #[must_use]
    pub fn kind(&self) -> StopKind {
        self.kind
    }

    /// Creates a reason. `finding` tells the operator what happened, and `directory` is the member's data
    /// directory.
    #[doc(hidden)]
    #[must_use]
    pub fn new(kind: StopKind, finding: String, directory: &Path) -> Self {
        let directory = directory.to_owned();
        Self { kind, finding, directory, known_at: None, refusal_file: None, is_beside_diverged_copy: false }
    }

    /// Creates the reason for a restored or recovered directory that may not start while it contains `file`.
    pub(super) fn refused_restore(finding: String, directory: &Path, file: &'static str) -> Self {
        Self { refusal_file: Some(file), ..Self::new(StopKind::OtherCluster, finding, directory) }
    }

    /// The address of the member that has caused the stop.
    #[doc(hidden)]
    #[must_use]
    pub fn known_at(&self) -> Option<&str> {
        self.known_at.as_deref()
    }

    /// Whether a restored or recovered directory was refused because its former cluster served.
    #[doc(hidden)]
    #[must_use]
    pub fn is_refused_restore(&self) -> bool {
        self.refusal_file.is_some()
    }

    /// Creates a reason with the standard text for `kind`, which describes only this member and mentions no
    /// peer.
    #[doc(hidden)]
    #[must_use]
    pub fn of_kind(kind: StopKind, config: &JoinConfig, own: &DataSummary) -> Self {
        let mut finding = format!("member {} {}", config.name, kind.headline());
        if own.lineage.is_known() {
            finding += &format!(": its directory has {}", own.describe());
        }
        Self::new(kind, finding, &config.directory)
    }

    /// Adds a warning not to restart the member, because storing this reason on disk failed with `error`.
    #[cfg(feature = "cluster")]
    pub(crate) fn not_stored(mut self, error: &str) -> Self {
        self.finding += &format!("; do not restart it, because this reason may not be stored ({error})");
        self
    }

    /// Creates the reason for a stop that the profile in `probe` has caused.
    pub(super) fn because_of(kind: StopKind, config: &JoinConfig, own: &DataSummary, probe: &Probe) -> Self {
        Self::of_kind(kind, config, own).with_peer(probe)
    }

    /// Creates the reason why a restored or recovered directory may not start beside the sender of `probe`.
    pub(super) fn former_cluster_serves(config: &JoinConfig, own: &DataSummary, probe: &Probe) -> Self {
        let finding = format!(
            "member {} was restored or recovered, but its former cluster still runs: its directory has {}",
            config.name,
            own.describe()
        );
        Self::refused_restore(finding, &config.directory, STOP_FILE).with_peer(probe)
    }

    /// Creates the reason why a member may not start while the sender of `probe` serves in its place with another log.
    pub(super) fn diverged_copy_serves(config: &JoinConfig, own: &DataSummary, probe: &Probe) -> Self {
        Self {
            is_beside_diverged_copy: true,
            ..Self::because_of(StopKind::RunsElsewhere, config, own, probe)
        }
    }

    fn with_peer(mut self, probe: &Probe) -> Self {
        self.known_at = probe.address().map(str::to_owned);
        if let Some(peer) = probe.profile() {
            self.finding += &format!(", and {} has {}", probe.describe_sender(), peer.data.describe());
        }
        self
    }
}

impl StopKind {
    /// Says what happened, worded to follow the member's name: "member n1 has been removed from the cluster".
    fn headline(self) -> &'static str {
        match self {
            Self::Removed => "has been removed from the cluster",
            Self::LostData => "has lost data that it had acknowledged",
            Self::MustRejoin => "has an empty data directory, but the cluster already exists",
            Self::OtherCluster => "has found one of its peers in another cluster",
            Self::Superseded => "belongs to a cluster that a restore or a recovery has replaced",
            Self::Forked => {
                "has writes that its cluster has lost, because a member went back to an old copy of its disk"
            }
            Self::RunsElsewhere => "runs elsewhere, too, or has run with another copy of its data directory",
            Self::DiskFailed | Self::Unknown => "has stopped",
        }
    }
}

impl fmt::Display for StopReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let directory = shell_word(&self.directory);
        let move_away = format!("move {directory} away (it may hold the only copy of some writes)");
        let join = format!("to join as a new member, {move_away} and start with {JOINING}");
        let export = format!("`spinney export --all --data-dir {directory} /` shows its keys");
        let recover = format!("stop all members and run `spinney recover {directory}`");
        f.write_str(&self.finding)?;
        if let Some(file) = self.refusal_file {
            return write!(
                f,
                "; to join that cluster, {move_away} and start with {JOINING}; to replace that cluster and give up \
                 its newer writes, stop all its members first, and then delete the file {}; to rehearse a restore, \
                 delete that file, and use other peers and another secret",
                shell_word(&self.directory.join(file))
            );
        }
        match self.kind {
            StopKind::MustRejoin => write!(
                f,
                "; to join as a new member, delete {directory}, which holds no keys, and start with {JOINING}"
            ),
            StopKind::Removed => write!(f, "; {join}"),
            StopKind::Superseded => write!(
                f,
                "; {export}; {join}; if the restore or recovery was a mistake, stop that cluster, delete the file {} and \
                 start this member again",
                shell_word(&self.directory.join(STOP_FILE))
            ),
            StopKind::LostData => {
                write!(
                    f,
                    "; {join}; if no majority is left, run `spinney recover` on the member with the newest data"
                )
            }
            StopKind::Forked | StopKind::Unknown => {
                write!(f, "; {export}; {join}; to continue with this data instead, {recover}")
            }
            StopKind::RunsElsewhere if self.is_beside_diverged_copy => write!(
                f,
                "; their logs have diverged; {export}; if this directory has the right data, stop the other process and \
                 its cluster, and start this member again; otherwise, {join}, under another name"
            ),
            StopKind::RunsElsewhere => write!(
                f,
                "; keep only the process with the original directory; {join}, under another name if that process runs"
            ),
            StopKind::OtherCluster => write!(
                f,
                "; {export}; {join}; if this directory has the right data, instead stop both clusters, run `spinney recover \
                 {directory}` unless most of its members still have their data, and let the others join in that \
                 way; if they are meant to be two, remove that member from {PEERS}"
            ),
            StopKind::DiskFailed => Ok(()),
        }
    }
}

/// Returns `path` as one word of a shell command, so that a suggested command can be pasted.
pub(super) fn shell_word(path: &Path) -> String {
    let text = path.display().to_string();
    if text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
