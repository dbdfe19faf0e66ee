//! Text of timestamps: RFC 3339 in UTC. As in etcd, the fraction has no trailing zeros.
//!
//! Written here, because these few lines are smaller than a crate for dates.

use std::fmt;

use super::ids::Timestamp;

const DAY_SECONDS: u64 = 24 * 3600;

/// RFC 3339 in UTC, such as `2013-12-04T12:01:21.874Z`.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (seconds, millis) = (self.get() / 1000, self.get() % 1000);
        let (year, month, day) = date(seconds / DAY_SECONDS);
        let second = seconds % DAY_SECONDS;
        let (hour, minute, second) = (second / 3600, second / 60 % 60, second % 60);
        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}")?;
        if millis > 0 {
            let fraction = format!(".{millis:03}");
            f.write_str(fraction.trim_end_matches('0'))?;
        }
        f.write_str("Z")
    }
}

/// Returns year, month and day of the date that is `days` after 1 January 1970.
///
/// The calculation uses years that begin in March, so the leap day is the last day of a year. An era of 400
/// years always has the same number of days.
fn date(days: u64) -> (u64, u64, u64) {
    const ERA_DAYS: u64 = 146_097;
    /// Days from 1 March of the year 0 to 1 January 1970.
    const TO_1970: u64 = 719_468;
    let days = days + TO_1970;
    let (era, day) = (days / ERA_DAYS, days % ERA_DAYS);
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day_of_year = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day_of_month = day_of_year - (153 * month + 2) / 5 + 1;
    let (month, next_year) = if month < 10 { (month + 3, 0) } else { (month - 9, 1) };
    (era * 400 + year + next_year, month, day_of_month)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format(millis: u64) -> String {
        Timestamp::new(millis).to_string()
    }

    #[test]
    fn fractions_have_no_trailing_zeros() {
        assert_eq!(format(0), "1970-01-01T00:00:00Z");
        assert_eq!(format(1_386_158_481_874), "2013-12-04T12:01:21.874Z");
        assert_eq!(format(1_386_158_481_870), "2013-12-04T12:01:21.87Z");
        assert_eq!(format(1_386_158_481_800), "2013-12-04T12:01:21.8Z");
        assert_eq!(format(951_782_400_000), "2000-02-29T00:00:00Z");
        assert_eq!(format(4_107_542_399_999), "2100-02-28T23:59:59.999Z");
        assert_eq!(format(4_107_542_400_000), "2100-03-01T00:00:00Z");
        assert_eq!(format(11_223_372_036_000), "2325-08-28T03:20:36Z");
    }

    #[test]
    fn dates_of_eight_centuries_are_consecutive() {
        let is_leap =
            |year: u64| year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
        let (mut year, mut month, mut day) = (1970, 1, 1);
        for days in 0..292_194 {
            assert_eq!(date(days), (year, month, day));
            let length = match month {
                2 => 28 + u64::from(is_leap(year)),
                4 | 6 | 9 | 11 => 30,
                _ => 31,
            };
            day += 1;
            if day > length {
                (month, day) = (month + 1, 1);
            }
            if month > 12 {
                (year, month) = (year + 1, 1);
            }
        }
    }
}
