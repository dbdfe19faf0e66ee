//! The leader's choice of the next change of the voters. The first rule that applies wins:
//!
//! | if | then |
//! | --- | --- |
//! | there are too many voters | the least useful one stands by |
//! | a voter is absent or wants no vote, and a standby is ready | they swap, in one change |
//! | there are too few voters, and a standby is ready | it votes |
//! | a voter leaves, and no standby is on its way | it stands by, with absent voters that would block the others |
//! | the number of voters is even, and one has been absent for too long | it stands by |
//! | a standby has been absent for too long, or too many are absent | the one that is absent longest is removed |
//!
//! Otherwise a voter that is absent or closes keeps its vote until a standby takes it, however long that lasts. If one
//! of three voters were removed, the other two would both be needed: when one of them fails, the third could return,
//! but not help. Going from four voters to three is harmless, because any three of the four include two of the three.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use super::{Intent, VotersConfig};
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::raft::{Change, Request};

/// Maximum number of absent standbys. Frequent replacements would otherwise fill the membership within a day.
pub const ABSENT_STANDBYS_MAX: usize = 16;

/// A member, as the leader sees it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Member {
    pub(super) id: MemberId,
    pub(super) is_voter: bool,
    pub(super) intent: Intent,
    pub(super) is_connected: bool,
    /// Ticks since it has answered on a connection that is open. 0 for the leader.
    pub(super) absent_ticks: u64,
    /// Whether it has caught up, and has space in its log.
    pub(super) is_ready: bool,
}

impl Member {
    fn is_present(&self) -> bool {
        self.absent_ticks == 0
    }

    fn takes_vote(&self) -> bool {
        self.is_present() && self.intent == Intent::Vote
    }
}

/// All that the choice depends on.
pub(super) struct Choice<'a> {
    pub(super) config: VotersConfig,
    /// Acceptable numbers of voters.
    pub(super) counts: RangeInclusive<usize>,
    pub(super) leader: MemberId,
    /// All members of a membership that is not joint, sorted by id.
    pub(super) members: &'a [Member],
}

impl Choice<'_> {
    /// Returns the next request, if any is needed. `membership` is the log index of the members.
    pub(super) fn request(&self, membership: LogIndex) -> Option<Request> {
        let changes = self
            .change_of_voters()
            .or_else(|| Some(vec![Change::Demote(self.dispensable_voter()?)]))
            .or_else(|| Some(vec![Change::Remove(self.forgotten_standby()?)]))?;
        // Leadership goes first, so that writes need not wait for an election.
        let heir =
            self.voters().filter(|voter| voter.id != self.leader && voter.takes_vote() && voter.is_ready);
        match heir.last().filter(|_| changes.contains(&Change::Demote(self.leader))) {
            Some(heir) => Some(Request::Transfer(Some(heir.id))),
            None => Some(Request::Change { changes, expected: Some(membership) }),
        }
    }

    fn change_of_voters(&self) -> Option<Vec<Change>> {
        let count = self.voters().count();
        let usefulness =
            |voter: &&Member| (voter.absent_ticks, voter.intent, voter.id != self.leader, Reverse(voter.id));
        if count > *self.counts.end() {
            return Some(vec![Change::Demote(self.voters().max_by_key(usefulness)?.id)]);
        }
        // A member that closes is waiting, so it goes before one that may return.
        let outgoing = self.voters().filter(|voter| voter.intent != Intent::Vote || self.is_absent(voter));
        let outgoing = outgoing.max_by_key(|voter| (voter.intent != Intent::Vote, usefulness(voter)));
        let standbys = || self.members.iter().filter(|member| !member.is_voter && member.takes_vote());
        // In a rolling replacement, the newest member stays longest.
        match (outgoing, standbys().rfind(|standby| standby.is_ready)) {
            (Some(voter), Some(standby)) => Some(vec![Change::Demote(voter.id), Change::Promote(standby.id)]),
            (None, Some(standby)) if count < *self.counts.start() => Some(vec![Change::Promote(standby.id)]),
            (Some(voter), None) if voter.intent == Intent::Leave && standbys().next().is_none() => {
                self.without_successor(voter.id)
            }
            _ => None,
        }
    }

    /// Demotes a voter that leaves. If the voters that are present would be no majority then, it demotes the others, too.
    fn without_successor(&self, leaving: MemberId) -> Option<Vec<Change>> {
        let (present, absent): (Vec<&Member>, Vec<&Member>) =
            self.voters().filter(|voter| voter.id != leaving).partition(|voter| voter.is_present());
        let blocking = absent.iter().map(|voter| voter.id).filter(|_| present.len() <= absent.len());
        (!present.is_empty()).then(|| blocking.chain([leaving]).map(Change::Demote).collect())
    }

    /// Returns a voter that is due to be forgotten, if the cluster tolerates as many failures without it.
    fn dispensable_voter(&self) -> Option<MemberId> {
        if !self.voters().count().is_multiple_of(2) {
            return None;
        }
        longest_absent(
            self.gone().filter(|member| member.is_voter && member.absent_ticks >= self.config.forget_ticks),
        )
    }

    fn forgotten_standby(&self) -> Option<MemberId> {
        let standbys = || self.gone().filter(|member| !member.is_voter);
        let is_crowded = standbys().count() > ABSENT_STANDBYS_MAX;
        longest_absent(
            standbys().filter(|member| is_crowded || member.absent_ticks >= self.config.forget_ticks),
        )
    }

    /// Iterates over the members that are absent and have no connection either.
    fn gone(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| !member.is_connected && self.is_absent(member))
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_voter)
    }

    fn is_absent(&self, member: &Member) -> bool {
        member.absent_ticks >= self.config.replace_ticks
    }
}

fn longest_absent<'a>(members: impl Iterator<Item = &'a Member>) -> Option<MemberId> {
    members.max_by_key(|member| (member.absent_ticks, Reverse(member.id))).map(|member| member.id)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CONFIG: VotersConfig = VotersConfig { count: 3, replace_ticks: 10, forget_ticks: 100 };

    /// Parses one word for each member, with ids from 1: `V` for a voter or `s` for a standby, then its ticks of absence,
    /// or that it abstains, leaves or is behind. Member 1 leads.
    fn members(words: &str) -> Vec<Member> {
        let member = |(id, word): (u64, &str)| {
            let (role, state) = word.split_at(1);
            let absent_ticks = state.parse().unwrap_or(0);
            let intent = match state {
                "-abstains" => Intent::Abstain,
                "-leaves" => Intent::Leave,
                _ => Intent::Vote,
            };
            let (is_connected, is_ready) = (absent_ticks == 0, absent_ticks == 0 && state != "-behind");
            Member {
                id: MemberId::new(id),
                is_voter: role == "V",
                intent,
                is_connected,
                absent_ticks,
                is_ready,
            }
        };
        (1..).zip(words.split(' ')).map(member).collect()
    }

    fn choose(counts: RangeInclusive<usize>, leader: MemberId, members: &[Member]) -> Option<Request> {
        Choice { config: CONFIG, counts, leader, members }.request(LogIndex::default())
    }

    fn shown(counts: RangeInclusive<usize>, words: &str) -> String {
        let show = |change: &Change| match change {
            Change::Promote(member) => format!("promote {member}"),
            Change::Demote(member) => format!("demote {member}"),
            Change::Remove(member) => format!("remove {member}"),
            other => panic!("{other:?}"),
        };
        match choose(counts, MemberId::new(1), &members(words)) {
            None => String::new(),
            Some(Request::Transfer(to)) => format!("transfer {}", to.unwrap()),
            Some(Request::Change { changes, .. }) => changes.iter().map(show).collect::<Vec<_>>().join(", "),
        }
    }

    #[test]
    fn each_situation_has_its_change() {
        for (members, expected) in [
            ("V V V s s99", ""),
            ("V s-behind", ""),
            ("V s s", "promote 3"),
            ("V V V9 s", ""),
            ("V V V10 s s-behind s-abstains s1", "demote 3, promote 4"),
            ("V V V99", ""),
            ("V V V100", ""),
            ("V V V200 s100", "remove 4"),
            ("V V V100 s", "demote 3, promote 4"),
            ("V V V s100 s200", "remove 5"),
            ("V V-abstains V", ""),
            ("V V-abstains V50 s", "demote 2, promote 4"),
            ("V-abstains V V-abstains s", "demote 3, promote 4"),
            ("V-abstains V V-behind s", "transfer 2"),
            ("V-abstains s", "demote 1, promote 2"),
            ("V V-leaves V", "demote 2"),
            ("V V-leaves V s-behind", ""),
            ("V V-leaves V1", "demote 3, demote 2"),
            ("V-leaves", ""),
            ("V V V1 V", "demote 3"),
            ("V V V V", "demote 2"),
        ] {
            assert_eq!(shown(3..=3, members), expected, "{members}");
        }
    }

    #[test]
    fn members_that_disagree_keep_the_number_of_voters_and_still_swap() {
        assert_eq!(shown(3..=5, "V V V s s"), "");
        assert_eq!(shown(3..=5, "V V V V V"), "");
        assert_eq!(shown(3..=5, "V V V10 s"), "demote 3, promote 4");
    }

    #[test]
    fn a_voter_is_forgotten_only_if_the_others_tolerate_as_many_failures() {
        assert_eq!(shown(5..=5, "V V V V99"), "");
        assert_eq!(shown(5..=5, "V V V V100"), "demote 4");
        assert_eq!(shown(5..=5, "V V V V100 V100"), "");
    }

    #[test]
    fn too_many_absent_standbys_are_forgotten_early() {
        let full = format!("V V V99 s20{}", " s10".repeat(ABSENT_STANDBYS_MAX - 1));
        assert_eq!(shown(3..=3, &format!("{full} s9")), "");
        assert_eq!(shown(3..=3, &format!("{full} s10")), "remove 4");
    }

    fn has_majority(members: &[Member]) -> bool {
        let voters = || members.iter().filter(|member| member.is_voter);
        voters().filter(|voter| voter.is_present()).count() * 2 > voters().count()
    }

    fn tolerated_failures(members: &[Member]) -> usize {
        (members.iter().filter(|member| member.is_voter).count() - 1) / 2
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2048))]

        /// From any cluster with a leader, the choices keep a majority present, and end with as many voters as wanted.
        /// Unless a voter leaves, the cluster tolerates as many failures as before, up to what `count` allows.
        #[test]
        fn choices_keep_a_majority_and_come_to_an_end(
            count in prop::sample::select(vec![1, 3, 5]),
            leader in "V(|-abstains|-leaves)",
            others in prop::collection::vec("(V|s)(||||-abstains|-leaves|-behind|1|10|100)", 0..9),
        ) {
            let mut members = members(&[vec![leader], others].concat().join(" "));
            if !has_majority(&members) {
                return Ok(());
            }
            let (mut leader, mut steps) = (MemberId::new(1), 0);
            let tolerated = tolerated_failures(&members).min(count / 2);
            let is_any_leaving = members.iter().any(|member| member.is_voter && member.intent == Intent::Leave);
            while let Some(request) = choose(count..=count, leader, &members) {
                steps += 1;
                prop_assert!(steps < 40, "no end: {members:?}");
                let changes = match request {
                    Request::Transfer(to) => {
                        leader = to.unwrap();
                        continue;
                    }
                    Request::Change { changes, .. } => changes,
                };
                for change in changes {
                    let (Change::Promote(id) | Change::Demote(id) | Change::Remove(id)) = change else { panic!() };
                    let at = members.iter().position(|member| member.id == id).unwrap();
                    let member = &mut members[at];
                    match change {
                        Change::Promote(_) => {
                            prop_assert!(!member.is_voter && member.is_ready && member.takes_vote());
                            member.is_voter = true;
                        }
                        Change::Demote(_) => prop_assert!(std::mem::take(&mut member.is_voter)),
                        _ => prop_assert!(members.remove(at).absent_ticks >= CONFIG.forget_ticks),
                    }
                }
                prop_assert!(has_majority(&members), "{members:?}");
                prop_assert!(is_any_leaving || tolerated_failures(&members) >= tolerated, "{members:?}");
                let can_lead = |member: &&Member| member.is_voter && member.is_present();
                leader = members.iter().filter(can_lead).max_by_key(|member| member.id == leader).unwrap().id;
            }
            let voters = || members.iter().filter(|member| member.is_voter);
            let is_useful = |voter: &&Member| voter.intent == Intent::Vote && voter.absent_ticks < CONFIG.replace_ticks;
            let has_standby = members.iter().any(|member| !member.is_voter && member.is_ready && member.takes_vote());
            prop_assert!(voters().count() <= count && (voters().filter(is_useful).count() == count || !has_standby));
            prop_assert!(members.iter().all(|member| member.is_voter || member.absent_ticks < CONFIG.forget_ticks));
        }
    }
}
