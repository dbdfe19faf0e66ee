//! The permanent form of each fault.
//!
//! In a chaotic run, every fault soon ends. That hides the bugs in which the cluster merely waits for a fault
//! to end.

use super::World;
use super::actions::Action;
use super::machine::Pause;
use crate::plan::Fault;
use crate::random::RandomExt;

/// Mean number of ticks between two crashes or two steps of a clock. A member can start and rejoin in between.
const RECURRENCE_TICKS: u64 = 150;

/// A driver that hangs repeatedly runs for the first few ticks of each period. No single hang reaches a time
/// limit.
const HANG_PERIOD_TICKS: [u64; 3] = [25, 100, 300];
const RUNNING_TICKS: u64 = 3;

/// A fault of one machine that lasts until the machine is healed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum PermanentFault {
    LossyLinks,
    DuplicatingLinks,
    ReorderingLinks,
    SlowLinks,
    NarrowLinks,
    FlappingLinks,
    Partitioned,
    PartlyPartitioned,
    CrashLoop,
    CrashAsLeader,
    Down,
    Paused(Pause),
    RepeatedPauses(Pause),
    JumpingClock,
    Suspended,
    StalledDisk,
    /// An fsync takes from nearly the limit of a healthy disk to twice as long as a write may.
    SlowDisk,
    FailingDisk,
    FullDisk,
}

use PermanentFault::*;

impl PermanentFault {
    pub(crate) fn all() -> Vec<Self> {
        Fault::ALL.iter().flat_map(|fault| Self::forms_of(*fault)).copied().collect()
    }

    fn forms_of(fault: Fault) -> &'static [Self] {
        match fault {
            Fault::Loss => &[LossyLinks],
            Fault::Duplication => &[DuplicatingLinks],
            Fault::Reordering => &[ReorderingLinks],
            Fault::Delay => &[SlowLinks],
            Fault::Bandwidth => &[NarrowLinks],
            Fault::Reset => &[FlappingLinks],
            Fault::Partition => &[Partitioned],
            Fault::Cut => &[PartlyPartitioned],
            Fault::Crash => &[CrashLoop],
            Fault::LeaderDisruption => &[CrashAsLeader],
            Fault::PowerLoss | Fault::Blackout => &[Down],
            Fault::Pause => &[
                Paused(Pause::Process),
                Paused(Pause::LongApply),
                Paused(Pause::BlockedWrite),
                RepeatedPauses(Pause::LongApply),
                RepeatedPauses(Pause::BlockedWrite),
            ],
            Fault::WallStep => &[JumpingClock],
            Fault::Suspend => &[Suspended],
            Fault::SlowSync => &[StalledDisk, SlowDisk],
            Fault::FailedSync => &[FailingDisk],
            Fault::FullDisk => &[FullDisk],
            // These never end by themselves.
            Fault::Drift | Fault::BitRot | Fault::Misdirection | Fault::DiskLoss => &[],
            // These are requests and options.
            Fault::Membership | Fault::Transfer | Fault::Degenerate | Fault::Compaction => &[],
        }
    }
}

impl World {
    pub(crate) fn inject_permanently(&mut self, at: usize, fault: PermanentFault) {
        self.oracle.note_action(fault, format!("m{at}"));
        let machine = &mut self.machines[at];
        machine.permanent_faults.push(fault);
        match fault {
            SlowLinks => machine.delay_ticks = *self.random.pick(&[10, 50, 300]),
            NarrowLinks => machine.bytes_per_tick = Some(*self.random.pick(&[30, 100, 1_000])),
            Partitioned => machine.side = 1 + at as u64,
            PartlyPartitioned => self.cut_some_links(at),
            Down => self.perform(Action::SwitchOff, &[at]),
            Paused(pause) => machine.pause = Some(pause),
            Suspended => machine.clock.stops_for_ticks = u64::MAX,
            StalledDisk => machine.sync_ticks = u64::MAX,
            // The rules for slow disks have thresholds, and fixed values would miss the gaps between them.
            SlowDisk if self.random.one_in(2) => machine.sync_ticks = 20 + self.random.below(280),
            SlowDisk => machine.sync_ticks = *self.random.pick(&[140, 200, 250, 300, 340, 400, 1_000]),
            FullDisk => machine.fill_disk(0),
            // The other faults are injected with a message or a tick.
            _ => {}
        }
    }

    /// Injects the recurring faults of a machine. Call this once per tick.
    pub(super) fn inject_recurring(&mut self, at: usize) {
        for fault in self.machines[at].permanent_faults.clone() {
            match fault {
                FlappingLinks if self.random.one_in(5) => {
                    let other = self.any_machine();
                    self.reset_connection(at, other);
                }
                CrashLoop if self.random.one_in(RECURRENCE_TICKS) => self.lose_power(at),
                CrashAsLeader if self.is_leader(at) => self.kill(at),
                JumpingClock if self.random.one_in(RECURRENCE_TICKS) => self.step_wall_clock(at),
                RepeatedPauses(pause) => self.pause_again(at, pause),
                FailingDisk => self.machines[at].fail_sync(0),
                _ => {}
            }
        }
    }

    /// A driver hangs again only once it has appended or applied another entry.
    fn pause_again(&mut self, at: usize, pause: Pause) {
        let period = HANG_PERIOD_TICKS[self.seed as usize % HANG_PERIOD_TICKS.len()];
        let machine = &mut self.machines[at];
        if self.oracle.now % period < RUNNING_TICKS {
            machine.pause = None;
            return;
        }

        let Some(process) = &mut machine.process else { return };
        let position =
            process.replica(|it| if pause == Pause::LongApply { it.applied() } else { it.raft().last() });
        if position > process.paused_at {
            process.paused_at = position;
            machine.pause = Some(pause);
        }
    }

    /// Decides whether a fault hits a message between two machines, as a permanent fault of either or by the
    /// plan.
    pub(super) fn draws_link_fault(&mut self, link: [usize; 2], fault: Fault, per_mille: u64) -> bool {
        if self.has_permanent_fault(link, fault) {
            return self.random.chance(per_mille);
        }
        self.draws_fault(fault, per_mille)
    }

    /// Whether messages between two machines can overtake each other.
    pub(super) fn is_unordered(&self, link: [usize; 2]) -> bool {
        let is_present =
            |fault| self.is_chaotic && self.plan.has(fault) || self.has_permanent_fault(link, fault);
        is_present(Fault::Reordering) || is_present(Fault::Duplication)
    }

    fn has_permanent_fault(&self, link: [usize; 2], fault: Fault) -> bool {
        let mut permanent_faults = link.iter().flat_map(|at| &self.machines[*at].permanent_faults);
        permanent_faults.any(|permanent| PermanentFault::forms_of(fault).contains(permanent))
    }
}
