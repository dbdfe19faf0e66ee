//! State of settings on all members: [`Live::members`] and [`Live::applied`].

use std::future::poll_fn;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::fleet::timeline::Timeline;
use super::record::{self, Record, StoredRecord};
use super::summary::Summary;
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::Key;
use crate::error::Error;
use crate::settings::Problem;
use crate::settings::live::handle::Live;
use crate::store::{Store, Waiter};

/// State of settings on one member, or on all mirrors of one member, from [`Live::members`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Applied {
    /// Name of the member, or its id if it has none.
    pub member: String,
    /// Number of the member's mirrors that this row sums up; 0 in the row of the member itself. Such a row has their
    /// smallest index and their newest problem, and has a guard if all of them have one.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub mirrors: u64,
    /// Index of the member's active value. All changes up to it are included.
    pub index: Index,
    /// Reason why the member does not apply the newest edit.
    pub problem: Option<Problem>,
    /// Whether the member refuses bad edits: see [`SettingsBuilder::guard`](crate::SettingsBuilder::guard).
    pub has_guard: bool,
    /// Whether this member is connected to it.
    pub is_reachable: bool,
}

/// The rows of members stay as version 0.2 wrote them.
pub(crate) fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl<T: Send + Sync + 'static> Live<T> {
    /// Returns the state of the settings on all members that use them, and a row for the mirrors of each member.
    ///
    /// On a mirror, this blocks for one round trip to its member.
    ///
    /// # Errors
    ///
    /// [`Error::Closed`]. On a mirror, [`Error::Unavailable`] if no member answers.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let index = store.set("/workers", 4)?.index();
    /// let workers = store.settings::<u32>("/workers").start().wait()?;
    /// workers.applied(index).wait()?;
    /// let members = workers.members()?;
    /// assert!(members.len() == 1 && members[0].index >= index && members[0].problem.is_none());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn members(&self) -> Result<Vec<Applied>, Error> {
        let store = self.0.store.upgrade().ok_or(Error::Closed)?;
        #[cfg(feature = "connect")]
        if let Some(mirror) = store.engine().mirror() {
            return super::mirrored::members(mirror, &self.0.dir);
        }
        Ok(members(&store, &self.0.dir))
    }

    /// Waits until all reachable members that follow the settings have applied the change `index`.
    ///
    /// A member stops following them when its program drops the last [`Live`]. A member that reports nothing for
    /// 30 seconds is not awaited any longer: it has failed, or runs a version of the program without these
    /// settings. A member that only needs longer than that can still have the old value. So can one that was forgotten and
    /// has joined anew while it runs: it counts again once it has applied an edit.
    ///
    /// The mirrors of those members count in the same way. A member sums them up five times per second, so a mirror
    /// does not count just after it has started, nor while it changes to another member.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] as soon as a member does not apply the change, with its name and the reason.
    pub fn applied(&self, index: Index) -> Waiter<()> {
        let shared = Arc::clone(&self.0);
        Waiter::new(async move {
            let store = shared.store.upgrade().ok_or(Error::Closed)?;
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                return super::mirrored::applied(&store, mirror, Live(shared), index).await;
            }
            applied(store, shared.dir.clone(), index).await
        })
    }
}

/// Runs [`Live::applied`] on a member.
pub(crate) async fn applied(store: Store, dir: Key, index: Index) -> Result<(), Error> {
    let watch = store.watch(record::directory_of(&dir)).recursive().start()?;
    // This member may be behind the one that has made the change.
    let has_change = store.latest().await.is_ok_and(|view| view.index() >= index);
    let index = if has_change { last_change(&store, &dir, index) } else { index };
    'changes: loop {
        let mut behind = records_behind(&store, &dir, index)?;
        if !are_mirrors_behind(&store, &dir, index)? && behind.is_empty() {
            return Ok(());
        }
        // This member knows which settings it follows.
        behind.retain(|stored| stored.member != store.engine().identity().member);
        for stored in behind {
            match stored.let_expire(&store, &dir).await {
                Err(error) if !record::had_no_leader(&error) => return Err(error),
                Err(_) => continue 'changes,
                Ok(()) => {}
            }
        }
        poll_fn(|context| watch.poll_recv(context)).await.ok_or(Error::Closed)?;
    }
}

/// Returns the records of reachable members that lack the edit `index`. Fails if one of them refuses it.
fn records_behind(store: &Store, dir: &Key, index: Index) -> Result<Vec<StoredRecord>, Error> {
    let mut behind = Vec::new();
    for stored in record::read_all(store, dir) {
        let Some((name, true)) = name_of(store, stored.member) else { continue };
        if stored.record.index >= index || !stored.is_followed(store) {
            continue;
        }
        // A bad edit does not matter to the active changes before it.
        if let Some(Problem { key, reason, .. }) =
            stored.record.problem.as_ref().filter(|problem| problem.index >= index)
        {
            return Err(Error::Refused { key: key.clone(), reason: format!("member {name}: {reason}") });
        }
        behind.push(stored);
    }
    Ok(behind)
}

/// Whether a mirror of a reachable member lacks the edit `index`. Fails if one refuses it.
fn are_mirrors_behind(store: &Store, dir: &Key, index: Index) -> Result<bool, Error> {
    let mut is_behind = false;
    for (member, summary) in Summary::read_all(store, dir) {
        let Some((_, true)) = name_of(store, member) else { continue };
        if let Some(Problem { key, reason, .. }) = summary.refusal(index) {
            return Err(Error::Refused { key, reason });
        }
        is_behind |= summary.index < index;
    }
    Ok(is_behind)
}

/// Returns the index of the last change of `dir` up to `index`. Changes elsewhere do not make a member read its
/// settings again, so its record keeps the earlier index.
pub(crate) fn last_change(store: &Store, dir: &Key, index: Index) -> Index {
    Timeline::read(store, dir, index, index).last_change()
}

/// Returns the state of all members that follow the settings, and then of their mirrors. A member that was removed
/// from the cluster is omitted.
pub(crate) fn members(store: &Store, dir: &Key) -> Vec<Applied> {
    let mut members: Vec<(MemberId, Applied)> = Vec::new();
    for stored in record::read_all(store, dir).into_iter().filter(|stored| stored.is_followed(store)) {
        let Some((member, is_reachable)) = name_of(store, stored.member) else { continue };
        let Record { index, problem, has_guard, .. } = stored.record;
        match members.iter_mut().find(|(id, _)| *id == stored.member) {
            // A program can follow the directory more than once. An edit is applied when all have it.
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
    let mirrors = Summary::read_all(store, dir).into_iter().filter_map(|(id, summary)| {
        let ((member, is_reachable), problem) = (name_of(store, id)?, summary.problem());
        let Summary { mirrors, index, has_guard, .. } = summary;
        Some(Applied { member, mirrors, index, problem, has_guard, is_reachable })
    });
    members.into_iter().map(|(_, state)| state).chain(mirrors).collect()
}

/// Cleans up the records of earlier processes of this member. If the current values are good, also deletes those of
/// members that have left the cluster. This member must know the current members.
pub(crate) fn clean_up_records(store: &Store, dir: &Key, is_good: bool) {
    for stored in record::read_all(store, dir) {
        if name_of(store, stored.member).is_some() {
            stored.end_old(store);
        } else if is_good {
            // The next start tries again.
            drop(store.remove(stored.node.key()).submit());
        }
    }
}

/// Returns the name of a member, and whether it is reachable. `None` if it is no member any more.
pub(crate) fn name_of(store: &Store, id: MemberId) -> Option<(String, bool)> {
    #[cfg(feature = "cluster")]
    if let Some(cluster) = store.cluster() {
        let member = cluster.members().into_iter().find(|member| member.id == id)?;
        let name = if member.name.is_empty() { id.to_string() } else { member.name };
        return Some((name, member.is_reachable));
    }
    let name = store.engine().config().name.clone().unwrap_or_else(|| id.to_string());
    (store.engine().identity().member == id).then_some((name, true))
}
