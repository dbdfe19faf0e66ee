//! The statistics of `/v2/stats`. [`StoreCounters`] counts the requests to the store, and [`ClusterStats`]
//! describes the replication messages between members. The handlers are in
//! [`status`](crate::http::routes::status).

use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::model::ids::MemberId;
use crate::error::Error;
use crate::store::Store;

/// The kind of a request to the store. The variants index into [`NAMES`], so both must be in the same order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Get,
    Set,
    Delete,
    Update,
    Create,
    CompareAndSwap,
    CompareAndDelete,
}

/// Names of the request kinds in `/v2/stats/store`, in the order of its fields.
const NAMES: [&str; 7] = ["gets", "sets", "delete", "update", "create", "compareAndSwap", "compareAndDelete"];

/// Number of successful and failed requests of each kind since the server started, for `/v2/stats/store`.
///
/// The counters reproduce etcd's quirks: some failures count as successes, and some are counted twice.
#[derive(Debug, Default)]
pub(crate) struct StoreCounters {
    /// A pair `[successes, failures]` for each [`RequestKind`].
    counts: [[AtomicU64; 2]; NAMES.len()],
    /// The number of writes that the store could not process, with one counter for each entry of [`REASONS`].
    failed_proposals: [AtomicU64; REASONS.len()],
}

/// The reasons why the store may be unable to process a write, as they appear in metric labels.
const REASONS: [&str; 6] = ["no_space", "no_leader", "timed_out", "busy", "stopped", "other"];

/// Returns the metric label from [`REASONS`] under which `error` is counted.
fn reason_of(error: &Error) -> &'static str {
    match error {
        Error::Unavailable { cause, .. } => reason_of(cause),
        Error::NoSpace { .. } => "no_space",
        Error::NoLeader => "no_leader",
        Error::TimedOut => "timed_out",
        Error::Busy | Error::Contended => "busy",
        Error::Stopped { .. } | Error::Closed | Error::Log(_) => "stopped",
        _ => "other",
    }
}

impl StoreCounters {
    pub(crate) fn count(&self, kind: RequestKind, is_success: bool) {
        self.counts[kind as usize][usize::from(!is_success)].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_write<T>(&self, kind: RequestKind, result: &Result<T, Error>) {
        let Err(error) = result else { return self.count(kind, true) };
        self.count_failed_proposal(error);

        // etcd counts these failures as successes.
        let counts_as_success = match error {
            Error::RootReadOnly { .. } => !matches!(kind, RequestKind::Set | RequestKind::Create),
            Error::NotAFile { .. } => kind == RequestKind::Update,
            Error::CompareFailed { .. } => kind == RequestKind::CompareAndDelete,
            _ => false,
        };
        self.count(kind, counts_as_success);

        // etcd counts this failure a second time, as a failed `set`.
        if kind == RequestKind::Create && matches!(error, Error::NotADirectory { .. }) {
            self.count(RequestKind::Set, false);
        }
    }

    /// Counts a write that the store could not process, for example because there is no leader or the disk is
    /// full. Ordinary rejections, such as a failed comparison or a missing key, are not counted.
    pub(crate) fn count_failed_proposal(&self, error: &Error) {
        if error.code().is_none_or(|code| code == 300)
            && let Some(position) = REASONS.iter().position(|reason| *reason == reason_of(error))
        {
            self.failed_proposals[position].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of writes that failed in the store, by reason.
    pub(crate) fn failed_proposals(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.failed_proposals.iter().map(|count| count.load(Ordering::Relaxed));
        REASONS.into_iter().zip(counts)
    }

    /// Returns `(name, number of successes, number of failures)` for each kind of request.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&'static str, u64, u64)> {
        NAMES.iter().zip(&self.counts).map(|(name, [successes, failures])| {
            (*name, successes.load(Ordering::Relaxed), failures.load(Ordering::Relaxed))
        })
    }

    /// Returns the body of `/v2/stats/store`.
    pub(crate) fn body(&self, store: &Store) -> Vec<u8> {
        let mut body = String::from("{");
        for (name, successes, failures) in self.all() {
            body.push_str(&format!("\"{name}Success\":{successes},\"{name}Fail\":{failures},"));
        }
        body.push_str(&format!("\"expireCount\":{},\"watchers\":{}}}", store.expired(), store.watchers()));
        body.into_bytes()
    }
}

/// Statistics of the messages between this member and its peers. Empty for a store without a cluster.
///
/// As in etcd, latencies are in milliseconds and cover the time since the server started. Spinney measures
/// until the log entries are durable on the follower, whereas etcd stops when they are handed to a
/// connection.
#[derive(Default)]
pub(crate) struct ClusterStats {
    #[cfg(feature = "cluster")]
    traffic: crate::traffic::Traffic,
}

#[cfg(feature = "cluster")]
impl ClusterStats {
    pub(crate) fn of(store: &Store) -> Self {
        store.cluster().map_or_else(Self::default, |cluster| Self { traffic: cluster.traffic() })
    }

    /// Writes the counts and rates of received and sent Raft append messages, as fields of a JSON object. As
    /// in etcd, a rate of 0 is omitted.
    pub(crate) fn write_messages(&self, out: &mut Vec<u8>) {
        let crate::traffic::Traffic { received, sent, .. } = &self.traffic;
        for (messages, name, comma) in [(received, "recv", ""), (sent, "send", ",")] {
            let count = messages.messages;
            out.extend_from_slice(format!("{comma}\"{name}AppendRequestCnt\":{count}").as_bytes());
            let rates =
                [("PkgRate", messages.messages_per_second), ("BandwidthRate", messages.bytes_per_second)];
            for (suffix, rate) in rates.into_iter().filter(|(_, rate)| *rate > 0.0) {
                out.extend_from_slice(format!(",\"{name}{suffix}\":{rate}").as_bytes());
            }
        }
    }

    /// Returns the latency and the message counts of a follower as a JSON object.
    pub(crate) fn follower(&self, member: MemberId) -> String {
        let follower = self.traffic.followers.get(&member).copied().unwrap_or_default();
        let crate::traffic::Latency { current, average, standard_deviation, minimum, maximum, .. } =
            follower.latency;
        let [current, average, deviation, minimum, maximum] =
            [current, average, standard_deviation, minimum, maximum].map(|time| time.as_secs_f64() * 1e3);
        format!(
            "{{\"latency\":{{\"current\":{current},\"average\":{average},\"standardDeviation\":{deviation},\
             \"minimum\":{minimum},\"maximum\":{maximum}}},\"counts\":{{\"fail\":{},\"success\":{}}}}}",
            follower.failed, follower.acknowledged
        )
    }
}

#[cfg(not(feature = "cluster"))]
#[allow(clippy::unused_self, reason = "the same signatures as with the feature `cluster`")]
impl ClusterStats {
    pub(crate) fn of(_: &Store) -> Self {
        Self::default()
    }

    pub(crate) fn write_messages(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"\"recvAppendRequestCnt\":0,\"sendAppendRequestCnt\":0");
    }

    pub(crate) fn follower(&self, _: MemberId) -> String {
        String::from("{}")
    }
}
