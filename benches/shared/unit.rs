//! The units of the measured values.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    PerSecond,
    Nanoseconds,
    Milliseconds,
    Bytes,
    /// A whole number, such as that of threads.
    Count,
    /// A number without a unit.
    Plain,
}

impl Unit {
    /// Finds a unit by the name that `Debug` prints.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        let all =
            [Self::PerSecond, Self::Nanoseconds, Self::Milliseconds, Self::Bytes, Self::Count, Self::Plain];
        all.into_iter().find(|unit| format!("{unit:?}") == name)
    }

    /// Formats `value` with a suitable prefix.
    pub(crate) fn show(self, value: f64) -> String {
        match self {
            Self::PerSecond if value >= 1e6 => format!("{:.2} M/s", value / 1e6),
            Self::PerSecond if value >= 1e3 => format!("{:.2} k/s", value / 1e3),
            Self::PerSecond => format!("{value:.0} /s"),
            Self::Nanoseconds if value >= 1e3 => format!("{:.1} us", value / 1e3),
            Self::Nanoseconds => format!("{value:.0} ns"),
            Self::Milliseconds if value >= 1e3 => format!("{:.2} s", value / 1e3),
            Self::Milliseconds if value >= 1.0 => format!("{value:.1} ms"),
            Self::Milliseconds => format!("{:.0} us", value * 1e3),
            Self::Bytes if value >= 1e6 => format!("{:.1} MiB", value / f64::from(1 << 20)),
            Self::Bytes => format!("{value:.0} B"),
            Self::Count => format!("{value:.0}"),
            Self::Plain => format!("{value:.2}"),
        }
    }
}
