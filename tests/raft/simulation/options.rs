//! Options of the replicas, and addresses of the members.

use spinney::MemberId;
use spinney::internals::BootId;
use spinney::internals::entry::MemberAddresses;
use spinney::internals::raft;
use spinney::internals::replica::{HistoryLimits, ReplicaConfig};
use spinney::internals::wal::WalConfig;

use super::network::Place;
use super::plan::{Fault, Plan};
use super::random::Random;

/// Size of the smallest segment.
pub(super) const SEGMENT_BYTES_MIN: u32 = 16 << 10;

/// Returns the name and the addresses of a member.
#[must_use]
pub fn contact(member: MemberId) -> MemberAddresses {
    MemberAddresses {
        name: format!("m{member}"),
        peer_addresses: vec![format!("p{member}")],
        ..MemberAddresses::default()
    }
}

/// Returns the options of one replica. Some grant no leases or shorter ones, so a leader must not rely on
/// its own options.
pub(super) fn of_one(all: &ReplicaConfig, plan: &Plan, place: Place) -> ReplicaConfig {
    let mut random = Random::stream(plan.seed, &format!("options of {}", place.0));
    let mut options = all.clone();
    if options.raft.lease.is_some() {
        match random.below(4) {
            0 => options.raft.lease = None,
            1 => {
                options.raft.election_ticks_min *= 2;
                options.raft.election_ticks_max *= 2;
            }
            _ => {}
        }
    }
    options.raft.stall_ticks = options.raft.stall_ticks.max(options.raft.election_ticks_max);
    options.raft.commit_ticks = options.raft.store_ticks();
    // Members differ in the number of edits that they keep.
    options.edits.edits = *random.pick(&[0, 3, 20]);
    options
}

/// Returns the common options of all replicas of a plan.
pub(super) fn of(plan: &Plan) -> ReplicaConfig {
    let mut random = Random::stream(plan.seed, "options");
    let ends = plan.has(Fault::Degenerate);
    // The clocks' speeds differ by a tenth at most.
    let lease = random.one_in(3).then_some(raft::Lease { tick_ms: 10, drift_percent: 15 });
    let mut sizes = Random::stream(plan.seed, "sizes");
    // Values grow with segments. Chunks must, too, or a snapshot could take minutes of round trips.
    let scale = if plan.is_young { 8 } else { *sizes.pick(&[1, 1, 1, 2, 8]) };
    let segment_bytes = scale * SEGMENT_BYTES_MIN;
    let mut pick = |choices: &[u64], usual: u64| {
        let drawn = *random.pick(choices);
        if ends { drawn } else { usual }
    };
    let raft = raft::RaftConfig {
        heartbeat_ticks: 5,
        election_ticks_min: pick(&[10, 30, 100], 30) as u32,
        election_ticks_max: 0,
        message_bytes: pick(&[1, 200, 2_000, 8_000], 4_000),
        inflight_messages: pick(&[1, 2, 64], 8) as usize,
        inflight_bytes: pick(&[1, 1_000, 100_000], 100_000),
        uncommitted_bytes: pick(&[1_000, 100_000], 1 << 20),
        cache_bytes: pick(&[0, 500, 100_000], 20_000),
        reads: pick(&[1, 4, 100], 100) as usize,
        chunk_bytes: pick(&[64 * u64::from(scale), 500, 10_000], 4_000),
        ..raft::RaftConfig::default()
    };
    let raft = raft::RaftConfig { election_ticks_max: raft.election_ticks_min * 2, lease, ..raft };
    let short = plan.has(Fault::Compaction);
    ReplicaConfig {
        raft,
        wal: WalConfig { segment_bytes, salt_seed: plan.seed },
        history: HistoryLimits {
            changes: pick(&[0, 3, 30, 1_000], 100) as usize,
            ..HistoryLimits::default()
        },
        log_bytes: if short { segment_bytes.into() } else { 256 << 10 },
        log_grows: sizes.one_in(2),
        is_standalone: plan.is_standalone,
        defers_syncs: plan.defers_syncs,
        log_entries: if short { pick(&[3, 20, 100], 50) } else { 10_000 },
        boot_id_base: BootId::default(),
        ..ReplicaConfig::default()
    }
}

/// Returns the maximum size of a value, so that each entry fits into a segment.
pub(super) fn value_bytes_max(options: &ReplicaConfig) -> usize {
    // A segment begins with a header of 4 KiB, and a record needs less than 1 KiB besides its value.
    options.wal.segment_bytes as usize - (5 << 10)
}
