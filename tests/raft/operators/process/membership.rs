//! Takes the place of `src/engine/cluster/join`.

use spinney::MemberId;
use spinney::internals::entry::MemberAddresses;
use spinney::internals::raft::{Change, Request};
use spinney::internals::replica::Input;
use spinney::internals::tree::Command;
use spinney::internals::wal::Identity;

use super::{NO_TOKEN, Process};
use crate::operators::truth::{Mark, Truth};
use crate::operators::world::contact;

impl Process {
    pub(crate) fn change_members(&mut self, changes: Vec<Change>, truth: &mut Truth) {
        for change in &changes {
            if let Change::Remove(member) = change {
                truth.removed.insert(*member);
            }
        }
        let request = Request::Change { changes, expected: Some(self.replica.raft().membership_index()) };
        self.step(Input::Ask { token: NO_TOKEN, request }, truth);
    }

    /// Returns the identity of `applicant` if it was added. Otherwise asks the leader to add it, in place of the members
    /// that had its name or its address.
    pub(crate) fn add_member(&mut self, applicant: MemberAddresses, truth: &mut Truth) -> Option<Identity> {
        let raft = self.replica.raft();
        if raft.applied().index < raft.membership_index() {
            return None;
        }
        let mut changes = Vec::new();
        for (&member, known) in &raft.membership().contacts {
            if *known == applicant {
                return Some(Identity { member, ..self.replica.identity() });
            }
            if known.name == applicant.name || known.peer_addresses == applicant.peer_addresses {
                if member == raft.id() || self.admitted.contains(&member) {
                    return None;
                }
                changes.push(Change::Remove(member));
            }
        }
        changes.push(Change::Add(applicant));
        self.change_members(changes, truth);
        None
    }

    /// Records this boot in the log, publishes the address, and asks for a vote.
    pub(super) fn update_own_entry(&mut self, truth: &mut Truth) {
        let raft = self.replica.raft();
        let member = raft.id();
        let Some(known) = raft.applied_membership().contacts.get(&member) else { return };
        if raft.leader().is_none() {
            return;
        }
        let has_peers = !raft.membership().is_alone(member);
        if has_peers && !self.replica.has_applied_own_proposal() && self.replica.waiting() == 0 {
            self.propose(NO_TOKEN, &Command::Expire, truth);
        } else if known.peer_addresses != self.standing.addresses {
            let own = contact(&self.standing.config.name, self.machine);
            self.change_members(vec![Change::Update(member, own)], truth);
        } else if raft.membership().learners.contains(&member) {
            self.change_members(vec![Change::Promote(member)], truth);
        }
    }

    pub(crate) fn take_rejoin_addresses(&mut self) -> Option<Vec<String>> {
        let addresses = self.discovery.rejoin_at.take();
        if self.standing.is_forgotten && self.replica.can_rejoin() { addresses } else { None }
    }

    pub(crate) fn rejoin(&mut self, member: MemberId, seed: u64, truth: &mut Truth) {
        let mut outputs = Vec::new();
        self.replica.rejoin(member, seed, &mut outputs);
        self.execute(outputs, truth);
        self.standing.is_forgotten = false;
        truth.reached.insert(Mark::Rejoined);
        self.begin(truth);
    }
}
