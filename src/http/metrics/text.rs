//! Writer of Prometheus' text format.

#[cfg(feature = "tls")]
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use crate::engine::SyncTimes;
#[cfg(feature = "tls")]
use crate::tls::validity::Expiry;

/// Formats a Prometheus label as `name="value"`, escaping the value.
pub(in crate::http) fn label(name: &str, value: &str) -> String {
    let value = value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
    format!("{name}=\"{value}\"")
}

/// Metrics in Prometheus' text format.
#[derive(Default)]
pub(in crate::http) struct MetricsText(String);

impl MetricsText {
    pub(in crate::http) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.write_header(name, help, "gauge");
        self.write_sample(name, "", value);
    }

    pub(in crate::http) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.write_header(name, help, "counter");
        self.write_sample(name, "", value);
    }

    /// Writes a counter with one value for each set of labels.
    pub(in crate::http) fn counters<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (String, V)>,
    ) {
        self.write_header(name, help, "counter");
        for (labels, value) in values {
            self.write_sample(name, &format!("{{{labels}}}"), value);
        }
    }

    /// Writes a gauge with one value for each set of labels.
    pub(in crate::http) fn gauges<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (String, V)>,
    ) {
        self.write_header(name, help, "gauge");
        for (labels, value) in values {
            self.write_sample(name, &format!("{{{labels}}}"), value);
        }
    }

    /// Writes the earliest expiry time and warning time of each certificate file. Writes nothing without
    /// `expiries`.
    #[cfg(feature = "tls")]
    pub(in crate::http) fn certificate_expiries(&mut self, expiries: impl Iterator<Item = Expiry>) {
        let mut ends = BTreeMap::new();
        let mut warnings = BTreeMap::new();
        for Expiry { file, warning, end } in expiries {
            for (by_file, time) in [(&mut ends, end), (&mut warnings, warning)] {
                let earliest = by_file.entry(label("file", &file)).or_insert(u64::MAX);
                *earliest = u64::min(*earliest, time.get() / 1000);
            }
        }
        if ends.is_empty() {
            return;
        }

        let help = "Time when the first certificate in the file expires, in seconds since 1970.";
        self.gauges("spinney_certificate_expiry_timestamp_seconds", help, ends);
        let help =
            "Time from which the renewal of a certificate in the file is overdue, in seconds since 1970.";
        self.gauges("spinney_certificate_warning_timestamp_seconds", help, warnings);
    }

    /// Writes a histogram of fsync or commit durations.
    pub(in crate::http) fn sync_times(&mut self, name: &str, help: &str, times: &SyncTimes) {
        self.write_header(name, help, "histogram");
        let bounds = (0..).map(|bucket| SyncTimes::upper_bound(bucket).as_secs_f64());
        let buckets = bounds.zip(times.buckets);
        self.write_histogram(name, None, buckets, times.sum.as_secs_f64(), times.count);
    }

    pub(super) fn into_string(self) -> String {
        self.0
    }

    /// Writes the samples of a histogram. `buckets` yields each upper bound with the count of that bucket
    /// alone; this function makes the counts cumulative.
    pub(super) fn write_histogram(
        &mut self,
        name: &str,
        label: Option<&str>,
        buckets: impl Iterator<Item = (f64, u64)>,
        sum: f64,
        count: u64,
    ) {
        let label_prefix = label.map_or_else(String::new, |label| format!("{label},"));
        let label_in_braces = label.map_or_else(String::new, |label| format!("{{{label}}}"));

        let mut cumulative = 0;
        for (bound, count) in buckets {
            cumulative += count;
            self.write_sample(name, &format!("_bucket{{{label_prefix}le=\"{bound}\"}}"), cumulative);
        }
        self.write_sample(name, &format!("_bucket{{{label_prefix}le=\"+Inf\"}}"), count);
        self.write_sample(name, &format!("_sum{label_in_braces}"), sum);
        self.write_sample(name, &format!("_count{label_in_braces}"), count);
    }

    pub(super) fn write_header(&mut self, name: &str, help: &str, kind: &str) {
        writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("writing to a string succeeds");
    }

    /// Writes one value. `suffix` is the rest of the metric's name, and its labels.
    fn write_sample(&mut self, name: &str, suffix: &str, value: impl Display) {
        writeln!(self.0, "{name}{suffix} {value}").expect("writing to a string succeeds");
    }
}
