//! Compares what members show to their programs with the truth.

use spinney::internals::member::SteppedMember;

use crate::world::{World, address_of};

/// Members report clocks that differ by a second. Near that, they may or may not.
const CLOCK_DIFFERENCE_MS: std::ops::Range<u64> = 700..1_300;

/// A follower learns log time from heartbeats, so it may be wrong by this much.
const LOG_TIME_ERROR_MS_MAX: u64 = 100;

impl World {
    /// Call this when nothing has happened to the cluster for a while, and only `serving` run as its members.
    pub(crate) fn check_status(&mut self, serving: &[usize]) {
        let Some(leader) = self.leader() else { fail!(healthy_quorum_accepts_writes, "there is no leader") };
        let log_time =
            self.step(leader, |process| process.member(SteppedMember::log_time)).flatten().unwrap();
        for &at in serving {
            let store = self.store(at).unwrap();
            let (now, status) = self.step(at, |_| (store.now(), store.status())).unwrap();
            check!(
                status_is_accurate,
                now.get().abs_diff(log_time.get()) <= LOG_TIME_ERROR_MS_MAX,
                "m{at} shows a wrong time"
            );
            check_eq!(
                status_is_accurate,
                store.cluster().unwrap().term(),
                self.process(leader).raft.term,
                "m{at} shows a wrong term"
            );
            self.check_list_of_members(at, leader, serving);
            self.check_problems(at, leader, serving, [status.problems, status.warnings].concat());
        }
    }

    fn check_list_of_members(&self, at: usize, leader: usize, serving: &[usize]) {
        let membership = self.membership(leader);
        let members = self.store(at).unwrap().cluster().unwrap().members();
        check_eq!(status_is_accurate, members.len(), membership.members().count(), "m{at} shows {members:?}");
        for shown in members {
            let machine = serving.iter().copied().find(|other| self.member_at(*other) == shown.id);
            let has_right_entry = machine.is_none_or(|machine| {
                shown.name == self.machines[machine].options.name
                    && shown.peer_addresses == [address_of(machine)]
                    && shown.client_urls == self.process(machine).client_urls
            });
            let has_right_state = shown.is_reachable == machine.is_some()
                && shown.is_leader == (machine == Some(leader))
                && shown.is_voter == membership.is_voter(shown.id);
            check!(
                status_is_accurate,
                has_right_entry && has_right_state,
                "m{at} shows {shown:?}\n{}",
                self.describe_all()
            );
        }
    }

    /// Checks that a member reports all that is wrong, and nothing else.
    fn check_problems(&self, at: usize, leader: usize, serving: &[usize], mut reported: Vec<String>) {
        let membership = self.membership(leader);
        let mut expected = Vec::new();
        for (&member, known) in &membership.contacts {
            let is_standby = self.options.voters.is_some() && !membership.is_voter(member);
            if !is_standby && serving.iter().all(|other| self.member_at(*other) != member) {
                expected.push(format!("member {} is ", known.name));
            }
        }
        let running = self.voters(serving).len();
        if running < membership.voters.len() && 2 * (running - 1) <= membership.voters.len() {
            expected.push("one more failure stops the cluster".to_owned());
        }

        let difference_ms = self.wall(at).get().abs_diff(self.wall(leader).get());
        if CLOCK_DIFFERENCE_MS.contains(&difference_ms) {
            reported.retain(|text| !text.contains("member's clock"));
        } else if difference_ms >= CLOCK_DIFFERENCE_MS.end {
            let direction = if self.wall(at) > self.wall(leader) { "ahead of" } else { "behind" };
            expected.push(format!("{direction} the leader's"));
        }

        // These tell of the recent past.
        reported.retain(|text| {
            !text.starts_with("the disk is slow") && !text.starts_with("the last snapshot failed")
        });
        let has_all = expected.iter().all(|words| reported.iter().any(|text| text.contains(words)));
        check!(
            status_is_accurate,
            has_all && reported.len() == expected.len(),
            "m{at} reports {reported:?} instead of {expected:?}\n{}",
            self.describe_all()
        );
    }
}
