//! Limits of a server for its clients.

use std::time::Duration;

/// Limits of a server for its clients, from [`Limits::default`].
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
    /// Maximum number of open connections. More wait in the system's queue. Default: 20,000.
    pub connections: usize,
    /// Maximum number of waiting watches, and of streams and waiting calls of the v3 API. More are refused, in the v2
    /// API with status 503. Default: 20,000.
    pub waits: usize,
    /// Maximum size of a request body in bytes. The store has its own limit for values. Default: 10 MiB, as
    /// in etcd.
    pub body_bytes: usize,
    /// Maximum size of a request's head in bytes. The request line is also limited to 64 KiB. Default: 1 MiB.
    pub head_bytes: usize,
    /// Maximum memory of all large requests and responses together, in bytes. Beyond it, they wait for a tenth of
    /// `body_timeout`, and then get status 503. Requests and responses of up to 16 KiB, and watches, are not counted:
    /// `connections` and `waits` bound them. A single request that needs more is served alone. Default: 256 MiB.
    pub buffer_bytes: usize,
    /// Maximum number of headers of a request. Default: 100.
    pub headers: usize,
    /// Maximum time until the head of the next request is received, including the time for which a keep-alive
    /// connection is idle. Default: 5 minutes, as in etcd.
    pub head_timeout: Duration,
    /// Maximum time to receive the body of a request. Default: 30 seconds.
    pub body_timeout: Duration,
    /// Maximum time for which a client reads nothing while a write waits for it. It does not apply to a watch
    /// without events. While more than half of a share of `buffer_bytes` is in use, it is also the time for a whole
    /// response that keeps a large request body or a large error. Default: 30 seconds.
    pub write_timeout: Duration,
    /// Maximum time for the requests in progress when the server stops. Default: 5 seconds.
    pub stop_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 20_000,
            waits: 20_000,
            body_bytes: 10 << 20,
            head_bytes: 1 << 20,
            buffer_bytes: 256 << 20,
            headers: 100,
            head_timeout: Duration::from_secs(5 * 60),
            body_timeout: Duration::from_secs(30),
            write_timeout: Duration::from_secs(30),
            stop_timeout: Duration::from_secs(5),
        }
    }
}
