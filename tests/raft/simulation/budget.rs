//! Limit for faults that destroy data.
//!
//! A cluster survives the loss of a minority. The membership may be changing, so a disk may be lost only if
//! the other members have a quorum of every membership that is in effect or may follow. For example, while
//! three voters become two, neither of the two may be lost.

use std::collections::BTreeSet;

use spinney::MemberId;
use spinney::internals::entry::{Membership, Payload};
use spinney::internals::raft::{Message, Request};

use super::invariants::Image;
use super::machine::Condition;
use super::network::Place;
use super::steps::open_frame;
use super::world::{Event, World};

impl World {
    /// Whether the cluster can continue if the data at `place` is lost for good.
    pub(super) fn may_lose(&self, place: Place) -> bool {
        let victim = self.machines[place.0].member();
        let survives = |member: MemberId| {
            let place = self.places.get(&member).filter(|_| member != victim);
            place.is_some_and(|place| self.is_reliable(*place))
        };
        let memberships = self.possible_memberships();
        self.is_undamaged(place)
            && memberships.first().is_some_and(|newest| newest.contains(victim))
            && memberships.iter().all(|membership| tolerates(membership, survives))
    }

    /// Whether the machine has no known permanent damage.
    pub(super) fn is_undamaged(&self, place: Place) -> bool {
        let machine = &self.machines[place.0];
        machine.condition == Condition::Sound && !machine.stopped
    }

    /// Whether the machine has no known damage, and its member will not stop because of an earlier loss.
    pub(super) fn is_reliable(&self, place: Place) -> bool {
        self.is_undamaged(place) && !self.machines[place.0].may_be_outlived()
    }

    /// Returns the newest committed membership, and all that may follow it. Empty if that is unknown, because
    /// a request for a change is in flight.
    fn possible_memberships(&self) -> Vec<Membership> {
        let (index, newest) = self.newest_membership();
        let is_asked = self
            .messages_in_flight()
            .any(|message| matches!(message, Message::Ask { request: Request::Change { .. }, .. }));
        let mut replicas = self.machines.iter().flat_map(|machine| &machine.replica);
        let is_waiting = replicas.any(|replica| replica.raft().is_checking_voters());
        if is_asked || is_waiting || newest.voters.is_empty() {
            return Vec::new();
        }
        let mut memberships = vec![newest.clone()];
        // A message may have the only copy of a change, because its sender has truncated or lost the entry.
        for message in self.messages_in_flight() {
            let Message::Append { entries, .. } = message else { continue };
            for entry in entries.into_iter().filter(|entry| entry.id.index > index) {
                if let Payload::Membership(membership) = entry.payload {
                    memberships.push(*membership);
                }
            }
        }
        for machine in self.machines.iter().filter(|machine| self.is_undamaged(machine.place)) {
            let in_memory = machine.replica.iter().map(|replica| replica.raft());
            memberships.extend(
                in_memory
                    .filter(|raft| raft.membership_index() > index)
                    .map(|raft| raft.membership().clone()),
            );
            // A process may find entries on its disk that it has overwritten in memory, and may lose what was
            // not synced.
            for disk in [machine.disk.clone(), machine.disk.durable()] {
                let image = Image::read(&disk).unwrap_or_default();
                memberships.extend(
                    image
                        .memberships
                        .into_iter()
                        .filter(|(at, _)| *at > index)
                        .map(|(_, membership)| membership),
                );
            }
        }
        // A leader leaves a joint membership by itself.
        let left = memberships.iter().filter(|membership| membership.is_joint());
        let left: Vec<Membership> =
            left.map(|joint| Membership { outgoing: BTreeSet::new(), ..joint.clone() }).collect();
        memberships.extend(left);
        memberships
    }

    /// Iterates over the undamaged messages that have not arrived yet, or that wait for a paused process.
    fn messages_in_flight(&self) -> impl Iterator<Item = Message> {
        self.events.values().filter_map(|event| match event {
            Event::Arrive(frame) => open_frame(&frame.bytes).map(|(envelope, _)| envelope.message),
            _ => None,
        })
    }
}

/// Whether the members for which `survives` is true are a quorum of `membership`.
fn tolerates(membership: &Membership, survives: impl Fn(MemberId) -> bool) -> bool {
    [&membership.voters, &membership.outgoing].into_iter().filter(|voters| !voters.is_empty()).all(|voters| {
        let left = voters.iter().filter(|member| survives(**member));
        left.count() * 2 > voters.len()
    })
}

#[cfg(test)]
mod tests {
    use spinney::internals::BootId;
    use spinney::internals::raft::Change;
    use spinney::internals::replica::Input;

    use super::super::plan::{Faults, MS, Plan, SECOND};
    use super::*;

    fn membership(voters: &[u64], outgoing: &[u64]) -> Membership {
        let members = |members: &[u64]| members.iter().copied().map(MemberId::new).collect();
        Membership { voters: members(voters), outgoing: members(outgoing), ..Membership::default() }
    }

    #[test]
    fn a_joint_membership_needs_both_majorities() {
        let without = |lost: &'static [u64]| move |member: MemberId| !lost.contains(&member.get());
        assert!(tolerates(&membership(&[1, 2, 3], &[]), without(&[2])));
        assert!(!tolerates(&membership(&[1, 2, 3], &[]), without(&[2, 3])));
        assert!(tolerates(&membership(&[1, 2, 3, 4, 5], &[]), without(&[2, 3])));
        assert!(!tolerates(&membership(&[1, 2], &[1, 2, 3]), without(&[2])), "two voters are both needed");
        assert!(tolerates(&membership(&[1, 2], &[1, 2, 3]), without(&[3])));
        assert!(
            !tolerates(&membership(&[1, 2, 3], &[1, 2]), without(&[2])),
            "the two old voters are both needed"
        );
    }

    /// Creates a cluster of three members without faults.
    fn three() -> World {
        let mut plan = Plan::of(1, &Faults(BTreeSet::new()));
        (plan.initial_members, plan.latency) = (3, MS);
        let mut world = World::new(plan);
        world.run_until(4 * SECOND);
        world
    }

    #[test]
    fn only_one_of_three_disks_may_be_lost() {
        let mut world = three();
        assert!((0..3).all(|at| world.may_lose(Place(at))));
        world.machines[1].condition = Condition::Lost;
        assert!((0..3).all(|at| !world.may_lose(Place(at))));
    }

    #[test]
    fn a_member_that_may_find_a_later_boot_is_not_reliable() {
        let mut world = three();
        world.machines[1].lost_boot = BootId::new(u64::MAX);
        assert!(!world.may_lose(Place(0)) && world.may_lose(Place(1)));
    }

    #[test]
    fn no_disk_may_be_lost_while_a_change_is_in_flight() {
        let mut world = three();
        let leads = |world: &World, at: usize| {
            let replica = world.machines[at].replica.as_ref();
            replica.is_some_and(|replica| replica.raft().leader() == Some(replica.raft().id()))
        };
        let follower = (0..3).find(|at| !leads(&world, *at)).expect("only one leads");
        let changes = vec![Change::Remove(MemberId::new(3))];
        let request = Request::Change { changes, expected: None };
        world.step(Place(follower), Input::Ask { token: 1, request });
        assert!((0..3).all(|at| !world.may_lose(Place(at))), "the leader has not received the request");
        // Checked before the administrator replaces the removed member.
        let end = world.now + SECOND;
        while world.newest_membership().1.voters.len() > 2 {
            assert!(world.now < end, "no member was removed");
            world.run_until(world.now + MS);
        }
        assert!((0..2).all(|at| !world.may_lose(Place(at))), "both remaining voters are needed");
    }
}
