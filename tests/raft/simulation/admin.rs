//! Administrator: changes the membership and the leader at random.

use std::collections::{BTreeMap, BTreeSet};

use spinney::internals::entry::Membership;
use spinney::internals::raft::{Change, LeaderError, LeaderResponse, Request, StopReason};
use spinney::internals::replica::{Input, StartMode};
use spinney::{LogIndex, MemberId, Term};

use super::machine::Condition;
use super::network::Place;
use super::options::contact;
use super::plan::{Fault, MS, Plan, SECOND};
use super::random::Random;
use super::world::{Event, World};

/// Maximum number of members of a cluster.
const MEMBERS_MAX: usize = 7;

/// Maximum number of machines of a world.
const MACHINES_MAX: usize = 14;

/// State of the administrator.
pub(super) struct Admin {
    random: Random,
    next_token: u64,
    /// Requests without an answer, by token.
    asked: BTreeMap<u64, Request>,
    /// Newest membership that any member has applied.
    membership: Membership,
    membership_index: LogIndex,
    /// Members without data, until they are removed.
    pub(super) lost_members: BTreeSet<MemberId>,
    /// Term and successor of a leadership transfer in progress.
    pub(super) transfer: Option<(Term, MemberId)>,
}

impl Admin {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            random: Random::stream(plan.seed, "admin"),
            next_token: 1,
            asked: BTreeMap::new(),
            membership: Membership::default(),
            membership_index: LogIndex::default(),
            lost_members: BTreeSet::new(),
            transfer: None,
        }
    }
}

impl World {
    /// Returns the newest committed membership and its log position.
    pub(super) fn newest_membership(&self) -> (LogIndex, &Membership) {
        (self.admin.membership_index, &self.admin.membership)
    }

    /// Sends the next request to a random member. Some requests come in bursts.
    pub(super) fn administer(&mut self) {
        let is_busy = self.is_healed || self.plan.has(Fault::Membership) || self.plan.has(Fault::Transfer);
        let pause = 50 * MS + self.admin.random.exponential(if is_busy { 200 * MS } else { SECOND });
        self.after(pause, Event::Admin);
        let up: Vec<Place> =
            self.machines.iter().filter(|machine| machine.is_up()).map(|machine| machine.place).collect();
        if up.is_empty() {
            return;
        }
        let place = *self.admin.random.pick(&up);
        let is_hasty = self.plan.has(Fault::Membership) && !self.is_healed && self.admin.random.one_in(4);
        for _ in 0..if is_hasty { 4 } else { 1 } {
            self.send_request(place);
        }
    }

    /// Sends a request to the member at `place`.
    pub(super) fn send_request(&mut self, place: Place) {
        let Some(request) = self.next_request(place) else { return };
        let token = self.admin.next_token;
        self.admin.next_token += 1;
        self.admin.asked.insert(token, request.clone());
        self.step(place, Input::Ask { token, request });
    }

    fn next_request(&mut self, place: Place) -> Option<Request> {
        let replica = self.machines[place.0].replica.as_ref()?;
        let (membership, leader) = (replica.raft().membership().clone(), replica.raft().leader());
        let one = |change| Some(Request::Change { changes: vec![change], expected: None });
        // Members with lost disks are removed first. Until then, all others may be needed.
        let is_member =
            |member: &&MemberId| membership.contains(**member) || self.admin.membership.contains(**member);
        if let Some(lost) = self.admin.lost_members.iter().find(is_member) {
            return one(Change::Remove(*lost));
        }
        // No other member is removed while one may be lost that is not given up yet. Otherwise a quorum may
        // be lost.
        let is_sound =
            |member: MemberId| self.places.get(&member).is_none_or(|place| self.is_reliable(*place));
        if self.is_healed || !self.admin.membership.members().all(is_sound) {
            return None;
        }
        let voters: Vec<MemberId> = membership.voters.iter().copied().collect();
        let learners: Vec<MemberId> = membership.learners.iter().copied().collect();
        let random = &mut self.admin.random;
        if self.plan.has(Fault::Transfer) && random.one_in(3) && !voters.is_empty() {
            let to = (!random.one_in(3)).then(|| *random.pick(&voters));
            return Some(Request::Transfer(to));
        }
        // Even without this fault, a cluster that has lost a disk gets a new member.
        let is_short = (voters.len() as u64) < self.plan.initial_members;
        if !self.plan.has(Fault::Membership) && !is_short {
            return None;
        }
        // Learners are promoted first.
        if !learners.is_empty() && random.one_in(2) {
            return one(Change::Promote(*random.pick(&learners)));
        }
        match random.below(6) {
            0 | 1 if membership.members().count() < MEMBERS_MAX && self.machines.len() < MACHINES_MAX => {
                let name =
                    contact(MemberId::new(1_000 + self.machines.len() as u64 * 100 + random.below(100)));
                one(Change::Add(name))
            }
            2 if !voters.is_empty() && self.plan.has(Fault::Membership) => {
                // Often the leader.
                let leader = leader.filter(|leader| voters.contains(leader) && random.one_in(2));
                one(Change::Remove(leader.unwrap_or(*random.pick(&voters))))
            }
            3 if !voters.is_empty() && self.plan.has(Fault::Membership) => {
                // Several changes at once: a learner replaces a voter.
                let mut changes = vec![Change::Demote(*random.pick(&voters))];
                changes.extend(learners.first().map(|learner| Change::Promote(*learner)));
                Some(Request::Change { changes, expected: None })
            }
            _ => None,
        }
    }

    /// Handles the answer to a request. Membership changes are noticed in the log.
    pub(super) fn handle_admin_answer(&mut self, token: u64, result: Result<LeaderResponse, LeaderError>) {
        let asked = self.admin.asked.remove(&token);
        if let (Some(_), Ok(LeaderResponse::Transfer { to })) = (asked, result) {
            self.expect_transfer(to);
        }
    }

    /// Handles a membership that some member has applied. Starts the new members.
    pub(super) fn handle_membership(&mut self, index: LogIndex, membership: &Membership) {
        if index <= self.admin.membership_index {
            return;
        }
        self.admin.membership_index = index;
        let before = std::mem::replace(&mut self.admin.membership, membership.clone());
        if before.voters.is_empty() {
            return;
        }
        self.report.membership_changes += 1;
        for member in membership.members().filter(|member| !before.contains(*member)) {
            self.coverage.reach("a learner was added");
            self.require(!self.places.contains_key(&member), || format!("the id {member} is used again"));
            self.add_machine(member, StartMode::Join);
        }
        for member in before.members() {
            if !before.is_voter(member) && membership.is_voter(member) {
                self.coverage.reach("a learner was promoted");
            }
            if membership.contains(member) {
                continue;
            }
            self.coverage.reach("a member was removed");
            if self.leaders.values().next_back() == Some(&member) {
                self.coverage.reach("a leader was removed");
            }
            if self.admin.lost_members.remove(&member) {
                self.coverage.reach("a disk was lost and its member replaced");
            }
        }
    }

    /// Handles a member that takes no part any more.
    pub(super) fn stopped(&mut self, place: Place, stop: StopReason) {
        let machine = &mut self.machines[place.0];
        let (member, condition) = (machine.member(), machine.condition);
        machine.stopped = true;
        match stop {
            StopReason::Removed => {}
            _ => {
                let may_have_lost =
                    stop == StopReason::MustRejoin || condition != Condition::Sound || machine.has_lost_disk;
                self.require(may_have_lost, || {
                    format!("{member} says that it has lost data, and its disk is sound")
                });
                if condition == Condition::OldCopy {
                    self.coverage.reach("an old copy of a disk was noticed");
                }
                self.machines[place.0].condition = Condition::Lost;
                self.admin.lost_members.insert(member);
            }
        }
    }
}
