//! [`Verdict`]: how the replicas have received one edit of their settings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::model::ids::Index;
use crate::base::model::key::Key;

/// How the replicas that follow one directory have received an edit. If all counts are 0, no replica runs, so nothing
/// has checked the edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Verdict {
    /// Directory of the settings.
    pub(crate) directory: Key,
    /// Index of the edit's last change in the directory.
    pub(crate) index: Index,
    /// Index just before the edit. Reverting the directory to it undoes the edit.
    pub(crate) previous: Index,
    /// Number of replicas whose active value includes the edit.
    pub(crate) applied: u64,
    /// Number of replicas that have read the edit, and keep an earlier value.
    pub(crate) refusing: u64,
    /// Number of replicas that have not reported on the edit, because they are slow or cannot be reached.
    pub(crate) silent: u64,
    /// Whether all reports that can be expected have arrived, so that there is no point in waiting longer.
    pub(crate) is_final: bool,
    /// The reasons of the replicas that refuse, the most frequent first.
    pub(crate) refusals: Vec<Objection>,
    /// Index of the newest values that were active, if no replica has applied the edit or the content just before it. Undoing only this
    /// edit may then restore other bad content.
    pub(crate) last_good: Option<Index>,
    /// Whether the directory was changed again after this edit. The counts may then refer to the newer content, and a
    /// revert would undo that change, too.
    pub(crate) is_superseded: bool,
    /// Whether a client that verifies its edits should undo this one, because the replicas' guards refuse it.
    pub(crate) take_back: bool,
    /// Keys that the edit has written and that no replica knows, each with the most similar known key.
    pub(crate) unknown: BTreeMap<Key, Option<Key>>,
    /// Items of lists that come from a replica's file, now that the edit has deleted items in the store.
    pub(crate) from_file: Vec<Key>,
    /// Keys of the edit that an environment variable overrides, each with the number of those replicas.
    pub(crate) overridden: BTreeMap<Key, u64>,
}

/// One reason why replicas do not apply an edit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Objection {
    /// The key that cannot be read, or the directory if a check has failed.
    pub(crate) key: Key,
    pub(crate) reason: String,
    /// Number of replicas that give this reason.
    pub(crate) replicas: u64,
    /// Whether these replicas were behind before this edit, and it has not written `key`. The edit is then stored, but not
    /// active until the problem is corrected.
    pub(crate) is_older: bool,
}
