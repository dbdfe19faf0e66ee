//! [`ReplicaRow`]: which replicas run with which settings, by name.

use serde::{Deserialize, Serialize};

use super::overview::Replicas;
use crate::base::model::ids::Index;
use crate::base::model::settings_problem::Problem;
#[cfg(feature = "http")]
use {
    super::fleet::ReplicaGroup,
    super::fleet::history::{DirectoryEdit, DirectoryHistory},
    super::members::{self, Applied},
    super::summary::MirrorCounts,
    crate::base::collections::sort,
    crate::base::model::key::Key,
    crate::store::Store,
};

/// A member, or those of its mirrors that have the same status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaRow {
    #[serde(flatten)]
    pub(crate) replicas: Replicas,
    /// The store index at which the replicas read the settings that they run with.
    pub(crate) index: Index,
    /// Why they do not apply newer settings. If its index is not above `index`, the cause is a settings file.
    pub(crate) problem: Option<Problem>,
    /// The edit that has caused `problem`, if the history still has it. The problem's own index merely says
    /// when the replicas last read the settings.
    pub(crate) refused: Option<RefusedEdit>,
    pub(crate) has_guard: bool,
    /// Whether the member that has made this row can reach the member of the replicas.
    pub(crate) is_reachable: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RefusedEdit {
    pub(crate) edit: Index,
    /// Whether a later edit may be the cause instead, because the problem names a whole directory.
    pub(crate) or_later: bool,
}

/// Returns the rows of all replicas that follow `dir`, sorted by member. Unlike the summaries of mirrors, the rows
/// include the mirrors that have stopped reporting.
#[cfg(feature = "http")]
pub(super) fn read(store: &Store, dir: &Key) -> Vec<ReplicaRow> {
    let mut rows = Vec::new();
    for Applied { member, mirrors, index, problem, has_guard, is_reachable } in members::members(store, dir) {
        if mirrors == 0 {
            let replicas = Replicas { member, mirrors, names: Vec::new() };
            rows.push(ReplicaRow { replicas, index, problem, refused: None, has_guard, is_reachable });
        }
    }

    for (id, counts) in MirrorCounts::read_all(&store.view(), dir) {
        let Some((member, is_reachable)) = members::name_and_reachability(store, id) else { continue };
        let mut names = counts.names.by_status.into_iter();
        for ReplicaGroup { count, progress, has_guard } in counts.groups {
            rows.push(ReplicaRow {
                replicas: Replicas {
                    member: member.clone(),
                    mirrors: count,
                    names: names.next().unwrap_or_default(),
                },
                index: progress.active,
                problem: progress.problem,
                refused: None,
                has_guard,
                is_reachable,
            });
        }
    }
    sort::by(&mut rows, |a, b| a.replicas.member.cmp(&b.replicas.member));

    let oldest_refusing = rows.iter().filter(|row| row.problem.is_some()).map(|row| row.index).min();
    if let Some(oldest) = oldest_refusing {
        let history = DirectoryHistory::read(store, dir, oldest, store.index());
        for row in &mut rows {
            row.refused = row.problem.as_ref().and_then(|problem| blame(store, &history, row.index, problem));
        }
    }
    rows
}

/// Finds the edit that has caused `problem` for replicas that run with the settings of the index `active`.
#[cfg(feature = "http")]
fn blame(store: &Store, history: &DirectoryHistory, active: Index, problem: &Problem) -> Option<RefusedEdit> {
    let changes_key = |edit: &DirectoryEdit| {
        edit.changes.iter().any(|change| {
            let is_rewrite = !change.action.is_removal()
                && change.prev_node.as_ref().is_some_and(|old| old.value() == change.node.value());
            change.key().is_nested_with(&problem.key) && !is_rewrite
        })
    };
    let pending = history.edits.iter().filter(|edit| active < edit.index && edit.index <= problem.index);
    let mut suspects = pending.filter(|edit| changes_key(edit));

    let (edit, or_later) = if store.get(&problem.key).is_ok_and(|node| node.is_dir()) {
        // The first suspect may be among the edits that the history has dropped.
        if active < history.last_earlier_write {
            return None;
        }
        (suspects.next()?, suspects.next().is_some())
    } else {
        (suspects.next_back()?, false)
    };

    // The history names an edit after its last change, which may lie outside the directory.
    let whole = store.engine().state().edits().edit_of(edit.index);
    Some(RefusedEdit { edit: whole.map_or(edit.index, |whole| whole.index), or_later })
}
