//! Log time: the clock that decides when keys expire, continued from leader to leader.
//!
//! ```text
//!   wall clock of the first leader ──► its monotonic clock ──► heartbeats ──► clock of the next leader
//! ```
//! Log time must not jump when the leader changes, although the wall clocks of two machines may differ by
//! hours. So each member remembers the newest log time that it has received, and the reading of its monotonic
//! clock at that moment. A new leader continues from there. A member that was just started learns log time
//! from the messages of its peers. The wall clock counts only if neither a new leader nor its voters know log
//! time, because they were down. Keys then expire as if the cluster had run on.
//!
//! Two leaders in a row start from their wall clocks if the first reaches no majority. So the time of a leader
//! is *provisional* until an entry of its term is applied. Before that, the next leader's time replaces it.

use std::time::Duration;

use crate::types::{Term, Timestamp};

/// Reading of the machine's clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// Wall clock. It may jump.
    pub wall: Timestamp,
    /// Monotonic clock: the time since some moment in this process.
    pub running: Duration,
}

/// Maximum difference between the speeds of two clocks, as one part in this number.
const DRIFT_DIVISOR: u32 = 1_000;

/// Log time as this member knows it.
#[derive(Clone, Debug, Default)]
pub(super) struct LogClock {
    /// `None` until this process receives log time or leads.
    known: Option<Known>,
    /// Term in which this process has last led or followed a leader.
    term: Option<Term>,
}

/// Log time at a reading of the monotonic clock.
#[derive(Clone, Copy, Debug)]
struct Known {
    time: Timestamp,
    at: Duration,
    /// Reading of the monotonic clock when a leader was last heard.
    heard: Duration,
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

    /// Sets log time, as the leader of `term`.
    pub(super) fn lead(&mut self, reading: ClockReading, term: Term, time: Timestamp) {
        self.term = Some(term);
        if self.known(reading) != Some(time) {
            self.set(reading, time);
        }
    }

    fn set(&mut self, ClockReading { running, .. }: ClockReading, time: Timestamp) {
        self.known = Some(Known { time, at: running, heard: running });
    }

    /// Adopts log time from another member, if this one does not know it.
    pub(super) fn learn(&mut self, reading: ClockReading, time: Timestamp) {
        if self.known.is_none() {
            self.set(reading, time);
        }
    }

    /// Adopts `time` from the leader of `term`. `applied` is the term of the last entry that was applied before.
    ///
    /// An earlier time than expected usually comes from a message that was delayed, or from a process that was
    /// paused. So log time goes back by no more than the clocks can have drifted apart, unless it is the
    /// provisional time of another leader, or was only learned from a peer.
    pub(super) fn follow(&mut self, reading: ClockReading, term: Term, time: Timestamp, applied: Term) {
        let expected = self.known(reading);
        let is_trusted = self.term.replace(term).is_some_and(|last| last == term || last == applied);
        match &mut self.known {
            Some(known) if is_trusted && expected > Some(time) => {
                let drift = reading.running.saturating_sub(known.heard) / DRIFT_DIVISOR;
                known.at += drift.min(expected.unwrap_or_default().since(time));
                known.heard = reading.running;
            }
            _ => self.set(reading, time),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TERM: Term = Term::new(2);

    fn reading(wall: u64, running: u64) -> ClockReading {
        ClockReading { wall: Timestamp::new(wall), running: Duration::from_millis(running) }
    }

    #[test]
    fn the_wall_clock_counts_only_until_log_time_is_known() {
        let mut clock = LogClock::default();
        assert_eq!(clock.now(reading(5_000, 10)), Timestamp::new(5_000));
        assert_eq!(clock.known(reading(5_000, 10)), None);
        clock.learn(reading(5_000, 10), Timestamp::new(300));
        assert_eq!(clock.now(reading(9_000_000, 17)), Timestamp::new(307));
        clock.learn(reading(1, 20), Timestamp::new(9_000));
        assert_eq!(clock.now(reading(1, 20)), Timestamp::new(310));
        clock.lead(reading(1, 20), TERM, Timestamp::new(305));
        assert_eq!(clock.now(reading(1, 25)), Timestamp::new(310));
    }

    #[test]
    fn a_delayed_heartbeat_does_not_set_log_time_back() {
        let mut clock = LogClock::default();
        clock.follow(reading(0, 1_000), TERM, Timestamp::new(50_000), TERM);
        // This member was paused for ten minutes, and receives a heartbeat from the first second.
        clock.follow(reading(0, 601_000), TERM, Timestamp::new(51_000), TERM);
        assert_eq!(clock.now(reading(0, 601_000)), Timestamp::new(649_400));
        clock.follow(reading(0, 602_000), TERM, Timestamp::new(651_000), TERM);
        assert_eq!(clock.now(reading(0, 602_000)), Timestamp::new(651_000));
    }

    #[test]
    fn only_the_first_message_of_a_leader_replaces_the_time_of_a_peer() {
        let (mut clock, applied) = (LogClock::default(), Term::new(1));
        clock.learn(reading(0, 0), Timestamp::new(9_000));
        clock.follow(reading(0, 0), TERM, Timestamp::new(500), applied);
        assert_eq!(clock.now(reading(0, 0)), Timestamp::new(500));
        // This message is late, so log time goes back only by the drift.
        clock.follow(reading(0, 1_000), TERM, Timestamp::new(600), applied);
        assert_eq!(clock.now(reading(0, 1_000)), Timestamp::new(1_499));
    }

    #[test]
    fn a_fast_clock_is_corrected() {
        let mut clock = LogClock::default();
        const BEATS: u64 = 864_000;
        // For a day, the leader's clock counts 10,000 ms for each 10,001 ms of this one.
        for beat in 0..BEATS {
            clock.follow(reading(0, beat * 100 + beat / 100), TERM, Timestamp::new(beat * 100), TERM);
        }
        let ahead = clock.now(reading(0, BEATS * 100 + BEATS / 100)).since(Timestamp::new(BEATS * 100));
        assert!(ahead <= Duration::from_millis(2), "{ahead:?}");
    }
}
