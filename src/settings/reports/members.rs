//! Reads from the reports which edits the replicas have applied, and waits until all have applied a given
//! edit. Only a member or a single store has these reports.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::fleet::history::DirectoryHistory;
use super::record::{self, SettingsRecord, StoredRecord};
use super::summary::MirrorSummary;
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::Key;
use crate::base::model::settings_problem::Problem;
use crate::error::Error;
use crate::state::watch::Watch;
use crate::store::Store;

/// How often [`applied`] checks whether the members that it waits for are still reachable, which no record shows.
const REACHABILITY_INTERVAL: Duration = Duration::from_millis(250);

/// The status of settings on one member, or on all mirrors of one member, from
/// [`Live::members`](crate::settings::Live::members).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Applied {
    /// The member's name, or its id if it has no name.
    pub member: String,
    /// The number of mirrors that this row summarizes, or 0 if the row describes the member itself. A row for
    /// mirrors shows their smallest index and their newest problem, and `has_guard` is true only if all of
    /// them have a guard.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub mirrors: u64,
    /// The store index at which the member read the settings that it runs with. These settings include all
    /// changes up to this index.
    pub index: Index,
    /// Why the member refuses the newest edit, if it does.
    pub problem: Option<Problem>,
    /// Whether the member refuses bad edits: see [`SettingsBuilder::guard`](crate::settings::SettingsBuilder::guard).
    pub has_guard: bool,
    /// Whether the member that produced this list can currently reach the member in this row.
    pub is_reachable: bool,
}

/// Lets serde omit a mirror count of zero, which is that of a member's own row.
pub(crate) fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Waits until all reachable replicas of `dir` have applied the change `index`. This implements
/// [`Live::applied`](crate::settings::Live::applied) on a member. Fails if a replica refuses the change, and stops
/// waiting for another replica that stays silent for 30 seconds.
pub(crate) async fn applied(store: Store, dir: Key, index: Index) -> Result<(), Error> {
    let watch = store.watch(record::directory_of(&dir)).recursive().start()?;

    // `index` may belong to an unrelated write, which no replica would confirm, because replicas report only
    // when `dir` changes. So wait for the last change of `dir` at or before `index` instead. Make a
    // linearizable read first, because this member may not have received that change yet.
    let has_change = store.latest().await.is_ok_and(|view| view.index() >= index);
    let index = if has_change { last_change(&store, &dir, index) } else { index };

    'changes: loop {
        let mut behind = records_behind(&store, &dir, index)?;
        if !are_mirrors_behind(&store, &dir, index)? && behind.is_empty() {
            return Ok(());
        }

        // Put a TTL on the settings records of members that have not applied the edit, so that a member that
        // never reports again cannot block this call forever. This member's own records are exempt, because
        // it knows that it still follows those settings.
        behind.retain(|stored| stored.member != store.engine().identity().member);
        for stored in behind {
            match stored.let_expire(&store, &dir).await {
                Err(error) if !record::had_no_leader(&error) => return Err(error),
                Err(_) => continue 'changes,
                Ok(()) => {}
            }
        }

        wait_for_change(&store, &watch).await?;
    }
}

/// Waits until a record has changed, or a member may have become unreachable or have left the cluster.
async fn wait_for_change(store: &Store, records: &Watch) -> Result<(), Error> {
    let has_peers = store.engine().is_member();
    let mut changed = pin!(records.recv_async());
    let mut timer = pin!(store.engine().timers().sleep(REACHABILITY_INTERVAL));
    poll_fn(|context| match changed.as_mut().poll(context) {
        Poll::Ready(event) => Poll::Ready(event.map(drop).map_err(Error::from)),
        Poll::Pending if has_peers => timer.as_mut().poll(context),
        Poll::Pending => Poll::Pending,
    })
    .await
}

/// Returns the settings record of each reachable member that uses the settings in `dir`, but has not applied
/// the edit at `index` yet. Fails if one of these members refuses the edit.
fn records_behind(store: &Store, dir: &Key, index: Index) -> Result<Vec<StoredRecord>, Error> {
    let mut behind = Vec::new();
    for stored in record::read_all(store, dir) {
        let Some((name, true)) = name_and_reachability(store, stored.member) else { continue };
        if stored.record.index >= index || !stored.is_followed(store) {
            continue;
        }

        // A problem before `index` means that the member has yet to read the edit, so keep waiting.
        if let Some(problem) = &stored.record.problem
            && problem.index >= index
        {
            let Problem { key, reason, .. } = problem;
            return Err(Error::Refused { key: key.clone(), reason: format!("member {name}: {reason}") });
        }
        behind.push(stored);
    }
    Ok(behind)
}

/// Whether any mirror of a reachable member has not applied the edit `index` yet. Fails if a mirror refuses
/// it.
fn are_mirrors_behind(store: &Store, dir: &Key, index: Index) -> Result<bool, Error> {
    let mut is_behind = false;
    for (member, summary) in MirrorSummary::read_all(store, dir) {
        let Some((_, true)) = name_and_reachability(store, member) else { continue };
        if let Some(Problem { key, reason, .. }) = summary.refusal(index) {
            return Err(Error::Refused { key, reason });
        }
        is_behind |= summary.index < index;
    }
    Ok(is_behind)
}

/// Returns the index of the last change to `dir` at or before `index`. This is the index to wait for, because
/// changes elsewhere in the store do not make replicas reread their settings or report again.
pub(crate) fn last_change(store: &Store, dir: &Key, index: Index) -> Index {
    DirectoryHistory::read(store, dir, index, index).last_change()
}

/// Returns the status of all members that follow the settings, and then of their mirrors. A member that was
/// removed from the cluster is omitted.
pub(crate) fn members(store: &Store, dir: &Key) -> Vec<Applied> {
    let mut members: Vec<(MemberId, Applied)> = Vec::new();
    for stored in record::read_all(store, dir).into_iter().filter(|stored| stored.is_followed(store)) {
        let Some((member, is_reachable)) = name_and_reachability(store, stored.member) else { continue };
        let SettingsRecord { index, problem, has_guard, .. } = stored.record;
        match members.iter_mut().find(|(id, _)| *id == stored.member) {
            // A member writes one settings record for each `Live` value that follows the directory. Merge
            // them into one row, in which an edit counts as applied only when all of them include it.
            Some((_, state)) => {
                state.index = state.index.min(index);
                state.problem = state.problem.take().or(problem);
                state.has_guard &= has_guard;
            }
            None => members.push((
                stored.member,
                Applied { member, mirrors: 0, index, problem, has_guard, is_reachable },
            )),
        }
    }

    let mut rows: Vec<Applied> = members.into_iter().map(|(_, row)| row).collect();
    for (id, summary) in MirrorSummary::read_all(store, dir) {
        let Some((member, is_reachable)) = name_and_reachability(store, id) else { continue };
        let problem = summary.problem();
        let MirrorSummary { mirrors, index, has_guard, .. } = summary;
        rows.push(Applied { member, mirrors, index, problem, has_guard, is_reachable });
    }
    rows
}

/// Cleans up the settings records of `dir`. Records left over from this member's earlier runs are marked as
/// ended, so that nobody waits for them. If `is_good` says that the current settings are valid, also deletes
/// the records of members that have left the cluster. Call this only when the local view of the membership is
/// up to date.
pub(crate) fn clean_up_records(store: &Store, dir: &Key, is_good: bool) {
    for stored in record::read_all(store, dir) {
        if name_and_reachability(store, stored.member).is_some() {
            stored.end_if_abandoned(store);
        } else if is_good {
            stored.keep_secrets_missing_from(store, dir, &[]);
            // The record's member has left the cluster. A failed deletion can be ignored, because this
            // cleanup runs again at the next start of the settings.
            drop(store.remove(stored.node.key()).submit());
        }
    }
}

/// Returns the name of a member, and whether it is reachable. Returns `None` if it has left the cluster.
pub(crate) fn name_and_reachability(store: &Store, id: MemberId) -> Option<(String, bool)> {
    #[cfg(feature = "cluster")]
    if let Some(cluster) = store.cluster() {
        let member = cluster.members().into_iter().find(|member| member.id == id)?;
        let name = if member.name.is_empty() { id.to_string() } else { member.name };
        return Some((name, member.is_reachable));
    }
    let name = store.engine().config().name.clone().unwrap_or_else(|| id.to_string());
    (store.engine().identity().member == id).then_some((name, true))
}
