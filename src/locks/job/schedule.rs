//! [`Schedule`]: divides time into the periods of a job.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::base::model::duration;
use crate::base::model::ids::{Timestamp, millis};
use crate::error::{Error, excerpt};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The cluster's clock counts milliseconds, so it cannot tell shorter periods apart.
const PERIOD_MIN: Duration = Duration::from_millis(1);

/// A period must be much shorter than the TTL of the key that records its completion.
const PERIOD_MAX: Duration = DAY.saturating_mul(366);

/// When the periods of a [`Job`](super::Job) begin, by the cluster's clock. That clock never goes back, and stops
/// while the leader's machine is suspended.
///
/// In each period, each service replica joins the queue of the job's lock and leaves it again. So choose
/// periods that are much longer than those writes take.
///
/// A schedule can also be parsed from text:
///
/// ```
/// use std::time::Duration;
/// use spinney::locks::Schedule;
///
/// assert_eq!(Schedule::every(Duration::from_secs(600)), "every 10m".parse()?);
/// assert_eq!(Schedule::daily_at_utc(2, 0), "daily at 02:00 UTC".parse()?);
/// # Ok::<(), spinney::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule(Recurrence);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Recurrence {
    Every(Duration),
    Daily { hour: u8, minute: u8 },
}

impl Schedule {
    /// Periods of the given length, counted from the Unix epoch. For example, periods of ten minutes begin
    /// at 12:00, 12:10 and so on. A new job runs at once, for the period that has already begun.
    ///
    /// [`Store::job`](crate::Store::job) refuses a length below a millisecond or above 366 days.
    #[must_use]
    pub const fn every(period: Duration) -> Self {
        Self(Recurrence::Every(period))
    }

    /// Periods of one day, which begin at this time in UTC. A new job waits for that time.
    ///
    /// [`Store::job`](crate::Store::job) refuses an hour above 23 or a minute above 59.
    #[must_use]
    pub const fn daily_at_utc(hour: u8, minute: u8) -> Self {
        Self(Recurrence::Daily { hour, minute })
    }

    /// Checks that the numbers are within their limits. The calculations below rely on that.
    pub(super) fn check(self) -> Result<Self, Error> {
        match self.0 {
            Recurrence::Every(period) if !(PERIOD_MIN..=PERIOD_MAX).contains(&period) => {
                Err(invalid(&self.to_string(), "the period must be from 1ms to 366d"))
            }
            Recurrence::Daily { hour, minute } if hour > 23 || minute > 59 => {
                Err(invalid(&self.to_string(), "the time must be from 00:00 to 23:59"))
            }
            _ => Ok(self),
        }
    }

    pub(super) fn is_daily(self) -> bool {
        matches!(self.0, Recurrence::Daily { .. })
    }

    pub(super) fn period_length(self) -> Duration {
        match self.0 {
            Recurrence::Every(period) => period,
            Recurrence::Daily { .. } => DAY,
        }
    }

    /// Returns the start of the period that contains `time`.
    pub(super) fn period_at(self, time: Timestamp) -> Timestamp {
        let offset = match self.0 {
            Recurrence::Every(_) => 0,
            Recurrence::Daily { hour, minute } => (u64::from(hour) * 60 + u64::from(minute)) * 60_000,
        };
        let length = millis(self.period_length());
        let elapsed = (time.get() % length + length - offset) % length;
        Timestamp::new(time.get().saturating_sub(elapsed))
    }
}

/// Parses `every DURATION`, such as `every 1h30m`, or `daily at HH:MM UTC`. The word `UTC` is required, so that
/// nobody mistakes the time for local time.
impl FromStr for Schedule {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let schedule = match words[..] {
            ["every", period] => duration::parse(period)
                .map(Self::every)
                .ok_or("the period must be a number with the unit ms, s, m, h or d"),
            ["daily", "at", time, "UTC"] => parse_daily(time).ok_or("the time must have the form HH:MM"),
            ["daily", "at", _, ..] => Err("the time must be followed by UTC"),
            _ => Err("that form is not known"),
        };
        schedule.map_err(|problem| invalid(text, problem))?.check()
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Recurrence::Every(period) => write!(f, "every {}", duration::format(period)),
            Recurrence::Daily { hour, minute } => write!(f, "daily at {hour:02}:{minute:02} UTC"),
        }
    }
}

fn parse_daily(time: &str) -> Option<Schedule> {
    let (hour, minute) = time.split_once(':')?;
    if minute.len() != 2 {
        return None;
    }
    Some(Schedule::daily_at_utc(hour.parse().ok()?, minute.parse().ok()?))
}

fn invalid(text: &str, problem: &str) -> Error {
    let text = excerpt(text);
    let reason = format!("is `{text}`, but {problem}: write it like `every 10m` or `daily at 02:00 UTC`");
    Error::InvalidSetting { setting: "schedule", reason }
}
