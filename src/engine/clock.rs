//! The clock of an engine. Stores and engines read the system's clocks only through this file, and a lint
//! enforces that.
//!
//! Time comes from the system, or in a test from the fake clock in [`simulated`]. A member of a
//! `testing::Cluster` runs real threads, so it keeps the system's time, and [`ClockFaults`] only adds offsets
//! and pauses. A test can also advance the log time of a store in memory: see `standalone/test_clock.rs`.
#![allow(clippy::disallowed_methods, reason = "all other files read the clock by this one")]

#[cfg(feature = "testing")]
mod faults;
pub(super) mod simulated;

use std::time::{Duration, Instant, SystemTime};

#[cfg(feature = "cluster")]
use crate::base::model::ids::BootId;
use crate::base::model::ids::{Timestamp, millis};
use crate::state::replica::ClockReading;

#[cfg(feature = "testing")]
pub(crate) use faults::{ClockControl, ClockFaults};

/// A stand-in that injects no clock faults. The feature `testing` replaces it with the real implementation.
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

/// Timeouts are capped at a thousand years, so that adding one to an `Instant` cannot overflow.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_secs(1000 * 365 * 24 * 3600);

/// The source of log time, which is the time that the store uses for log entries and TTLs.
///
/// Log time is the wall clock at the moment when the store was opened, minus the recorded lag, plus the
/// monotonic time since then. It therefore neither jumps nor goes back when someone changes the wall clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    base: Timestamp,
    started: Instant,
    faults: ClockFaults,
}

impl Clock {
    /// Starts a clock at the current wall time, or at `newest` if that is later. Pass the time of the last
    /// log entry, so that time does not go back across a restart.
    pub(crate) fn start(newest: Timestamp) -> Self {
        Self::start_behind(Duration::ZERO, newest)
    }

    /// Like [`Clock::start`], but stays behind the wall clock by `lag`.
    pub(crate) fn start_behind(lag: Duration, newest: Timestamp) -> Self {
        Self {
            base: Self::wall().before(lag).max(newest),
            started: Self::instant(),
            faults: ClockFaults::NONE,
        }
    }

    /// Returns the log time at which this clock has started.
    pub(crate) fn base(&self) -> Timestamp {
        self.base
    }

    /// Returns a clock whose log time is ahead by `duration`. Its wall clock and its monotonic clock are the same.
    pub(super) fn ahead_by(self, duration: Duration) -> Self {
        Self { base: self.base + duration, ..self }
    }

    /// Returns a clock that a test can skew or freeze through `faults`.
    #[cfg(feature = "cluster")]
    pub(crate) fn with_faults(self, faults: ClockFaults) -> Self {
        Self { started: faults.instant(Self::instant), faults, ..self }
    }

    fn wall() -> Timestamp {
        if let Some(environment) = simulated::environment() {
            return environment.wall;
        }
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or(Duration::ZERO);
        Timestamp::default().after(wall)
    }

    /// Returns the boot id for a member that starts with an empty disk, which is the wall clock in
    /// nanoseconds.
    ///
    /// A boot id identifies one run of a member, and is incremented at each start. A start takes longer than
    /// a nanosecond, so a member that has lost its disk still gets a higher id than it ever had, unless the
    /// wall clock was set back. In that case, its peers refuse it until they restart.
    /// The value stops growing in the year 2262.
    #[cfg(feature = "cluster")]
    pub(crate) fn first_boot_id() -> BootId {
        BootId::new(Self::wall().get().saturating_mul(1_000_000).min(u64::MAX / 2))
    }

    /// Reads the wall clock and the monotonic clock.
    pub(crate) fn read(&self) -> ClockReading {
        ClockReading { wall: self.faults.wall(Self::wall), running: self.running() }
    }

    /// Reads this member's monotonic clock, including any faults that a test has injected. Request deadlines
    /// are measured by this clock.
    pub(crate) fn monotonic(&self) -> Instant {
        self.faults.instant(Self::instant)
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

    /// Reads the wall clock and the monotonic clock together.
    pub(crate) fn moment(&self) -> Moment {
        Moment { wall: self.faults.wall(Self::wall), running: self.monotonic() }
    }

    /// Returns the current log time, which the store uses for log entries and TTLs.
    pub(crate) fn now(&self) -> Timestamp {
        self.base.after(self.running())
    }

    /// Reads only the monotonic clock, and puts log time in the place of the wall clock. That is enough for a
    /// store in memory, which records no lag.
    pub(crate) fn log_reading(&self) -> ClockReading {
        let running = Duration::from_millis(millis(self.running()));
        ClockReading { wall: self.base.after(running), running }
    }

    /// Converts a timestamp of the store, such as the expiry time of a key, to an instant of the monotonic
    /// clock.
    pub(crate) fn instant_of(&self, time: Timestamp) -> Instant {
        self.started + time.since(self.base).min(TIMEOUT_MAX)
    }

    /// Reads the system's monotonic clock, which [`ClockFaults`] neither skew nor freeze.
    pub(crate) fn instant() -> Instant {
        simulated::instant().unwrap_or_else(Instant::now)
    }

    /// The instant at which a timeout that begins now is over.
    pub(crate) fn deadline(timeout: Duration) -> Instant {
        Self::instant() + timeout.min(TIMEOUT_MAX)
    }

    /// Time since `instant`.
    pub(crate) fn since(instant: Instant) -> Duration {
        Self::instant().saturating_duration_since(instant)
    }

    /// Time until `instant`; zero if it has passed.
    pub(crate) fn until(instant: Instant) -> Duration {
        instant.saturating_duration_since(Self::instant())
    }
}

/// A point in time according to both the wall clock and the monotonic clock. Having both readings helps where
/// elapsed time must not be underestimated, even if one of the clocks stops.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    wall: Timestamp,
    running: Instant,
}

impl Moment {
    /// Returns the monotonic time from `origin` to this moment, and the wall clock's reading at this moment.
    pub(crate) fn readings(self, origin: Self) -> (Duration, Timestamp) {
        (self.running.saturating_duration_since(origin.running), self.wall)
    }
}
