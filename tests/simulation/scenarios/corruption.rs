//! The faults of a chaotic run that destroy data. A cluster survives them only in a minority, so they hit one
//! *victim*.

use spinney::internals::entry::EntryId;
use spinney::internals::wal::{Disk, Recovery, WalConfig};

use crate::invariants::Invariant;
use crate::plan::Fault;
use crate::world::process::Process;
use crate::world::{Directory, MACHINES, World};

pub(super) const CORRUPTION: [Fault; 3] = [Fault::BitRot, Fault::Misdirection, Fault::DiskLoss];

const SECTOR_BYTES: usize = 512;

/// Number of segments in use: the one that is written, and those that are prepared.
const SEGMENTS_IN_USE: usize = 3;

impl World {
    /// Often returns a machine that the cluster can spare, provided that its voters stay the same.
    pub(super) fn choose_victim(&mut self, is_new_cluster: bool) -> Option<usize> {
        let may_corrupt =
            self.options.voters.is_none() && CORRUPTION.iter().any(|fault| self.plan.has(*fault));
        if !may_corrupt || self.plan.has(Fault::Membership) && !self.random.one_in(3) {
            return None;
        }
        let voters: Vec<_> = if is_new_cluster {
            (0..self.options.initial_members).collect()
        } else {
            let serving = self.settle();
            self.voters(&serving)
        };
        if voters.len() >= 3 { Some(*self.random.pick(&voters)) } else { None }
    }

    pub(super) fn corrupt(&mut self, at: usize, fault: Fault) {
        if !self.can_spare(at) {
            return;
        }

        if fault == Fault::DiskLoss {
            self.replace_directory(at, Directory::default());
            if self.options.initial_members == 1 {
                // Options that name nobody else would create another cluster.
                self.install_anew(at);
            }
            self.note_corruption(at, fault);
        } else if fault == Fault::BitRot && self.random.one_in(2) {
            self.rot_under_process(at);
        } else {
            self.corrupt_between_processes(at, fault);
        }
    }

    /// Whether the other initial members can elect a leader without the `victim`. A member that has started late may
    /// need it: see "Forming a cluster" in docs/reference/guarantees.md.
    fn can_spare(&self, victim: usize) -> bool {
        let mut newest = EntryId::default();
        let mut required = EntryId::default();
        for other in (0..self.options.initial_members).filter(|other| *other != victim) {
            let log = self.machines[other].durable_log();
            let Some(log) = log.filter(|log| log.last() != EntryId::default()) else { return false };
            newest = newest.max(log.last());
            required = required.max(log.hard_state().unwrap_or_default().min_log_position.last);
        }
        newest >= required
    }

    fn note_corruption(&mut self, at: usize, fault: Fault) {
        self.oracle.note_action(fault, format!("m{at}"));
        self.machines[at].directory.is_corrupt = true;
    }

    /// Flips bits in a snapshot, or in a segment that is complete.
    fn rot_under_process(&mut self, at: usize) {
        let mut names = self.files(at, ".wal");
        names.truncate(names.len().saturating_sub(SEGMENTS_IN_USE));
        names.extend(self.files(at, ".snap"));
        if names.is_empty() {
            return;
        }
        let name = self.random.pick(&names);
        let disk = &self.machines[at].directory.disk;
        let bits = disk.content(name).len() as u64 * 8;
        // A process rarely reads old segments, so more bits are flipped there.
        for _ in 0..if name.ends_with(".wal") { 512 } else { 1 } {
            disk.flip_bit(name, self.random.below(bits) as usize);
        }
        self.note_corruption(at, Fault::BitRot);
    }

    fn corrupt_between_processes(&mut self, at: usize, fault: Fault) {
        self.kill(at);
        // Corruption in the last records can look like a torn write. Opening the log marks them as complete.
        let directory = &self.machines[at].directory;
        let config = WalConfig {
            segment_bytes: self.options.limits.segment_bytes() as u32,
            salt_seed: self.random.next_u64(),
        };
        let log = Recovery::scan(directory.shared_disk()).ok().filter(|log| log.identity().is_some());
        let last = log.as_ref().map(Recovery::last);
        if log.is_none_or(|log| log.into_wal(config).is_err()) {
            return;
        }

        let names = [self.files(at, ".wal"), self.files(at, ".snap")].concat();
        let name = self.random.pick(&names);
        let content = directory.disk.content(name);
        let sector = |offset: usize| &content[offset..offset + SECTOR_BYTES];
        let mut written: Vec<_> =
            (0..content.len() / SECTOR_BYTES).map(|number| number * SECTOR_BYTES).collect();
        written.retain(|offset| sector(*offset) != [0; SECTOR_BYTES]);
        // The last sectors have that mark.
        written.truncate(written.len().saturating_sub(2));
        if written.is_empty() {
            return;
        }

        let hit = *self.random.pick(&written);
        if fault == Fault::BitRot {
            directory.disk.flip_bit(name, 8 * hit + self.random.below(8 * SECTOR_BYTES as u64) as usize);
        } else {
            let meant = *self.random.pick(&written);
            directory.disk.overwrite(name, meant, &[0; SECTOR_BYTES]);
            directory.disk.overwrite(name, hit, sector(meant));
        }
        self.machines[at].directory.last_before_corruption = last;
        self.note_corruption(at, fault);
    }

    pub(super) fn files(&self, at: usize, suffix: &str) -> Vec<String> {
        let names = self.machines[at].directory.disk.names().unwrap();
        names.into_iter().filter(|name| name.ends_with(suffix)).collect()
    }

    /// Gives the member time to do harm. Then the operator replaces its disk.
    pub(super) fn replace_if_corrupt(&mut self, at: usize) {
        if self.machines[at].directory.is_corrupt {
            (0..MACHINES).for_each(|at| self.heal(at));
            self.pass(100);
            self.pass_until(
                Invariant::waiting_member_says_why,
                "a member that has lost data follows a leader, or says why not",
                |world| {
                    let is_settled = |process: &Process| process.facts.has_leader || process.explains_wait();
                    world.awake(at).is_none_or(is_settled)
                },
            );
            self.install_anew(at);
        }
    }
}
