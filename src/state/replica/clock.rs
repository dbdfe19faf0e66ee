//! Log time: the clock that decides when keys expire, continued from leader to leader.
//!
//! ```text
//!   wall clock of the first leader ──► its monotonic clock ──► heartbeats ──► clock of the next leader
//! ```
//! Log time must not jump ahead when the leader changes, although the wall clocks of two machines may differ by
//! hours. So each member remembers the newest log time that it has received, and the reading of its monotonic
//! clock at that moment. A new leader continues from there.
//!
//! That estimate is a lower bound, and follows the leader in both directions. A message that says less than
//! expected was delayed, or the leader's clock has stopped for a while; a follower cannot tell which. If it kept
//! its own estimate and the clock had stopped, keys would expire early once it leads, and a lock would have two
//! holders. If the message was only delayed, the next one corrects the estimate.
//!
//! A member that was just started learns log time from the messages of its peers. The wall clock counts only if
//! neither a new leader nor its voters know log time, because they were down. Keys then expire as if the cluster
//! had run on.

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
    /// Returns the moment at which `timeout` ends, by the clock of [`LogClock::deadline_clock`].
    pub(super) fn deadline(self, timeout: Duration) -> Timestamp {
        Timestamp::default().after(self.running.saturating_add(timeout))
    }
}

/// Log time as this member knows it.
#[derive(Clone, Debug, Default)]
pub(super) struct LogClock {
    /// `None` until this process receives log time or leads.
    known: Option<Known>,
    /// Term in which this process has last led, or received the time of a leader.
    term: Option<Term>,
    /// Newest log time that was received or read in `term`. A message with an earlier one was overtaken.
    newest: Timestamp,
}

/// Log time at a reading of the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Known {
    time: Timestamp,
    at: Duration,
}

impl LogClock {
    /// Returns log time, or the wall clock while log time is not known.
    pub(super) fn now(&self, reading: ClockReading) -> Timestamp {
        self.known(reading).unwrap_or(reading.wall)
    }

    /// Returns log time, if it is known.
    pub(super) fn known(&self, reading: ClockReading) -> Option<Timestamp> {
        self.known.map(|known| known.time.after(reading.running.saturating_sub(known.at)))
    }

    /// Returns the clock for the deadlines of callers. It is monotonic, so corrections of log time move none.
    pub(super) fn deadline_clock(&self, reading: ClockReading) -> DeadlineClock {
        DeadlineClock { now: reading.deadline(Duration::ZERO), log_time_term: self.term }
    }

    /// Sets log time, as the leader of `term`.
    pub(super) fn lead(&mut self, reading: ClockReading, term: Term, time: Timestamp) {
        (self.term, self.newest) = (Some(term), time);
        if self.known(reading) != Some(time) {
            self.set(reading, time);
        }
    }

    /// Adopts log time from another member, until this one has a leader. The earliest time counts: a peer that
    /// was cut off may be ahead.
    pub(super) fn learn(&mut self, reading: ClockReading, time: Timestamp) {
        if self.term.is_none() && self.known(reading).is_none_or(|known| time < known) {
            self.newest = time;
            self.set(reading, time);
        }
    }

    /// Adopts `time` from the leader of `term`.
    ///
    /// Log time is not set ahead until this member's log ends with an entry of that term: `has_entry`. Before
    /// that, this member may have entries that the leader lacks, and may lead and commit them later.
    pub(super) fn follow(&mut self, reading: ClockReading, term: Term, time: Timestamp, has_entry: bool) {
        let is_overtaken = self.term.replace(term) == Some(term) && time < self.newest;
        if is_overtaken {
            return;
        }
        self.newest = time;
        if has_entry || self.known(reading).is_none_or(|known| time < known) {
            self.set(reading, time);
        }
    }

    /// Takes account of an applied entry with this time. A snapshot brings entries without a leader's time.
    pub(super) fn note_applied(&mut self, reading: ClockReading, time: Timestamp) {
        if time > self.newest && self.known(reading).is_some_and(|known| time < known) {
            self.set(reading, time);
        }
        self.newest = self.newest.max(time);
    }

    fn set(&mut self, reading: ClockReading, time: Timestamp) {
        self.known = Some(Known { time, at: reading.running });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term::new(2);

    fn reading(wall: u64, running: u64) -> ClockReading {
        ClockReading { wall: Timestamp::new(wall), running: Duration::from_millis(running) }
    }

    /// Returns a clock that has received the time 50,000 from its leader, at the reading 1,000.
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
    fn log_time_follows_the_leader_in_both_directions() {
        let mut clock = following();
        // The leader's clock has stopped for eight seconds, or this message is so late.
        clock.follow(reading(0, 9_100), TERM, Timestamp::new(50_100), true);
        assert_eq!(clock.now(reading(0, 9_150)), Timestamp::new(50_150));
        clock.follow(reading(0, 9_200), TERM, Timestamp::new(58_200), true);
        assert_eq!(clock.now(reading(0, 9_200)), Timestamp::new(58_200));
    }

    #[test]
    fn an_overtaken_message_does_not_count_but_the_first_of_a_new_leader_does() {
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
