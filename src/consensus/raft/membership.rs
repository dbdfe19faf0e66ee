//! Membership changes by joint consensus.
//!
//! ```text
//!   voters 1 2 3   ── change ──►   voters 2 3 4, outgoing 1 2 3   ── committed ──►   voters 2 3 4
//!                                  needs both majorities               appended by the leader
//! ```
//! A change of the voters always takes these two steps. Any other change takes one. The next change can start
//! when the current one is complete. A new member starts as a learner, and can become a voter when it has
//! caught up. It cannot replace a member of the same name or address that still responds to the leader.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::commit::{added_member_id, joined_at};
use super::progress::Progress;
use super::{LeaderError, LeaderResponse, Message, Output, Raft, RoleState, StopCause};
use crate::base::model::entry::{EntryId, MemberAddresses, Membership, Payload};
use crate::base::model::ids::{LogIndex, MemberId, Timestamp};

/// Change of one member.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Change {
    /// Adds a learner with a new id. Only one member can be added at a time.
    Add(MemberAddresses),
    /// Makes a learner a voter. It must have caught up.
    Promote(MemberId),
    /// Makes a voter a learner.
    Demote(MemberId),
    /// Removes a member.
    Remove(MemberId),
    /// Sets the name and the addresses of a member.
    Update(MemberId, MemberAddresses),
}

/// Applies `changes` to a copy of `membership`. Returns the final membership (not the joint one in between),
/// and the id of the added member, if any. That id is derived from `index`, the log index that the change
/// will get.
/// Fails if a change is impossible, if the changes together have no effect, or if no voter would remain.
pub(super) fn apply_changes(
    membership: &Membership,
    changes: &[Change],
    index: LogIndex,
) -> Result<(Membership, Option<MemberId>), LeaderError> {
    let before = membership;
    let mut membership = before.clone();
    let mut added = None;
    for change in changes {
        match change {
            Change::Add(_) if added.is_some() => return Err(LeaderError::NotNow),
            Change::Add(contact) => {
                let member = added_member_id(index);
                check_addresses(&membership, member, contact)?;
                membership.learners.insert(member);
                membership.contacts.insert(member, contact.clone());
                added = Some(member);
            }
            Change::Promote(member) if membership.voters.contains(member) => return Err(LeaderError::Exists),
            Change::Promote(member) => {
                remove(&mut membership.learners, *member)?;
                membership.voters.insert(*member);
                if let Some(known) = membership.contacts.get_mut(member) {
                    known.stays_learner = false;
                }
            }
            Change::Demote(member) => {
                remove(&mut membership.voters, *member)?;
                membership.learners.insert(*member);
            }
            Change::Remove(member) => {
                remove(&mut membership.voters, *member)
                    .or_else(|_| remove(&mut membership.learners, *member))?;
                membership.contacts.remove(member);
            }
            Change::Update(member, contact) => {
                check_addresses(&membership, *member, contact)?;
                let known = membership.contacts.get_mut(member).ok_or(LeaderError::NoSuchMember)?;
                *known = MemberAddresses { stays_learner: known.stays_learner, ..contact.clone() };
            }
        }
    }

    if membership.voters.is_empty() || membership == *before {
        return Err(LeaderError::Pointless);
    }

    membership.was_changed |= membership.voters != before.voters || membership.learners != before.learners;
    Ok((membership, added))
}

/// Returns the members that `changes` replace. A member is replaced if it is removed, and the last change
/// adds a new member with the same name or one of the same addresses.
fn replaced_members(membership: &Membership, changes: &[Change]) -> Vec<MemberId> {
    let Some((Change::Add(new), earlier)) = changes.split_last() else { return Vec::new() };
    let mut replaced = Vec::new();
    for (&member, old) in &membership.contacts {
        let shares_address = old.peer_addresses.iter().any(|address| new.peer_addresses.contains(address));
        if earlier.contains(&Change::Remove(member)) && (old.name == new.name || shares_address) {
            replaced.push(member);
        }
    }
    replaced
}

fn remove(members: &mut BTreeSet<MemberId>, member: MemberId) -> Result<(), LeaderError> {
    if members.remove(&member) { Ok(()) } else { Err(LeaderError::NoSuchMember) }
}

/// Checks that no other member has one of these peer addresses.
fn check_addresses(
    membership: &Membership,
    member: MemberId,
    contact: &MemberAddresses,
) -> Result<(), LeaderError> {
    let others = membership.contacts.iter().filter(|(other, _)| **other != member);
    let mut taken = others.flat_map(|(_, other)| &other.peer_addresses);
    if taken.any(|address| contact.peer_addresses.contains(address)) {
        Err(LeaderError::Exists)
    } else {
        Ok(())
    }
}

/// Returns the first membership to append for a change from `old` to `new`. If the voters differ, it is a
/// joint membership that contains both sets of voters. Otherwise it is simply `new`.
pub(super) fn enter_joint(old: &Membership, new: &Membership) -> Membership {
    let mut membership = new.clone();
    if new.voters != old.voters {
        membership.outgoing.clone_from(&old.voters);
        let leaving = old.contacts.iter().filter(|(member, _)| old.voters.contains(member));
        for (member, contact) in leaving {
            membership.contacts.entry(*member).or_insert_with(|| contact.clone());
        }
    }
    membership
}

/// Returns the membership that completes a change of voters: `joint` without the old set of voters.
pub(super) fn leave_joint(joint: &Membership) -> Membership {
    let mut membership = Membership { outgoing: BTreeSet::new(), ..joint.clone() };
    let Membership { voters, learners, contacts, .. } = &mut membership;
    contacts.retain(|member, _| voters.contains(member) || learners.contains(member));
    membership
}

impl Raft {
    /// Checks that the leader may append these membership changes now. Returns the resulting membership, and
    /// the id of the added member, if any.
    pub(super) fn validate_change(
        &self,
        changes: &[Change],
        expected: Option<LogIndex>,
    ) -> Result<(Membership, Option<MemberId>), LeaderError> {
        let RoleState::Leader(leader) = &self.state else { return Err(LeaderError::NoLeader) };

        // There is one change at a time, and none before this leader has committed an entry of its term.
        // Otherwise two leaders could change the same membership in ways whose quorums do not overlap.
        let is_changing =
            self.memberships.uncommitted(self.committed) > 0 || self.memberships.current().is_joint();
        if is_changing || !self.has_committed_in_term() || leader.transfer.is_some() {
            return Err(LeaderError::NotNow);
        }
        if expected.is_some_and(|expected| expected < self.memberships.index()) {
            return Err(LeaderError::Outdated);
        }

        let old = self.memberships.current();
        let index = self.log.last().index.next();
        let (new, added) = apply_changes(old, changes, index)?;

        // A member that is still running must not be replaced by a new one with its name or address.
        if replaced_members(old, changes).into_iter().any(|replaced| self.reaches(replaced)) {
            return Err(LeaderError::Exists);
        }

        // The new voters must be able to commit without delay.
        for voter in new.voters.difference(&old.voters) {
            let progress = leader.peers.get(voter).ok_or(LeaderError::NoSuchMember)?;
            if !progress.has_caught_up(&self.config) {
                return Err(LeaderError::NotCaughtUp);
            }
        }

        if new.voters != old.voters && !self.has_reachable_majority(new.voters.iter().copied()) {
            return Err(LeaderError::WouldLoseQuorum);
        }
        Ok((new, added))
    }

    /// Appends the first entry of a change, with the result of [`Raft::validate_change`].
    pub(super) fn append_change(
        &mut self,
        now: Timestamp,
        new: &Membership,
        added: Option<MemberId>,
        outputs: &mut Vec<Output>,
    ) -> LeaderResponse {
        let index = self.log.last().index.next();
        let membership = Box::new(enter_joint(self.memberships.current(), new));
        self.append(now, [(None, Payload::Membership(membership))].into_iter(), outputs);
        LeaderResponse::Change { entry: EntryId { term: self.hard_state.term, index }, added }
    }

    /// Whether this member leads and can currently reach `member`. A leader always reaches itself.
    fn reaches(&self, member: MemberId) -> bool {
        self.has_reachable_majority([member].into_iter())
    }

    /// Takes the next step of a membership change once its entry is committed. After a joint membership, the
    /// leader appends the final membership. After the final membership, it steps down if it is no longer a
    /// voter.
    pub(super) fn continue_change(&mut self, now: Timestamp, outputs: &mut Vec<Output>) {
        if self.memberships.index() > self.committed {
            return;
        }

        let membership = self.memberships.current();
        if membership.is_joint() {
            let membership = Box::new(leave_joint(membership));
            self.append(now, [(None, Payload::Membership(membership))].into_iter(), outputs);
        } else if !membership.is_voter(self.id) {
            // Announce the commit before stepping down. Otherwise the others would learn that the change is
            // complete only when the next leader commits an entry of its own.
            self.send_commit_index(now, outputs);
            self.step_down_after_removal(outputs);
        }
    }

    /// Starts replicating to members that were just added. Removed members are only marked, because the
    /// leader keeps replicating to them until they know of their removal.
    pub(super) fn add_new_peers(&mut self) {
        let RoleState::Leader(leader) = &mut self.state else { return };
        let membership = self.memberships.current();
        for member in membership.members().filter(|&member| member != self.id) {
            leader.peers.get_or_insert_with(member, || Progress::new(self.log.last().index));
        }
        for (&member, progress) in leader.peers.iter_mut() {
            progress.is_removed = !membership.contains(member);
        }
    }

    /// Stops replicating to `member` if it was removed, has stored the entry that removes it, and was told
    /// that this entry is committed.
    pub(super) fn drop_peer_if_removed(&mut self, member: MemberId) {
        let index = self.memberships.index();
        if let RoleState::Leader(leader) = &mut self.state {
            let knows =
                |peer: &Progress| peer.is_removed && peer.matched >= index && peer.commit_sent >= index;
            if leader.peers.get(&member).is_some_and(knows) {
                leader.peers.remove(&member);
            }
        }
    }

    /// If `member` has been removed from the cluster, tells it so and returns `true`.
    pub(super) fn notify_removed(&self, member: MemberId, outputs: &mut Vec<Output>) -> bool {
        let is_removed = self.is_removed(member);
        if is_removed {
            let (committed, _) = self.memberships.as_of(self.committed);
            self.message_sender().send(member, Message::Removed { committed }, outputs);
        }
        is_removed
    }

    /// Stops this member, because a peer reports its removal.
    pub(super) fn handle_removal(&mut self, committed: LogIndex, outputs: &mut Vec<Output>) {
        // Ignore a sender whose membership dates from before this member was added, because it cannot know of
        // a removal.
        if joined_at(self.id) <= committed {
            self.stop(Some(StopCause::Removed), outputs);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Role of a member in the naive model.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Role {
        Voter,
        Learner,
    }

    type Model = BTreeMap<MemberId, (Role, String)>;

    fn contact(address: u8) -> MemberAddresses {
        let address = format!("a{address}");
        MemberAddresses { name: address.clone(), peer_addresses: vec![address], ..MemberAddresses::default() }
    }

    fn membership(model: &Model) -> Membership {
        let members =
            |role| model.iter().filter(move |(_, (is, _))| *is == role).map(|(member, _)| *member).collect();
        let contact = |address: &String| MemberAddresses {
            name: address.clone(),
            peer_addresses: vec![address.clone()],
            ..MemberAddresses::default()
        };
        let contacts = model.iter().map(|(member, (_, address))| (*member, contact(address))).collect();
        Membership {
            voters: members(Role::Voter),
            learners: members(Role::Learner),
            contacts,
            ..Membership::default()
        }
    }

    fn change(kind: u8, member: u8, address: u8) -> Change {
        let member = MemberId::new(u64::from(member % 6));
        match kind % 5 {
            0 => Change::Add(contact(address % 8)),
            1 => Change::Promote(member),
            2 => Change::Demote(member),
            3 => Change::Remove(member),
            _ => Change::Update(member, contact(address % 8)),
        }
    }

    /// Applies the changes to the naive model. Returns `None` if one of them is impossible.
    fn apply_naively(model: &Model, changes: &[Change], new: MemberId) -> Option<Model> {
        let mut model = model.clone();
        let mut adds = 0;
        for change in changes {
            let is_taken = |model: &Model, member: MemberId, contact: &MemberAddresses| {
                model.iter().any(|(other, (_, address))| *other != member && *address == contact.name)
            };
            match change {
                Change::Add(contact) => {
                    adds += 1;
                    if adds > 1 || is_taken(&model, new, contact) {
                        return None;
                    }
                    model.insert(new, (Role::Learner, contact.name.clone()));
                }
                Change::Promote(member) => match model.get_mut(member) {
                    Some((role @ Role::Learner, _)) => *role = Role::Voter,
                    _ => return None,
                },
                Change::Demote(member) => match model.get_mut(member) {
                    Some((role @ Role::Voter, _)) => *role = Role::Learner,
                    _ => return None,
                },
                Change::Remove(member) => drop(model.remove(member)?),
                Change::Update(member, contact) => {
                    if is_taken(&model, *member, contact) {
                        return None;
                    }
                    model.get_mut(member)?.1.clone_from(&contact.name);
                }
            }
        }
        Some(model)
    }

    proptest! {
        #[test]
        fn changes_match_a_naive_model(
            roles: [u8; 6],
            changes in proptest::collection::vec(any::<(u8, u8, u8)>(), 1..4),
        ) {
            let role = |role| match role % 3 {
                0 => None,
                1 => Some(Role::Voter),
                _ => Some(Role::Learner),
            };
            let member = |(n, p): (usize, &u8)| {
                Some((MemberId::new(n as u64), (role(*p)?, format!("a{n}"))))
            };
            let mut model: Model = roles.iter().enumerate().filter_map(member).collect();
            // A cluster has at least one voter.
            model.insert(MemberId::new(0), (Role::Voter, "a0".to_owned()));
            let changes: Vec<Change> = changes.iter().map(|&(kind, member, address)| change(kind, member, address)).collect();
            let old = membership(&model);
            let index = LogIndex::new(77);
            let naive = apply_naively(&model, &changes, added_member_id(index)).map(|model| membership(&model));
            let naive = naive.filter(|new| !new.voters.is_empty() && *new != old).map(|new| Membership {
                was_changed: (&new.voters, &new.learners) != (&old.voters, &old.learners),
                ..new
            });
            let made = apply_changes(&old, &changes, index);
            prop_assert_eq!(made.as_ref().ok().map(|(membership, _)| membership), naive.as_ref());
            let Ok((new, added)) = made else { return Ok(()) };
            prop_assert_eq!(added.is_some(), changes.iter().any(|change| matches!(change, Change::Add(_))));

            // The joint membership contains the old and the new voters, and leaving it gives the requested
            // membership.
            let joint = enter_joint(&old, &new);
            prop_assert_eq!(&joint.voters, &new.voters);
            prop_assert_eq!(joint.is_joint(), old.voters != new.voters);
            if joint.is_joint() {
                prop_assert_eq!(&joint.outgoing, &old.voters);
                prop_assert!(old.voters.iter().all(|voter| joint.contacts.contains_key(voter)));
            }
            prop_assert_eq!(leave_joint(&joint), new);
        }
    }

    #[test]
    fn a_member_id_contains_the_index_that_added_it() {
        assert_eq!(joined_at(added_member_id(LogIndex::new(5))), LogIndex::new(5));
        assert_eq!(joined_at(MemberId::new(3)), LogIndex::new(0));
    }
}
