//! [`Status`]: statistics and problems of a store.

use serde::Serialize;

use crate::base::model::ids::{ClusterId, Index, LogIndex, MemberId};
use crate::consensus::wal::Identity;
use crate::engine::Engine;
use crate::state::watch::WatchStats;

/// Statistics and problems of a store, from [`Store::status`](super::Store::status).
///
/// ```
/// let store = spinney::Store::in_memory();
/// store.set("/a", "1")?;
/// let status = store.status();
/// assert_eq!((status.files, status.index.get()), (1, 4));
/// assert!(status.problems.is_empty());
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// Id of the cluster. A standalone store counts as a cluster of one, so it also has an id.
    #[serde(serialize_with = "as_text")]
    pub cluster: ClusterId,
    /// Id of this member.
    #[serde(serialize_with = "as_text")]
    pub member: MemberId,
    /// Index of the newest change.
    pub index: Index,
    /// Number of files in the tree, that is, keys that hold a value.
    pub files: usize,
    /// Number of nodes with a TTL.
    pub timers: usize,
    /// Approximate memory of all keys and values in bytes.
    pub tree_bytes: usize,
    /// Statistics of the watches.
    pub watches: WatchStats,
    /// Number of writes that were submitted but have not completed.
    pub waiting: usize,
    /// Status of the log; `None` for an in-memory store.
    pub log: Option<LogStatus>,
    /// Status of a mirror; `None` for any other store.
    #[cfg(feature = "connect")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mirror: Option<super::MirrorStatus>,
    /// Current problems, as human-readable messages. For a member of a cluster, this includes a missing
    /// leader, members that are unreachable or far behind, a slow or full disk, and a clock that differs from
    /// the leader's by a second or more. For a readiness probe, use [`Store::ready`](super::Store::ready) instead.
    pub problems: Vec<String>,
    /// Current problems despite which the store works. For example, other users can read the data directory, a
    /// registration or an edit of settings is refused, or a job fails or takes longer than its period.
    pub warnings: Vec<String>,
    /// How many of the `warnings` the gauge `spinney_warnings` counts.
    #[cfg(feature = "http")]
    #[serde(skip)]
    pub(crate) alerting_warnings: usize,
}

/// Serializes an id as a string, because some formats and parsers cannot represent such large integers.
pub(super) fn as_text<S: serde::Serializer>(
    id: &impl std::fmt::Display,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_str(id)
}

/// Status of a store's log.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct LogStatus {
    /// Size of the log on disk in bytes, not counting snapshots and spare log files that are kept for later
    /// use.
    pub bytes: u64,
    /// Position of the last entry that was applied.
    pub applied: LogIndex,
    /// Position of the last entry that the newest snapshot covers; 0 if there is no snapshot.
    pub saved: LogIndex,
    /// Whether a snapshot is in progress.
    pub is_saving: bool,
}

impl Status {
    pub(super) fn of(engine: &Engine) -> Self {
        let Identity { cluster, member } = engine.identity();
        let (log, problems) = engine.log_status();
        let texts = |of_warnings: bool| {
            let selected = problems.iter().filter(|problem| problem.kind.is_warning() == of_warnings);
            selected.map(|problem| problem.text.clone()).collect()
        };

        let tree = engine.tree();
        let index = tree.index();
        let files = tree.file_count();
        let timers = tree.timer_count();
        let tree_bytes = tree.bytes();
        drop(tree);

        let watches = engine.state().watch_stats();
        let waiting = engine.pending_requests();
        let log = log.map(|status| LogStatus {
            bytes: status.bytes,
            applied: status.applied.index,
            saved: status.snapshot.index,
            is_saving: status.is_taking_snapshot,
        });
        Self {
            cluster,
            member,
            index,
            files,
            timers,
            tree_bytes,
            watches,
            waiting,
            log,
            #[cfg(feature = "connect")]
            mirror: engine.mirror().map(|mirror| super::MirrorStatus::of(mirror)),
            problems: texts(false),
            warnings: texts(true),
            #[cfg(feature = "http")]
            alerting_warnings: problems.iter().filter(|problem| problem.kind.is_alerting_warning()).count(),
        }
    }
}
