//! A machine: its directory, its clocks, and the faults that it has at present.

use std::sync::Arc;

use spinney::cluster::MemberId;
use spinney::internals::entry::EntryId;
use spinney::internals::lineage::StopKind;
use spinney::internals::wal::{Disk, Recovery, SimulatedDisk};

use super::TICK_MS;
use super::options::Options;
use super::oracle::RestoreStage;
use super::permanent_faults::PermanentFault;
use super::process::Process;
use crate::checks::durable_promises::DurablePromises;

/// A data directory, and what the oracle knows about it.
#[derive(Clone, Default)]
pub(crate) struct Directory {
    pub(crate) disk: SimulatedDisk,
    pub(crate) restore_stage: RestoreStage,
    pub(crate) promises: DurablePromises,
    /// A reason for which no member may run with this directory again.
    pub(crate) final_stop: Option<StopKind>,
    /// Whether a fault has destroyed some of its data.
    pub(crate) is_corrupt: bool,
    /// The last entry before the corruption. A member that opens the directory must still have this entry.
    pub(crate) last_before_corruption: Option<EntryId>,
    /// Whether the directory belongs to a standalone store, which was then given a list of peers.
    pub(crate) has_run_alone: bool,
}

impl Directory {
    /// Returns the milliseconds in the file `clock-lag`, if it exists.
    pub(crate) fn recorded_lag(&self) -> Option<u64> {
        self.disk.open("clock-lag").ok()?;
        let content = self.disk.content("clock-lag");
        Some(u64::from_le_bytes(*content.strip_prefix(b"SPINLAG1")?.first_chunk()?))
    }

    /// Returns an independent copy. A clone shares the disk.
    pub(crate) fn copy(&self) -> Self {
        Self { disk: self.disk.copy(), ..self.clone() }
    }

    pub(crate) fn shared_disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    /// Returns `None` if the log is corrupt.
    pub(crate) fn log(&self) -> Option<Recovery> {
        Recovery::scan(self.shared_disk()).ok()
    }
}

/// What the last process of a machine has told the operator.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Exit {
    Stopped(StopKind),
    Failed(String),
}

/// Why a member's driver does not run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Pause {
    /// All threads are stopped.
    Process,
    /// The driver applies a long entry. The keepalive thread runs.
    LongApply,
    /// The driver is blocked in a write to the disk. The keepalive thread and its tasks run.
    BlockedWrite,
}

#[derive(Default)]
pub(crate) struct Machine {
    pub(crate) options: Options,
    pub(crate) directory: Directory,
    pub(crate) clock: MachineClock,
    pub(crate) process: Option<Process>,
    /// Stays until the next process listens.
    pub(crate) exit: Option<Exit>,
    pub(crate) is_installed: bool,
    /// Whether a server with another secret listens at its address.
    pub(crate) is_foreign: bool,
    /// Whether the machine stays off when all faults end.
    pub(crate) is_parked: bool,
    /// Whether the operator has requested the removal of its member.
    pub(crate) may_be_removed: bool,
    /// The id that a call of `add` has returned for this machine.
    pub(crate) promised_id: Option<MemberId>,
    /// The tick at which its member has started, or has got a new id.
    pub(crate) identity_since: u64,
    /// The ticks at which a write through this machine last succeeded, and last failed.
    pub(crate) acknowledged_at: u64,
    pub(crate) failed_at: u64,
    /// The tick at which the supervisor starts the next process.
    pub(super) restart_at: u64,

    pub(crate) is_off: bool,
    pub(crate) pause: Option<Pause>,
    pub(crate) permanent_faults: Vec<PermanentFault>,
    /// Number of messages that its process still sends before it is killed.
    pub(crate) dies_after_messages: Option<u64>,
    /// Machines reach each other if they are on the same side of the partition.
    pub(crate) side: u64,
    /// Additional delay of the messages to this machine.
    pub(crate) delay_ticks: u64,
    /// The bandwidth of each of its links, in each direction. `None` means no limit.
    pub(crate) bytes_per_tick: Option<usize>,
    /// Minimum duration of an fsync.
    pub(crate) sync_ticks: u64,
    /// Whether background jobs, such as the creation of a segment, make no progress although fsyncs of the log do.
    pub(crate) are_jobs_stalled: bool,
    /// The size of its disk, while the disk is made full.
    pub(crate) capacity: Option<u64>,
    /// Whether an fsync was made to fail since the last process exited.
    pub(crate) has_bad_sync: bool,
}

impl Machine {
    /// Leaves this much space on the disk, until the machine is healed.
    pub(crate) fn fill_disk(&mut self, free_bytes: u64) {
        self.capacity = Some(self.directory.disk.bytes() + free_bytes);
        self.directory.disk.set_capacity(self.capacity);
    }

    /// Lets `after` more fsyncs succeed, and makes the next one fail.
    pub(crate) fn fail_sync(&mut self, after: u64) {
        self.directory.disk.fail_sync(after);
        self.has_bad_sync = true;
    }

    /// Returns the part of the log that would survive any power loss, or `None` if the log is corrupt.
    pub(crate) fn durable_log(&self) -> Option<Recovery> {
        Recovery::scan(Arc::new(self.directory.disk.durable())).ok()
    }
}

#[derive(Default)]
pub(crate) struct MachineClock {
    /// By how many thousandths both clocks are too slow.
    pub(crate) slowness: u64,
    pub(crate) wall_error_ms: i64,
    /// For how long the machine stays suspended, and for how long it has been so far.
    pub(crate) stops_for_ticks: u64,
    pub(crate) stopped_ticks: u64,
}

impl MachineClock {
    pub(super) fn monotonic_ms(&self, now: u64) -> u64 {
        self.measure_ms(now - self.stopped_ticks)
    }

    /// A machine that wakes up sets its wall clock right.
    pub(super) fn wall_ms(&self, now: u64) -> u64 {
        (1_800_000_000_000 + self.measure_ms(now)).saturating_add_signed(self.wall_error_ms)
    }

    /// A slow machine skips some ticks of the world.
    pub(super) fn ticks_at(&self, now: u64) -> bool {
        self.measure_ms(now) / TICK_MS != self.measure_ms(now - 1) / TICK_MS
    }

    fn measure_ms(&self, ticks: u64) -> u64 {
        ticks * TICK_MS * (1_000 - self.slowness) / 1_000
    }
}
