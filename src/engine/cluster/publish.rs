//! The driver publishes the status of its member and of the peers after each turn.

use std::sync::Arc;

use super::driver::Driver;
use super::health::LAG_ENTRIES_MAX;
use super::status::PeerStatus;
use crate::model::entry::MemberAddresses;
use crate::model::ids::{LogIndex, MemberId, Term};
use crate::raft::Role;

/// Problem of a member that other members refuse, because they have seen a newer process of it.
const LATER_BOOT: &str = "other members refuse this process, because they have seen a newer one of this member: stop \
                          the server that runs with a copy of the data directory, then restart this one";

/// Part of the status whose change is published at once. The rest is published at each tick.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct PublishedState {
    role: Role,
    term: Term,
    leader: Option<MemberId>,
    membership: LogIndex,
    is_membership_committed: bool,
    is_membership_applied: bool,
    has_failed: bool,
}

impl Driver {
    /// Publishes the status: counters always, the rest at each tick and when [`PublishedState`] has changed.
    pub(super) fn publish_status(&mut self, is_tick: bool) {
        let raft = self.replica.raft();
        let new = PublishedState {
            role: raft.role(),
            term: raft.hard_state().term,
            leader: raft.leader(),
            membership: raft.membership_index(),
            is_membership_committed: raft.committed() >= raft.membership_index(),
            is_membership_applied: raft.applied().index >= raft.membership_index(),
            has_failed: self.replica.failure().is_some(),
        };
        let now = self.clock.read();
        self.status.set_log_time(&self.clock, self.replica.log_time(now));
        self.status.set_counters(self.requests.len(), &self.replica);
        if self.published == Some(new) && !is_tick {
            return;
        }
        let before = self.published.replace(new);
        let has_new_membership = before.is_none_or(|before| before.membership != new.membership);
        if has_new_membership || before.is_some_and(|before| !before.is_membership_applied) {
            self.set_peers();
        }
        let has_leader_changed = before.is_none_or(|before| before.leader != new.leader);
        if has_leader_changed {
            self.health.forget_clocks();
        }
        let raft = self.replica.raft();
        let has_new_leader = new.leader.is_some() && has_leader_changed;
        let (peers, mut problems) = (self.peer_statuses(), self.health.problems(now.running));
        if self.endpoint.has_later_boot() {
            problems.push(LATER_BOOT.to_owned());
        }
        problems.extend(self.snapshot_problems());
        let (why_full, refusal) = (self.replica.space_report().full.clone(), self.replica.why_read_only());
        let traffic = self.stats.traffic(now.running);
        self.status.update(|status| {
            (status.role, status.term, status.leader) = (new.role, new.term, new.leader);
            status.membership_index = new.membership;
            status.is_membership_committed = new.is_membership_committed;
            if has_new_membership {
                status.membership = Arc::new(raft.membership().clone());
            }
            (status.peers, status.problems) = (peers, problems);
            status.bootstrap_waiting_for = raft.bootstrap_waiting_for();
            status.traffic = Arc::new(traffic);
            (status.syncs, status.commits) = (self.health.syncs, self.health.commits);
            (status.why_full, status.refusal) = (why_full, refusal);
            status.unsaved = self.replica.snapshot_error().map(str::to_owned);
            status.leader_changes += u64::from(has_new_leader);
        });
        #[cfg(feature = "tracing")]
        self.reported.update(self.status.get().problems(self.replica.identity().member));
        if has_new_leader {
            self.resume_parked();
        }
    }

    /// Problems of members that need a snapshot, and have published an address where they cannot be reached.
    fn snapshot_problems(&self) -> Vec<String> {
        let (raft, saved) = (self.replica.raft(), self.replica.last_snapshot().index);
        let problem_of = |(&member, addresses): (&MemberId, &MemberAddresses)| {
            let needs_snapshot = raft.matched(member).is_some_and(|matched| matched < saved);
            let error = self.endpoint.bulk_error(member).filter(|_| needs_snapshot)?;
            let name = &addresses.name;
            Some(format!(
                "member {name} needs a snapshot, but cannot be reached at its address, {error}: restart it with one \
                 where it listens (setting `advertise`)"
            ))
        };
        let members = raft.membership().contacts.iter();
        members.filter(|(member, _)| self.sessions.contains_key(member)).filter_map(problem_of).collect()
    }

    fn peer_statuses(&self) -> Vec<PeerStatus> {
        let raft = self.replica.raft();
        let local = self.replica.identity().member;
        let status_of = |member| {
            let (is_connected, matched) = (self.sessions.contains_key(&member), raft.matched(member));
            PeerStatus {
                member,
                is_connected,
                version: self.versions.get(&member).copied().unwrap_or_default(),
                refused: if is_connected { None } else { self.endpoint.refused_connection(member) },
                matched,
                is_lagging: matched
                    .is_some_and(|matched| raft.last().index.get() > matched.get() + LAG_ENTRIES_MAX),
                why_full: self.replica.why_full(member).map(str::to_owned),
            }
        };
        raft.membership().members().filter(|member| *member != local).map(status_of).collect()
    }
}
