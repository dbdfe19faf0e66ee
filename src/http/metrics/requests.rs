//! Metrics that the server records while it serves requests.

use std::ops::Range;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use axum::http::{Method, StatusCode};

use super::text::MetricsText;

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
pub(in crate::http) struct RequestMetrics {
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
pub(in crate::http) struct RequestCount {
    pub(in crate::http) method: &'static str,
    pub(in crate::http) status: u16,
    pub(in crate::http) count: u64,
}

impl RequestMetrics {
    pub(in crate::http) fn new() -> Self {
        Self { responses: STATUSES.map(|_| Default::default()).collect(), durations: Default::default() }
    }

    /// Counts a response.
    pub(in crate::http) fn count(&self, method: &Method, status: StatusCode) {
        self.responses[usize::from(status.as_u16() - STATUSES.start)][position(method)].fetch_add(1, Relaxed);
    }

    /// Records the duration of a successful request to a key.
    pub(in crate::http) fn record_duration(&self, method: &Method, duration: Duration) {
        let Some(durations) = self.durations.get(position(method)) else { return };
        let seconds = duration.as_secs_f64();
        let bucket = (0..BUCKETS).find(|&bucket| seconds <= upper_bound(bucket)).unwrap_or(BUCKETS);
        durations.buckets[bucket].fetch_add(1, Relaxed);
        durations.sum_micros.fetch_add((seconds * 1e6).round() as u64, Relaxed);
    }

    /// Returns the number of responses for each combination of status and method that has occurred, sorted by
    /// status and then by method.
    pub(in crate::http) fn counts(&self) -> impl Iterator<Item = RequestCount> {
        let counts = STATUSES.zip(&self.responses).flat_map(|(status, counts)| {
            let counts = METHODS.into_iter().zip(counts);
            counts.map(move |(method, count)| RequestCount { method, status, count: count.load(Relaxed) })
        });
        counts.filter(|responses| responses.count > 0)
    }

    pub(super) fn write(&self, text: &mut MetricsText) {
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
fn position(method: &Method) -> usize {
    METHODS.iter().position(|known| *known == method.as_str()).unwrap_or(OTHER_METHOD)
}

/// Returns the longest duration that counts in `bucket`, in seconds.
fn upper_bound(bucket: usize) -> f64 {
    0.0005 * f64::from(1 << bucket)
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
