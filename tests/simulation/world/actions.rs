//! The faults of a run, and the actions of its operator.

use spinney::Error;
use spinney::cluster::{ClusterId, MemberId};
use spinney::internals::lineage::{NewTimeline, StopKind, backup_of, stop_file};
use spinney::internals::member;
use spinney::internals::raft::Change;
use spinney::internals::wal::WalConfig;

use super::oracle::{CoveragePoint, RestoreStage, Timeline};
use super::process::Outcome;
use super::{Directory, MACHINES, Options, Pause, SEGMENT_BYTES, SPARE, World};
use crate::random::RandomExt;

/// Number of ticks within which a call has a result: the timeout of a request, and that of a leadership
/// transfer.
pub(crate) const CALL_TICKS_MAX: u64 = 500;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Action {
    Crash,
    Close,
    LosePower,
    SwitchOff,
    Freeze,
    Partition,
    Heal,
    Compact,
    Remove,
    Wipe,
    RevertDisk,
    CopyToSpare,
    Restore,
    Recover,
    Revive,
}

use Action::*;

impl World {
    pub(crate) fn perform(&mut self, action: Action, machines: &[usize]) {
        self.oracle.note_action(action, format!("{machines:?}"));
        let copies_back = self.random.exponential(2) as usize;
        for &at in machines {
            match action {
                Crash => self.kill(at),
                Close => self.request(at, |store| async move {
                    member::close(&store.cluster().unwrap()).await;
                    Outcome::Closed
                }),
                LosePower => self.lose_power(at),
                SwitchOff => {
                    self.lose_power(at);
                    self.machines[at].is_off = true;
                }
                Freeze => self.machines[at].pause = Some(Pause::Process),
                Partition => self.machines[at].side = self.oracle.trace.len() as u64,
                Heal => self.heal(at),
                Compact => self.fill_log(at),
                Remove => self.remove(at),
                Wipe => {
                    self.replace_directory(at, Directory::default());
                    self.machines[at].options = Options::first(at, self.options.initial_members);
                }
                RevertDisk => {
                    let moment = self.old_copies.len().saturating_sub(2 + copies_back);
                    self.replace_directory(at, self.old_copies[moment][at].copy());
                }
                CopyToSpare => self.copy_to_spare(at),
                Restore => self.restore(at),
                Recover => self.recover(at),
                Revive => self.revive(at),
            }
        }
    }

    pub(crate) fn heal(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.is_off = machine.is_parked;
        machine.pause = None;
        machine.permanent_faults.clear();
        machine.side = 0;
        machine.sync_ticks = 0;
        machine.are_jobs_stalled = false;
        machine.delay_ticks = 0;
        machine.bytes_per_tick = None;
        machine.clock.stops_for_ticks = 0;
        machine.dies_after_messages = None;
        machine.capacity = None;
        machine.directory.disk.set_capacity(None);
        machine.directory.disk.fail_sync(u64::MAX);
        machine.directory.disk.stop_after(u64::MAX);
        self.cuts.retain(|(from, _)| *from != at);
    }

    /// Injects a fault at a leader that has just been elected, or has begun a membership change.
    ///
    /// Most consensus bugs need two leaders in short succession, and unfinished work of the first: an entry
    /// on few disks, or a change that no other member knows. These moments are so short that random faults
    /// rarely hit them.
    pub(super) fn disrupt_leader(&mut self, at: usize) {
        self.oracle.log(format!("LeaderDisruption m{at}"));
        let companion = self.any_machine();
        match self.random.below(6) {
            0 | 1 => self.machines[at].dies_after_messages = Some(self.random.below(8)),
            2 => self.cut_some_links(at),
            3 => self.perform(Partition, &[at, companion]),
            4 => {
                self.perform(Partition, &[at]);
                (0..MACHINES).for_each(|other| self.reset_connection(other, at));
            }
            _ => {
                self.perform(Partition, &[at]);
                self.perform(Freeze, &[at]);
            }
        }
    }

    /// Starts a member with an empty directory, which joins at any other machine.
    pub(crate) fn install_anew(&mut self, at: usize) {
        self.oracle.log(format!("m{at} is emptied, and gets the option `join`"));
        self.replace_directory(at, Directory::default());
        self.machines[at].options = Options::joining(at);
        self.machines[at].may_be_removed = false;
        self.machines[at].is_installed = true;
    }

    pub(crate) fn take_copies(&mut self) {
        self.old_copies.push(self.machines.each_ref().map(|machine| machine.directory.copy()));
        let at = self.any_machine();
        if let Some(process) = self.awake(at)
            && let Some(timeline) = self.facts(at).timeline
            && let Some(backup) = process.replica(|replica| backup_of(replica, self.wall(at)).unwrap())
        {
            self.backups.push((timeline, backup));
        }
    }

    /// Writes so much that all members take a snapshot.
    fn fill_log(&mut self, at: usize) {
        self.request(at, |store| async move {
            for _ in 0..8 {
                let _ = store.put("/filler").value(vec![0; 15 << 10]).submit().await;
            }
            Outcome::Ignored
        });
    }

    pub(crate) fn step_wall_clock(&mut self, at: usize) {
        let step_ms = self.random.exponential(10_000) as i64 * self.random.pick(&[-1, 1]);
        self.machines[at].clock.wall_error_ms += step_ms;
        self.log_times.note_wall_step(step_ms);
    }

    pub(crate) fn lose_power(&mut self, at: usize) {
        let disk = self.machines[at].directory.disk.power_loss(self.random.next_u64());
        let lag_before = self.machines[at].directory.recorded_lag();
        self.machines[at].directory.disk = disk;
        if self.machines[at].directory.recorded_lag() < lag_before {
            self.log_times.note_lost_lag(self.oracle.now);
        }
        self.kill(at);
    }

    pub(crate) fn replace_directory(&mut self, at: usize, directory: Directory) {
        if self.oracle.has_tampered {
            self.scope.exclude(at);
        }
        self.machines[at].directory = directory;
        self.machines[at].is_off = false;
        self.kill(at);
    }

    pub(crate) fn uninstall(&mut self, at: usize) {
        self.replace_directory(at, Directory::default());
        self.machines[at].is_installed = false;
    }

    pub(crate) fn begin_change(&mut self, via: usize, change: Change) {
        self.request(via, |store| async move {
            Outcome::Changed(member::change(&store.cluster().unwrap(), change).await)
        });
    }

    /// Asks the member on a machine for a change, and lets time pass until the call returns.
    pub(crate) fn change(&mut self, via: usize, change: Change) -> Result<Option<MemberId>, Error> {
        self.begin_change(via, change);
        self.wait_for_change(via)
    }

    pub(crate) fn wait_for_change(&mut self, via: usize) -> Result<Option<MemberId>, Error> {
        for _ in 0..CALL_TICKS_MAX {
            self.pass(1);
            let Some(process) = &mut self.machines[via].process else { return Err(Error::Closed) };
            if let Some(result) = process.change.take() {
                self.oracle.log(format!("m{via} returns {result:?}"));
                return result;
            }
        }
        fail!(calls_return_in_time, "a call at m{via} does not return");
    }

    /// Asks each leader to remove the member on a machine, whether that member runs or not.
    fn remove(&mut self, at: usize) {
        self.machines[at].may_be_removed = true;
        for via in 0..MACHINES {
            let Some(store) = self.store(via).filter(|_| self.is_leader(via)) else { continue };
            let members = store.cluster().unwrap().members();
            if let Some(member) = members.iter().find(|member| member.name == self.machines[at].options.name)
            {
                self.begin_change(via, Change::Remove(member.id));
            }
        }
    }

    fn copy_to_spare(&mut self, at: usize) {
        if !self.stored_facts(at).writes.is_empty() {
            self.replace_directory(SPARE, self.machines[at].directory.copy());
            self.machines[SPARE].options = self.machines[at].options.clone();
            self.machines[SPARE].is_installed = true;
        }
    }

    fn restore(&mut self, at: usize) {
        if self.backups.is_empty() {
            return;
        }
        let (parent, backup) = self.random.pick(&self.backups).clone();
        let directory = Directory { restore_stage: RestoreStage::Unused, ..Directory::default() };
        self.new_timeline(at, parent).restore(&backup, directory.shared_disk()).unwrap();
        self.replace_directory(at, directory);
        self.machines[at].is_installed = true;
    }

    pub(crate) fn recover(&mut self, at: usize) {
        self.kill(at);
        let stored = self.stored_facts(at);
        let Some(parent) = stored.timeline.filter(|_| !stored.writes.is_empty()) else { return };
        let directory = Directory {
            final_stop: None,
            restore_stage: RestoreStage::Unused,
            ..self.machines[at].directory.clone()
        };
        match self.new_timeline(at, parent).recover(directory.shared_disk()) {
            Err(Error::NothingToRecover { .. }) => return,
            result => result.unwrap(),
        }
        self.replace_directory(at, directory);
    }

    /// Brings back a member that was superseded or refused, as its message says.
    fn revive(&mut self, at: usize) {
        if let Some(StopKind::Superseded | StopKind::OtherCluster) = self.machines[at].directory.final_stop {
            self.kill(at);
            let directory = &mut self.machines[at].directory;
            stop_file::clear(&directory.disk).unwrap();
            directory.final_stop = None;
            self.oracle.reach(CoveragePoint::Revived);
        }
    }

    fn new_timeline(&mut self, at: usize, parent: Timeline) -> NewTimeline {
        // The step takes a tick, so that the clocks of all machines agree on the order of two steps.
        self.oracle.now += 1;
        let cluster = ClusterId::new(self.random.next_u64().into());
        self.oracle.note_restore(cluster, parent);
        let wal = WalConfig { segment_bytes: SEGMENT_BYTES, salt_seed: self.random.next_u64() };
        NewTimeline { cluster, now: self.wall(at), wal }
    }
}
