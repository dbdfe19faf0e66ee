//! Parses durations in settings. The result matches a naive parser, and a duration survives a round trip.

use std::time::Duration;

use spinney::internals::parsers::{read_setting, write_duration};

pub(crate) fn run(bytes: &[u8]) {
    if let Ok((seconds, nanos)) = arbitrary::Unstructured::new(bytes).arbitrary::<(u64, u32)>() {
        round_trip(Duration::new(seconds, nanos % 1_000_000_000));
    }
    let Ok(text) = str::from_utf8(bytes) else { return };
    let Ok(duration) = read_setting::<Duration>(text) else { return };
    let expected = seconds_of(text.trim()).unwrap_or_else(|| panic!("{text:?} is no duration"));
    // Each number is rounded down to nanoseconds.
    let tolerance = expected * 1e-12 + text.len() as f64 * 1e-9;
    assert!((duration.as_secs_f64() - expected).abs() <= tolerance, "{text:?}: {duration:?}");
    round_trip(duration);
}

fn round_trip(duration: Duration) {
    assert_eq!(read_setting::<Duration>(&write_duration(duration)).unwrap(), duration);
}

/// Returns the sum of the numbers with units in `text`. `None` if `text` contains anything else.
fn seconds_of(text: &str) -> Option<f64> {
    const UNITS: [(&str, f64); 7] =
        [("ns", 1e-9), ("us", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3600.0), ("d", 86400.0)];
    if text == "0" {
        return Some(0.0);
    }
    let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let (rest, unit) = UNITS.iter().find_map(|(name, unit)| Some((rest.strip_prefix(name)?, unit)))?;
    Some(number.parse::<f64>().ok()? * unit + if rest.is_empty() { 0.0 } else { seconds_of(rest)? })
}
