//! Leaders with full disks. Writes need a leader that can store them, so it has to transfer leadership while
//! other members have space.

use spinney::internals::raft::{LogSpace, Role};

use super::machine::Condition;
use super::network::Place;
use super::plan::{Fault, SECOND, Time};
use super::world::{Event, World};

/// Duration of a lull in which a leader's disk is full.
const LULL: Time = 7 * SECOND;

/// Number of election timeouts within which leadership must have moved. A leader waits for four of them
/// between two attempts.
const TIMEOUTS_MAX: u64 = 8;

/// Faults that also happen during a lull, and may prevent a transfer.
const DISTURBING: [Fault; 6] =
    [Fault::Loss, Fault::Delay, Fault::Corruption, Fault::SlowSync, Fault::Membership, Fault::Degenerate];

impl World {
    /// Sometimes fills the leader's disk at the start of a lull. Returns the duration that the lull needs.
    pub(super) fn fill_leader(&mut self) -> Option<Time> {
        if !self.plan.has(Fault::FullDisk) || self.is_disturbed() || !self.faults.one_in(3) {
            return None;
        }
        let (place, _) = self.settled()?;
        let machine = &mut self.machines[place.0];
        machine.set_capacity(Some(machine.disk.bytes()));
        self.after(LULL, Event::Relief { place, fault: Fault::FullDisk });
        Some(LULL)
    }

    fn is_disturbed(&self) -> bool {
        DISTURBING.iter().any(|fault| self.plan.has(*fault))
    }

    /// Checks that a leader with a full log does not keep the leadership.
    pub(super) fn check_full_leader(&mut self, place: Place) {
        let must_transfer = self.must_transfer(place);
        let (now, machine) = (self.now, &mut self.machines[place.0]);
        if !must_transfer {
            machine.full_leader_since = None;
            return;
        }
        let lasts = now - *machine.full_leader_since.get_or_insert(now);
        let timeout = u64::from(machine.options.raft.election_ticks_max) * machine.tick();
        let member = machine.member();
        self.require(lasts <= TIMEOUTS_MAX * timeout, || {
            format!("{member} has led with a full log for {lasts} us, although others have space")
        });
    }

    /// Whether a leader's log is full, and nothing prevents a majority without it from storing data.
    fn must_transfer(&self, place: Place) -> bool {
        let machine = &self.machines[place.0];
        let Some(replica) = &machine.replica else { return false };
        let raft = replica.raft();
        if raft.role() != Role::Leader
            || raft.space_of(raft.id()) != LogSpace::Full
            || self.now >= self.lull_until
            || self.is_disturbed()
        {
            return false;
        }
        let voters = &raft.membership().voters;
        let has_space = |other: &Place| {
            let machine = &self.machines[other.0];
            let is_reached = !self.network.is_cut(place, *other) && !self.network.is_cut(*other, place);
            is_reached
                && machine.is_up()
                && machine.capacity.is_none()
                && machine.condition == Condition::Sound
                && machine.paused_until <= self.now
        };
        let others =
            voters.iter().filter_map(|member| self.places.get(member)).filter(|other| **other != place);
        others.filter(|other| has_space(other)).count() > voters.len() / 2
    }
}
