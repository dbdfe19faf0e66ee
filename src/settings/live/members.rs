//! Lets an application see which edits the other replicas have applied ([`Live::members`]), and wait until
//! all have applied a given edit ([`Live::applied`]).

use super::handle::{Live, OpenSettings};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::error::Error;
use crate::settings::reports::members::{self, Applied};
use crate::store::{Store, Waiter};
#[cfg(feature = "connect")]
use {
    super::shared::SharedSettings,
    crate::base::model::settings_problem::Problem,
    crate::engine::MirrorEngine,
    crate::engine::mirror::protocol::{MemberSettingsState, ReportedSettings},
    std::sync::Arc,
};

impl<T: Send + Sync + 'static> Live<T> {
    /// Returns the status of the settings: one row for each member that uses them, and one row for each
    /// member's mirrors.
    ///
    /// On a mirror, this call blocks for one round trip to its member.
    ///
    /// # Errors
    ///
    /// On a mirror, [`Error::Closed`] if the store is closed, and [`Error::Unavailable`] if no member responds.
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
        self.members_async().wait()
    }

    /// Like [`Live::members`], but can be awaited.
    pub fn members_async(&self) -> Waiter<Vec<Applied>> {
        fetch_members(self.open.store.clone(), self.open.shared.dir.clone())
    }

    /// Waits until all reachable members that follow the settings have applied the change at `index`.
    ///
    /// A member stops following the settings when its application drops the last [`Live`]. If a member
    /// reports nothing for 30 seconds, this call stops waiting, on the assumption that the member has failed
    /// or runs a version of the application without these settings.
    ///
    /// So a member that is merely very slow may still use a stale value when this call returns. The same goes
    /// for a running member that the cluster has forgotten and that has rejoined: such a member is awaited
    /// again only after it has applied an edit.
    ///
    /// The call also waits for the mirrors of those members. A member publishes its mirrors' status at most
    /// five times per second, so a mirror is missed just after it has started, and while it switches to
    /// another member.
    ///
    /// If an application has started several settings for the same directory, all of them must have applied
    /// the change. A member reports that with a write, so the call also waits while the store is full.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] as soon as a member refuses the change. The error contains the member's name and
    /// its reason.
    pub fn applied(&self, index: Index) -> Waiter<()> {
        self.open.clone().applied(index)
    }
}

impl OpenSettings {
    fn applied(self, index: Index) -> Waiter<()> {
        Waiter::new(async move {
            let (shared, store) = self.parts();
            #[cfg(feature = "connect")]
            if let Some(mirror) = store.engine().mirror() {
                return applied_on_mirror(store, mirror, shared, index).await;
            }
            members::applied(store.clone(), shared.dir.clone(), index).await
        })
    }
}

/// Implements [`Live::members_async`]. A mirror sends a request to its member, because it does not receive
/// the reports of other replicas.
fn fetch_members(store: Store, dir: Key) -> Waiter<Vec<Applied>> {
    Waiter::new(async move {
        #[cfg(feature = "connect")]
        if let Some(mirror) = store.engine().mirror() {
            let states = mirror.member_states(dir).await?;
            return Ok(states.into_iter().map(Applied::from).collect());
        }
        Ok(members::members(&store, &dir))
    })
}

/// Implements [`Live::applied`] on a mirror, with a request that makes its member wait
/// for the change `index`. A request that times out is retried, so that the call as a whole has no deadline,
/// just as on a member.
#[cfg(feature = "connect")]
async fn applied_on_mirror(
    store: &Store,
    mirror: &MirrorEngine,
    settings: &Arc<SharedSettings>,
    index: Index,
) -> Result<(), Error> {
    while let Err(error) = mirror.wait_until_applied(settings.dir.clone(), index).await {
        if !matches!(error.root_cause(), Error::TimedOut | Error::NoLeader | Error::NotConnected { .. }) {
            return Err(error);
        }
    }

    // The member has confirmed the edit for the mirrors whose status it has published, but this mirror may
    // not be among them yet. The caller expects the local value to be up to date too, so update and check it
    // here.
    settings.catch_up(store, &store.view());
    let edit = members::last_change(store, &settings.dir, index);
    if let Some(problem) = settings.problem()
        && settings.current.info().version.index < edit
        && edit <= problem.index
    {
        let Problem { key, reason, .. } = problem;
        return Err(Error::Refused { key, reason: format!("this mirror: {reason}") });
    }
    Ok(())
}

#[cfg(feature = "connect")]
impl From<MemberSettingsState> for Applied {
    fn from(MemberSettingsState { member, mirrors, state, is_reachable }: MemberSettingsState) -> Self {
        let ReportedSettings { index, problem, has_guard, .. } = state;
        Self { member, mirrors, index, problem, has_guard, is_reachable }
    }
}
