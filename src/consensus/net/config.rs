//! The identity, limits and timeouts with which a network endpoint is started.

use std::time::{Duration, Instant};

use super::connection::PeerTls;
use super::error::NetError;
use super::resolve::Resolver;
use super::secret::Secret;
use crate::base::model::codec::ENCODED_BYTES_MAX;
use crate::base::model::ids::{BootId, ClusterId, MemberId};

/// The identity that this member presents to its peers in a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalIdentity {
    /// The cluster that this member belongs to. Connections from other clusters are refused.
    pub cluster: ClusterId,
    /// Id of the member.
    pub member: MemberId,
    /// Identifies this run of the member's process, and increases with every restart. Once a peer has seen
    /// this id, it refuses connections from this member that present a smaller one.
    pub boot: BootId,
}

/// Limits and timeouts of an endpoint.
#[derive(Clone, Debug)]
pub struct NetConfig {
    /// Maximum payload of a frame, in both directions. Default: 16 MiB. Maximum: 64 MiB.
    pub frame_bytes_max: usize,
    /// Maximum total size of the messages that wait to be sent, per peer and priority. A message that would
    /// exceed the limit is refused, unless the queue is empty. Default: 16 MiB.
    pub outgoing_bytes_max: usize,
    /// Maximum number of queued messages of each priority for one peer. Default: 4,096.
    pub outgoing_messages_max: usize,
    /// Maximum memory for received messages. A message counts from the time it is read until its event is
    /// dropped. At the limit, the endpoint pauses reading from its sockets. Default: 64 MiB.
    pub incoming_bytes_max: usize,
    /// Rate limit for sending bulk messages (snapshots), shared by all peers. Default: 64 MiB/s.
    pub bulk_bytes_per_second: u64,
    /// Timeout for connecting to one address. Stopping the endpoint waits for a running attempt, so it may
    /// take this long. Default: 500 ms.
    pub connect_timeout: Duration,
    /// Timeout for the whole handshake. Default: 2 s.
    pub handshake_timeout: Duration,
    /// Maximum number of incoming connections that are still in their handshake, or are waiting for the
    /// response to a join request. Further connections are refused. Default: 64.
    pub handshakes_max: usize,
    /// Maximum number of members that may be connected although they were not passed to
    /// [`Endpoint::set_peers`](super::Endpoint::set_peers). Default: 16.
    pub unlisted_members_max: usize,
    /// If a write makes no progress for this long, the connection is closed. Default: 5 s.
    pub write_timeout: Duration,
    /// Interval between keepalive pings on an idle connection. Default: 1 s.
    pub ping_interval: Duration,
    /// If nothing arrives for this long, not even a ping, the connection is closed. This must be at least
    /// twice the peer's ping interval. Default: 5 s.
    pub silence_timeout: Duration,
    /// If a connection for bulk messages (snapshots) carries none for this long, it is closed. Default: 10 s.
    pub bulk_idle_timeout: Duration,
    /// Approximate delay before a peer is dialled again. It doubles with each failure. Default: 20 ms.
    pub reconnect_delay_min: Duration,
    /// Maximum delay before a peer is dialled again. Default: 500 ms.
    pub reconnect_delay_max: Duration,
    /// Timeout for the response to a join request. Default: 10 s.
    pub join_timeout: Duration,
    /// Seed for the random jitter in reconnect delays. Each member should use a different one. Default: 0.
    pub seed: u64,
    /// TLS for all connections, those for join requests included. Default: none.
    pub tls: Option<PeerTls>,
    /// Whether the endpoint may listen beyond loopback without a secret. Default: false.
    pub allow_insecure: bool,
    /// Resolves and caches host names. Endpoints and join requests should share one resolver, so that they do
    /// not repeat each other's lookups.
    pub resolver: Resolver,
    /// Function that reads the clock, for the deadlines of handshakes and for the rate limit.
    pub clock: fn() -> Instant,
}

impl NetConfig {
    /// Returns the default config, which reads the time from `clock`.
    #[must_use]
    pub fn new(clock: fn() -> Instant) -> Self {
        Self {
            frame_bytes_max: 16 << 20,
            outgoing_bytes_max: 16 << 20,
            outgoing_messages_max: 4096,
            incoming_bytes_max: 64 << 20,
            bulk_bytes_per_second: 64 << 20,
            connect_timeout: Duration::from_millis(500),
            handshake_timeout: Duration::from_secs(2),
            handshakes_max: 64,
            unlisted_members_max: 16,
            write_timeout: Duration::from_secs(5),
            ping_interval: Duration::from_secs(1),
            silence_timeout: Duration::from_secs(5),
            bulk_idle_timeout: Duration::from_secs(10),
            reconnect_delay_min: Duration::from_millis(20),
            reconnect_delay_max: Duration::from_millis(500),
            join_timeout: Duration::from_secs(10),
            seed: 0,
            tls: None,
            allow_insecure: false,
            resolver: Resolver::default(),
            clock,
        }
    }

    /// Returns whether the endpoint may listen on an address that other machines can reach. This requires
    /// that it authenticates peers by a secret or by certificates, or that `allow_insecure` is set.
    #[must_use]
    pub fn may_listen_beyond_loopback(&self, secret: Option<&Secret>) -> bool {
        secret.is_some() || self.allow_insecure || self.tls.as_ref().is_some_and(PeerTls::authenticates)
    }

    /// Checks that each value is in its valid range, and that the values are consistent with each other.
    pub(super) fn check(&self) -> Result<(), NetError> {
        let durations = [
            self.connect_timeout,
            self.handshake_timeout,
            self.write_timeout,
            self.ping_interval,
            self.bulk_idle_timeout,
            self.reconnect_delay_min,
            self.join_timeout,
        ];
        let problem = if !(1..=ENCODED_BYTES_MAX).contains(&self.frame_bytes_max) {
            "frame_bytes_max must be from 1 to 64 MiB"
        } else if durations.contains(&Duration::ZERO) {
            "timeouts and delays must be greater than zero"
        } else if self.silence_timeout < 2 * self.ping_interval {
            "silence_timeout must be at least two ping intervals"
        } else if self.reconnect_delay_max < self.reconnect_delay_min {
            "reconnect_delay_max must not be shorter than reconnect_delay_min"
        } else if self.handshakes_max == 0
            || self.outgoing_messages_max == 0
            || self.bulk_bytes_per_second == 0
        {
            "handshakes_max, outgoing_messages_max and bulk_bytes_per_second must be at least 1"
        } else {
            return Ok(());
        };
        Err(NetError::Setting { problem })
    }
}
