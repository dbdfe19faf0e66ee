//! The parts of `/metrics` that the API server and the proxy have in common.
//!
//! Each server writes its own metrics to a [`MetricsText`], which produces Prometheus' text format. It then
//! calls [`response`], which adds the [`RequestMetrics`] and the resource usage of the process.

#[cfg(feature = "tls")]
use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};
use std::fs;
use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::header::{CONTENT_TYPE, HeaderValue};
use axum::http::{Method, Response, StatusCode};

use super::transport::response::ApiResponse;
use crate::engine::LatencyHistogram;
#[cfg(feature = "tls")]
use crate::tls::validity::Expiry;

/// Marks a request that has arrived at a listener for monitoring, whose clients must learn no keys.
#[derive(Clone, Copy)]
pub(super) struct MonitoringListener;

/// Builds the response to `/metrics`. It contains the request statistics, the caller's own metrics in `text`,
/// and the resource usage of the process.
pub(super) fn response(requests: &RequestMetrics, mut text: MetricsText) -> ApiResponse {
    text.gauge("spinney_info", "Always 1.", 1);
    let version = [(label("version", env!("CARGO_PKG_VERSION")), 1)];
    text.gauges("spinney_build_info", "Always 1. The label is the version of Spinney.", version);
    write_process_metrics(&mut text);
    let mut request_text = MetricsText::default();
    requests.write(&mut request_text);
    let body = request_text.into_string() + &text.into_string();

    let mut response = Response::new(body.into_bytes().into());
    let content_type = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, content_type);
    response
}

/// Formats a Prometheus label as `name="value"`, escaping the value.
pub(super) fn label(name: &str, value: &str) -> String {
    let value = value.replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n");
    format!("{name}=\"{value}\"")
}

/// Metrics in Prometheus' text format.
#[derive(Default)]
pub(super) struct MetricsText(String);

impl MetricsText {
    pub(super) fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.write_header(name, help, "gauge");
        self.write_sample(name, "", value);
    }

    pub(super) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.write_header(name, help, "counter");
        self.write_sample(name, "", value);
    }

    /// Writes a counter with one value for each set of labels.
    pub(super) fn counters<V: Display>(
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
    pub(super) fn gauges<V: Display>(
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
    pub(super) fn certificate_expiries(&mut self, expiries: impl Iterator<Item = Expiry>) {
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
    pub(super) fn sync_times(&mut self, name: &str, help: &str, times: &LatencyHistogram) {
        self.write_header(name, help, "histogram");
        let bounds = (0..).map(|bucket| LatencyHistogram::upper_bound(bucket).as_secs_f64());
        let buckets = bounds.zip(times.buckets);
        self.write_histogram(name, None, buckets, times.sum.as_secs_f64(), times.count);
    }

    fn into_string(self) -> String {
        self.0
    }

    /// Writes the samples of a histogram. `buckets` yields each upper bound with the count of that bucket
    /// alone; this function makes the counts cumulative.
    fn write_histogram(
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

    fn write_header(&mut self, name: &str, help: &str, kind: &str) {
        writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}").expect("writing to a string succeeds");
    }

    /// Writes one value. `suffix` is the rest of the metric's name, and its labels.
    fn write_sample(&mut self, name: &str, suffix: &str, value: impl Display) {
        writeln!(self.0, "{name}{suffix} {value}").expect("writing to a string succeeds");
    }
}

/// The values of the `method` label, sorted. All other HTTP methods are counted as `other`, so that clients
/// cannot create new label values.
const METHODS: [&str; 7] = ["DELETE", "GET", "HEAD", "OPTIONS", "POST", "PUT", "other"];
const OTHER_METHOD: usize = METHODS.len() - 1;

/// Every possible [`StatusCode`]. All need a counter, because a proxy forwards whatever status a member
/// returns.
const STATUSES: Range<u16> = 100..1000;

/// Number of bounded buckets in a histogram of durations. As in etcd, the first upper bound is 0.5 ms, and
/// each further one is twice the previous.
const BUCKETS: usize = 13;

/// Metrics that the server records while it serves requests.
pub(super) struct RequestMetrics {
    /// Number of responses, indexed by status and then by method.
    responses: Box<[[AtomicU64; METHODS.len()]]>,
    /// Durations of successful requests to keys, by method.
    durations: [DurationHistogram; OTHER_METHOD],
}

#[derive(Default)]
struct DurationHistogram {
    /// Number of requests in each range of durations. The last bucket has no upper bound.
    buckets: [AtomicU64; BUCKETS + 1],
    sum_micros: AtomicU64,
}

/// Number of responses with a method and a status.
pub(super) struct RequestCount {
    pub(super) method: &'static str,
    pub(super) status: u16,
    pub(super) count: u64,
}

impl RequestMetrics {
    pub(super) fn new() -> Self {
        Self { responses: STATUSES.map(|_| Default::default()).collect(), durations: Default::default() }
    }

    /// Counts a response.
    pub(super) fn count(&self, method: &Method, status: StatusCode) {
        self.responses[usize::from(status.as_u16() - STATUSES.start)][method_index(method)]
            .fetch_add(1, Relaxed);
    }

    /// Records the duration of a successful request to a key.
    pub(super) fn record_duration(&self, method: &Method, duration: Duration) {
        let Some(durations) = self.durations.get(method_index(method)) else { return };
        let seconds = duration.as_secs_f64();
        let bucket = (0..BUCKETS).find(|&bucket| seconds <= upper_bound(bucket)).unwrap_or(BUCKETS);
        durations.buckets[bucket].fetch_add(1, Relaxed);
        durations.sum_micros.fetch_add((seconds * 1e6).round() as u64, Relaxed);
    }

    /// Returns the number of responses for each combination of status and method that has occurred, sorted by
    /// status and then by method.
    pub(super) fn counts(&self) -> impl Iterator<Item = RequestCount> {
        let counts = STATUSES.zip(&self.responses).flat_map(|(status, counts)| {
            let counts = METHODS.into_iter().zip(counts);
            counts.map(move |(method, count)| RequestCount { method, status, count: count.load(Relaxed) })
        });
        counts.filter(|responses| responses.count > 0)
    }

    fn write(&self, text: &mut MetricsText) {
        let name = "etcd_http_successful_duration_seconds";
        text.write_header(
            name,
            "Durations of successful requests to the keys, without watches.",
            "histogram",
        );
        for (method, durations) in METHODS.into_iter().zip(&self.durations) {
            let counts = durations.buckets.each_ref().map(|count| count.load(Relaxed));
            let buckets = (0..BUCKETS).map(upper_bound).zip(counts);
            let sum = durations.sum_micros.load(Relaxed) as f64 / 1e6;
            text.write_histogram(
                name,
                Some(&format!("method=\"{method}\"")),
                buckets,
                sum,
                counts.iter().sum(),
            );
        }

        let labelled = |RequestCount { method, status, count }| {
            (format!("code=\"{status}\",method=\"{method}\""), count)
        };
        let mut counts = self.counts().map(labelled).peekable();
        if counts.peek().is_some() {
            text.counters("spinney_http_requests_total", "Requests answered, by method and status.", counts);
        }
    }
}

/// Returns the position of `method` in [`METHODS`].
fn method_index(method: &Method) -> usize {
    METHODS.iter().position(|known| *known == method.as_str()).unwrap_or(OTHER_METHOD)
}

/// Returns the longest duration that counts in `bucket`, in seconds.
fn upper_bound(bucket: usize) -> f64 {
    0.0005 * f64::from(1 << bucket)
}

/// Clock ticks per second in `/proc`. Linux reports 100 to user space on all common machines.
const TICKS_PER_SECOND: f64 = 100.0;

/// Writes the memory, file descriptors, CPU time and start time of this process, with the names that
/// Prometheus' client libraries use. This works only on Linux: a metric that cannot be read from `/proc` is
/// left out.
fn write_process_metrics(text: &mut MetricsText) {
    for (line, name, help) in [
        ("VmRSS:", "process_resident_memory_bytes", "Memory of the process that is in use."),
        ("VmSize:", "process_virtual_memory_bytes", "Virtual memory that the process has reserved."),
    ] {
        if let Some(kilobytes) = read_number("/proc/self/status", line, 1) {
            text.gauge(name, help, kilobytes * 1024.0);
        }
    }

    if let Ok(open) = fs::read_dir("/proc/self/fd") {
        text.gauge("process_open_fds", "Open file descriptors.", open.count());
    }
    if let Some(limit) = read_number("/proc/self/limits", "Max open files", 3) {
        text.gauge("process_max_fds", "Maximum number of open file descriptors.", limit);
    }

    let Ok(stat) = fs::read_to_string("/proc/self/stat") else { return };
    // Skip the first two fields. The second is the executable's name in parentheses, which may contain
    // spaces.
    let after_name = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
    let ticks =
        |position: usize| after_name.split(' ').nth(position).and_then(|text| text.parse::<f64>().ok());
    if let (Some(user), Some(system)) = (ticks(11), ticks(12)) {
        let help = "Processor time of the process.";
        text.counter("process_cpu_seconds_total", help, (user + system) / TICKS_PER_SECOND);
    }
    if let (Some(started), Some(booted)) = (ticks(19), read_number("/proc/stat", "btime", 1)) {
        let help = "Start of the process, in seconds since 1970.";
        text.gauge("process_start_time_seconds", help, booted + started / TICKS_PER_SECOND);
    }
}

/// Finds the first line of the file `path` that begins with `name`, and parses the word at `position` as a
/// number. Words are counted from 0 at the start of the line, including the words of `name`.
fn read_number(path: &str, name: &str, position: usize) -> Option<f64> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    line.split_whitespace().nth(position)?.parse().ok()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn writes_cumulative_buckets_and_sorted_counts() {
        let metrics = RequestMetrics::new();
        for micros in [500, 501, 3_000_000] {
            metrics.record_duration(&Method::GET, Duration::from_micros(micros));
        }
        for (method, status) in [(Method::PATCH, 999), (Method::PUT, 100), (Method::GET, 100)] {
            metrics.count(&method, StatusCode::from_u16(status).unwrap());
        }
        let mut text = MetricsText::default();
        metrics.write(&mut text);
        let text = text.into_string().replace("etcd_http_successful_duration_seconds", "");
        for lines in [
            "_bucket{method=\"GET\",le=\"0.0005\"} 1\n_bucket{method=\"GET\",le=\"0.001\"} 2\n",
            "_bucket{method=\"GET\",le=\"2.048\"} 2\n_bucket{method=\"GET\",le=\"+Inf\"} 3\n",
            "_sum{method=\"GET\"} 3.001001\n_count{method=\"GET\"} 3\n",
            "{code=\"100\",method=\"GET\"} 1\nspinney_http_requests_total{code=\"100\",method=\"PUT\"} 1\n",
            "{code=\"999\",method=\"other\"} 1\n",
        ] {
            assert!(text.contains(lines), "{lines} is not in {text}");
        }
    }
}
