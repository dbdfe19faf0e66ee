//! Decides which machines are compared with the reference log.
//!
//! A directory that the operator has tampered with may hold another log, so its machine leaves the scope. The other
//! machines stay until it takes part in their consensus, because only then can it cost a write. Once a cluster has
//! settled, its state begins a new reference log, and its members are in the scope again.

use spinney::internals::raft::Message;

use super::log_time::LogTimes;
use super::reference_log::ReferenceLog;
use crate::world::truth::Mark;
use crate::world::{MACHINES, Machine, World};

/// Number of ticks within which a settled cluster applies the writes in progress.
const APPLY_TICKS_MAX: u64 = 20;

#[derive(Default)]
pub(crate) struct Scope {
    is_excluded: [bool; MACHINES],
}

impl Scope {
    pub(crate) fn contains(&self, at: usize) -> bool {
        !self.is_excluded[at]
    }

    pub(crate) fn exclude(&mut self, at: usize) {
        self.is_excluded[at] = true;
    }

    pub(super) fn note_message(&mut self, from: usize, to: usize, message: &Message) {
        // A member that waits outside of the cluster keeps asking for pre-votes, which changes no log.
        if !self.contains(from) && self.contains(to) && !matches!(message, Message::PreVote { .. }) {
            self.is_excluded = [true; MACHINES];
        }
    }
}

impl World {
    pub(super) fn machines_in_scope(&self) -> impl Iterator<Item = &Machine> {
        (0..MACHINES).filter(|at| self.scope.contains(*at)).map(|at| &self.machines[at])
    }

    /// Lets the machines settle after tampering, and brings the largest cluster back into the scope.
    pub(crate) fn settle_and_resume_checks(&mut self) {
        let serving = self.settle();
        if !self.truth.has_tampered {
            return;
        }

        for _ in 0..APPLY_TICKS_MAX {
            let clusters = serving.iter().map(|at| (*at, self.cluster_led_by(*at, &serving)));
            let Some((leader, members)) = clusters.max_by_key(|(_, members)| members.len()) else { return };
            if members.iter().all(|at| self.scope.contains(*at)) {
                return;
            }
            let last = self.process(leader).raft.last;
            if members.iter().all(|at| self.process(*at).replica(|it| it.applied()) == Some(last)) {
                return self.resume_checks(leader, &members);
            }
            self.pass(1);
        }
    }

    /// Returns a leader and its followers, or nothing if the machine does not lead.
    fn cluster_led_by(&self, leader: usize, serving: &[usize]) -> Vec<usize> {
        if !self.is_leader(leader) {
            return Vec::new();
        }
        let own = self.process(leader).raft;
        let follows = |at: &usize| {
            let Some(process) = self.awake(*at) else { return false };
            let connected = self.endpoint(*at, |it| it.connections.get(&own.id).map(|end| end.machine));
            connected == Some(Some(leader))
                && (process.raft.leader, process.raft.term) == (Some(own.id), own.term)
        };
        serving.iter().copied().filter(|at| *at == leader || follows(at)).collect()
    }

    fn resume_checks(&mut self, leader: usize, members: &[usize]) {
        self.truth.log(format!("the checks of the log resume for {members:?}"));
        self.truth.reach(Mark::ResumedChecks);
        self.scope.is_excluded = std::array::from_fn(|at| !members.contains(&at));

        let raft = self.process(leader).raft;
        self.reference = self.process(leader).replica(ReferenceLog::starting_at).unwrap();
        self.log_times = LogTimes::default();
        self.writes.stop_checking_earlier();
        self.truth.leaders = [(raft.term, raft.id)].into();
        self.truth.votes.clear();
        self.truth.summaries.clear();

        for &at in members {
            self.check_state(at, true);
            self.process(at).sockets.0.lock().bad_message = None;
        }
    }
}
