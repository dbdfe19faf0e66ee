//! Formats and parses timestamps according to RFC 3339, in UTC. As in etcd, fractional seconds are printed
//! without trailing zeros.
//!
//! Every build needs these functions, so a date crate would lengthen the build of every application.

use std::fmt;

use super::ids::Timestamp;

const DAY_SECONDS: u64 = 24 * 3600;

/// RFC 3339 in UTC, such as `2013-12-04T12:01:21.874Z`.
impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.get() / 1000;
        let millis = self.get() % 1000;
        let (year, month, day) = date(seconds / DAY_SECONDS);
        let second_of_day = seconds % DAY_SECONDS;
        let hour = second_of_day / 3600;
        let minute = second_of_day / 60 % 60;
        let second = second_of_day % 60;

        write!(f, "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}")?;
        if millis > 0 {
            let fraction = format!(".{millis:03}");
            f.write_str(fraction.trim_end_matches('0'))?;
        }
        f.write_str("Z")
    }
}

/// Parses a time in UTC with at most three fractional digits, such as `2013-12-04T12:01:21.874Z`.
pub(crate) fn parse(text: &str) -> Option<Timestamp> {
    let text = text.strip_suffix('Z')?;
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let number = |digits: &str| digits.parse::<u32>().ok().map(u64::from);
    let fields: Vec<u64> = whole.split(['-', 'T', ':']).map(number).collect::<Option<_>>()?;
    if fraction.len() > 3 {
        return None;
    }
    let millis = number(&format!("{fraction:0<3}"))?;
    Some(Timestamp::new(from_calendar(fields.try_into().ok()?)?.get() + millis))
}

/// Converts year, month, day, hour, minute and second in UTC. Returns `None` if that time does not exist, or is
/// before 1970.
fn from_calendar(fields: [u64; 6]) -> Option<Timestamp> {
    let [year @ 1970..1_000_000, month, day, hour @ 0..24, minute @ 0..60, second @ 0..60] = fields else {
        return None;
    };

    // Search the days around that year, which also rejects dates such as 30 February. The estimate uses the
    // average length of a year, and is off by less than two days.
    let new_year = (year - 1970) * 146_097 / 400;
    let days = (new_year.saturating_sub(2)..new_year + 369).find(|days| date(*days) == (year, month, day))?;
    Some(Timestamp::new((days * DAY_SECONDS + hour * 3600 + minute * 60 + second) * 1000))
}

/// Returns year, month and day of the date that is `days` after 1 January 1970.
///
/// The calculation uses years that begin in March, so the leap day is the last day of a year. An era of 400
/// years always has the same number of days.
fn date(days: u64) -> (u64, u64, u64) {
    const ERA_DAYS: u64 = 146_097;
    /// Days from 1 March of the year 0 to 1 January 1970.
    const DAYS_TO_UNIX_EPOCH: u64 = 719_468;

    let days = days + DAYS_TO_UNIX_EPOCH;
    let era = days / ERA_DAYS;
    let day_of_era = days % ERA_DAYS;

    // Without the leap days, every year is 365 days long.
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);

    // From March on, the month lengths repeat every five months, or 153 days.
    let months_since_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;

    // January and February belong to the next calendar year.
    let year = era * 400 + year_of_era;
    if months_since_march < 10 {
        (year, months_since_march + 3, day)
    } else {
        (year + 1, months_since_march - 9, day)
    }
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
    fn a_time_is_parsed_as_it_was_formatted() {
        for year in 1970..2400 {
            for text in [format!("{year}-01-01T00:00:00Z"), format!("{year}-12-31T23:59:59.05Z")] {
                assert_eq!(parse(&text).unwrap().to_string(), text);
            }
        }
        for text in ["", "2026-02-30T00:00:00Z", "2026-01-01T24:00:00Z", "2026-01-01T00:00:00+01:00"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }

    #[test]
    fn dates_of_eight_centuries_are_consecutive() {
        let is_leap =
            |year: u64| year.is_multiple_of(4) && !year.is_multiple_of(100) || year.is_multiple_of(400);
        let mut year = 1970;
        let mut month = 1;
        let mut day = 1;
        for days in 0..292_194 {
            assert_eq!(date(days), (year, month, day));
            let length = match month {
                2 => 28 + u64::from(is_leap(year)),
                4 | 6 | 9 | 11 => 30,
                _ => 31,
            };
            day += 1;
            if day > length {
                month += 1;
                day = 1;
            }
            if month > 12 {
                year += 1;
                month = 1;
            }
        }
    }
}
