//! State of settings on all members: [`Live::members`] and [`Live::applied`].

use std::future::poll_fn;
use std::sync::Arc;

use serde::Serialize;

use super::Problem;
use super::live::Live;
use super::record::{self, Record};
use crate::error::Error;
use crate::model::ids::{Index, MemberId};
use crate::model::key::Key;
use crate::node::Node;
use crate::store::{Store, Waiter};

/// State of settings on one member, from [`Live::members`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Applied {
    /// Name of the member, or its id if it has none.
    pub member: String,
    /// Index of the member's active value. All changes up to it are included.
    pub index: Index,
    /// Reason why the member does not apply the newest edit.
    pub problem: Option<Problem>,
    /// Whether the member refuses bad edits: see [`SettingsBuilder::guard`](crate::SettingsBuilder::guard).
    pub has_guard: bool,
    /// Whether this member is connected to it.
    pub is_reachable: bool,
}

impl<T: Send + Sync + 'static> Live<T> {
    /// Returns the state of the settings on all members that use them.
    ///
    /// # Errors
    ///
    /// [`Error::Closed`].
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
        Ok(members(&store, &self.0.dir))
    }

    /// Waits until all reachable members that follow the settings have applied the change `index`.
    ///
    /// A member stops following them when its program drops the last [`Live`]. A member that reports nothing for
    /// 30 seconds is not awaited any longer: it has failed, or runs a version of the program without these
    /// settings. A member that only needs longer than that can still have the old value.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] as soon as a member does not apply the change, with its name and the reason.
    pub fn applied(&self, index: Index) -> Waiter<()> {
        let shared = Arc::clone(&self.0);
        Waiter::new(async move {
            let store = shared.store.upgrade().ok_or(Error::Closed)?;
            let watch = store.watch(record::directory_of(&shared.dir)).recursive().start()?;
            // This member may be behind the one that has made the change.
            let has_change = store.latest().await.is_ok_and(|view| view.index() >= index);
            let index = if has_change { last_change(&store, &shared.dir, index) } else { index };
            'changes: loop {
                let mut behind = Vec::new();
                for stored in record::read_all(&store, &shared.dir, None) {
                    let Some((name, true)) = name_of(&store, stored.member) else { continue };
                    if stored.record.index >= index || !stored.is_followed(&store) {
                        continue;
                    }
                    // A bad edit does not matter to the active changes before it.
                    if let Some(Problem { key, reason, .. }) =
                        stored.record.problem.as_ref().filter(|problem| problem.index >= index)
                    {
                        let reason = format!("member {name}: {reason}");
                        return Err(Error::Refused { key: key.clone(), reason });
                    }
                    behind.push(stored);
                }
                if behind.is_empty() {
                    return Ok(());
                }
                // This member knows which settings it follows.
                behind.retain(|stored| stored.member != store.engine().identity().member);
                for stored in behind {
                    match stored.let_expire(&store).await {
                        Err(error) if !record::had_no_leader(&error) => return Err(error),
                        Err(_) => continue 'changes,
                        Ok(()) => {}
                    }
                }
                poll_fn(|context| watch.poll_recv(context)).await.ok_or(Error::Closed)?;
            }
        })
    }
}

/// Returns the index of the last change of `dir` up to `index`. Changes elsewhere do not make a member read its
/// settings again, so its record keeps the earlier index.
fn last_change(store: &Store, dir: &Key, index: Index) -> Index {
    let (_, recorded) = store.recorded_changes(dir, true);
    let view = store.view();
    let node = view.root().descendant(dir);
    let nodes = node.into_iter().chain(node.into_iter().flat_map(Node::descendants));
    // A renewal modifies a node, too.
    let modified = nodes.filter(|node| node.deadline().is_none()).map(Node::modified);
    let changes = recorded.iter().map(|change| change.index()).chain(modified);
    changes.filter(|change| *change <= index).max().unwrap_or_default()
}

/// Returns the state of all members that follow the settings. A member that was removed from the cluster is
/// omitted.
pub(crate) fn members(store: &Store, dir: &Key) -> Vec<Applied> {
    let mut members: Vec<(MemberId, Applied)> = Vec::new();
    for stored in record::read_all(store, dir, None).into_iter().filter(|stored| stored.is_followed(store)) {
        let Some((member, is_reachable)) = name_of(store, stored.member) else { continue };
        let Record { index, problem, has_guard, .. } = stored.record;
        match members.iter_mut().find(|(id, _)| *id == stored.member) {
            // A program can follow the directory more than once. An edit is applied when all have it.
            Some((_, state)) => {
                state.index = state.index.min(index);
                state.problem = state.problem.take().or(problem);
                state.has_guard &= has_guard;
            }
            None => {
                members.push((stored.member, Applied { member, index, problem, has_guard, is_reachable }))
            }
        }
    }
    members.into_iter().map(|(_, state)| state).collect()
}

/// Cleans up the records of earlier processes of this member. If the current values are good, also deletes those of
/// members that have left the cluster. This member must know the current members.
pub(super) fn clean_up_records(store: &Store, dir: &Key, is_good: bool) {
    for stored in record::read_all(store, dir, None) {
        if name_of(store, stored.member).is_some() {
            stored.end_old(store);
        } else if is_good {
            // The next start tries again.
            drop(store.remove(stored.node.key()).submit());
        }
    }
}

/// Returns the name of a member, and whether it is reachable. `None` if it is no member any more.
fn name_of(store: &Store, id: MemberId) -> Option<(String, bool)> {
    #[cfg(feature = "cluster")]
    if let Some(cluster) = store.cluster() {
        let member = cluster.members().into_iter().find(|member| member.id == id)?;
        let name = if member.name.is_empty() { id.to_string() } else { member.name };
        return Some((name, member.is_reachable));
    }
    let name = store.engine().config().name.clone().unwrap_or_else(|| id.to_string());
    (store.engine().identity().member == id).then_some((name, true))
}
