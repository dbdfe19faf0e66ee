//! Options of the core, in ticks and bytes.

use std::fmt;
use std::sync::Arc;

/// Timeouts and limits of one member. The owner decides the length of a tick.
///
/// The defaults are meant for ticks of 10 ms.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RaftConfig {
    /// Interval between two heartbeats of a leader. Default: 5.
    pub heartbeat_ticks: u32,
    /// Minimum election timeout. After hearing from a leader, a member also refuses to vote for another
    /// candidate for this long. Default: 30.
    pub election_ticks_min: u32,
    /// Maximum election timeout. Each timeout is a random value from the minimum to this maximum, so that
    /// members rarely campaign at the same time. Default: 60.
    pub election_ticks_max: u32,
    /// When the connection to the leader breaks, a follower campaigns after a random delay of at most this
    /// many ticks, instead of waiting for the full election timeout. Default: 5.
    pub failover_ticks_max: u32,
    /// A disk *stalls* if it takes more than this many ticks to make the log durable. Doing so takes two
    /// fsyncs if the log has moved to a new segment. Default: 350.
    pub stall_ticks: u32,
    /// A leader is stalled if its entries wait for more than this many ticks to be committed. The value
    /// should be at least [`RaftConfig::store_ticks`]. Default: 525.
    pub commit_ticks: u32,
    /// Maximum size of the entries in one message, and in one record of the log. A larger entry is sent
    /// alone. Default: 1 MiB.
    pub message_bytes: u64,
    /// Maximum number of messages with entries in flight to one member. Each batch is a message, so with too few,
    /// a write to distant members waits for an earlier round trip before its own. Default: 64.
    pub inflight_messages: usize,
    /// Maximum size of the entries in flight to one member. One message is always allowed. Default: 8 MiB.
    pub inflight_bytes: u64,
    /// Maximum total size of the proposals that are forwarded or appended, but not yet committed. A single
    /// proposal may exceed it. Default: 64 MiB.
    pub uncommitted_bytes: u64,
    /// Maximum size of the applied entries that stay in memory, for members that are a little behind.
    /// Default: 8 MiB.
    pub cache_bytes: u64,
    /// If a member does not respond for this many ticks, the leader stops retaining old entries for it, and
    /// the member may need a snapshot to catch up. Default: `u32::MAX`, so entries are retained while the log
    /// has space.
    pub retention_ticks: u32,
    /// Maximum number of linearizable reads that may be waiting at a time. Default: 65,536.
    pub reads: usize,
    /// Size of the chunks in which a snapshot is sent. Default: 256 KiB.
    pub chunk_bytes: u64,
    /// Enables leader leases, under the given assumptions about clocks. Whenever this member hears from a
    /// leader, it then promises not to vote for another candidate for a while, even if the connection breaks.
    /// A leader that holds such promises from a quorum serves reads without a round of heartbeats. Default:
    /// `None`, no leases.
    pub lease: Option<Lease>,
    /// A command that does nothing. It replaces a proposal whose deadline has passed, because the sequence
    /// numbers of proposals must not have gaps. Default: empty.
    pub noop_command: Arc<[u8]>,
}

/// Assumptions about the clocks of the members, on which leases rely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// The length of a tick in milliseconds. No member may tick faster than this, apart from clock drift.
    pub tick_ms: u32,
    /// Maximum difference between the speeds of two members' clocks, in percent.
    pub drift_percent: u8,
}

impl Lease {
    /// Returns how many milliseconds a leader may rely on a lease, after allowing for clock drift.
    pub(super) fn duration_ms(self, config: &RaftConfig) -> u64 {
        // The follower's first tick may come right after it grants the lease, so that tick does not count.
        let ticks = u64::from(config.election_ticks_min - 1);
        ticks * u64::from(self.tick_ms) * u64::from(100 - self.drift_percent) / 100
    }
}

impl Default for RaftConfig {
    fn default() -> Self {
        Self {
            heartbeat_ticks: 5,
            election_ticks_min: 30,
            election_ticks_max: 60,
            failover_ticks_max: 5,
            stall_ticks: 350,
            commit_ticks: 525,
            message_bytes: 1 << 20,
            inflight_messages: 64,
            inflight_bytes: 8 << 20,
            uncommitted_bytes: 64 << 20,
            cache_bytes: 8 << 20,
            retention_ticks: u32::MAX,
            reads: 1 << 16,
            chunk_bytes: 256 << 10,
            lease: None,
            noop_command: Arc::default(),
        }
    }
}

/// Error for an invalid option.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BadOption {
    /// Name of the option.
    pub option: &'static str,
    /// What is wrong, worded to follow the name of the option: "must be at least 1".
    pub reason: &'static str,
}

impl fmt::Display for BadOption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` {}", self.option, self.reason)
    }
}

impl std::error::Error for BadOption {}

impl RaftConfig {
    /// Returns how long a member whose disk does not stall may need to store a vote or an entry. It first has
    /// to wait for the fsync in progress.
    #[must_use]
    pub fn store_ticks(&self) -> u32 {
        self.stall_ticks.saturating_add(self.stall_ticks / 2)
    }

    /// Checks that each option is in range, and that the options are consistent with each other.
    ///
    /// Returns [`BadOption`] for the first invalid option.
    pub fn check(&self) -> Result<(), BadOption> {
        let bad = |option, reason| Err(BadOption { option, reason });
        if self.heartbeat_ticks == 0 {
            return bad("heartbeat_ticks", "must be at least 1");
        }
        if self.election_ticks_min < self.heartbeat_ticks.saturating_mul(2) {
            return bad(
                "election_ticks_min",
                "must be at least twice `heartbeat_ticks`, because a heartbeat may be lost",
            );
        }
        if self.election_ticks_max <= self.election_ticks_min {
            return bad(
                "election_ticks_max",
                "must be more than `election_ticks_min`, or members would campaign at the same time",
            );
        }
        if self.election_ticks_max > 1 << 20 {
            return bad("election_ticks_max", "must not be more than 1048576");
        }
        if self.failover_ticks_max > self.election_ticks_min {
            return bad("failover_ticks_max", "must not be more than `election_ticks_min`");
        }
        if self.inflight_messages == 0 {
            return bad("inflight_messages", "must be at least 1");
        }
        if self.uncommitted_bytes == 0 {
            return bad("uncommitted_bytes", "must be at least 1");
        }
        if self.reads == 0 {
            return bad("reads", "must be at least 1");
        }
        if self.chunk_bytes == 0 {
            return bad("chunk_bytes", "must be at least 1");
        }

        match self.lease {
            Some(lease) if lease.tick_ms == 0 => bad("lease", "needs a `tick_ms` of at least 1"),
            Some(lease) if lease.drift_percent >= 100 => {
                bad("lease", "needs a `drift_percent` of less than 100")
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid() {
        RaftConfig::default().check().unwrap();
    }

    #[test]
    fn an_error_names_the_invalid_option() {
        let rejected = |change: fn(&mut RaftConfig)| {
            let mut config = RaftConfig::default();
            change(&mut config);
            config.check().unwrap_err().option
        };
        assert_eq!(rejected(|config| config.heartbeat_ticks = 0), "heartbeat_ticks");
        assert_eq!(rejected(|config| config.heartbeat_ticks = 16), "election_ticks_min");
        assert_eq!(rejected(|config| config.election_ticks_max = 30), "election_ticks_max");
        assert_eq!(rejected(|config| config.failover_ticks_max = 31), "failover_ticks_max");
        assert_eq!(rejected(|config| config.inflight_messages = 0), "inflight_messages");
        assert_eq!(rejected(|config| config.lease = Some(Lease { tick_ms: 0, drift_percent: 5 })), "lease");
    }
}
