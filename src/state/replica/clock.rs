//! Log time: the clock that decides when keys expire, continued from leader to leader.
//!
//! ```text
//!   wall clock of the first leader ──► its monotonic clock ──► heartbeats ──► clock of the next leader
//! ```
//! Log time must not jump ahead when the leader changes, although the wall clocks of two machines may differ
//! by hours. So each member remembers the newest log time that it has received, and the reading of its
//! monotonic clock at that moment. A new leader continues from there.
//!
//! A follower's estimate is a lower bound, and the leader's messages correct it both forwards and backwards.
//! If a message carries an earlier time than expected, either it was delayed or the leader's clock stood
//! still for a while. The follower cannot tell which, so it sets its estimate back. Otherwise it could stay
//! ahead of the leader, and after winning an election it would expire keys early and give a lock to a second
//! holder. If the message was only delayed, the next one corrects the estimate.
//!
//! A member that has just started learns log time from the messages of its peers. The wall clock is used only
//! if neither a new leader nor its voters know log time, because they were all down. Each of these members
//! subtracts the lag that it has recorded (`lag_file`), and the earliest result is used. Keys then expire as
//! if the cluster had kept running.

use std::time::Duration;

use crate::base::model::ids::{Term, Timestamp};
use crate::consensus::raft::DeadlineClock;

/// Reading of the machine's clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// Wall clock. It may jump.
    pub wall: Timestamp,
    /// Monotonic clock: the time since some moment in this process.
    pub running: Duration,
}

impl ClockReading {
    /// Returns the moment `timeout` after this reading, on the monotonic clock that
    /// [`LogClock::deadline_clock`] uses.
    pub(super) fn deadline(self, timeout: Duration) -> Timestamp {
        Timestamp::default().after(self.running.saturating_add(timeout))
    }
}

/// This member's estimate of log time, the cluster-wide clock by which keys expire.
#[derive(Clone, Debug, Default)]
pub(super) struct LogClock {
    /// The point from which log time is extrapolated. `None` until this process receives a log time or
    /// becomes leader.
    anchor: Option<ClockAnchor>,
    /// Term in which this process has last led, or received the time of a leader.
    term: Option<Term>,
    /// The latest log time seen in `term`. A message of that term with an earlier time arrived out of order,
    /// and is ignored.
    newest: Timestamp,
    /// How far log time was behind the wall clock before this process started.
    recorded_lag: Duration,
    /// Time of the last entry when this process started, or zero for an empty log. This bounds the lag if the
    /// lag file is corrupt.
    last_entry: Timestamp,
}

/// Records that log time was `time` when the local monotonic clock showed `at`.
#[derive(Clone, Copy, Debug)]
struct ClockAnchor {
    time: Timestamp,
    at: Duration,
}

impl LogClock {
    /// Creates the clock of a process that has just started.
    pub(super) fn new(recorded_lag: Duration, last_entry: Timestamp) -> Self {
        Self { recorded_lag, last_entry, ..Self::default() }
    }

    /// Creates a clock that showed `time` when the monotonic clock was zero.
    pub(super) fn starting_at(time: Timestamp) -> Self {
        Self { anchor: Some(ClockAnchor { time, at: Duration::ZERO }), newest: time, ..Self::default() }
    }

    /// Returns log time, or the wall clock while nothing better is known.
    pub(super) fn now(&self, reading: ClockReading) -> Timestamp {
        self.known(reading).unwrap_or(reading.wall)
    }

    /// Returns log time, if it is known. An estimate from the recorded lag counts as known, because a peer
    /// may have no recorded lag.
    pub(super) fn known(&self, reading: ClockReading) -> Option<Timestamp> {
        match self.anchor {
            Some(anchor) => Some(anchor.time.after(reading.running.saturating_sub(anchor.at))),
            None if self.recorded_lag.is_zero() || self.last_entry == Timestamp::default() => None,
            None => Some(reading.wall.before(self.recorded_lag).max(self.last_entry)),
        }
    }

    /// Returns how far log time is behind the wall clock, if it is known.
    pub(super) fn lag(&self, reading: ClockReading) -> Option<Duration> {
        self.known(reading).map(|time| reading.wall.since(time))
    }

    /// Returns the clock against which callers' requests time out. It is the monotonic clock, so that a
    /// correction of log time does not move their deadlines.
    pub(super) fn deadline_clock(&self, reading: ClockReading) -> DeadlineClock {
        DeadlineClock { now: reading.deadline(Duration::ZERO), log_time_term: self.term }
    }

    /// Sets log time, as the leader of `term`.
    pub(super) fn lead(&mut self, reading: ClockReading, term: Term, time: Timestamp) {
        self.term = Some(term);
        self.newest = time;
        if self.anchor.is_none() || self.known(reading) != Some(time) {
            self.set(reading, time);
        }
    }

    /// Learns log time from any peer, as long as this member has not known a leader since it started. If
    /// peers disagree, the earliest time wins, because a peer that was partitioned from the cluster may be
    /// ahead.
    pub(super) fn learn(&mut self, reading: ClockReading, time: Timestamp) {
        if self.term.is_none()
            && let Some(earlier) = self.correction(reading, time)
        {
            self.newest = earlier;
            self.set(reading, earlier);
        }
    }

    /// Adopts `time` from the leader of `term`.
    ///
    /// `has_entry` says whether this member's log ends with an entry of `term`. Until it does, log time is
    /// only moved backwards, because this member may hold entries that the leader lacks, and may later become
    /// leader and commit them.
    pub(super) fn follow(&mut self, reading: ClockReading, term: Term, time: Timestamp, has_entry: bool) {
        let is_reordered = self.term.replace(term) == Some(term) && time < self.newest;
        if is_reordered {
            return;
        }
        self.newest = time;
        if has_entry {
            self.set(reading, time);
        } else if let Some(earlier) = self.correction(reading, time) {
            self.set(reading, earlier);
        }
    }

    /// Returns the earlier of `time` and this member's estimate, or `None` if that estimate can stay. An
    /// estimate from the recorded lag cannot stay, because it would still move when the wall clock is set.
    fn correction(&self, reading: ClockReading, time: Timestamp) -> Option<Timestamp> {
        let Some(estimate) = self.known(reading) else { return Some(time) };
        if time < estimate || self.anchor.is_none() { Some(time.min(estimate)) } else { None }
    }

    /// Corrects the estimate after an entry with the log time `time` was applied.
    ///
    /// A snapshot can deliver entries that are newer than the last heartbeat. Their time is then the latest
    /// information about the leader's clock, so an estimate that is ahead of it is set back.
    pub(super) fn note_applied(&mut self, reading: ClockReading, time: Timestamp) {
        // Entries that a restarted member applies from its own log say nothing about the leader's clock.
        let has_heard = self.anchor.is_some();
        if has_heard && time > self.newest && time < self.now(reading) {
            self.set(reading, time);
        }
        self.newest = self.newest.max(time);
    }

    fn set(&mut self, reading: ClockReading, time: Timestamp) {
        self.anchor = Some(ClockAnchor { time, at: reading.running });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term::new(2);

    fn reading(wall: u64, running: u64) -> ClockReading {
        ClockReading { wall: Timestamp::new(wall), running: Duration::from_millis(running) }
    }

    /// Returns a clock that received the log time 50,000 from its leader when the monotonic clock showed
    /// 1,000 ms.
    fn following() -> LogClock {
        let mut clock = LogClock::default();
        clock.follow(reading(0, 1_000), TERM, Timestamp::new(50_000), true);
        clock
    }

    #[test]
    fn the_wall_clock_counts_only_until_log_time_is_known() {
        let mut clock = LogClock::default();
        assert_eq!(clock.now(reading(5_000, 10)), Timestamp::new(5_000));
        assert_eq!(clock.known(reading(5_000, 10)), None);
        clock.learn(reading(5_000, 10), Timestamp::new(300));
        assert_eq!(clock.now(reading(9_000_000, 17)), Timestamp::new(307));
        clock.lead(reading(1, 20), TERM, Timestamp::new(305));
        assert_eq!(clock.now(reading(1, 25)), Timestamp::new(310));
    }

    #[test]
    fn the_earliest_time_of_the_peers_counts_until_there_is_a_leader() {
        let mut clock = LogClock::default();
        [700, 300, 9_000].into_iter().for_each(|time| clock.learn(reading(0, 0), Timestamp::new(time)));
        assert_eq!(clock.now(reading(0, 0)), Timestamp::new(300));
        clock.follow(reading(0, 0), TERM, Timestamp::new(500), true);
        clock.learn(reading(0, 0), Timestamp::new(100));
        assert_eq!(clock.now(reading(0, 0)), Timestamp::new(500));
    }

    #[test]
    fn a_recorded_lag_competes_with_the_times_of_peers() {
        let mut clock = LogClock::new(Duration::from_secs(4), Timestamp::new(1_000));
        clock.note_applied(reading(9_000, 0), Timestamp::new(1_000));
        clock.learn(reading(9_000, 0), Timestamp::new(9_000));
        assert_eq!(clock.known(reading(9_000, 0)), Some(Timestamp::new(5_000)));
        clock.learn(reading(9_000, 0), Timestamp::new(3_000));
        assert_eq!(clock.lag(reading(9_010, 10)), Some(Duration::from_secs(6)));
    }

    /// A peer with an empty log would adopt a time in 1970, and keep it as the leader.
    #[test]
    fn a_corrupt_lag_file_yields_the_time_of_the_last_entry_if_there_is_one() {
        let known = |last_entry| LogClock::new(Duration::MAX, last_entry).known(reading(9_000, 0));
        assert_eq!(known(Timestamp::new(1_000)), Some(Timestamp::new(1_000)));
        assert_eq!(known(Timestamp::default()), None);
    }

    #[test]
    fn the_wall_clock_no_longer_counts_once_a_peer_was_heard() {
        let mut clock = LogClock::new(Duration::from_secs(4), Timestamp::new(1_000));
        clock.follow(reading(9_000, 0), Term::new(1), Timestamp::new(6_000), false);
        assert_eq!(clock.now(reading(90_000, 10)), Timestamp::new(5_010));

        let mut clock = LogClock::new(Duration::from_secs(4), Timestamp::new(1_000));
        clock.learn(reading(9_000, 0), Timestamp::new(6_000));
        assert_eq!(clock.now(reading(90_000, 10)), Timestamp::new(5_010));
    }

    #[test]
    fn log_time_follows_the_leader_in_both_directions() {
        let mut clock = following();
        // Either the leader's clock stood still for eight seconds, or this message was delayed by that long.
        clock.follow(reading(0, 9_100), TERM, Timestamp::new(50_100), true);
        assert_eq!(clock.now(reading(0, 9_150)), Timestamp::new(50_150));
        clock.follow(reading(0, 9_200), TERM, Timestamp::new(58_200), true);
        assert_eq!(clock.now(reading(0, 9_200)), Timestamp::new(58_200));
    }

    #[test]
    fn a_reordered_message_is_ignored_but_the_first_of_a_new_leader_is_not() {
        let mut clock = following();
        clock.follow(reading(0, 2_000), TERM, Timestamp::new(49_000), true);
        assert_eq!(clock.now(reading(0, 2_000)), Timestamp::new(51_000));
        clock.follow(reading(0, 2_000), Term::new(3), Timestamp::new(49_000), false);
        assert_eq!(clock.now(reading(0, 2_000)), Timestamp::new(49_000));
    }

    #[test]
    fn a_new_leader_sets_log_time_ahead_only_with_an_entry() {
        let mut clock = following();
        clock.follow(reading(0, 2_000), Term::new(3), Timestamp::new(90_000), false);
        assert_eq!(clock.now(reading(0, 2_000)), Timestamp::new(51_000));
        clock.follow(reading(0, 2_000), Term::new(3), Timestamp::new(90_000), true);
        assert_eq!(clock.now(reading(0, 2_000)), Timestamp::new(90_000));
    }

    #[test]
    fn a_snapshot_that_is_newer_than_the_last_heartbeat_limits_log_time() {
        let mut clock = following();
        clock.note_applied(reading(0, 9_000), Timestamp::new(49_000));
        assert_eq!(clock.now(reading(0, 9_000)), Timestamp::new(58_000));
        clock.note_applied(reading(0, 9_000), Timestamp::new(50_500));
        assert_eq!(clock.now(reading(0, 9_000)), Timestamp::new(50_500));
    }
}
