//! Writer of Prometheus' text format, for metrics whose values are read when `/metrics` is.

#[cfg(feature = "tls")]
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use crate::engine::SyncTimes;
#[cfg(feature = "tls")]
use crate::model::ids::Timestamp;

/// Returns a label with its value in quotes.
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
        values.into_iter().for_each(|(labels, value)| {
            self.write_sample(name, &format!("{{{labels}}}"), value);
        });
    }

    /// Writes a gauge with one value for each set of labels.
    pub(in crate::http) fn gauges<V: Display>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (String, V)>,
    ) {
        self.write_header(name, help, "gauge");
        values.into_iter().for_each(|(labels, value)| {
            self.write_sample(name, &format!("{{{labels}}}"), value);
        });
    }

    /// Writes when certificates expire, each with its file. Writes nothing if there are none.
    #[cfg(feature = "tls")]
    pub(in crate::http) fn certificate_ends(&mut self, ends: impl Iterator<Item = (String, Timestamp)>) {
        // Listeners and members may have the same file. Its first end is inserted last.
        let mut ends: Vec<_> = ends.collect();
        ends.sort_unstable();
        let ends: BTreeMap<_, _> = ends.into_iter().rev().collect();
        if !ends.is_empty() {
            let ends = ends.into_iter().map(|(file, end)| (label("file", &file), end.get() / 1000));
            let help = "Time when the first certificate in the file expires, in seconds since 1970.";
            self.gauges("spinney_certificate_expiry_timestamp_seconds", help, ends);
        }
    }

    pub(in crate::http) fn sync_times(&mut self, name: &str, help: &str, times: &SyncTimes) {
        self.write_header(name, help, "histogram");
        let mut sum = 0;
        for (bucket, count) in times.buckets.iter().enumerate() {
            sum += count;
            let bound = SyncTimes::upper_bound(bucket).as_secs_f64();
            self.write_sample(name, &format!("_bucket{{le=\"{bound}\"}}"), sum);
        }
        self.write_sample(name, "_bucket{le=\"+Inf\"}", times.count);
        self.write_sample(name, "_sum", times.sum.as_secs_f64());
        self.write_sample(name, "_count", times.count);
    }

    pub(in crate::http) fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }

    fn write_header(&mut self, name: &str, help: &str, kind: &str) {
        writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("writing to a string succeeds");
    }

    /// Writes one value. `suffix` is the rest of the metric's name, and its labels.
    fn write_sample(&mut self, name: &str, suffix: &str, value: impl Display) {
        writeln!(self.0, "{name}{suffix} {value}").expect("writing to a string succeeds");
    }
}
