//! The limits that a server imposes on its clients.

use std::num::NonZero;
use std::thread;
use std::time::Duration;

use crate::base::options::{BODY_BYTES, BODY_TIMEOUT, BUFFER_BYTES, WORKERS};

/// The limits that a server imposes on its clients. Start from [`Limits::default`], and change the fields
/// that you need.
///
/// ```
/// use spinney::http::Limits;
///
/// let mut limits = Limits::default();
/// limits.connections = 100;
/// assert_eq!(limits.waits, 20_000);
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Limits {
    /// Maximum number of open connections. Further clients wait in the operating system's accept queue.
    /// Default: 20,000.
    pub connections: usize,
    /// Maximum number of requests that wait for something: watches, and the streams and waiting calls of the
    /// v3 API. Further ones are refused, with status 503 in the v2 API. Default: 20,000.
    ///
    /// The last quarter is kept for new streams: an open v3 stream cannot add watches once the rest is in use.
    pub waits: usize,
    /// Maximum size of a request body in bytes. The store has its own limit for values. Default: 10 MiB, as
    /// in etcd.
    pub body_bytes: usize,
    /// Maximum size of a request's head in bytes. The request line is also limited to 64 KiB. Default: 1 MiB.
    pub head_bytes: usize,
    /// Maximum memory of all large requests and responses together, in bytes. Default: 256 MiB.
    ///
    /// When it is used up, a large request waits for up to a tenth of `body_timeout`, and then fails with
    /// status 503. A single request that needs more than the limit is served alone. Watches, and requests and
    /// responses of up to 16 KiB, are not counted, because `waits` and `connections` already bound their
    /// memory. The large messages that v3 watches share are counted, and are sent in chunks if they do not
    /// fit.
    pub buffer_bytes: usize,
    /// Maximum number of threads on which [`Server::start`](crate::http::Server::start) serves connections. Up to
    /// this number, it starts one for each core, and at least two. Each thread costs memory and four file
    /// descriptors. 0 counts as 1. Default: 8.
    pub workers: usize,
    /// Maximum number of headers of a request. Default: 100.
    pub headers: usize,
    /// Maximum time until the head of the next request is received, including the time for which a keep-alive
    /// connection is idle. Default: 5 minutes, as in etcd.
    pub head_timeout: Duration,
    /// Maximum time to receive the body of a request. Default: 30 seconds.
    pub body_timeout: Duration,
    /// Maximum time for which sending a response may be blocked because the client is not reading. A watch
    /// without events sends nothing, so it does not time out. Nor does a watch that its client pauses with
    /// the flow control of HTTP/2. Default: 30 seconds.
    ///
    /// The rule is stricter when memory is scarce. `buffer_bytes` is divided into pools. While more than half
    /// of a pool is in use, a response that holds on to a large request body or contains a large error must
    /// be read completely within this time.
    pub write_timeout: Duration,
    /// How long a stopping server waits for the requests in progress to finish. Default: 5 seconds.
    pub stop_timeout: Duration,
    /// Maximum number of concurrent calls on one HTTP/2 connection. A client holds back its further calls.
    /// Default: 4,096, which is also the highest value that takes effect.
    pub streams: u32,
    /// Maximum number of comparisons in a v3 transaction, and of operations in each of its branches. A whole
    /// request never contains more than 16,384. Default: 128, as in etcd.
    ///
    /// Only the member that receives a request checks this limit, so members may use different values.
    pub v3_txn_ops: usize,
    /// Maximum size of a v3 request that writes keys, in bytes of protobuf. Default: `None`, so that only
    /// `body_bytes` and the limits of the store apply.
    pub v3_write_bytes: Option<usize>,
    /// Interval at which an idle v3 watch is told the current revision, if it has requested progress
    /// notifications. A value below 100 ms or above a year counts as that bound. Default: 10 minutes, as in
    /// etcd.
    pub v3_progress_interval: Duration,
    /// How long a token of the v3 API stays valid without being used. Default: 24 hours, which is generous
    /// because some clients never request a second token.
    pub v3_token_lifetime: Duration,
    /// Whether each use of a token restarts its lifetime on this server, as with etcd's simple tokens.
    /// Default: `true`.
    pub v3_extends_tokens: bool,
    /// Whether clients may call the v3 API by JSON, in addition to gRPC. Default: `true`.
    pub v3_allows_json: bool,
    /// Whether the paths below `/v2/` are served. Only `spinney serve` can turn them off.
    pub(crate) allows_v2: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 20_000,
            waits: 20_000,
            body_bytes: BODY_BYTES.default_number(),
            head_bytes: 1 << 20,
            buffer_bytes: BUFFER_BYTES.default_number(),
            workers: WORKERS.default_number(),
            headers: 100,
            head_timeout: Duration::from_secs(5 * 60),
            body_timeout: BODY_TIMEOUT.default_time(),
            write_timeout: Duration::from_secs(30),
            stop_timeout: Duration::from_secs(5),
            streams: 4096,
            v3_txn_ops: 128,
            v3_write_bytes: None,
            v3_progress_interval: Duration::from_secs(10 * 60),
            v3_token_lifetime: Duration::from_secs(24 * 60 * 60),
            v3_extends_tokens: true,
            v3_allows_json: true,
            allows_v2: true,
        }
    }
}

impl Limits {
    /// Returns the number of workers to start on this machine.
    pub(crate) fn worker_count(&self) -> usize {
        self.worker_count_for(thread::available_parallelism().map_or(1, NonZero::get))
    }

    fn worker_count_for(&self, cores: usize) -> usize {
        // While a stalled disk blocks one worker, a second one serves reads.
        cores.max(2).min(self.workers.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_one_worker_for_each_core_up_to_the_limit() {
        let counts = |limits: Limits| [1, 2, 6, 256].map(|cores| limits.worker_count_for(cores));
        assert_eq!(counts(Limits::default()), [2, 2, 6, 8]);
        assert_eq!(counts(Limits { workers: 32, ..Limits::default() }), [2, 2, 6, 32]);
        assert_eq!(counts(Limits { workers: 1, ..Limits::default() }), [1; 4]);
        assert_eq!(counts(Limits { workers: 0, ..Limits::default() }), [1; 4]);
    }
}
