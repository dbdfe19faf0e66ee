//! Bootstrap checks: initial members with empty disks, new or after a loss.

use spinney::internals::SmallMap;
use spinney::internals::entry::{EntryId, HardState};
use spinney::internals::raft::InitialMemberReply;
use spinney::internals::replica::{Input, Replica, StartMode};
use spinney::internals::wal::SimulatedDisk;
use spinney::{LogIndex, MemberId, Term};

use super::invariants::Image;
use super::machine::{Condition, Kept};
use super::network::Place;
use super::plan::{MS, Time};
use super::world::{Event, World};

/// Interval between two rounds of a bootstrap check.
const PAUSE: Time = 30 * MS;

/// Whether a member with this disk knows that its cluster is not new.
fn knows_an_older_cluster(disk: &SimulatedDisk) -> bool {
    let HardState { term, min_log_position: floor, .. } = Kept::on(disk).hard_state;
    let has_entries = Image::read(disk).is_ok_and(|image| image.last() > LogIndex::default());
    has_entries || floor.last != EntryId::default() || term.max(floor.term) > Term::new(1)
}

impl World {
    /// Whether the member at `place` may continue with an empty disk. It must be an initial member with
    /// others. Together with it, the initial members that take the cluster for a new one must be no majority.
    pub(super) fn may_continue_empty(&self, place: Place) -> bool {
        let StartMode::Bootstrap(initial_members) = &self.machines[place.0].start_mode else { return false };
        let member = self.machines[place.0].member();
        let others = || initial_members.members().filter(|other| *other != member);
        let knows_more = |member: &MemberId| {
            let machine = &self.machines[self.places[member].0];
            matches!(machine.condition, Condition::Sound | Condition::Unverified)
                && knows_an_older_cluster(&machine.disk.durable())
        };
        let know_no_more = 1 + others().filter(|member| !knows_more(member)).count();
        others().next().is_some() && know_no_more <= initial_members.members().count() / 2
    }

    /// Stops a machine, and replaces its disk by an empty one. Its messages stay in flight.
    pub(super) fn empty_disk(&mut self, place: Place) {
        if self.machines[place.0].replica.is_some() {
            self.die(place, true);
        }
        self.images.remove(&place);
        self.forget_own_votes(self.machines[place.0].member());
        self.machines[place.0].lose_disk();
    }

    /// Runs one round of the bootstrap check of a member.
    pub(super) fn run_bootstrap_round(&mut self, place: Place, process: u64) {
        if !self.is_running(place, process) {
            return;
        }
        let Some(event) = self.unless_paused(place, Event::BootstrapRound { place, process }) else { return };
        let Some(replica) = &self.machines[place.0].replica else { return };
        let mut replies = SmallMap::new();
        for member in replica.raft().bootstrap_peers() {
            let Some(reply) = self.reply_of(self.places[&member], place) else {
                return self.destroy_disk(place);
            };
            if reply == InitialMemberReply::MustRejoin {
                self.coverage.reach("a member with a lost disk had to rejoin");
            }
            replies.insert(member, reply);
        }
        self.step(place, Input::BootstrapReplies(replies));
        if !self.is_running(place, process) {
            return;
        }
        let machine = &mut self.machines[place.0];
        let Some(raft) = machine.replica.as_ref().map(Replica::raft) else { return };
        let (term, floor) = (raft.hard_state().term, raft.hard_state().min_log_position);
        if term == Term::default() {
            return self.after(PAUSE, event);
        }
        if term > Term::new(1) || floor.last.index.get() > 0 {
            // The member may have granted a lease for this long.
            machine.no_vote_until = machine.ticks + u64::from(machine.options.raft.election_ticks_min);
        }
        if floor.last.index.get() > 0 {
            self.coverage.reach("an initial member continued with an empty disk");
        }
    }

    /// Returns the reply of `peer` to the member at `place`. Sometimes it is lost. `None` if the peer is gone
    /// for good.
    fn reply_of(&mut self, peer: Place, place: Place) -> Option<InitialMemberReply> {
        let member = self.machines[place.0].member();
        let is_cut = self.network.is_cut(peer, place) || self.network.is_cut(place, peer);
        let machine = &self.machines[peer.0];
        if machine.condition == Condition::Lost || machine.stopped {
            return None;
        }
        let Some(replica) = machine.replica.as_ref().filter(|_| machine.paused_until <= self.now && !is_cut)
        else {
            return Some(InitialMemberReply::Unreachable);
        };
        let reply = match replica.has_seen(member) {
            true => InitialMemberReply::MustRejoin,
            false => replica.raft().bootstrap_reply(),
        };
        if self.faults.one_in(4) {
            return Some(if self.faults.one_in(2) {
                InitialMemberReply::NoPosition
            } else {
                InitialMemberReply::Unreachable
            });
        }
        Some(reply)
    }

    /// Counts the disk of an initial member as sound once the member takes part and its log has reached its
    /// minimum position.
    pub(super) fn update_condition(&mut self, place: Place) {
        let machine = &mut self.machines[place.0];
        let Some(replica) = &machine.replica else { return };
        let raft = replica.raft();
        if machine.condition == Condition::Unverified
            && !raft.is_bootstrapping()
            && raft.last() == raft.log_position().last
            && Kept::on(&machine.disk.durable()).hard_state.term > Term::default()
        {
            machine.condition = Condition::Sound;
        }
    }
}
