//! Identity and settings of an endpoint.

use std::time::{Duration, Instant};

use super::connection::PeerTls;
use super::error::NetError;
use super::resolve::Resolver;
use super::secret::Secret;
use crate::base::model::codec::ENCODED_BYTES_MAX;
use crate::base::model::ids::{BootId, ClusterId, MemberId};

/// Identity that this member shows in a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalIdentity {
    /// Connections of other clusters are refused.
    pub cluster: ClusterId,
    /// Id of the member.
    pub member: MemberId,
    /// Boot id, greater after each restart. Once a peer has seen it, connections with a smaller one are
    /// refused.
    pub boot: BootId,
}

/// Limits and timeouts of an endpoint.
#[derive(Clone, Debug)]
pub struct NetConfig {
    /// Maximum payload of a frame, in both directions. Default: 16 MiB. Maximum: 64 MiB.
    pub frame_bytes_max: usize,
    /// Maximum size of the queued messages of each priority for one peer. Further messages are refused, but
    /// an empty queue accepts a larger one. Default: 16 MiB.
    pub outgoing_bytes_max: usize,
    /// Maximum number of queued messages of each priority for one peer. Default: 4,096.
    pub outgoing_messages_max: usize,
    /// Maximum memory of received messages that the owner has not dropped yet, those in the channel included.
    /// Beyond it, reading pauses. Default: 64 MiB.
    pub incoming_bytes_max: usize,
    /// Rate limit for bulk messages to all peers together. Default: 64 MiB/s.
    pub bulk_bytes_per_second: u64,
    /// Timeout for connecting to one address. Stopping the endpoint may take as long. Default: 500 ms.
    pub connect_timeout: Duration,
    /// Timeout for the whole handshake. Default: 2 s.
    pub handshake_timeout: Duration,
    /// Maximum number of accepted connections that are in their handshake, or have a join request without a
    /// response. Default: 64.
    pub handshakes_max: usize,
    /// Maximum number of connected members that are not listed as peers. Default: 16.
    pub unlisted_members_max: usize,
    /// Time without progress after which a write ends the connection. Default: 5 s.
    pub write_timeout: Duration,
    /// Interval between keepalive pings on an idle connection. Default: 1 s.
    pub ping_interval: Duration,
    /// Time without received bytes, pings included, after which the connection ends. At least twice the
    /// peer's ping interval. Default: 5 s.
    pub silence_timeout: Duration,
    /// Time without messages after which a bulk connection is closed. Default: 10 s.
    pub bulk_idle_timeout: Duration,
    /// Approximate delay before a peer is dialled again. It doubles with each failure. Default: 20 ms.
    pub reconnect_delay_min: Duration,
    /// Maximum delay before a peer is dialled again. Default: 500 ms.
    pub reconnect_delay_max: Duration,
    /// Timeout for the response to a join request. Default: 10 s.
    pub join_timeout: Duration,
    /// Seed for the jitter of delays. Each member should have its own. Default: 0.
    pub seed: u64,
    /// TLS for all connections, those for join requests included. Default: none.
    pub tls: Option<PeerTls>,
    /// Whether the endpoint may listen beyond loopback without a secret. Default: false.
    pub allow_insecure: bool,
    /// Resolver of host names. Endpoints and join requests should share one, so that each name is looked up
    /// once.
    pub resolver: Resolver,
    /// Function that reads the clock, for the deadlines of handshakes and for the rate limit.
    pub clock: fn() -> Instant,
}

impl NetConfig {
    /// Default settings with this clock.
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

    /// Whether the endpoint may listen beyond loopback: it authenticates other members, or need not.
    #[must_use]
    pub fn may_be_reached(&self, secret: Option<&Secret>) -> bool {
        secret.is_some() || self.allow_insecure || self.tls.as_ref().is_some_and(PeerTls::authenticates)
    }

    /// Checks each setting, and the settings together.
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
            "timeouts and delays must be longer than nothing"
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
