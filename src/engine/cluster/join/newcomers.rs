//! Tracks the servers that join through this member until they connect for the first time. A server that
//! fails to start after it was added would stay in the membership forever, so this member removes it again.

use crate::base::collections::SmallMap;
use crate::base::model::entry::{MemberAddresses, Membership};
use crate::base::model::ids::MemberId;

/// Number of ticks in which a new member must connect: 20 s. It has to create its log first, perhaps on a
/// slow disk.
const ARRIVAL_TICKS: u32 = 2_000;

/// The joining members that this member has asked the leader to add, and that have not connected yet. A
/// server that fails to start after it was added would stay in the membership forever, so this member removes
/// it again.
///
/// They are keyed by name and addresses, because the leader's response with the new id may be lost. The id is
/// looked up in the membership instead.
#[derive(Debug, Default)]
pub(super) struct Newcomers(SmallMap<MemberAddresses, Newcomer>);

#[derive(Debug)]
struct Newcomer {
    /// The member that this server replaces. It may have the same addresses, and must not be mistaken for the
    /// new member.
    replaced: Option<MemberId>,
    /// The id of the new member, once it has appeared in the membership.
    member: Option<MemberId>,
    ticks_left: u32,
}

impl Newcomers {
    /// Starts waiting for `server` to connect. Call this when asking the leader to add it.
    pub(super) fn expect(&mut self, server: MemberAddresses, replaced: Option<MemberId>) {
        self.0.insert(server, Newcomer { replaced, member: None, ticks_left: ARRIVAL_TICKS });
    }

    /// Whether `member` was added, and has not connected yet.
    pub(super) fn awaits(&self, member: MemberId) -> bool {
        self.0.values().any(|newcomer| newcomer.member == Some(member))
    }

    /// Advances the timers, and stops tracking the servers that have connected or were removed from the
    /// committed `membership`. Returns a learner that has not connected in time. It is returned at every tick
    /// until it is removed.
    pub(super) fn tick(
        &mut self,
        membership: &Membership,
        has_arrived: impl Fn(MemberId) -> bool,
    ) -> Option<MemberId> {
        self.0.retain(|server, newcomer| {
            newcomer.ticks_left = newcomer.ticks_left.saturating_sub(1);
            if newcomer.member.is_none() {
                let is_new_member = |id: &MemberId| {
                    Some(*id) != newcomer.replaced && membership.contacts.get(id) == Some(server)
                };
                newcomer.member = membership.learners.iter().copied().find(is_new_member);
            }
            match newcomer.member {
                Some(member) => membership.learners.contains(&member) && !has_arrived(member),
                None => newcomer.ticks_left > 0,
            }
        });
        self.0.values().find(|newcomer| newcomer.ticks_left == 0)?.member
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: MemberId = MemberId::new(1);
    const NEW: MemberId = MemberId::new(2);

    fn server() -> MemberAddresses {
        MemberAddresses { name: "n2".to_owned(), ..MemberAddresses::default() }
    }

    fn with_learner(member: MemberId) -> Membership {
        Membership {
            learners: [member].into(),
            contacts: [(member, server())].into(),
            ..Membership::default()
        }
    }

    /// Returns a tracker for one server that replaces [`OLD`], one tick before its time to connect runs out.
    fn almost_overdue(membership: &Membership) -> Newcomers {
        let mut newcomers = Newcomers::default();
        newcomers.expect(server(), Some(OLD));
        assert!((1..ARRIVAL_TICKS).all(|_| newcomers.tick(membership, |_| false).is_none()));
        newcomers
    }

    #[test]
    fn a_learner_that_never_connects_is_overdue_until_it_is_removed() {
        let mut newcomers = almost_overdue(&with_learner(NEW));
        assert!(newcomers.awaits(NEW));
        assert!((0..2).all(|_| newcomers.tick(&with_learner(NEW), |_| false) == Some(NEW)));
        assert_eq!(
            newcomers.tick(&with_learner(MemberId::new(3)), |_| false),
            None,
            "it has joined again elsewhere"
        );
        assert!(newcomers.0.is_empty());
    }

    #[test]
    fn a_learner_that_has_connected_once_stays() {
        let mut newcomers = almost_overdue(&with_learner(NEW));
        assert_eq!(newcomers.tick(&with_learner(NEW), |member| member == NEW), None);
        assert_eq!(newcomers.tick(&with_learner(NEW), |_| false), None);
    }

    #[test]
    fn a_member_that_was_not_replaced_stays() {
        let mut newcomers = almost_overdue(&with_learner(OLD));
        assert_eq!(newcomers.tick(&with_learner(OLD), |_| false), None);
        assert!(newcomers.0.is_empty());
    }
}
