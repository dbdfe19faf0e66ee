//! Nemesis: injects faults. Each class of faults has its own random intervals.

use spinney::internals::raft::Role;
use spinney::{LogIndex, MemberId, Term};

use super::invariants::Image;
use super::machine::Condition;
use super::network::Place;
use super::plan::{Fault, MS, SECOND, Time};
use super::world::{Event, World};

/// Size of a disk sector.
const SECTOR_BYTES: usize = 512;

/// Number of segments in use: the one that is written, and those that are prepared.
const SEGMENTS_IN_USE: usize = 3;

/// Time within which a disk with an old copy must be noticed. Until then its member can only reach the leader
/// that can notice it.
const NOTICED_MAX: Time = 5 * SECOND;

impl World {
    /// Injects a fault, and schedules the next one of its class.
    pub(super) fn fault(&mut self, fault: Fault) {
        if self.is_healed {
            return;
        }
        let pause = 50 * MS + self.faults.exponential(self.plan.pace_of(fault));
        self.after(pause, Event::Fault(fault));
        if self.now < self.lull_until {
            return;
        }
        let made = match fault {
            Fault::Reset => self.reset_link(),
            Fault::Delay => self.slow_link(),
            Fault::Partition => self.partition(),
            Fault::Cut => self.cut_link(),
            Fault::Crash => self.crash(),
            Fault::PowerLoss => self.cut_power(),
            Fault::Blackout => self.black_out(),
            Fault::Pause => self.pause(),
            Fault::Suspend => self.suspend(),
            Fault::WallStep => self.step_wall(),
            Fault::FailedSync => self.fail_sync(),
            Fault::FullDisk => self.fill_disk(),
            Fault::Rot => self.rot(),
            Fault::Misdirection => self.misdirect(),
            Fault::OldDisk => self.put_disk_back(),
            Fault::Burst => self.burst(),
            Fault::DiskLoss => self.lose_disk(),
            _ => return,
        };
        if made {
            *self.report.faults.entry(fault).or_default() += 1;
        }
    }

    /// Stops all faults for a while, so that operations can complete and members can catch up.
    pub(super) fn lull(&mut self) {
        if self.is_healed {
            return;
        }
        let (lasts, rest) =
            (SECOND + self.faults.exponential(SECOND), 2 * SECOND + self.faults.exponential(2 * SECOND));
        self.network.join();
        self.lull_until = self.now + lasts;
        self.after(lasts + rest, Event::Lull);
    }

    /// Ends a lasting fault.
    pub(super) fn relieve(&mut self, place: Place, fault: Fault) {
        match fault {
            Fault::FullDisk => self.machines[place.0].set_capacity(None),
            Fault::Partition | Fault::Cut => self.network.join(),
            Fault::Upheaval => self.end_leader_faults(place),
            _ => {}
        }
    }

    pub(super) fn any_place(&mut self) -> Place {
        Place(self.faults.below(self.machines.len() as u64) as usize)
    }

    fn running_place(&mut self) -> Option<Place> {
        let place = self.any_place();
        self.machines[place.0].replica.is_some().then_some(place)
    }

    fn two_places(&mut self) -> Option<(Place, Place)> {
        let (one, other) = (self.any_place(), self.any_place());
        (one != other).then_some((one, other))
    }

    fn reset_link(&mut self) -> bool {
        let Some((one, other)) = self.two_places() else { return false };
        self.break_link(one, other);
        true
    }

    fn slow_link(&mut self) -> bool {
        let Some((one, other)) = self.two_places() else { return false };
        let by = if self.faults.one_in(2) { 0 } else { self.faults.exponential(200 * MS) };
        self.network.slow_down(one, other, by);
        true
    }

    /// Splits the machines into two groups for a while, or into a chain in which each reaches only its
    /// neighbours.
    fn partition(&mut self) -> bool {
        let is_chain = self.faults.one_in(4);
        let sides: Vec<u64> = self.machines.iter().map(|_| self.faults.below(2)).collect();
        let ends: Vec<u64> = self.machines.iter().map(|_| self.faults.next()).collect();
        let rank = |place: usize| ends.iter().filter(|end| **end < ends[place]).count();
        self.network.join();
        for one in 0..sides.len() {
            for other in 0..sides.len() {
                let is_apart =
                    if is_chain { rank(one).abs_diff(rank(other)) > 1 } else { sides[one] != sides[other] };
                if is_apart {
                    self.network.cut(Place(one), Place(other));
                }
            }
        }
        if is_chain {
            self.coverage.reach("members were connected in a chain");
        }
        let lasts = self.faults.exponential(2 * SECOND);
        self.after(lasts, Event::Relief { place: Place(0), fault: Fault::Partition });
        true
    }

    /// Cuts some connections in one direction or both, which leads to partial graphs.
    fn cut_link(&mut self) -> bool {
        for _ in 0..self.faults.between(1, 4) {
            let Some((one, other)) = self.two_places() else { continue };
            self.network.cut(one, other);
            if self.faults.one_in(2) {
                self.network.cut(other, one);
            }
        }
        let lasts = self.faults.exponential(2 * SECOND);
        self.after(lasts, Event::Relief { place: Place(0), fault: Fault::Cut });
        true
    }

    /// Kills a process: now, between two of its outputs, or while it writes to its disk.
    fn crash(&mut self) -> bool {
        let Some(place) = self.running_place() else { return false };
        match self.faults.below(3) {
            0 => self.die(place, false),
            1 => self.machines[place.0].dies_after = Some(self.faults.below(6)),
            _ => {
                let operations = self.faults.below(12);
                self.machines[place.0].disk.stop_after(operations);
            }
        }
        true
    }

    fn cut_power(&mut self) -> bool {
        let Some(place) = self.running_place() else { return false };
        if self.faults.one_in(2) {
            self.machines[place.0].dies_after = Some(self.faults.below(6));
        } else {
            self.die(place, true);
        }
        true
    }

    fn black_out(&mut self) -> bool {
        self.coverage.reach("all machines lost power at once");
        for at in 0..self.machines.len() {
            if self.machines[at].replica.is_some() {
                self.die(Place(at), true);
            }
        }
        true
    }

    /// Returns any machine, often the leader's.
    pub(super) fn likely_leader(&mut self) -> Place {
        let leader = self.leaders.values().next_back().and_then(|member| self.places.get(member)).copied();
        match leader {
            Some(place) if self.faults.one_in(2) => place,
            _ => self.any_place(),
        }
    }

    fn pause(&mut self) -> bool {
        let place = self.likely_leader();
        let until = self.now + self.faults.exponential(SECOND);
        self.machines[place.0].pause(until);

        // A process that is only busy sends keepalives meanwhile.
        let machine = &self.machines[place.0];
        if let Some(replica) = machine.replica.as_ref().filter(|_| self.faults.one_in(2)) {
            let (process, envelopes) = (machine.process, replica.raft().keepalives());
            for delay in (50 * MS..until - self.now).step_by(50 * MS as usize) {
                self.after(delay, Event::Keepalives { place, process, envelopes: envelopes.clone() });
            }
        }
        true
    }

    /// Pauses a machine with its clocks, often so briefly that no election follows. Leases assume that this
    /// never happens.
    fn suspend(&mut self) -> bool {
        let place = self.likely_leader();
        let mean = *self.faults.pick(&[50 * MS, SECOND]);
        let lasts = self.faults.exponential(mean);
        let machine = &mut self.machines[place.0];
        if machine.options.raft.lease.is_some() {
            return false;
        }
        machine.suspend(self.now, self.now + lasts);
        self.coverage.reach("the clocks of a machine stopped");
        true
    }

    /// Pauses a process, and gives it all missed ticks at once. Leases assume that this never happens.
    fn burst(&mut self) -> bool {
        let Some(place) = self.running_place() else { return false };
        let lasts = self.faults.exponential(400 * MS);
        let machine = &mut self.machines[place.0];
        if machine.options.raft.lease.is_some() {
            return false;
        }
        machine.pause(self.now + lasts);
        machine.burst = lasts / machine.tick();
        self.coverage.reach("missed ticks came all at once");
        true
    }

    fn step_wall(&mut self) -> bool {
        let place = self.any_place();
        let by = self.faults.exponential(10_000) as i64;
        let is_ahead = self.faults.one_in(2);
        self.machines[place.0].wall_ms += if is_ahead { by } else { -by };
        self.log_time.was_clock_set_ahead |= is_ahead;
        true
    }

    fn fail_sync(&mut self) -> bool {
        let Some(place) = self.running_place() else { return false };
        let after = self.faults.below(4);
        self.machines[place.0].disk.fail_sync(after);
        self.machines[place.0].has_bad_sync = true;
        true
    }

    fn fill_disk(&mut self) -> bool {
        let place = self.any_place();
        let space = self.faults.below(u64::from(self.options.wal.segment_bytes) * 5 / 2);
        let machine = &mut self.machines[place.0];
        machine.set_capacity(Some(machine.disk.bytes() + space));
        let lasts = self.faults.exponential(2 * SECOND);
        self.after(lasts, Event::Relief { place, fault: Fault::FullDisk });
        true
    }

    /// Returns a machine whose disk may be lost.
    fn any_spare(&mut self) -> Option<Place> {
        let place = self.any_place();
        self.may_lose(place).then_some(place)
    }

    /// Flips a durable bit, either under a running process or before the next start.
    fn rot(&mut self) -> bool {
        if self.faults.one_in(2) {
            return self.rot_beneath();
        }
        let Some((place, name)) = self.file_to_damage() else { return false };
        let disk = self.machines[place.0].disk.clone();
        let bits = disk.content(&name).len() as u64 * 8;
        if bits > 0 {
            disk.flip_bit(&name, self.faults.below(bits) as usize);
        }
        true
    }

    /// Flips bits under a running process, in a snapshot or in a segment that is complete.
    fn rot_beneath(&mut self) -> bool {
        // The leader reads the most, for members that are behind.
        let leads = |place: &Place| {
            self.machines[place.0]
                .replica
                .as_ref()
                .is_some_and(|replica| replica.raft().role() == Role::Leader)
        };
        let leader = (0..self.machines.len()).map(Place).find(leads).filter(|leader| self.may_lose(*leader));
        let spare = self.any_spare();
        let Some(place) = leader.or(spare).filter(|place| self.machines[place.0].is_up()) else {
            return false;
        };
        let disk = self.machines[place.0].disk.clone();
        let mut names = spinney::internals::wal::Disk::names(&disk).unwrap_or_default();
        names.retain(|name| name.ends_with(".wal") || name.ends_with(".snap"));
        names.sort();
        // The last segments are in use.
        let segments = names.iter().filter(|name| name.ends_with(".wal")).count();
        let in_use: Vec<String> = names
            .iter()
            .filter(|name| name.ends_with(".wal"))
            .skip(segments.saturating_sub(SEGMENTS_IN_USE))
            .cloned()
            .collect();
        names.retain(|name| !in_use.contains(name));
        if names.is_empty() {
            return false;
        }
        let name = self.faults.pick(&names).clone();
        let bits = disk.content(&name).len() as u64 * 8;
        // A process rarely reads old segments, so more bits are flipped there.
        let flips = if name.ends_with(".wal") { 512 } else { 1 };
        for _ in 0..flips {
            disk.flip_bit(&name, self.faults.below(bits) as usize);
        }
        let machine = &mut self.machines[place.0];
        machine.condition = Condition::Damaged;
        // The process ends soon, even if the damage was not noticed.
        let (process, lasts) = (machine.process, self.faults.exponential(2 * SECOND));
        self.after(lasts, Event::Die { place, process, power: false });
        true
    }

    /// Writes a sector to a wrong place, and leaves the old content at the right one.
    fn misdirect(&mut self) -> bool {
        let Some((place, name)) = self.file_to_damage() else { return false };
        let disk = self.machines[place.0].disk.clone();
        let content = disk.content(&name);
        // Most of a segment is empty. Only written sectors are misdirected.
        let mut used: Vec<usize> = content
            .chunks_exact(SECTOR_BYTES)
            .enumerate()
            .filter(|(_, sector)| sector.iter().any(|byte| *byte != 0))
            .map(|(number, _)| number * SECTOR_BYTES)
            .collect();
        // The last sectors are left out: without what vouches for them, their loss looks like a torn write.
        let certain = if name.ends_with(".wal") { used.len().saturating_sub(2) } else { used.len() };
        used.truncate(certain);
        if used.is_empty() {
            return true;
        }
        let (meant, hit) = (*self.faults.pick(&used), *self.faults.pick(&used));
        disk.overwrite(&name, hit, &content[meant..meant + SECTOR_BYTES]);
        if hit != meant {
            disk.overwrite(&name, meant, &[0; SECTOR_BYTES]);
        }
        true
    }

    /// Ends a process whose disk may be damaged, and returns one of its files.
    fn file_to_damage(&mut self) -> Option<(Place, String)> {
        let place = self.any_spare()?;
        self.die(place, false);
        let machine = &mut self.machines[place.0];
        // The last records can look like a torn write. Opening the log marks them as complete.
        let disk: std::sync::Arc<dyn spinney::internals::wal::Disk> =
            std::sync::Arc::new(machine.disk.clone());
        let vouched = spinney::internals::wal::Recovery::scan(disk)
            .and_then(|recovery| recovery.into_wal(machine.options.wal))
            .map(drop);
        vouched.ok()?;
        let names: Vec<String> = spinney::internals::wal::Disk::names(&machine.disk).unwrap_or_default();
        let name = (!names.is_empty()).then(|| self.faults.pick(&names).clone())?;
        machine.condition = Condition::Damaged;
        Some((place, name))
    }

    /// Destroys a disk. Its member is replaced, or an initial member continues with an empty disk.
    fn lose_disk(&mut self) -> bool {
        let Some(place) = self.any_spare() else { return false };
        if self.may_continue_empty(place) && self.faults.one_in(2) {
            self.empty_disk(place);
        } else {
            self.destroy_disk(place);
        }
        true
    }

    /// Replaces a disk by an old copy, so that its member has forgotten what it acknowledged since.
    ///
    /// Only the leader that has received the acknowledgement can notice that, and only in its term. So the
    /// member can reach no other one until it is noticed.
    fn put_disk_back(&mut self) -> bool {
        let place = self.any_place();
        let Some(image) = self.images.remove(&place) else {
            // Damage in a copy would stay unnoticed.
            if self.is_undamaged(place) {
                let copy = self.machines[place.0].disk.copy();
                self.images.insert(place, copy);
            }
            return false;
        };
        let member = self.machines[place.0].member();
        let Some((leader, term, matched)) = self.noticing_leader_of(member) else { return false };
        let has_lost = Image::read(&image).is_ok_and(|image| image.last() < matched);
        if !has_lost || !self.may_lose(place) {
            return false;
        }
        self.die(place, false);
        image.restart();
        image.set_capacity(self.machines[place.0].capacity);
        self.machines[place.0].disk = image;
        self.machines[place.0].condition = Condition::OldCopy;
        self.network.confine(place, Some(leader));
        self.noticing_leaders.insert(place, (leader, term));
        self.after(NOTICED_MAX, Event::OldCopyDeadline { place, leader, term });
        true
    }

    /// Returns the leader, its term, and the last entry that `member` has acknowledged to it.
    fn noticing_leader_of(&self, member: MemberId) -> Option<(Place, Term, LogIndex)> {
        let leads = self.machines.iter().filter_map(|machine| {
            let raft = machine.replica.as_ref()?.raft();
            Some((machine.place, raft.hard_state().term, raft.matched(member)?))
        });
        leads.max_by_key(|(_, term, _)| *term)
    }

    /// Gives up disks with old copies that only this machine could notice, if it no longer leads.
    pub(super) fn give_up_old_copies(&mut self, place: Place) {
        let replica = self.machines[place.0].replica.as_ref();
        let raft = replica.map(|replica| replica.raft()).filter(|raft| raft.role() == Role::Leader);
        let term = raft.map(|raft| raft.hard_state().term);
        let unknown = |(leader, in_term): &(Place, Term)| *leader == place && term != Some(*in_term);
        while let Some(old) =
            self.noticing_leaders.iter().find(|(_, knows)| unknown(knows)).map(|(old, _)| *old)
        {
            self.noticing_leaders.remove(&old);
            self.network.confine(old, None);
            if self.machines[old.0].condition == Condition::OldCopy {
                self.destroy_disk(old);
            }
        }
    }

    /// Checks that an old copy was noticed. If the leader has changed meanwhile, the disk is given up.
    pub(super) fn check_old_copy(&mut self, place: Place, leader: Place, term: Term) {
        // Another copy may have replaced it since.
        if self.noticing_leaders.remove(&place).is_none() {
            return;
        }
        self.network.confine(place, None);
        if self.machines[place.0].condition != Condition::OldCopy {
            return;
        }
        let leader_id = self.machines[leader.0].member();
        let follows = |machine: &super::machine::Machine| {
            let raft = machine.replica.as_ref().map(|replica| replica.raft());
            raft.is_some_and(|raft| raft.leader() == Some(leader_id) && raft.hard_state().term == term)
        };
        // A busy leader sends only keepalives, which say nothing about the log.
        let is_busy = self.machines[leader.0].paused_until + SECOND > self.now;
        let unnoticed = follows(&self.machines[place.0]) && follows(&self.machines[leader.0]) && !is_busy;
        let member = self.machines[place.0].member();
        self.require(!unnoticed, || format!("{member} follows {leader_id} with an old copy of its disk"));
        self.destroy_disk(place);
    }

    /// Destroys the disk of a machine for good.
    pub(super) fn destroy_disk(&mut self, place: Place) {
        if self.machines[place.0].replica.is_some() {
            self.die(place, true);
        }
        let machine = &mut self.machines[place.0];
        machine.condition = Condition::Lost;
        self.admin.lost_members.insert(machine.member());
    }
}
