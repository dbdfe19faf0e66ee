//! The work of a member's disk threads: fsyncs of the log, and background jobs.

use spinney::internals::member::SteppedMember;
use spinney::internals::replica::{BackgroundJob, Replica, SyncJob};

use super::process::Process;
use super::{SYNC_TICKS_MAX, World};
use crate::plan::Fault;
use crate::random::RandomExt;

/// A member runs this many jobs at a time.
const JOB_THREADS: usize = 2;

pub(super) struct DiskWork {
    kind: WorkKind,
    began: u64,
    /// Its duration on a disk that is not permanently slow.
    ticks: u64,
}

enum WorkKind {
    /// With the number of writes to the disk at its start. The fsync makes no later writes durable.
    Sync(SyncJob, u64),
    Job(BackgroundJob),
}

impl DiskWork {
    fn syncs(&self) -> u64 {
        // A job fsyncs up to three times: a file twice, and the directory.
        if matches!(self.kind, WorkKind::Job(_)) { 3 } else { 1 }
    }
}

impl Process {
    /// Whether an fsync or a job has taken longer than it would on a healthy disk.
    pub(crate) fn has_overdue_disk_work(&self, now: u64) -> bool {
        self.disk_work.iter().any(|work| now - work.began > SYNC_TICKS_MAX * work.syncs())
    }
}

impl World {
    /// Begins the disk work that a member has requested in its last step.
    pub(super) fn begin_disk_work(&mut self, at: usize) {
        while let Some(kind) = self.take_disk_work(at) {
            let mut ticks = self.random.below(if matches!(kind, WorkKind::Job(_)) { 4 } else { 2 });
            if self.is_chaotic {
                let is_slow = self.draws_fault(Fault::SlowSync, self.plan.slow_syncs);
                ticks += self.random.exponential(if is_slow { 100 } else { self.plan.sync_ticks });
            }
            self.machines[at].process.as_mut().unwrap().disk_work.push(DiskWork {
                kind,
                began: self.oracle.now,
                ticks,
            });
        }
    }

    fn take_disk_work(&self, at: usize) -> Option<WorkKind> {
        let process = self.process(at);
        if let Some(sync) = process.member(SteppedMember::take_sync)? {
            return Some(WorkKind::Sync(sync, self.machines[at].directory.disk.writes()));
        }
        let jobs = process.disk_work.iter().filter(|work| matches!(work.kind, WorkKind::Job(_))).count();
        if jobs < JOB_THREADS { process.member(SteppedMember::take_job)?.map(WorkKind::Job) } else { None }
    }

    pub(super) fn finish_disk_work(&mut self, at: usize) {
        while let Some(due) =
            self.awake(at).and_then(|it| it.disk_work.iter().position(|work| self.is_due(at, work)))
        {
            let disk = self.machines[at].directory.disk.clone();
            let now = self.oracle.now;
            let is_job = matches!(self.process(at).disk_work[due].kind, WorkKind::Job(_));
            self.step(at, |process| {
                let work = process.disk_work.remove(due);
                match work.kind {
                    WorkKind::Job(job) => process.member(|member| member.finish_job(job)),
                    WorkKind::Sync(sync, writes) => {
                        process.last_sync_ticks = now - work.began;
                        process.member(|member| {
                            disk.end_sync(writes, || member.finish_sync(sync));
                            member.run_pending();
                        })
                    }
                }
            });

            if is_job && self.machines[at].capacity.is_some() {
                // A copy can be read even if the process has died in this step.
                let disk = self.machines[at].directory.copy().shared_disk();
                self.oracle.dropped_histories.extend(Replica::snapshots_without_history(&disk));
            }
        }
    }

    fn is_due(&self, at: usize, work: &DiskWork) -> bool {
        if self.machines[at].are_jobs_stalled && matches!(work.kind, WorkKind::Job(_)) {
            return false;
        }
        let syncs = work.syncs();
        let ticks = if self.is_chaotic { work.ticks } else { work.ticks.min(syncs) };
        self.oracle.now - work.began >= ticks.max(self.machines[at].sync_ticks.saturating_mul(syncs))
    }
}
