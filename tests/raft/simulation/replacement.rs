//! Replicas that replace each other, in a cluster that chooses its voters by itself.
//!
//! Each process runs [`Voters`] as the engine does. The administrator adds members, and the cluster must replace and
//! forget those that are gone. Only at the end does the administrator remove lost voters that no standby can replace.
//! A member that was forgotten joins anew with its data.

use std::collections::BTreeMap;

use spinney::MemberId;
use spinney::internals::raft::{Change, Request};
use spinney::internals::replica::{Input, Replica};
use spinney::internals::voters::{Intent, Voters, VotersConfig};

use super::invariants::Seen;
use super::machine::{Condition, Kept};
use super::network::Place;
use super::plan::{SECOND, Time};
use super::world::World;

/// Maximum time for which a member that closes waits until it has handed over its vote.
const HAND_OVER_MAX: Time = 3 * SECOND;

/// Automatic voters of one process.
pub struct Policy {
    voters: Voters,
    /// Connected peers by place: the member, its process, and the intent that it has reported.
    links: BTreeMap<Place, (MemberId, u64, Option<Intent>)>,
    /// Latest end of the process, if it closes.
    closes_at: Option<Time>,
}

impl Policy {
    pub(super) fn new(config: VotersConfig) -> Self {
        Self { voters: Voters::new(config, Intent::Vote), links: BTreeMap::new(), closes_at: None }
    }
}

impl World {
    /// Lets a member close or leave, or kills it for good.
    pub(super) fn replace_member(&mut self) -> bool {
        let place = self.likely_leader();
        let intent = *self.faults.pick(&[Intent::Vote, Intent::Abstain, Intent::Leave]);
        if intent == Intent::Vote {
            return self.may_lose(place) && {
                self.destroy_disk(place);
                true
            };
        }
        let machine = &mut self.machines[place.0];
        let is_up = machine.is_up();
        let Some(policy) = machine.policy.as_mut().filter(|_| is_up) else { return false };
        policy.voters.set_intent(intent);
        policy.closes_at = Some(self.now + HAND_OVER_MAX);
        true
    }

    /// Gives the policy of a process its tick, and executes its request.
    pub(super) fn tick_voters(&mut self, place: Place) {
        let Some(mut policy) = self.machines[place.0].policy.take() else { return };
        self.exchange_reports(place, &mut policy);
        let machine = &mut self.machines[place.0];
        let Some(raft) = machine.replica.as_ref().map(Replica::raft) else { return };
        let request = policy.voters.tick(raft, 1);
        let has_closed =
            policy.closes_at.is_some_and(|end| end <= self.now || !policy.voters.is_handing_over(raft));
        machine.policy = Some(policy);
        if has_closed {
            return self.close(place);
        }
        // The budget of lost disks holds for the memberships that it knows. A member that will stop gets no new role.
        let is_doomed = |at: usize| self.machines[at].is_up() && !self.is_reliable(Place(at));
        if let Some(request) = request.filter(|_| self.is_healed || !(0..self.machines.len()).any(is_doomed))
        {
            self.check_request(place, &request);
            self.step(place, Input::Ask { token: 0, request });
        }
    }

    /// Updates the connections of a process. Reports arrive some ticks late.
    fn exchange_reports(&mut self, place: Place, policy: &mut Policy) {
        for peer in self.machines.iter().filter(|peer| peer.place != place) {
            let is_cut = self.network.is_cut(place, peer.place) || self.network.is_cut(peer.place, place);
            let theirs = peer.policy.as_ref().filter(|_| peer.is_up() && !is_cut);
            if let Some(&(member, process, _)) = policy.links.get(&peer.place)
                && (theirs.is_none() || process != peer.process)
            {
                policy.links.remove(&peer.place);
                policy.voters.disconnected(member);
            }
            let Some(theirs) = theirs else { continue };
            let (member, _, reported) = policy.links.entry(peer.place).or_insert_with(|| {
                policy.voters.connected(peer.member());
                (peer.member(), peer.process, None)
            });
            if *reported != Some(theirs.voters.intent()) && self.faults.one_in(3) {
                *reported = Some(theirs.voters.intent());
                policy.voters.receive(*member, theirs.voters.report());
            }
        }
    }

    /// Ends a process that has closed, often for good.
    fn close(&mut self, place: Place) {
        if !self.is_healed && self.faults.one_in(2) && self.may_lose(place) {
            self.destroy_disk(place);
        } else {
            self.die(place, false);
        }
    }

    /// Checks that a request removes only standbys that the leader does not reach, gives votes only to members that want
    /// them, and never lowers the number of tolerated failures just because a member is absent.
    fn check_request(&mut self, place: Place, request: &Request) {
        let machine = &self.machines[place.0];
        let (Request::Change { changes, .. }, Some(policy), Some(replica), Some(config)) =
            (request, &machine.policy, &machine.replica, self.plan.voters)
        else {
            return;
        };
        let intent_of = |member: &MemberId| {
            let link = policy.links.values().find(|(linked, ..)| linked == member);
            link.map(|(.., intent)| *intent)
                .or((*member == machine.member()).then_some(Some(policy.voters.intent())))
        };
        let voters = replica.raft().membership().voters.len();
        let (is_allowed, mark) = match &changes[..] {
            [Change::Remove(member)] => (
                intent_of(member).is_none() && !replica.raft().membership().is_voter(*member),
                "an absent member was forgotten",
            ),
            [Change::Promote(member)] => (
                voters < config.count && intent_of(member) == Some(Some(Intent::Vote)),
                "a standby got a free vote",
            ),
            [Change::Demote(old), Change::Promote(new)] => {
                let closes = intent_of(old).flatten().is_some_and(|intent| intent != Intent::Vote);
                let is_absent = intent_of(old).is_none() || !replica.raft().is_answered_by(*old);
                let mark = if closes {
                    "a member that closed handed over its vote"
                } else {
                    "an absent voter was replaced"
                };
                ((closes || is_absent) && intent_of(new) == Some(Some(Intent::Vote)), mark)
            }
            [.., Change::Demote(member)] => (
                voters > config.count
                    || (voters.is_multiple_of(2) && intent_of(member).is_none())
                    || intent_of(member) == Some(Some(Intent::Leave)),
                "the voters became fewer",
            ),
            _ => (false, ""),
        };
        self.require(is_allowed, || {
            format!("{} requests {changes:?}: {}", machine.member(), self.describe_members())
        });
        self.coverage.reach(mark);
    }

    /// Lets a process whose member was removed go on as `member`. Returns false if there is none.
    pub(super) fn rejoin_as(&mut self, member: MemberId) -> bool {
        let Some(config) = self.plan.voters else { return false };
        let seed = self.disks.next();
        let Some(machine) = self.machines.iter_mut().find(|machine| {
            let is_removed =
                machine.stopped && machine.condition == Condition::Sound && !machine.disk.has_stopped();
            is_removed
                && machine.sync_since.is_none()
                && machine.replica.as_ref().is_some_and(Replica::can_rejoin)
        }) else {
            return false;
        };
        let Some(replica) = &mut machine.replica else { return false };
        replica.rejoin(member, seed, &mut Vec::new());
        let (place, has_failed) = (machine.place, replica.failure().is_some() || machine.disk.has_stopped());
        (machine.identity.member, machine.start_mode) =
            (member, spinney::internals::replica::StartMode::Join);
        (machine.stopped, machine.seen, machine.kept) = (false, Seen::default(), Kept::default());
        (machine.heard, machine.lease_granted_at, machine.lost_boot) = Default::default();
        machine.policy = Some(Policy::new(config));
        self.places.insert(member, place);
        // A copy from before would open as the former member, but a simulated machine has only one identity.
        self.images.remove(&place);
        if has_failed {
            self.destroy_disk(place);
        } else {
            self.coverage.reach("a removed member joined anew with its data");
            // The member has new connections, and counts as a new process.
            self.machines[place.0].process += 1;
            self.begin_process(place);
        }
        true
    }

    /// Whether no member closes, and the cluster has as many voters as it should.
    pub(super) fn has_right_voters(&self) -> bool {
        let (Some(config), Some((_, membership))) = (self.plan.voters, self.settled()) else { return true };
        let policies =
            self.machines.iter().filter(|machine| machine.is_up()).flat_map(|machine| &machine.policy);
        membership.voters.len() == config.count.min(membership.contacts.len())
            && policies.into_iter().all(|policy| policy.closes_at.is_none())
    }
}
