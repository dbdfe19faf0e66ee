//! [`Verdict`]: whether the replicas have applied or refused one edit of their settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::rows::ReplicaRow;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;

/// Tells the author of an edit how many replicas of one settings directory have applied it, refused it, or
/// not responded. If all counts are 0, no replica is running, so nothing has checked the edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verdict {
    /// Directory of the settings.
    pub(crate) directory: Key,
    /// Index of the edit's last change in the directory.
    pub(crate) index: Index,
    /// Index just before the edit. Reverting the directory to this index undoes the edit.
    pub(crate) previous: Index,
    /// Number of replicas whose active value includes the edit.
    pub(crate) applied: u64,
    /// Number of replicas that have read the edit but refuse it, and keep running with an earlier value.
    pub(crate) refusing: u64,
    /// Number of replicas that have not reported on the edit, because they are slow or cannot be reached.
    pub(crate) silent: u64,
    /// True if every replica that can be expected to respond has applied or refused the edit, so that the
    /// client need not wait any longer.
    pub(crate) is_final: bool,
    /// The reasons of the replicas that refuse, the most frequent first.
    pub(crate) refusals: Vec<RefusalReason>,
    /// If this edit is refused, and no replica applied it or the content just before it, undoing it may
    /// restore content that is also bad. This is then the index to revert to in order to restore the last
    /// applied values. It is `None` otherwise, or if the history no longer reaches back to them.
    pub(crate) last_good: Option<Index>,
    /// Whether the directory was changed again after this edit. The counts may then refer to the newer
    /// content, and a revert would undo that change, too.
    pub(crate) is_superseded: bool,
    /// Whether a client such as `spinney set` should undo this edit, because a replica with a guard
    /// had applied all earlier edits but refuses this edit, or because of `expiring`. One undo takes back the
    /// whole edit, so only one of its verdicts gets `true`.
    pub(crate) take_back: bool,
    /// Why the edit should stay although replicas refuse it, as a clause that can follow "because".
    pub(crate) stays_because: Option<String>,
    /// A key to which the edit has given a TTL, although a replica guards the directory. A guard refuses such a write,
    /// but only if it passes through the guard's own process.
    pub(crate) expiring: Option<Key>,
    /// The replicas that refuse the edit or have not reported on it.
    #[serde(default)]
    pub(crate) lagging: Vec<ReplicaRow>,
    /// Keys that the edit has written but that no running replica reads, which suggests a typo. Each comes
    /// with the most similar key that is read, if any.
    pub(crate) unknown: BTreeMap<Key, Option<Key>>,
    /// List items that the edit deleted from the store, and that a replica now takes from its settings file
    /// instead.
    pub(crate) from_file: Vec<Key>,
    /// Keys that the edit wrote but that a flag or a variable overrides, each with the number of replicas on
    /// which the key is overridden.
    pub(crate) overridden: BTreeMap<Key, u64>,
}

/// One reason why replicas do not apply an edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RefusalReason {
    /// The key that cannot be deserialized, or the settings directory itself if the application's validation
    /// function rejected the value.
    pub(crate) key: Key,
    pub(crate) reason: String,
    /// Number of replicas that give this reason.
    pub(crate) replicas: u64,
    /// Whether the problem predates this edit: the replicas were already behind, and the edit did not write
    /// `key`. The edit is then stored, but does not become active until the older problem is corrected.
    pub(crate) is_older: bool,
}
