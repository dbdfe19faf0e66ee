//! Checks of a recovered cluster: it accepts all calls, expires keys in time, and is otherwise idle.

use std::collections::BTreeMap;

use spinney::internals::raft::{AppendOutcome, Message};
use spinney::{LogIndex, MemberId, Term};

use super::network::Place;
use super::plan::{MS, SECOND, Time};
use super::workload::{Request, register};
use super::world::{Event, World};

/// Time within which the cluster must answer a call.
const ANSWER_MAX: Time = 20 * SECOND;

/// Time for which the cluster may refuse calls.
const REFUSED_MAX: Time = 5 * SECOND;

/// Maximum delay of an expiry in milliseconds of log time: a tick, and the time to commit, twice if another
/// key expires just then.
const LATE_MS_MAX: u64 = 150;

/// Time after which all keys with a TTL must have expired, even if they have just received a grace period.
const LIVES_MAX: Time = 20 * SECOND;

/// Number of messages by kind.
#[derive(Debug, Default)]
pub(super) struct MessageCounts(BTreeMap<&'static str, u64>);

impl MessageCounts {
    /// Counts a message.
    pub(super) fn note(&mut self, message: &Message) {
        *self.0.entry(kind_of(message)).or_default() += 1;
    }
}

/// Kinds of messages in an idle cluster.
const HEARTBEAT: &str = "heartbeats";
const HEARTBEAT_ANSWER: &str = "heartbeat answers";

fn kind_of(message: &Message) -> &'static str {
    match message {
        Message::Append { entries, .. } if entries.is_empty() => HEARTBEAT,
        Message::AppendAnswer { outcome: AppendOutcome::Matched(_), .. } => HEARTBEAT_ANSWER,
        Message::Append { .. } | Message::AppendAnswer { .. } | Message::Committed { .. } => "entries",
        Message::PreVote { .. } | Message::PreVoteAnswer { .. } => "pre-votes",
        Message::Vote { .. } | Message::VoteAnswer { .. } => "votes",
        Message::Forward { .. } | Message::ForwardAnswer { .. } => "forwarded proposals",
        Message::ReadIndex { .. } | Message::ReadIndexAnswer { .. } => "reads",
        Message::SnapshotOffer { .. } | Message::SnapshotRequest { .. } | Message::SnapshotChunk { .. } => {
            "snapshots"
        }
        Message::TimeoutNow { .. } => "leadership transfers",
        Message::Ask { .. } | Message::Answer { .. } => "requests",
        Message::Removed { .. } => "removals",
    }
}

impl World {
    /// Writes and reads at each member.
    pub(super) fn probe(&mut self) {
        let Some((_, membership)) = self.settled() else { return };
        let members: Vec<MemberId> = membership.members().collect();
        for member in members {
            self.call_until_done(member, Self::next_probe);
            self.call_until_done(member, |_| Request::Read { key: register(0), register: Some(0) });
        }
    }

    /// Repeats a call to `member` until it succeeds. The member may refuse it only for a moment.
    fn call_until_done(&mut self, member: MemberId, request: impl Fn(&mut Self) -> Request) {
        let (place, began) = (self.places[&member], self.now);
        loop {
            let request = request(self);
            let asked = format!("{request:?}");
            let token = self.call(None, place, request);
            while self.is_waiting(token) {
                self.run_until(self.now + 20 * MS);
                self.require(self.now - began < ANSWER_MAX, || {
                    format!("{member} does not answer {asked}: {}", self.describe_members())
                });
            }
            if self.is_done(token) {
                return;
            }
            self.require(self.now - began < REFUSED_MAX, || {
                format!("{member} keeps refusing {asked}: {}", self.describe_members())
            });
            self.run_until(self.now + 50 * MS);
        }
    }

    /// Checks that keys expire in time, and that log time follows the leader's clock.
    pub(super) fn check_expiry(&mut self) {
        let Some((_, membership)) = self.settled() else { return };
        let members: Vec<MemberId> = membership.members().collect();
        for ttl_ms in [1, 700, 700, 1_500] {
            let member = *self.checks.pick(&members);
            self.call_until_done(member, |world| world.next_short_lived(ttl_ms));
        }
        let began = self.leader_time();
        self.wait_for_expiry();
        if let (Some((leader, term, log, clock)), Some((leads, in_term, log_now, clock_now))) =
            (began, self.leader_time())
            && (leads, in_term) == (leader, term)
        {
            let (passed, ran) = (log_now - log, clock_now - clock);
            self.require(passed.abs_diff(ran) <= 1, || {
                format!("log time advanced by {passed} ms, and the clock of {leader:?} by {ran} ms")
            });
        }
    }

    /// Returns the leader, its term, log time, and its monotonic clock in milliseconds.
    fn leader_time(&self) -> Option<(Place, Term, u64, u64)> {
        let (leader, _) = self.settled()?;
        let machine = &self.machines[leader.0];
        let (replica, reading) = (machine.replica.as_ref()?, machine.clock_reading(self.now));
        let running = reading.running.as_millis() as u64;
        Some((leader, replica.raft().hard_state().term, replica.log_time(reading).get(), running))
    }

    /// Waits until all keys with a TTL have expired, and checks that each does so in time.
    fn wait_for_expiry(&mut self) {
        // A new leader may have to wait for space in its log before it can expire keys.
        self.run_until(self.slow_jobs_until.max(self.now) + LATE_MS_MAX * MS);
        let began = self.now;
        while let Some(deadline) = self.reference_log.first_deadline() {
            let Some((leader, _, time, _)) = self.leader_time() else {
                return self.require(false, || "a recovered cluster has no leader".to_owned());
            };
            self.require(time < deadline + LATE_MS_MAX, || {
                format!(
                    "a key has not expired {} ms after its deadline, by the time of {leader:?}",
                    time - deadline
                )
            });
            let applied = self.reference_log.slot(self.reference_log.last()).map_or(0, |slot| slot.time);
            self.require(applied <= time, || {
                format!("{leader:?} is at {time}, but an entry is of {applied}")
            });
            self.require(self.now - began < LIVES_MAX, || "keys with a TTL do not expire".to_owned());
            self.run_until(self.now + 10 * MS);
        }
    }

    /// Checks that an idle cluster only exchanges heartbeats.
    pub(super) fn check_idle(&mut self) {
        self.wait_for_expiry();
        self.notify_removed_members();
        self.wait_for_timeouts();
        let (elections, entries) = (self.report.elections, self.reference_log.last());
        self.message_counts = MessageCounts::default();
        let timeout = self.timeout_max();
        self.run_until(self.now + timeout);
        let after = self.report.elections;
        self.require(after == elections, || format!("{} elections in an idle cluster", after - elections));
        self.check_only_heartbeats(entries, timeout);
    }

    /// Lets removed members that were paused learn of their removal.
    fn notify_removed_members(&mut self) {
        let Some((_, membership)) = self.settled() else { return };
        let outside =
            |machine: &&super::machine::Machine| machine.is_up() && !membership.contains(machine.member());
        let awake =
            self.machines.iter().filter(outside).map(|machine| machine.paused_until.max(self.now)).max();
        if let Some(awake) = awake {
            self.run_until(awake + 2 * self.timeout_max());
        }
    }

    /// Lets all frames in flight arrive, and all timeouts pass.
    pub(super) fn wait_for_timeouts(&mut self) {
        let frames = self.events.iter().filter(|(_, event)| matches!(event, Event::Arrive(_)));
        let last = frames.map(|((time, _), _)| *time).max().unwrap_or(self.now);
        self.run_until(last.max(self.now) + self.timeout_max());
    }

    /// Returns a time that is longer than any timeout.
    fn timeout_max(&self) -> Time {
        let ticks = self.machines.iter().map(|machine| machine.options.raft.election_ticks_max).max();
        500 * MS + u64::from(ticks.unwrap_or(0)) * 11 * MS
    }

    fn check_only_heartbeats(&self, entries: LogIndex, listened: Time) {
        let Some((_, membership)) = self.settled() else {
            return self.require(false, || "a recovered cluster has no leader".to_owned());
        };
        let last = self.reference_log.last();
        self.require(last == entries, || format!("an idle log grew from {entries} to {last}"));
        let heartbeat = u64::from(self.options.raft.heartbeat_ticks) * 9 * MS;
        let beats = (listened / heartbeat + 2) * (membership.members().count() as u64 - 1);
        let is_usual =
            |(kind, times): (&&str, &u64)| [HEARTBEAT, HEARTBEAT_ANSWER].contains(kind) && *times <= beats;
        self.require(self.message_counts.0.iter().all(is_usual), || {
            format!(
                "in {} idle ms there were {:?}: {}",
                listened / MS,
                self.message_counts.0,
                self.describe_members()
            )
        });
    }
}
