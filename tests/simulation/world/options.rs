//! The options with which members open.

use std::time::Duration;

use spinney::internals::member::{Start, adjust_limits, with_start};
use spinney::internals::replica::ReplicaConfig;
use spinney::{Builder, Store};

use super::{FORGET_TICKS, MACHINES, SEGMENT_BYTES, TICK, World, address_of};

/// The size of a segment in a short log. It is below what users can set.
const SMALL_SEGMENT_BYTES: u32 = 16 << 10;

/// How long a new member waits for its cluster, in the runs in which it does.
const START_WAIT: Duration = Duration::from_secs(60);

/// The options that all machines share.
#[derive(Debug, Default)]
pub(crate) struct ClusterOptions {
    /// Number of initial members.
    pub(crate) initial_members: usize,
    pub(crate) voters: Option<usize>,
    pub(crate) forgets_soon: bool,
    pub(crate) waits_for_peers: bool,
    /// Whether initial members that do not wait found their cluster by a quorum, as with `--initial-cluster-state new`.
    pub(crate) founds_by_quorum: bool,
    /// Whether a join waits for a member to respond, as it does in a store URL.
    pub(crate) retries_joins: bool,
    /// Otherwise the timeouts are shorter, so that a run needs less work.
    pub(crate) has_default_timeouts: bool,
    pub(crate) history: usize,
    pub(crate) tree_bytes: Option<usize>,
    pub(crate) limits: Limits,
}

/// How the member on a machine finds its cluster. Each role stands for one variant of [`Start`].
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) enum StartRole {
    #[default]
    InitialMember,
    /// The options name no other machine at all.
    Alone,
    /// The member joins at these machines.
    Joiner(Vec<usize>),
    /// The member joins at these machines, or creates a cluster if none of them responds.
    Founder(Vec<usize>),
}

/// The options in which machines differ.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub(crate) name: String,
    pub(crate) role: StartRole,
    pub(crate) is_learner: bool,
    pub(crate) has_other_token: bool,
    pub(crate) has_leases: bool,
    /// Whether its election timeouts are twice as long.
    pub(crate) has_long_election_timeout: bool,
}

impl Options {
    /// Returns the options with which `machine` was first set up.
    pub(crate) fn first(machine: usize, initial_members: usize) -> Self {
        if machine < initial_members { Self::initial(machine) } else { Self::joining(machine) }
    }

    pub(crate) fn initial(machine: usize) -> Self {
        Self { name: format!("n{machine}"), ..Self::default() }
    }

    /// Returns the options of a member that joins at any other machine.
    pub(crate) fn joining(machine: usize) -> Self {
        Self::joining_at(machine, (0..MACHINES).filter(|other| *other != machine).collect())
    }

    pub(crate) fn joining_at(machine: usize, join: Vec<usize>) -> Self {
        Self { role: StartRole::Joiner(join), ..Self::initial(machine) }
    }

    /// Returns the machines that the options name.
    pub(crate) fn machines(&self, initial_members: usize) -> Vec<usize> {
        let is_other = |machine: &usize| self.name != format!("n{machine}");
        match &self.role {
            StartRole::InitialMember | StartRole::Alone => (0..initial_members).filter(is_other).collect(),
            StartRole::Joiner(machines) | StartRole::Founder(machines) => machines.clone(),
        }
    }

    /// Whether the options have `join`.
    pub(crate) fn joins(&self) -> bool {
        matches!(self.role, StartRole::Joiner(_) | StartRole::Founder(_))
    }
}

/// The limits that have no option. A run would need megabytes to reach the usual ones.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Limits {
    #[default]
    Usual,
    /// Members that are behind get entries from the disk, or a snapshot in many chunks.
    ShortLog,
    /// A short log, and each entry is sent alone.
    TinyMessages,
    /// A short log, and few messages and requests may be in flight.
    TinyQueues,
}

impl Limits {
    pub(crate) fn segment_bytes(self) -> u64 {
        if self == Self::Usual { SEGMENT_BYTES.into() } else { SMALL_SEGMENT_BYTES.into() }
    }

    pub(crate) fn value_bytes_max(self) -> usize {
        // A segment begins with a header of 4 KiB, and a record needs less than 1 KiB besides its value.
        self.segment_bytes() as usize - (5 << 10)
    }

    fn adjustment(self) -> fn(&mut ReplicaConfig) {
        match self {
            // That is the default, but `Builder::log_bytes` turns it off.
            Self::Usual => |config| config.log_grows = true,
            Self::ShortLog => shorten_log,
            Self::TinyMessages => |config| {
                shorten_log(config);
                config.raft.message_bytes = 1;
                config.raft.cache_bytes = 0;
                config.raft.chunk_bytes = 500;
                config.raft.inflight_bytes = 1_000;
            },
            Self::TinyQueues => |config| {
                shorten_log(config);
                config.log_entries = 5;
                config.raft.inflight_messages = 1;
                config.raft.uncommitted_bytes = 1_000;
                config.raft.reads = 4;
            },
        }
    }
}

fn shorten_log(config: &mut ReplicaConfig) {
    config.wal.segment_bytes = SMALL_SEGMENT_BYTES;
    config.log_bytes = SMALL_SEGMENT_BYTES.into();
    config.log_entries = 50;
    config.raft.message_bytes = 4_000;
    config.raft.cache_bytes = 2_000;
    config.raft.chunk_bytes = 4_000;
}

impl World {
    pub(super) fn builder(&self, at: usize) -> Builder {
        let own = &self.machines[at].options;
        let election_timeout = self.election_ticks(at) as u32 * TICK;
        let mut builder = adjust_limits(Store::builder(), self.options.limits.adjustment())
            .member(&own.name)
            .listen(address_of(at))
            .advertise(address_of(at))
            .segment_bytes(SEGMENT_BYTES)
            .log_bytes(SEGMENT_BYTES.into())
            .key_bytes(256)
            .value_bytes(16 << 10)
            .transaction_bytes(16 << 10)
            .history(self.options.history)
            // Members differ in the number of edits that they keep.
            .edits([3, 0, 10][at % 3])
            .heartbeat(self.heartbeat_ticks() as u32 * TICK)
            .election_timeout(election_timeout, 2 * election_timeout)
            .request_timeout(self.request_ticks() as u32 * TICK);
        if own.is_learner {
            builder = builder.learner();
        }
        if own.has_other_token {
            builder = builder.cluster_token("other");
        }
        if let Some(bytes) = self.options.tree_bytes {
            builder = builder.tree_bytes(bytes);
        }
        if own.has_leases {
            builder = builder.leader_leases();
        }
        if let Some(count) = self.options.voters {
            builder = builder.voters(count);
        }
        if self.options.forgets_soon {
            builder = builder.forget_after(FORGET_TICKS as u32 * TICK);
        }
        match self.start_of(&own.role) {
            Start::InitialMembers { peers, wait: None } if !self.options.founds_by_quorum => {
                builder.peers(peers)
            }
            start => with_start(builder, start),
        }
    }

    fn start_of(&self, role: &StartRole) -> Start {
        let addresses = |machines: &[usize]| machines.iter().map(|at| address_of(*at)).collect();
        match role {
            StartRole::Alone => Start::Alone,
            StartRole::InitialMember => Start::InitialMembers {
                peers: (0..self.options.initial_members)
                    .map(|at| (format!("n{at}"), address_of(at)))
                    .collect(),
                wait: self.options.waits_for_peers.then_some(START_WAIT),
            },
            StartRole::Joiner(machines) => Start::Join {
                addresses: addresses(machines),
                wait: self.options.retries_joins.then_some(START_WAIT),
            },
            StartRole::Founder(machines) => {
                Start::FoundOrJoin { addresses: addresses(machines), wait: START_WAIT }
            }
        }
    }

    pub(crate) fn heartbeat_ticks(&self) -> u64 {
        if self.options.has_default_timeouts { 5 } else { 4 }
    }

    /// Returns the shortest election timeout of a machine.
    pub(crate) fn election_ticks(&self, at: usize) -> u64 {
        let ticks = if self.options.has_default_timeouts { 30 } else { 10 };
        if self.machines[at].options.has_long_election_timeout { 2 * ticks } else { ticks }
    }

    pub(crate) fn request_ticks(&self) -> u64 {
        if self.options.has_default_timeouts { 500 } else { 200 }
    }
}
