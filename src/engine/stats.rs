//! Statistics of a store's log.

use std::time::Duration;

use crate::base::model::entry::EntryId;

/// The number of buckets in a [`LatencyHistogram`] histogram. As in etcd's metrics, the first bucket's upper bound
/// is one millisecond, and each further bound is twice the previous one. Durations beyond the last bound
/// count only in `sum` and `count`.
pub(crate) const BUCKETS: usize = 14;

/// State of a store's log.
#[derive(Clone, Debug)]
pub(crate) struct LogStats {
    pub(crate) bytes: u64,
    pub(crate) applied: EntryId,
    /// Last entry that the newest snapshot covers.
    pub(crate) snapshot: EntryId,
    pub(crate) is_taking_snapshot: bool,
    pub(crate) syncs: LatencyHistogram,
    /// Durations from the arrival of writes until they are applied.
    pub(crate) commits: LatencyHistogram,
}

/// Histogram of fsync or commit latencies.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LatencyHistogram {
    /// Number of samples in each bucket.
    pub(crate) buckets: [u64; BUCKETS],
    pub(crate) count: u64,
    pub(crate) sum: Duration,
}

impl LatencyHistogram {
    pub(crate) fn add(&mut self, duration: Duration) {
        let bucket = (0..BUCKETS).find(|bucket| duration <= Self::upper_bound(*bucket));
        if let Some(bucket) = bucket {
            self.buckets[bucket] += 1;
        }
        self.count += 1;
        self.sum += duration;
    }

    /// Maximum duration that counts in `bucket`.
    pub(crate) fn upper_bound(bucket: usize) -> Duration {
        Duration::from_millis(1 << bucket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sync_counts_in_the_first_bucket_that_reaches_as_far() {
        let mut times = LatencyHistogram::default();
        for millis in [0, 1, 2, 3, 8192, 8193] {
            times.add(Duration::from_millis(millis));
        }
        assert_eq!((times.buckets[..3].to_vec(), times.buckets[BUCKETS - 1]), (vec![2, 1, 1], 1));
        assert_eq!((times.count, times.sum), (6, Duration::from_millis(16_391)));
    }
}
