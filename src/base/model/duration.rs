//! Durations as text, such as `30s` or `1h30m`.

use std::time::Duration;

/// The supported units and their lengths in nanoseconds, from shortest to longest.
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
    if text.is_empty() {
        return None;
    }

    let mut nanos = 0_u128;
    let mut rest = text;
    while !rest.is_empty() {
        let unit = rest.find(|c: char| !c.is_ascii_digit() && c != '.')?;
        let (number, after) = rest.split_at(unit);
        let end = after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len());
        let (_, unit_nanos) = UNITS.iter().find(|(name, _)| *name == &after[..end])?;
        nanos = nanos.checked_add(scaled(number, *unit_nanos)?)?;
        rest = &after[end..];
    }

    let seconds = u64::try_from(nanos / 1_000_000_000).ok()?;
    let subsec_nanos = u32::try_from(nanos % 1_000_000_000).ok()?;
    Some(Duration::new(seconds, subsec_nanos))
}

/// Formats the duration in the largest of `s`, `ms`, `us` and `ns` that gives a whole number, such as `90s`
/// or `1500ms`.
pub(crate) fn format(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    let fits = |(_, unit_nanos): &&(&str, u128)| nanos.is_multiple_of(*unit_nanos);
    let (unit, unit_nanos) = UNITS[..4].iter().rev().find(fits).unwrap_or(&UNITS[0]);
    format!("{}{unit}", nanos / unit_nanos)
}

/// Converts a decimal number of units, such as `1.5`, to nanoseconds, rounding down. Returns `None` if the
/// number is malformed or the result overflows.
fn scaled(number: &str, unit_nanos: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let denominator = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    let fraction_nanos = fraction.parse::<u128>().ok()?.checked_mul(unit_nanos)? / denominator;
    whole.parse::<u128>().ok()?.checked_mul(unit_nanos)?.checked_add(fraction_nanos)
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
