//! [`SteppedMember`]: a member without threads, for simulations.

use std::cell::Cell;
use std::time::Duration;

use super::Driver;
use super::threads::{StartedMember, run_job, run_sync};
use crate::base::model::entry::Entry;
use crate::base::model::ids::{MemberId, Timestamp};
use crate::lineage::{StopReason, WaitReason};
use crate::state::replica::{BackgroundJob, Replica, SyncJob};

/// A running member whose owner does the work of its threads, one step at a time. Dropping it is like killing
/// its process. Drop it before its store, which would otherwise wait for the next step.
pub struct SteppedMember(StartedMember);

impl SteppedMember {
    pub(crate) fn new(member: StartedMember) -> Self {
        let member = Self(member);
        member.driver(|driver| driver.applied = Some(Vec::new()));
        member.run_pending();
        member
    }

    /// Handles the waiting events and one tick. Returns false if the member is ready to close.
    pub fn tick(&self) -> bool {
        self.0.event_queue.run_iteration(|| true).is_some()
    }

    /// Closes the member's connections and its log.
    pub fn close(self) {
        self.0.event_queue.close();
    }

    /// Handles the waiting events.
    pub fn run_pending(&self) {
        self.0.event_queue.run_pending();
    }

    /// Returns the fsync of the log that the member has requested.
    pub fn take_sync(&self) -> Option<SyncJob> {
        self.0.syncs.try_recv().ok()
    }

    /// Runs an fsync. The member learns the result in its next iteration.
    pub fn finish_sync(&self, job: SyncJob) {
        self.0.event_queue.post(run_sync(job, &*self.0.network));
    }

    /// Returns the oldest background job that the member has requested.
    pub fn take_job(&self) -> Option<BackgroundJob> {
        self.0.jobs.try_recv().ok()
    }

    /// Runs a background job, and handles its result.
    pub fn finish_job(&self, job: BackgroundJob) {
        run_job(job, &self.0.event_queue);
    }

    /// Runs the keepalive thread of a member that is busy applying entries. Call this once per heartbeat
    /// interval.
    pub fn step_keepalive(&self) {
        self.0.keepalive.step(&*self.0.network, true, Duration::ZERO);
    }

    /// Like [`Self::step_keepalive`], for a member whose driver is blocked in a write. That member polls its peers in
    /// tasks of its host.
    pub fn step_keepalive_while_blocked(&self) {
        self.0.keepalive.step(&*self.0.network, false, Duration::ZERO);
    }

    /// Whether the member sheds its clients.
    #[must_use]
    pub fn is_left_behind(&self) -> bool {
        self.driver(|driver| driver.local.status.is_left_behind())
    }

    /// Whether `peer` is connected, and its messages reach Raft.
    #[must_use]
    pub fn is_connected(&self, peer: MemberId) -> bool {
        self.driver(|driver| driver.local.is_connected(peer))
    }

    /// Calls `inspect` with the replica.
    pub fn replica<T>(&self, inspect: impl FnOnce(&Replica) -> T) -> T {
        self.driver(|driver| inspect(&driver.local.replica))
    }

    /// Returns the entries that were applied since the last call.
    pub fn take_applied(&self) -> Vec<Entry> {
        self.driver(|driver| driver.applied.replace(Vec::new())).unwrap_or_default()
    }

    /// Reads the member's log time.
    #[must_use]
    pub fn log_time(&self) -> Timestamp {
        self.driver(|driver| driver.local.replica.log_time(driver.local.clock.read()))
    }

    /// Whether the member serves no clients yet, because it is comparing its data with its peers'.
    #[must_use]
    pub fn is_starting(&self) -> bool {
        self.driver(|driver| driver.local.lifecycle.phases.is_starting())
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

    fn driver<T>(&self, inspect: impl FnOnce(&mut Driver) -> T) -> T {
        let inspect = Cell::new(Some(inspect));
        let result = Cell::new(None);
        self.0.event_queue.combiner.wait_and_run(|driver| {
            result.set(inspect.take().map(|inspect| inspect(driver)));
            false
        });
        result.take().expect("the member is running")
    }
}

impl Drop for SteppedMember {
    fn drop(&mut self) {
        self.0.event_queue.combiner.stop();
    }
}
