//! Clock of an engine. No other file of the crate reads a clock.
#![allow(clippy::disallowed_methods, reason = "all other files read the clock by this one")]

#[cfg(feature = "testing")]
mod faults;
#[cfg(test)]
pub(super) mod stepping;

use std::time::{Duration, Instant, SystemTime};

#[cfg(feature = "cluster")]
use crate::base::model::ids::BootId;
use crate::base::model::ids::Timestamp;
use crate::state::replica::ClockReading;

#[cfg(feature = "testing")]
pub(crate) use faults::{ClockControl, ClockFaults};

/// Faults of a member's clocks. Only the feature `testing` has any.
#[cfg(not(feature = "testing"))]
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockFaults;

#[cfg(not(feature = "testing"))]
impl ClockFaults {
    pub(crate) const NONE: Self = Self;

    fn instant(self, clock: fn() -> Instant) -> Instant {
        clock()
    }

    fn wall(self, clock: fn() -> Timestamp) -> Timestamp {
        clock()
    }
}

/// Maximum timeout: a thousand years. It keeps sums with an `Instant` from overflowing.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(1000 * 365 * 24 * 3600);

/// Log time: the wall clock when the store was opened, plus the monotonic time since then. So log time
/// neither jumps nor goes back when the wall clock is changed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    base: Timestamp,
    started: Instant,
    faults: ClockFaults,
}

impl Clock {
    /// Starts at the wall clock's time, but not before `newest`, the time of the last entry.
    pub(crate) fn start(newest: Timestamp) -> Self {
        Self { base: Self::wall().max(newest), started: Instant::now(), faults: ClockFaults::NONE }
    }

    /// Adds the faults of a test.
    #[cfg(feature = "cluster")]
    pub(crate) fn with_faults(self, faults: ClockFaults) -> Self {
        Self { started: faults.instant(Instant::now), faults, ..self }
    }

    fn wall() -> Timestamp {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        Timestamp::default().after(wall)
    }

    /// First boot id of a member with an empty disk: the wall clock in nanoseconds.
    ///
    /// A member adds one to its boot id each time it starts. A start takes longer than a nanosecond, so the
    /// id after a lost disk is greater than all before, unless the wall clock was set back. From the year
    /// 2262 on, the id stays the same.
    #[cfg(feature = "cluster")]
    pub(crate) fn first_boot_id() -> BootId {
        BootId::new(Self::wall().get().saturating_mul(1_000_000).min(u64::MAX / 2))
    }

    /// Reads the wall clock and the monotonic clock.
    #[cfg(feature = "cluster")]
    pub(crate) fn read(&self) -> ClockReading {
        ClockReading { wall: self.faults.wall(Self::wall), running: self.running() }
    }

    /// The current instant of this member's monotonic clock, by which its requests have their deadlines.
    pub(crate) fn monotonic(&self) -> Instant {
        #[cfg(test)]
        if let Some(instant) = stepping::read() {
            return instant;
        }
        self.faults.instant(Instant::now)
    }

    /// The instant of [`Clock::monotonic`] at which `reading` was taken.
    #[cfg(feature = "cluster")]
    pub(crate) fn monotonic_at(&self, reading: ClockReading) -> Instant {
        self.started + reading.running
    }

    /// Time since the start, by the monotonic clock.
    fn running(&self) -> Duration {
        self.monotonic().saturating_duration_since(self.started)
    }

    /// Reads both clocks.
    pub(crate) fn moment(&self) -> Moment {
        Moment { wall: self.faults.wall(Self::wall), running: self.monotonic() }
    }

    /// The current log time.
    pub(crate) fn now(&self) -> Timestamp {
        self.base.after(self.running())
    }

    /// Reads log time for a replica without peers. Both of its clocks then advance at the same moments.
    pub(crate) fn log_reading(&self) -> ClockReading {
        let running = self.running().as_millis();
        let running = Duration::from_millis(u64::try_from(running).unwrap_or(u64::MAX));
        ClockReading { wall: self.base.after(running), running }
    }

    /// Converts a log time to an instant of the monotonic clock.
    pub(crate) fn instant_of(&self, time: Timestamp) -> Instant {
        self.started + time.since(self.base).min(TIMEOUT_MAX)
    }

    /// The current instant of the monotonic clock.
    pub(crate) fn instant() -> Instant {
        Instant::now()
    }

    /// The instant at which a timeout that begins now is over.
    pub(crate) fn deadline(timeout: Duration) -> Instant {
        Instant::now() + timeout.min(TIMEOUT_MAX)
    }

    /// Time since `instant`.
    pub(crate) fn since(instant: Instant) -> Duration {
        Instant::now().saturating_duration_since(instant)
    }

    /// Time until `instant`; zero if it has passed.
    pub(crate) fn until(instant: Instant) -> Duration {
        instant.saturating_duration_since(Instant::now())
    }
}

/// Moment, read by both clocks of a member. It measures time that must not be underestimated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    wall: Timestamp,
    running: Instant,
}

impl Moment {
    /// Returns the monotonic time since `origin`, and the wall clock.
    pub(crate) fn readings(self, origin: Self) -> (Duration, Timestamp) {
        (self.running.saturating_duration_since(origin.running), self.wall)
    }
}
