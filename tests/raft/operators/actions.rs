//! The faults of a run, and the actions of its operator.

use spinney::internals::lineage::{NewHistory, StopKind, backup_of, stop_file};
use spinney::internals::member;
use spinney::internals::raft::Change;
use spinney::internals::wal::WalConfig;
use spinney::{ClusterId, Error};

use super::process::Outcome;
use super::truth::{History, Mark, Usage};
use super::world::{Directory, Exit, INITIAL_MEMBERS, MACHINES, Options, SEGMENT_BYTES, SPARE, World};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Operator {
    /// Changes the members, but leaves the disks of members alone.
    Careful,
    /// Also wipes, copies, restores and recovers at any moment.
    Reckless,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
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
    GoBack,
    CopyToSpare,
    Restore,
    Recover,
    Revive,
}

use Action::*;

pub(super) const ORDINARY: &[Action] =
    &[Crash, Close, LosePower, SwitchOff, Freeze, Partition, Heal, Compact, Remove];

/// Each seed uses one of these lists. If all seeds mixed all actions, few clusters would live long enough to diverge.
pub(super) const TAMPERING: [&[Action]; 4] = [
    &[Wipe, GoBack, CopyToSpare, Restore, Recover],
    &[GoBack, GoBack, GoBack, CopyToSpare],
    &[Wipe, Wipe, GoBack],
    &[Wipe, Restore, Recover, Revive],
];

impl World {
    /// Carries out one random action on some of the machines, and lets some time pass.
    pub(super) fn act(&mut self, operator: Operator) {
        let (chosen, others): (Vec<_>, Vec<_>) = (0..MACHINES).partition(|_| self.random.chance(600));
        let mut ticks = self.random.exponential(40);
        let mut choices = ORDINARY;
        if operator == Operator::Reckless {
            self.take_copies();
            if self.random.one_in(3) {
                self.truth.has_tampered = true;
                choices = TAMPERING[self.seed as usize % TAMPERING.len()];
                ticks += self.random.below(150);
                if self.random.one_in(2) {
                    self.carry_out(Heal, &chosen);
                }
                // Most harm is done while the machines that know better are away.
                let absence = *self.random.pick(&[SwitchOff, Freeze, Partition, Heal]);
                self.carry_out(absence, &others);
            }
        }
        match *self.random.pick(choices) {
            action @ (Remove | CopyToSpare | Restore | Recover) => {
                let at = self.random.below(SPARE as u64) as usize;
                self.carry_out(action, &[at]);
            }
            action => self.carry_out(action, &chosen),
        }
        self.pass(ticks);
    }

    pub(super) fn carry_out(&mut self, action: Action, machines: &[usize]) {
        self.truth.note_action(action, format!("{machines:?}"));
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
                Freeze => self.machines[at].is_frozen = true,
                Partition => self.machines[at].side = self.truth.now,
                Heal => self.heal(at),
                Compact => self.fill_log(at),
                Remove => self.remove(at),
                Wipe => {
                    self.replace_directory(at, Directory::default());
                    self.machines[at].options = Options::first(at);
                }
                GoBack => {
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

    /// Starts the cluster while one of its initial members is off. With `wait_for_peers`, the others have to wait.
    pub(super) fn start_without_one(&mut self) {
        let absent = self.random.below(INITIAL_MEMBERS as u64) as usize;
        self.carry_out(SwitchOff, &[absent]);
        self.pass(200);
        let has_leader = (0..MACHINES).any(|at| self.is_leader(at));
        assert!(!(self.waits_for_peers && has_leader), "a cluster has begun without m{absent}");
    }

    pub(super) fn heal(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.is_off = machine.is_parked;
        machine.is_frozen = false;
        machine.side = 0;
        machine.sync_ticks = 0;
        machine.directory.disk.set_capacity(None);
    }

    /// Follows the advice in the messages of most stopped members: empties their directories, and lets them join.
    pub(super) fn replace_stopped_members(&mut self) {
        for at in 0..MACHINES {
            if matches!(self.machines[at].exit, Some(Exit::Stopped(_))) && !self.random.one_in(4) {
                self.truth.log(format!("m{at} is emptied, and gets the option `join`"));
                self.replace_directory(at, Directory::default());
                self.machines[at].options = Options::joining(at);
            }
        }
        self.pass(60);
    }

    pub(super) fn take_copies(&mut self) {
        self.old_copies.push(self.machines.each_ref().map(|machine| machine.directory.copy()));
        let at = self.any_machine();
        if let Some(process) = self.awake(at)
            && let Some(history) = self.facts(at).history
            && let Some(backup) = process.replica(|replica| backup_of(replica, self.wall(at)).unwrap())
        {
            self.backups.push((history, backup));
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

    fn lose_power(&mut self, at: usize) {
        let disk = self.machines[at].directory.disk.power_loss(self.random.next());
        self.machines[at].directory.disk = disk;
        self.kill(at);
    }

    pub(super) fn replace_directory(&mut self, at: usize, directory: Directory) {
        self.machines[at].directory = directory;
        self.machines[at].is_off = false;
        self.kill(at);
    }

    pub(super) fn uninstall(&mut self, at: usize) {
        self.replace_directory(at, Directory::default());
        self.machines[at].is_installed = false;
    }

    pub(super) fn begin_change(&mut self, asked: usize, change: Change) {
        self.request(asked, |store| async move {
            Outcome::Changed(member::change(&store.cluster().unwrap(), change).await)
        });
    }

    /// Asks each leader to remove the member on a machine, whether that runs or not.
    fn remove(&mut self, at: usize) {
        self.machines[at].may_be_removed = true;
        for asked in 0..MACHINES {
            let Some(store) = self.store(asked).filter(|_| self.is_leader(asked)) else { continue };
            let members = store.cluster().unwrap().members();
            if let Some(member) = members.iter().find(|member| member.name == self.machines[at].options.name)
            {
                self.begin_change(asked, Change::Remove(member.id));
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
        let directory = Directory { usage: Usage::Unused, ..Directory::default() };
        self.new_history(at, parent).restore(&backup, directory.shared_disk()).unwrap();
        self.replace_directory(at, directory);
        self.machines[at].is_installed = true;
    }

    pub(super) fn recover(&mut self, at: usize) {
        self.kill(at);
        let stored = self.stored_facts(at);
        let Some(parent) = stored.history.filter(|_| !stored.writes.is_empty()) else { return };
        let directory =
            Directory { final_stop: None, usage: Usage::Unused, ..self.machines[at].directory.clone() };
        match self.new_history(at, parent).recover(directory.shared_disk()) {
            Err(Error::NothingToRecover { .. }) => return,
            result => result.unwrap(),
        }
        self.replace_directory(at, directory);
    }

    /// Brings back a member that has given way or was refused, as its message says.
    fn revive(&mut self, at: usize) {
        if let Some(StopKind::Superseded | StopKind::OtherCluster) = self.machines[at].directory.final_stop {
            self.kill(at);
            let directory = &mut self.machines[at].directory;
            stop_file::clear(&directory.disk).unwrap();
            directory.final_stop = None;
            self.truth.reached.insert(Mark::Revived);
        }
    }

    fn new_history(&mut self, at: usize, parent: History) -> NewHistory {
        // The step takes a tick, so that the clocks of all machines agree on the order of two steps.
        self.truth.now += 1;
        let cluster = ClusterId::new(self.random.next().into());
        self.truth.note_restore(cluster, parent);
        let wal = WalConfig { segment_bytes: SEGMENT_BYTES, salt_seed: self.random.next() };
        NewHistory { cluster, now: self.wall(at), wal }
    }
}
