//! Checks a cluster after all faults: it takes calls, expires keys in time, and then rests.

use spinney::internals::member::{SteppedMember, offer_client_urls};
use spinney::internals::raft::Message;
use spinney::internals::tree::{Command, Put};

use crate::invariants::Invariant;
use crate::world::workload::put;
use crate::world::{MACHINES, WAIT_TICKS_MAX, World};

/// Maximum delay of an expiry: a tick, and the time to commit, twice if another key expires just then.
const LATE_MS_MAX: u64 = 300;

/// Members retry after a second what a full disk has refused, and report space a second later.
const RECOVERY_TICKS: u64 = 300;

const LISTENING_TICKS: u64 = 60;

impl World {
    /// Waits until no open store has a call in progress.
    pub(crate) fn finish_requests(&mut self) {
        let were_idle = std::mem::replace(&mut self.are_clients_idle, true);
        self.pass_until(Invariant::calls_return_in_time, "all calls return", |world| {
            (0..MACHINES).all(|at| world.store(at).is_none() || !world.process(at).has_requests())
        });
        self.are_clients_idle = were_idle;
    }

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
            let ttl_ms = Some(self.random.between(1, 700));
            let is_written =
                self.submit_and_wait(at, Command::Put(Put { ttl_ms, ..put(&format!("/short/{at}"), 0) }));
            check!(
                healthy_quorum_accepts_writes,
                is_written,
                "m{at} takes no write after the faults\n{}",
                self.describe_all()
            );
        }
        self.wait_for_expiry();
        self.check_only_heartbeats(&serving);
        for &at in &serving {
            self.finish_watchers(at);
            self.check_log(at);
        }
        self.check_status(&serving);
    }

    fn wait_for_expiry(&mut self) {
        let began = self.truth.now;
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
                self.truth.now - began < WAIT_TICKS_MAX,
                "log time is too slow"
            );
            self.pass(5);
        }
    }

    fn check_only_heartbeats(&mut self, serving: &[usize]) {
        self.pass(30);
        self.overheard = Some(Vec::new());
        self.pass(LISTENING_TICKS);
        let mut messages = self.overheard.take().unwrap();
        messages.retain(|(from, to, _)| serving.contains(from) && serving.contains(to));

        for (from, to, message) in &messages {
            let is_heartbeat = message.bypasses_queue() || matches!(message, Message::AppendAnswer { .. });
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
}
