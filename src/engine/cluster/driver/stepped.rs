//! [`SteppedMember`]: a member without threads, for simulations.

use std::cell::Cell;

use super::Driver;
use super::threads::{StartedMember, run_job, run_sync};
use crate::lineage::{StopReason, WaitReason};
use crate::state::replica::Replica;

/// A running member whose owner does the work of its threads, one step at a time. Dropping it is like killing its
/// process. Do that before dropping its store, which would otherwise wait for the next step.
pub struct SteppedMember(StartedMember);

impl SteppedMember {
    pub(crate) fn new(member: StartedMember) -> Self {
        member.event_queue.run_pending();
        Self(member)
    }

    /// Handles the waiting events and one tick. Returns false once the member has closed.
    pub fn tick(&self) -> bool {
        let is_running = self.0.event_queue.turn(|| true);
        if !is_running {
            self.0.event_queue.close();
        }
        is_running
    }

    /// Runs the sync of the log that is waiting, if there is one.
    pub fn finish_sync(&self) {
        if let Ok(job) = self.0.syncs.try_recv() {
            run_sync(job, &*self.0.network, &self.0.event_queue);
        }
    }

    /// Runs the oldest background job, if there is one.
    pub fn finish_job(&self) {
        if let Ok(job) = self.0.jobs.try_recv() {
            run_job(job, &self.0.event_queue);
        }
    }

    /// Looks at the replica.
    ///
    /// # Panics
    ///
    /// Like the following methods, this panics if the member has closed.
    pub fn replica<T>(&self, look: impl Fn(&Replica) -> T) -> T {
        self.driver(|driver| look(&driver.local.replica))
    }

    /// Whether the member serves no clients yet, because it is comparing its data with its peers'.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.driver(|driver| driver.local.standing.phases.is_starting())
    }

    /// Returns what the member tells its operator that it is waiting for.
    #[must_use]
    pub fn wait_reason(&self) -> Option<WaitReason> {
        self.driver(|driver| driver.local.status.lock().wait_reason())
    }

    /// Returns why the member has stopped.
    #[must_use]
    pub fn stop_reason(&self) -> Option<StopReason> {
        self.driver(|driver| driver.local.status.lock().stop_reason())
    }

    fn driver<T>(&self, look: impl Fn(&Driver) -> T) -> T {
        let seen = Cell::new(None);
        self.0.event_queue.combiner.wait_and_run(|driver| {
            seen.set(Some(look(driver)));
            false
        });
        seen.take().expect("the member is running")
    }
}

impl Drop for SteppedMember {
    fn drop(&mut self) {
        self.0.event_queue.combiner.stop();
    }
}
