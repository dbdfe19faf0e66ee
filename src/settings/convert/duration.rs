//! Durations as text, such as `30s` or `1h30m`.

use std::time::Duration;

use crate::store::IntoValue;

/// Units with their nanoseconds. A unit precedes those that are its suffix.
const UNITS: [(&str, u128); 7] = [
    ("ns", 1),
    ("us", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("d", 86_400_000_000_000),
];

/// Parses numbers with units, such as `1h30m` or `1.5s`. `0` needs no unit.
pub(crate) fn parse(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let (mut nanos, mut rest) = (0_u128, text);
    while !rest.is_empty() {
        let unit = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, after) = rest.split_at(unit);
        let end = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
        let (_, each) = UNITS.iter().find(|(name, _)| *name == &after[..end])?;
        nanos = nanos.checked_add(scaled(number, *each)?)?;
        rest = &after[end..];
    }
    let seconds = u64::try_from(nanos / 1_000_000_000).ok()?;
    let below = u32::try_from(nanos % 1_000_000_000).ok()?;
    (!text.is_empty()).then(|| Duration::new(seconds, below))
}

/// Returns the duration in the greatest unit up to seconds that needs no fraction.
pub(crate) fn format(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let fits = |(_, each): &&(&str, u128)| nanos.is_multiple_of(*each);
    let (unit, each) = UNITS[..4].iter().rev().find(fits).unwrap_or(&UNITS[0]);
    format!("{}{unit}", nanos / each)
}

impl IntoValue for Duration {
    fn into_value(self) -> Vec<u8> {
        format(self).into_bytes()
    }
}

/// Multiplies a decimal number by `each`, rounded down.
fn scaled(number: &str, each: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let parts = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let below = fraction.parse::<u128>().ok()?.checked_mul(each)? / parts;
    whole.parse::<u128>().ok()?.checked_mul(each)?.checked_add(below)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed() {
        for (text, millis) in [
            ("30s", Some(30_000)),
            ("1h30m", Some(5_400_000)),
            ("1.5s", Some(1_500)),
            ("250ms", Some(250)),
            ("2d", Some(172_800_000)),
            ("0", Some(0)),
            ("", None),
            ("30", None),
            ("s", None),
            ("-1s", None),
            ("1.s", None),
            ("1.5.2s", None),
            ("3 s", None),
            ("1x", None),
            ("99999999999999999999999d", None),
        ] {
            assert_eq!(parse(text), millis.map(Duration::from_millis), "{text}");
        }
    }

    #[test]
    fn any_duration_is_parsed_as_it_was_formatted() {
        for (duration, text) in [
            (Duration::ZERO, "0s"),
            (Duration::from_secs(90), "90s"),
            (Duration::from_millis(1500), "1500ms"),
            (Duration::from_micros(7), "7us"),
            (Duration::new(1, 1), "1000000001ns"),
            (Duration::from_secs(u64::MAX), "18446744073709551615s"),
        ] {
            assert_eq!(format(duration), text);
            assert_eq!(parse(text), Some(duration));
        }
    }
}
