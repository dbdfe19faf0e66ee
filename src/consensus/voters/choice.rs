//! How the leader chooses the next membership change. The first rule that applies wins:
//!
//! | if | then |
//! | --- | --- |
//! | there are too many voters | demote the least useful voter |
//! | a voter is absent or wants no vote, and a standby is ready | swap their roles in one change |
//! | there are too few voters, and a standby is ready | promote the standby |
//! | a voter is leaving for good, and no standby is catching up | demote it, and absent voters too if they would prevent a quorum |
//! | the number of voters is even, and one has been absent for too long | demote that voter |
//! | a standby has been absent for too long, or too many are absent | remove the standby that has been absent longest |
//!
//! In all other cases, a voter that is absent or shutting down keeps its vote until a standby can replace it,
//! however long that takes. Demoting it would make the cluster more fragile. If three voters became two, both
//! would be required for a quorum, and when one of them failed, the third member could not help by returning.
//! Going from four voters to three is harmless, because any majority of the four contains a majority of the
//! three.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use super::{Intent, VotersConfig};
use crate::base::model::ids::{LogIndex, MemberId};
use crate::consensus::raft::{Change, Request};

/// If more standbys than this are absent, the leader removes some without waiting for
/// [`VotersConfig::forget_ticks`]. Otherwise, a cluster whose servers are replaced often would reach its
/// maximum number of members within a day.
pub const ABSENT_STANDBYS_MAX: usize = 16;

/// A silent voter that is still connected to all may hang, or may be cut off from the leader alone. After this many times
/// [`VotersConfig::replace_ticks`], a cut would have ended the leader's connection.
const HUNG_VOTER_FACTOR: u64 = 3;

/// What the leader knows about one member when it chooses the voters.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberStatus {
    pub(super) id: MemberId,
    pub(super) is_voter: bool,
    pub(super) intent: Intent,
    pub(super) is_connected: bool,
    /// Whether another voter that responds is connected to the member.
    pub(super) is_reached_by_voter: bool,
    /// For how many ticks the member has been disconnected or unresponsive. Always 0 for the leader itself.
    pub(super) absent_ticks: u64,
    /// True if the member has caught up with the leader's log and has space for more entries.
    pub(super) is_ready: bool,
}

impl MemberStatus {
    fn is_present(&self) -> bool {
        self.absent_ticks == 0
    }

    /// Returns true if the member is responding and is willing to be a voter.
    fn wants_vote(&self) -> bool {
        self.is_present() && self.intent == Intent::Vote
    }
}

/// The inputs from which the leader chooses the next membership change.
pub(super) struct VoterChoice<'a> {
    pub(super) config: VotersConfig,
    /// The acceptable numbers of voters. This is a range because members may be configured with different
    /// numbers.
    pub(super) counts: RangeInclusive<usize>,
    pub(super) leader: MemberId,
    /// All members, sorted by id. No membership change may be in progress.
    pub(super) members: &'a [MemberStatus],
}

impl VoterChoice<'_> {
    /// Returns the request that the leader should pass to Raft next, or `None` if nothing needs to change.
    ///
    /// `membership` is the log index of the current membership. Raft rejects the change if that index is
    /// outdated.
    pub(super) fn request(&self, membership: LogIndex) -> Option<Request> {
        let changes = if let Some(changes) = self.change_of_voters() {
            changes
        } else if let Some(voter) = self.dispensable_voter() {
            vec![Change::Demote(voter)]
        } else {
            vec![Change::Remove(self.standby_to_forget()?)]
        };

        // A leader that is about to demote itself transfers the leadership first, so that writes need not
        // wait for an election.
        if changes.contains(&Change::Demote(self.leader)) {
            let successors =
                self.voters().filter(|voter| voter.id != self.leader && voter.wants_vote() && voter.is_ready);
            if let Some(successor) = successors.last() {
                return Some(Request::Transfer(Some(successor.id)));
            }
        }
        Some(Request::Change { changes, expected: Some(membership) })
    }

    /// Returns the changes that correct the number of voters or replace one voter. Returns `None` if no such
    /// change is needed or possible.
    fn change_of_voters(&self) -> Option<Vec<Change>> {
        let count = self.voters().count();

        // Voters are demoted in this order: longest absent, most eager to give up the vote, followers before
        // the leader, oldest first.
        let demotion_priority = |voter: &&MemberStatus| {
            (voter.absent_ticks, voter.intent, voter.id != self.leader, Reverse(voter.id))
        };
        if count > *self.counts.end() {
            return Some(vec![Change::Demote(self.voters().max_by_key(demotion_priority)?.id)]);
        }

        // Pick the voter to replace. One that is shutting down is waiting for its replacement, so it comes
        // before one that is merely absent and may return.
        let outgoing = self
            .voters()
            .filter(|voter| voter.intent != Intent::Vote || self.is_absent(voter))
            .max_by_key(|voter| (voter.intent != Intent::Vote, demotion_priority(voter)));

        // Pick the newest standby that is ready. When servers are replaced one by one, the newest stays
        // longest.
        let standbys = || self.members.iter().filter(|member| !member.is_voter && member.wants_vote());
        let incoming = standbys().rfind(|standby| standby.is_ready);

        match (outgoing, incoming) {
            (Some(voter), Some(standby)) => Some(vec![Change::Demote(voter.id), Change::Promote(standby.id)]),
            (None, Some(standby)) if count < *self.counts.start() => Some(vec![Change::Promote(standby.id)]),
            (Some(voter), None) if voter.intent == Intent::Leave && standbys().next().is_none() => {
                self.demote_without_successor(voter.id)
            }
            _ => None,
        }
    }

    /// Returns the changes that demote the voter `leaving` when no standby can replace it. Returns `None` if
    /// no other voter is responding.
    fn demote_without_successor(&self, leaving: MemberId) -> Option<Vec<Change>> {
        let (present, absent): (Vec<&MemberStatus>, Vec<&MemberStatus>) =
            self.voters().filter(|voter| voter.id != leaving).partition(|voter| voter.is_present());
        if present.is_empty() {
            return None;
        }

        // If the voters that respond would no longer be a quorum, demote the absent voters too.
        let mut changes = Vec::new();
        if present.len() <= absent.len() {
            changes.extend(absent.iter().map(|voter| Change::Demote(voter.id)));
        }
        changes.push(Change::Demote(leaving));
        Some(changes)
    }

    /// Returns a voter that has been absent long enough to be removed, but only if the number of voters is
    /// even. With one voter fewer, the cluster then still tolerates the same number of failures.
    fn dispensable_voter(&self) -> Option<MemberId> {
        if !self.voters().count().is_multiple_of(2) {
            return None;
        }
        longest_absent(
            self.gone().filter(|member| member.is_voter && member.absent_ticks >= self.config.forget_ticks),
        )
    }

    /// Returns the standby to remove from the cluster, if one has been absent for too long or too many are
    /// absent.
    fn standby_to_forget(&self) -> Option<MemberId> {
        let standbys = || self.gone().filter(|member| !member.is_voter);
        let is_crowded = standbys().count() > ABSENT_STANDBYS_MAX;
        longest_absent(
            standbys().filter(|member| is_crowded || member.absent_ticks >= self.config.forget_ticks),
        )
    }

    /// Iterates over the members that are disconnected and have been absent long enough to be replaced.
    fn gone(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| !member.is_connected && self.is_absent(member))
    }

    fn voters(&self) -> impl Iterator<Item = &MemberStatus> {
        self.members.iter().filter(|member| member.is_voter)
    }

    /// Returns true if `member` has been absent long enough for a standby to replace it.
    fn is_absent(&self, member: &MemberStatus) -> bool {
        let factor = match (member.is_voter && member.is_reached_by_voter, member.is_connected) {
            (false, _) => 1,
            (true, true) => HUNG_VOTER_FACTOR,
            (true, false) => return false,
        };
        member.absent_ticks >= self.config.replace_ticks.saturating_mul(factor)
    }
}

fn longest_absent<'a>(members: impl Iterator<Item = &'a MemberStatus>) -> Option<MemberId> {
    members.max_by_key(|member| (member.absent_ticks, Reverse(member.id))).map(|member| member.id)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CONFIG: VotersConfig = VotersConfig { count: 3, replace_ticks: 10, forget_ticks: 100 };

    /// Builds members from a description such as `V V10 s-behind`, with one word per member. Ids start at 1,
    /// and member 1 is the leader.
    ///
    /// A word starts with `V` for a voter or `s` for a standby. It may continue with the number of ticks for
    /// which the member has been absent, or with `-abstains`, `-leaves` or `-behind`.
    fn members(words: &str) -> Vec<MemberStatus> {
        let member = |(id, word): (u64, &str)| {
            let (role, state) = word.split_at(1);
            let absent_ticks = state.parse().unwrap_or(0);
            let intent = match state {
                "-abstains" => Intent::Abstain,
                "-leaves" => Intent::Leave,
                _ => Intent::Vote,
            };
            let is_connected = absent_ticks == 0;
            let is_ready = absent_ticks == 0 && state != "-behind";
            MemberStatus {
                id: MemberId::new(id),
                is_voter: role == "V",
                intent,
                is_connected,
                is_reached_by_voter: false,
                absent_ticks,
                is_ready,
            }
        };
        (1..).zip(words.split(' ')).map(member).collect()
    }

    fn choose(counts: RangeInclusive<usize>, leader: MemberId, members: &[MemberStatus]) -> Option<Request> {
        VoterChoice { config: CONFIG, counts, leader, members }.request(LogIndex::default())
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

    fn has_quorum(members: &[MemberStatus]) -> bool {
        let voters = || members.iter().filter(|member| member.is_voter);
        voters().filter(|voter| voter.is_present()).count() * 2 > voters().count()
    }

    fn tolerated_failures(members: &[MemberStatus]) -> usize {
        (members.iter().filter(|member| member.is_voter).count() - 1) / 2
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2048))]

        /// Starts from a random cluster with a leader, and applies the leader's choices until it has none
        /// left. A quorum of the voters must be present after each change, and the cluster must end with the
        /// wanted number of voters if it has enough standbys. Unless a voter leaves, the cluster must
        /// tolerate as many failures as before, up to what `count` allows.
        #[test]
        #[ignore = "long"]
        fn choices_keep_a_quorum_and_terminate(
            count in prop::sample::select(vec![1, 3, 5]),
            leader in "V(|-abstains|-leaves)",
            others in prop::collection::vec("(V|s)(||||-abstains|-leaves|-behind|1|10|100)", 0..9),
        ) {
            let mut members = members(&[vec![leader], others].concat().join(" "));
            if !has_quorum(&members) {
                return Ok(());
            }
            let mut leader = MemberId::new(1);
            let mut steps = 0;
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
                            prop_assert!(!member.is_voter && member.is_ready && member.wants_vote());
                            member.is_voter = true;
                        }
                        Change::Demote(_) => prop_assert!(std::mem::take(&mut member.is_voter)),
                        _ => prop_assert!(members.remove(at).absent_ticks >= CONFIG.forget_ticks),
                    }
                }
                prop_assert!(has_quorum(&members), "{members:?}");
                prop_assert!(is_any_leaving || tolerated_failures(&members) >= tolerated, "{members:?}");
                let can_lead = |member: &&MemberStatus| member.is_voter && member.is_present();
                leader = members.iter().filter(can_lead).max_by_key(|member| member.id == leader).unwrap().id;
            }
            let voters = || members.iter().filter(|member| member.is_voter);
            let is_useful = |voter: &&MemberStatus| voter.intent == Intent::Vote && voter.absent_ticks < CONFIG.replace_ticks;
            let has_standby = members.iter().any(|member| !member.is_voter && member.is_ready && member.wants_vote());
            prop_assert!(voters().count() <= count && (voters().filter(is_useful).count() == count || !has_standby));
            prop_assert!(members.iter().all(|member| member.is_voter || member.absent_ticks < CONFIG.forget_ticks));
        }
    }
}
