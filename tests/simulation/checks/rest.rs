//! Checks a cluster after all faults: it serves calls, expires keys in time, comes to rest, and reports its
//! true status.

use std::sync::Arc;

use spinney::internals::ProblemKind;
use spinney::internals::member::{self, SteppedMember, offer_client_urls};
use spinney::internals::raft::Message;
use spinney::internals::tree::{Command, PutCommand};

use crate::random::RandomExt;
use crate::world::workload::put;
use crate::world::{WAIT_TICKS_MAX, World, address_of};

/// Maximum delay of an expiry: a tick, and the time to commit, twice if another key expires just then.
const LATE_MS_MAX: u64 = 300;

/// Members retry after a second what a full disk has refused, and report space a second later.
const RECOVERY_TICKS: u64 = 300;

const LISTENING_TICKS: u64 = 60;

/// Members report clocks that differ by a second. Within this range, a report is optional.
const CLOCK_DIFFERENCE_MS: std::ops::Range<u64> = 700..1_300;

/// A follower learns log time from heartbeats, so it may be wrong by this much.
const LOG_TIME_ERROR_MS_MAX: u64 = 100;

impl World {
    pub(crate) fn check_at_rest(&mut self) {
        self.are_clients_idle = true;
        for at in self.settle() {
            let cluster = self.store(at).unwrap().cluster().unwrap();
            self.step(at, |process| {
                process.client_urls = vec![format!("http://m{at}:2379")];
                offer_client_urls(&cluster, &process.client_urls);
            });
        }
        self.pass(RECOVERY_TICKS);
        let serving = self.settle();
        for &at in &serving {
            let ttl_ms = Some(self.random.in_range(1..=700));
            let is_written = self
                .submit_and_wait(at, Command::Put(PutCommand { ttl_ms, ..put(&format!("/short/{at}"), 0) }));
            check!(
                healthy_quorum_accepts_writes,
                is_written,
                "m{at} accepts no write after the faults\n{}",
                self.describe_all()
            );
        }
        self.wait_for_expiry();
        self.check_only_heartbeats(&serving);
        for &at in &serving {
            let process = self.machines[at].process.as_mut().unwrap();
            let state = process.replica(|it| Arc::clone(it.state())).unwrap();
            process.watches.finish(&state, &self.reference, &mut self.oracle);
            self.check_log(at);
        }
        self.check_status(&serving);
    }

    fn wait_for_expiry(&mut self) {
        let began = self.oracle.now;
        while let Some(deadline) = self.reference.first_deadline() {
            let Some(leader) = self.leader() else {
                fail!(idle_cluster_comes_to_rest, "the leader is gone\n{}", self.describe_all())
            };
            let now = self.step(leader, |process| process.member(SteppedMember::log_time)).flatten().unwrap();
            check!(
                keys_expire_on_time,
                now.get() < deadline.get() + LATE_MS_MAX,
                "a key does not expire in time"
            );
            check!(
                log_time_tracks_true_time,
                self.oracle.now - began < WAIT_TICKS_MAX,
                "log time is too slow"
            );
            self.pass(5);
        }
    }

    fn check_only_heartbeats(&mut self, serving: &[usize]) {
        self.pass(30);
        self.captured = Some(Vec::new());
        self.pass(LISTENING_TICKS);
        let mut messages = self.captured.take().unwrap();
        messages.retain(|(from, to, _)| serving.contains(from) && serving.contains(to));

        for (from, to, message) in &messages {
            let is_heartbeat = message.bypasses_queue() || matches!(message, Message::AppendResponse { .. });
            check!(
                traffic_is_bounded,
                is_heartbeat,
                "m{from} sends {message:?} to m{to}\n{}",
                self.describe_all()
            );
        }
        let heartbeats = (LISTENING_TICKS / self.heartbeat_ticks() + 2) as usize * (serving.len() - 1);
        check!(traffic_is_bounded, messages.len() <= 2 * heartbeats, "{} messages at rest", messages.len());
    }

    fn check_log(&mut self, at: usize) {
        self.check_state(at, true);
        let status = self.store(at).unwrap().status();
        let log = status.log.unwrap();
        let applied = (log.applied, status.index);
        check_eq!(
            idle_cluster_comes_to_rest,
            applied,
            (self.reference.last_index(), self.reference.tree.index()),
            "m{at} is behind"
        );
        check!(
            idle_cluster_comes_to_rest,
            log.bytes <= status.tree_bytes as u64 + 9 * self.options.limits.segment_bytes(),
            "the log of m{at} has {} bytes",
            log.bytes
        );
        let stored = self.machines[at].directory.log().unwrap().committed();
        check_eq!(
            idle_cluster_comes_to_rest,
            stored,
            log.applied,
            "m{at} would start with less than it has shown"
        );
        check_eq!(idle_cluster_comes_to_rest, status.waiting, 0, "requests wait at m{at}");
    }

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

        let problems = member::problems(&self.store(at).unwrap());
        let mut ignore = |kind| reported.retain(|text| !problems.contains(&(kind, text.clone())));
        let difference_ms = self.wall(at).get().abs_diff(self.wall(leader).get());
        if CLOCK_DIFFERENCE_MS.contains(&difference_ms) {
            ignore(ProblemKind::ClockDiffers);
        } else if difference_ms >= CLOCK_DIFFERENCE_MS.end {
            let direction = if self.wall(at) > self.wall(leader) { "ahead of" } else { "behind" };
            expected.push(format!("{direction} the leader's"));
        }

        // These problems describe the recent past.
        ignore(ProblemKind::SlowDisk);
        ignore(ProblemKind::SnapshotFailed);
        ignore(ProblemKind::HistoryDropped);
        let has_all = expected.iter().all(|words| reported.iter().any(|text| text.contains(words)));
        check!(
            status_is_accurate,
            has_all && reported.len() == expected.len(),
            "m{at} reports {reported:?} instead of {expected:?}\n{}",
            self.describe_all()
        );
    }
}
