//! The `tracing` events of settings. They name keys but no values, because a value may be a secret.

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::model::settings_problem::Problem;
use crate::settings::reports::keys::KeyReport;

/// Logs that the values which `directory` had at `index` are active now.
pub(super) fn applied(directory: &Key, index: Index) {
    tracing::info!(target: "spinney::settings", directory = directory.as_str(), index = index.get(), "settings were applied");
}

/// Logs a warning that an edit was refused.
pub(super) fn refused(problem: &Problem) {
    tracing::warn!(
        target: "spinney::settings",
        key = problem.key.as_str(),
        reason = problem.reason,
        "an edit of the settings is not applied"
    );
}

/// Logs a warning for each key that is set but that the settings type ignores. `report` and `before` are the
/// current and the previous encoded [`KeyReport`]. Keys that `before` already listed are not logged again.
pub(super) fn unknown_keys(report: &[u8], before: &[u8]) {
    if report == before {
        return;
    }
    let report = KeyReport::decode_all(report).next().unwrap_or_default();
    let before = KeyReport::decode_all(before).next().unwrap_or_default();
    let warn = |key: &Key, source: &str, file: Option<&str>, nearest: Option<Key>| {
        tracing::warn!(
            target: "spinney::settings",
            file,
            key = key.as_str(),
            source,
            nearest = nearest.as_deref(),
            "the settings do not use this key"
        );
    };

    for (key, nearest) in report.unknown {
        if !before.unknown.contains_key(&key) {
            warn(&key, "store", None, nearest);
        }
    }
    for (local, nearest) in report.unknown_local {
        if !before.unknown_local.contains_key(&local) {
            match &local.variable {
                Some(name) => warn(&local.key, name, None, nearest),
                None => warn(
                    &local.key,
                    "file",
                    report.unknown_files.get(&local.key).map(String::as_str),
                    nearest,
                ),
            }
        }
    }
}
