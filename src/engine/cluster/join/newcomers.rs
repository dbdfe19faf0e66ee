//! Servers that join by way of this member, until they connect. A server whose start fails after it was added would
//! stay in the membership for ever, so this member removes it again.

use std::collections::BTreeMap;

use crate::base::model::entry::{MemberAddresses, Membership};
use crate::base::model::ids::MemberId;

/// Number of ticks in which a new member must connect: 20 s. It has to create its log first, perhaps on a slow disk.
const ARRIVAL_TICKS: u32 = 2_000;

/// Servers for which this member has requested an entry, by their addresses. The response to such a request may be
/// lost, so they are recognized in the membership.
#[derive(Debug, Default)]
pub(super) struct Newcomers(BTreeMap<MemberAddresses, Newcomer>);

#[derive(Debug)]
struct Newcomer {
    /// The entry that it replaces, which may have the same addresses.
    replaced: Option<MemberId>,
    /// Its own entry, once the membership has it.
    member: Option<MemberId>,
    ticks_left: u32,
}

impl Newcomers {
    /// Notes that an entry was requested for this server.
    pub(super) fn expect(&mut self, server: MemberAddresses, replaced: Option<MemberId>) {
        self.0.insert(server, Newcomer { replaced, member: None, ticks_left: ARRIVAL_TICKS });
    }

    /// Whether `member` was added, and has not connected yet.
    pub(super) fn awaits(&self, member: MemberId) -> bool {
        self.0.values().any(|newcomer| newcomer.member == Some(member))
    }

    /// Handles a tick. Returns a learner of the committed `membership` that is overdue, until it is removed.
    pub(super) fn tick(
        &mut self,
        membership: &Membership,
        has_arrived: impl Fn(MemberId) -> bool,
    ) -> Option<MemberId> {
        self.0.retain(|server, newcomer| {
            newcomer.ticks_left = newcomer.ticks_left.saturating_sub(1);
            newcomer.member = newcomer.member.or_else(|| {
                let mut learners = membership.learners.iter().copied();
                learners
                    .find(|id| Some(*id) != newcomer.replaced && membership.contacts.get(id) == Some(server))
            });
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

    /// Expects a server that replaces [`OLD`], and lets all ticks pass but the last.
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
