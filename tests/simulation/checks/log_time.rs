//! Compares log time with true time: neither a change of the leader nor a restart makes a key expire
//! early, and no leader appends a write after its timeout.

use std::collections::BTreeMap;

use spinney::cluster::{MemberId, Term};
use spinney::internals::entry::{Entry, EntryId};
use spinney::internals::member::SteppedMember;

use super::raft::{ElectionChecker, RaftState};
use super::reference_log::ReferenceLog;
use super::scope::Scope;
use crate::world::oracle::{CoveragePoint, Oracle};
use crate::world::process::Process;
use crate::world::{MACHINES, Machine, TICK_MS, wall_clock};

/// Maximum jump of log time that the clocks' speeds do not explain. Clocks are read in whole milliseconds.
pub(super) const JUMP_MS_MAX: u64 = 5;

/// Log time of all leaders so far.
#[derive(Default)]
pub(crate) struct LogTimeChecker {
    /// Greatest difference between a leader's log time and true time, up to each term.
    ahead_ms: BTreeMap<Term, u64>,
    /// Tick at which a leader has appended the entries up to this one.
    appended: BTreeMap<EntryId, u64>,
    /// Newest term whose leader had got no other leader's entry since its start, so that its wall clock still
    /// counted.
    restarted: Term,
    /// How far wall clocks were set ahead in total. A constant error of a clock does not excuse a jump.
    set_ahead_ms: u64,
    /// Log time and tick of the committed entry that was least ahead, since log time was last allowed to jump.
    least: Option<(u64, u64)>,
    /// Tick of the last power loss that has lowered the value in the file `clock-lag`.
    lag_lost_at: Option<u64>,
}

impl LogTimeChecker {
    pub(crate) fn note_wall_step(&mut self, step_ms: i64) {
        self.set_ahead_ms += step_ms.max(0).unsigned_abs();
    }

    pub(crate) fn note_lost_lag(&mut self, now: u64) {
        self.lag_lost_at = Some(now);
    }

    /// Notes when a leader appends entries, and checks that log time does not jump ahead with a new leader.
    pub(super) fn check_leader_step(
        &mut self,
        at: usize,
        is_elected: bool,
        machines: &[Machine],
        scope: &Scope,
        elections: &ElectionChecker,
        oracle: &mut Oracle,
    ) {
        let process = machines[at].process.as_ref().unwrap();
        let raft = process.raft;
        self.appended.entry(raft.last).or_insert(oracle.now);
        // A candidate can win after a later term has got its leader. It commits nothing.
        if elections.has_leader_after(raft.term) {
            return;
        }
        if is_elected && !process.time_source.has_leader_entry {
            self.restarted = self.restarted.max(raft.term);
        }

        let ahead_ms = process.member(SteppedMember::log_time).unwrap().get() - oracle.now * TICK_MS;
        let before = self.ahead_ms.last_key_value().map_or(ahead_ms, |(_, before)| *before);
        self.ahead_ms.insert(raft.term, before.max(ahead_ms));
        if ahead_ms > before + JUMP_MS_MAX {
            check!(
                log_time_tracks_true_time,
                !is_log_time_known(process, machines, scope),
                "log time jumps by {} ms at m{at}",
                ahead_ms - before
            );
            oracle.reach(CoveragePoint::LogTimeFromWallClock);
        }
    }

    /// Checks that no more log time than true time passes between two committed entries. Otherwise a key that
    /// the first one writes could expire early. Call this before the reference log applies `entry`.
    pub(super) fn check_entry_time(
        &mut self,
        entry: &Entry,
        reference: &ReferenceLog,
        machines: &[Machine],
        now: u64,
    ) {
        let term_before = reference.slots.last().map(|slot| slot.entry.id.term).unwrap_or_default();
        let follows_restart = term_before < entry.id.term && term_before < self.restarted;
        if follows_restart && reference.first_deadline().is_none() {
            self.least = None;
        }

        let Some(tick) = self.appended_at(entry) else { return };
        let (least_ms, least_tick) = *self.least.get_or_insert((entry.time.get(), tick));
        let passed_ms = entry.time.get().saturating_sub(least_ms);
        let mut allowed_ms = (tick - least_tick) * TICK_MS + drift_ms(machines, tick - least_tick);
        if follows_restart {
            allowed_ms +=
                self.restart_jump_ms_max(entry.id.term, least_ms - least_tick * TICK_MS, machines, now);
        }
        check!(
            log_time_tracks_true_time,
            passed_ms <= allowed_ms + JUMP_MS_MAX,
            "{:?} is {passed_ms} ms after the entry of tick {least_tick}",
            entry.id
        );

        // An entry that is in flight at a power loss can survive without its lag. The guarantees exclude its
        // TTLs, but not those of the entries that were committed before.
        let may_lack_lag = Some(tick) <= self.lag_lost_at;
        if (passed_ms < allowed_ms && !may_lack_lag) || follows_restart {
            self.least = Some((entry.time.get(), tick));
        }
    }

    /// Returns how far log time may jump with the leader of `term`, which has just restarted. Before that,
    /// log time was `ahead_ms` ahead of true time.
    fn restart_jump_ms_max(&self, term: Term, ahead_ms: u64, machines: &[Machine], now: u64) -> u64 {
        let jump_ms = drift_ms(machines, now) + self.set_ahead_ms;

        // A member whose wall clock is behind log time records no lag. After a restart, it may take the time
        // of a peer that was partitioned. That time comes from an earlier leader, and is wrong by at most as
        // much as the clocks are.
        let walls = (0..MACHINES).map(|at| wall_clock(machines, at, now).get());
        let spread_ms = walls.clone().max().unwrap() - walls.min().unwrap();
        let earlier_ms = self.ahead_ms.range(..term).next_back().map_or(0, |(_, earlier)| *earlier);
        jump_ms + spread_ms.min(earlier_ms.saturating_sub(ahead_ms))
    }

    /// Checks that `entry` was appended by the tick `limit`, on a clock that may have drifted or stopped.
    pub(super) fn check_appended_by(&self, entry: &Entry, limit: u64, machines: &[Machine]) {
        let Some(tick) = self.appended_at(entry) else { return };
        let stopped: u64 = machines.iter().map(|machine| machine.clock.stopped_ticks).sum();
        let late_ms = tick.saturating_sub(limit + stopped) * TICK_MS;
        check!(
            writes_apply_at_most_once,
            late_ms <= drift_ms(machines, tick) + JUMP_MS_MAX,
            "{:?} is {late_ms} ms late",
            entry.id
        );
    }

    /// Returns the tick at which `entry` was appended, unless its leader stepped down in that step.
    fn appended_at(&self, entry: &Entry) -> Option<u64> {
        let (last, &tick) = self.appended.range(entry.id..).next()?;
        if last.term == entry.id.term { Some(tick) } else { None }
    }
}

/// Where one process has got its log time from.
#[derive(Default)]
pub(crate) struct TimeSource {
    /// Whether a leader has sent it the log time.
    has_followed: bool,
    /// Whether its log has also ended with an entry of such a leader.
    has_leader_entry: bool,
}

impl TimeSource {
    /// `append_sender` is the member whose entries or heartbeat the step has handled.
    pub(super) fn note_follower_step(&mut self, raft: &RaftState, append_sender: Option<MemberId>) {
        let follows = raft.leader.is_some() && raft.leader == append_sender;
        self.has_followed |= follows;
        self.has_leader_entry |= follows && raft.last.term == raft.term;
    }
}

/// Whether a new leader, or a majority of the voters, has followed a leader since its start.
fn is_log_time_known(leader: &Process, machines: &[Machine], scope: &Scope) -> bool {
    let voters = leader.replica(|it| it.raft().membership().voters.clone()).unwrap();
    let processes = scope.select(machines).flat_map(|machine| &machine.process);
    let knowing = processes.filter(|it| it.time_source.has_followed && voters.contains(&it.raft.id));
    leader.time_source.has_followed || 2 * knowing.count() > voters.len()
}

/// Returns how far two clocks can drift apart within `ticks`.
fn drift_ms(machines: &[Machine], ticks: u64) -> u64 {
    let slowness = machines.iter().map(|machine| machine.clock.slowness).max().unwrap();
    ticks * TICK_MS * slowness / 1_000
}
