//! Return of a member with the setting `voters`. All members that it knows may have moved, or have been replaced.
//!
//! ```text
//!   no leader for an election timeout ── FindMembers ──► any server at a known address ──► dial its members
//!       a leader answers ──► it stands by, or still votes
//!       "you were removed" ── Join ──► new id ──► `Replica::rejoin`
//! ```
//! A member that an operator removes while it runs stays out until it is opened again, as does one that leaves or is
//! replaced. It sees that removal in its log, or in the report of the peer that tells it.

use crossbeam_channel::{Receiver, Sender, TryRecvError, unbounded};

use crate::engine::cluster::config::ClusterConfig;
use crate::engine::cluster::join_protocol::Addresses;
use crate::engine::cluster::join_request::Applicant;
use crate::engine::cluster::local::Local;
use crate::model::ids::{ClusterId, LogIndex, MemberId};
use crate::os::threads::spawn;
use crate::raft::StopReason;
use crate::voters::Intent;

/// Search of this member for its cluster.
pub(in crate::engine::cluster) struct Rejoin {
    applicant: Applicant,
    /// Addresses of the settings `join` and `peers`.
    seeds: Vec<String>,
    /// Number of ticks without a leader before a search, and between two.
    pause_ticks: u32,
    ticks_left: u32,
    /// Findings of the thread `spinney-search`, while it runs.
    search: Option<Receiver<Finding>>,
    /// Log index of the membership with which this member has started.
    first_membership: LogIndex,
    /// Number of leaders that this process had seen by then.
    earlier_leaders: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Member,
    Forgotten,
    /// The cluster has added this member again, with this id.
    Welcome(MemberId),
}

enum Finding {
    Members(Addresses),
    Welcome(MemberId),
    NotJoined(String),
}

impl Rejoin {
    pub(in crate::engine::cluster) fn new(
        applicant: Applicant,
        cluster: &ClusterConfig,
        local: &Local,
    ) -> Self {
        let others =
            cluster.peers.iter().filter(|(name, _)| *name != cluster.name).map(|(_, address)| address);
        let pause_ticks = cluster.raft().election_ticks_max;
        Self {
            applicant,
            seeds: cluster.join.iter().chain(others).cloned().collect(),
            pause_ticks,
            ticks_left: pause_ticks,
            search: None,
            first_membership: local.replica.raft().membership_index(),
            earlier_leaders: 0,
            state: State::Member,
        }
    }

    /// Whether this member was removed, and has yet to join anew.
    pub(in crate::engine::cluster) fn is_in_progress(&self) -> bool {
        self.state != State::Member
    }

    /// Handles the news that this member was removed. Returns whether it joins anew.
    pub(in crate::engine::cluster) fn handle_removal(&mut self, local: &Local) -> bool {
        let raft = local.replica.raft();
        // The leader sends no entries to a member that it forgets.
        let in_log = (!raft.membership().contains(raft.id())).then(|| raft.membership_index());
        // A member that has had no leader was opened after its removal, or has never connected.
        let has_had_leader = local.status.get().leader_changes > self.earlier_leaders;
        let reported = local.votes.requested_removal(raft.id()).filter(|_| has_had_leader);
        let is_requested = in_log.or(reported).is_some_and(|index| index > self.first_membership);
        if is_requested || local.votes.intent() == Intent::Leave {
            return false;
        }
        (self.state, self.ticks_left) = (State::Forgotten, 0);
        local.status.update(|status| status.rejoining = Some("it looks for the other members".to_owned()));
        true
    }

    /// Handles a tick. Returns the new id of this member once its replica can take it.
    pub(in crate::engine::cluster) fn tick(&mut self, local: &mut Local) -> Option<MemberId> {
        self.handle_findings(local);
        if self.is_in_progress() && local.votes.intent() == Intent::Leave {
            (self.state, self.search) = (State::Member, None);
            local
                .status
                .update(|status| (status.rejoining, status.stopped) = (None, Some(StopReason::Removed)));
        }
        let raft = local.replica.raft();
        match self.state {
            State::Welcome(member) if local.replica.can_rejoin() => {
                (self.state, self.first_membership) = (State::Member, local.replica.applied().index);
                self.earlier_leaders = local.status.get().leader_changes;
                return Some(member);
            }
            State::Welcome(_) => {}
            State::Member if raft.is_stopped() || raft.is_bootstrapping() => {}
            State::Member if raft.leader().is_some() => {
                self.ticks_left = self.pause_ticks;
                let knows_leader = raft.leader().is_some_and(|leader| raft.membership().contains(leader));
                if knows_leader && !local.found_members.is_empty() {
                    local.found_members.clear();
                    local.set_peers();
                }
            }
            _ if self.search.is_some() || local.close_deadline.is_some() => {}
            _ if self.ticks_left > 0 => self.ticks_left -= 1,
            _ => self.start_search(local),
        }
        None
    }

    fn handle_findings(&mut self, local: &mut Local) {
        while let Some(search) = &self.search {
            match search.try_recv() {
                Ok(Finding::Members(members)) => {
                    local.found_members.extend(members);
                    local.set_peers();
                }
                Ok(Finding::Welcome(member)) => {
                    self.state = State::Welcome(member);
                    local.status.note_progress();
                }
                Ok(Finding::NotJoined(why)) => local.status.update(|status| status.rejoining = Some(why)),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => self.search = None,
            }
        }
    }

    fn start_search(&mut self, local: &Local) {
        let (raft, cluster) = (local.replica.raft(), local.replica.identity().cluster);
        let is_likely = |member: &MemberId| {
            *member != raft.id()
                && (raft.membership().is_voter(*member) || local.sessions.contains_key(member))
        };
        let known = raft.membership().contacts.iter().filter(|(member, _)| is_likely(member));
        let mut addresses = self.seeds.clone();
        addresses.extend(
            known
                .flat_map(|(_, known)| &known.peer_addresses)
                .filter(|known| !self.seeds.contains(known))
                .cloned(),
        );
        let (applicant, joins) = (self.applicant.clone(), self.state == State::Forgotten);
        let (findings, search) = unbounded();
        // If there is no thread, the channel is closed, and the next search follows the pause.
        let _ =
            spawn("spinney-search", move || run_search(&applicant, cluster, &addresses, joins, &findings));
        (self.search, self.ticks_left) = (Some(search), self.pause_ticks);
    }
}

/// Asks the servers at `addresses` for the members of `cluster`. If it `joins`, it does so at the first that it finds.
/// Each question has a timeout, and the search ends when the member has been closed.
fn run_search(
    applicant: &Applicant,
    cluster: ClusterId,
    addresses: &[String],
    joins: bool,
    findings: &Sender<Finding>,
) {
    for members in addresses.iter().flat_map(|address| applicant.find_members(address, cluster)) {
        let running: Vec<String> = members.values().flatten().cloned().collect();
        if findings.send(Finding::Members(members)).is_err() {
            return;
        }
        if joins {
            let finding = match applicant.join(&running) {
                Ok(identity) if identity.cluster == cluster => Finding::Welcome(identity.member),
                Ok(identity) => {
                    Finding::NotJoined(format!("it has reached another cluster, {}", identity.cluster))
                }
                Err(failure) => Finding::NotJoined(failure.why),
            };
            return drop(findings.send(finding));
        }
    }
}
