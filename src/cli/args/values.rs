//! Parsers for the values of flags, with the rules of Go's `flag` package.
//!
//! Durations follow Go's grammar, which differs from the grammar in `crate::settings`. The parser is written
//! by hand, because it is too short to justify a dependency.

use std::fmt;
use std::num::{IntErrorKind, ParseIntError};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::builder::{OsStringValueParser, TypedValueParser};

use crate::base::options::parse_size;
use crate::compat::strconv::parse_bool;

/// Why the value of a flag is invalid. It is displayed in etcdctl's wording, and the caller adds the name of
/// the flag.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ValueError {
    Syntax,
    Range,
    Fraction,
}

impl fmt::Display for ValueError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Syntax => "parse error",
            Self::Range => "value out of range",
            Self::Fraction => "not a whole number of seconds",
        })
    }
}

impl std::error::Error for ValueError {}

/// Parses the TTL of a key, such as `90` or `1m30s`, and returns its seconds. etcdctl takes a negative one for none,
/// which would make a late key permanent.
pub(crate) fn ttl(text: &str) -> Result<i64, ValueError> {
    let seconds = match integer(text) {
        Err(ValueError::Syntax) => whole_seconds(text)?,
        seconds => seconds?,
    };
    if seconds < 0 { Err(ValueError::Range) } else { Ok(seconds) }
}

/// Parses a duration for the v2 API, which takes no fractions of a second.
fn whole_seconds(text: &str) -> Result<i64, ValueError> {
    let duration = duration(text)?;
    if text.starts_with('-') {
        return Err(ValueError::Range);
    }
    if duration.subsec_nanos() > 0 {
        return Err(ValueError::Fraction);
    }
    i64::try_from(duration.as_secs()).map_err(|_| ValueError::Range)
}

/// Parses an integer as Go does. It is decimal unless it starts with `0x`, `0o`, `0b` or `0` (octal), and may
/// contain `_` between digits.
pub(crate) fn integer(text: &str) -> Result<i64, ValueError> {
    let (negative, digits) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let lower = digits.to_ascii_lowercase().replace('_', "");
    let (radix, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };

    // `from_str_radix` would accept a second sign, as in `+-3`.
    if !digits.starts_with(|first: char| first.is_ascii_alphanumeric()) {
        return Err(ValueError::Syntax);
    }
    let number = i128::from_str_radix(digits, radix).map_err(|error| match error.kind() {
        IntErrorKind::PosOverflow => ValueError::Range,
        _ => ValueError::Syntax,
    })?;
    i64::try_from(if negative { -number } else { number }).map_err(|_| ValueError::Range)
}

/// Parses an index or another number that cannot be negative.
pub(super) fn number<T: FromStr<Err = ParseIntError>>(text: &str) -> Result<T, &'static str> {
    text.parse().map_err(|error: ParseIntError| match error.kind() {
        IntErrorKind::PosOverflow => "is too large",
        _ => "should be a whole number, such as 12",
    })
}

/// Parses a number of bytes, such as `1500000` or `5M`, as the options of a store do.
pub(super) fn size(text: &str) -> Result<u64, &'static str> {
    parse_size(text).ok_or("should be a number of bytes, such as 5242880 or 5M")
}

/// Parses a duration such as `300ms` or `1m30s`. A negative duration becomes zero.
pub(crate) fn duration(text: &str) -> Result<Duration, ValueError> {
    let unsigned = text.trim_start_matches(['+', '-']);
    if unsigned == "0" {
        return Ok(Duration::ZERO);
    }
    if unsigned.is_empty() {
        return Err(ValueError::Syntax);
    }

    // Add up the pairs of a number and a unit, such as `1m` and `30s`.
    let mut rest = unsigned;
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let number_end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or(ValueError::Syntax)?;
        let (number, after) = rest.split_at(number_end);
        let unit_end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_end);
        let unit = match unit {
            "ns" => 1e-9,
            "us" | "µs" | "μs" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return Err(ValueError::Syntax),
        };
        seconds += number.parse::<f64>().map_err(|_| ValueError::Syntax)? * unit;
        rest = after;
    }

    let seconds = if text.starts_with('-') { 0.0 } else { seconds };
    Duration::try_from_secs_f64(seconds).map_err(|_| ValueError::Syntax)
}

/// Removes surrounding quotes and trailing line breaks from the value of an environment variable. Quotes
/// remain if a tool other than a shell has loaded an environment file, and files written on Windows leave a
/// carriage return.
pub(crate) fn unquoted(text: &str) -> &str {
    let text = text.trim_end_matches(['\r', '\n']);
    let inner = ['"', '\''].iter().find_map(|&quote| text.strip_prefix(quote)?.strip_suffix(quote));
    inner.unwrap_or(text)
}

/// Parses the value of a boolean flag or its environment variable, such as `true`, `false`, `1` or `0`.
pub(crate) fn switch(text: &str) -> Result<bool, ValueError> {
    parse_bool(text.as_bytes()).ok_or(ValueError::Syntax)
}

/// Returns a parser for paths that, unlike clap's own, accepts an empty path. Callers treat an empty path as
/// unset.
pub(super) fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// Returns the path, unless it is missing or empty.
pub(crate) fn non_empty(path: &Option<PathBuf>) -> Option<PathBuf> {
    path.clone().filter(|path| !path.as_os_str().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers() {
        for (text, number) in [("5", 5), ("-5", -5), ("0x10", 16), ("010", 8), ("1_000", 1000), ("0", 0)] {
            assert_eq!(integer(text), Ok(number), "{text}");
        }
        for text in ["", "x", "1.5", "--1", "5s", "+-3"] {
            assert_eq!(integer(text), Err(ValueError::Syntax), "{text}");
        }
        let long = "9".repeat(50);
        for text in ["9223372036854775808", "-9223372036854775809", &long] {
            assert_eq!(integer(text), Err(ValueError::Range), "{text}");
        }
    }

    #[test]
    fn quotes_and_line_breaks_of_environment_files_are_removed() {
        for text in ["a b", "a b\r", "\"a b\"", "'a b'\r\n"] {
            assert_eq!(unquoted(text), "a b");
        }
        for text in ["\"", "a\"", "'a\""] {
            assert_eq!(unquoted(text), text);
        }
    }

    #[test]
    fn durations() {
        for (text, ms) in
            [("2s", 2000), ("300ms", 300), ("1m30s", 90_000), ("1.5h", 5_400_000), ("0", 0), ("-1s", 0)]
        {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "5", "s", "1x", "-", "1s2"] {
            assert_eq!(duration(text), Err(ValueError::Syntax), "{text}");
        }
    }
}
