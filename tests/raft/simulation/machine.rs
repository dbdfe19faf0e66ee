//! Machine: a disk, clocks, and a process that may end and start again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use spinney::internals::BootId;
use spinney::internals::entry::{HardState, Membership};
use spinney::internals::replica::{ClockReading, OpenError, Replica, ReplicaConfig, StartMode};
use spinney::internals::wal::{Disk, Recovery, SimulatedDisk};
use spinney::{Identity, LogIndex, MemberId, Term, Timestamp};

use super::network::Place;
use super::plan::{MS, Time};
use super::watch_checker::Watcher;

/// Wall clock at the start of the world, in milliseconds.
const EPOCH_MS: u64 = 1_700_000_000_000;

/// Condition of a machine's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Undamaged.
    Sound,
    /// Disk of an initial member, new or after a loss. Its bootstrap check is not over, or its log is behind
    /// its minimum position.
    Unverified,
    /// Possibly damaged. The next process must notice that, or must not be affected.
    Damaged,
    /// Replaced by an old copy. The leader must notice that.
    OldCopy,
    /// Lost or refused. Its member never comes back.
    Lost,
}

/// Durable state that no later process may lose.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kept {
    /// Term, vote and boot id.
    pub hard_state: HardState,
    /// Commit index.
    pub committed: LogIndex,
}

impl Kept {
    /// Reads the state from `disk`. Returns the default if a process would refuse the disk.
    #[must_use]
    pub fn on(disk: &SimulatedDisk) -> Self {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let Ok(recovery) = Recovery::scan(disk) else { return Self::default() };
        Self { hard_state: recovery.hard_state().unwrap_or_default(), committed: recovery.committed() }
    }

    /// Whether `later` has lost none of this state, and has a newer boot id.
    #[must_use]
    pub fn is_kept_by(&self, later: &Self) -> bool {
        let (before, now) = (self.hard_state, later.hard_state);
        let votes = now.term > before.term
            || now.term == before.term && (before.vote.is_none() || now.vote == before.vote);
        votes && now.boot > before.boot && later.committed >= self.committed
    }
}

/// Machine with or without a running process.
pub struct Machine {
    /// Position in the list of machines.
    pub place: Place,
    /// Cluster and member.
    pub identity: Identity,
    /// Start mode of the member.
    pub start_mode: StartMode,
    /// Whether the machine has lost a disk, so that its member may be told to rejoin.
    pub has_lost_disk: bool,
    /// Newest boot id on a lost disk.
    pub lost_boot: BootId,
    /// Options of the replica.
    pub options: ReplicaConfig,
    /// Disk, which survives the process.
    pub disk: SimulatedDisk,
    /// Size of the disk while it is too small. Independent of the process.
    pub capacity: Option<u64>,
    /// Durable state of the last process.
    pub kept: Kept,
    /// Condition of the disk.
    pub condition: Condition,
    /// Running process, if there is one.
    pub replica: Option<Replica>,
    /// Number of processes so far.
    pub process: u64,
    /// Newest process and connection of each peer, by their frames.
    pub newest: BTreeMap<Place, (u64, u64)>,
    /// Last connection of earlier processes. Its frames are dropped.
    pub last_old_connection: u64,
    /// Time until which the process is paused.
    pub paused_until: Time,
    /// Time until which the monotonic clock is stopped.
    suspended_until: Time,
    /// Total time for which it has stopped, up to `suspended_until`.
    pub suspended: Time,
    /// Number of ticks that come at once after the pause.
    pub burst: u64,
    /// Ticks of this process.
    pub ticks: u64,
    /// Ticks until the process may vote.
    pub no_vote_until: u64,
    /// Term in which the process last heard a leader, and the tick.
    pub heard: Option<(Term, u64)>,
    /// Whether this process has led or followed a leader.
    pub has_followed: bool,
    /// Tick at which the process last granted a lease.
    pub lease_granted_at: Option<u64>,
    /// Number of outputs that the process still executes before it dies.
    pub dies_after: Option<u64>,
    /// Tick at which the present sync began.
    pub sync_since: Option<u64>,
    /// Speed of the clocks, in thousandths.
    pub speed: u64,
    /// Error of the wall clock, in milliseconds.
    pub wall_ms: i64,
    /// Whether the member takes no part any more.
    pub stopped: bool,
    /// Watchers at this member.
    pub watchers: Vec<Watcher>,
    /// Greatest position that its log has ever had.
    pub highest: LogIndex,
    /// Commit index that was last written to the log in a record of its own.
    pub recorded_commit: LogIndex,
    /// Duration of each sync while the disk is slow for good, and otherwise 0.
    pub sync_time: Time,
    /// Whether a sync of this process was made to fail.
    pub has_bad_sync: bool,
    /// Whether no process may start.
    pub is_switched_off: bool,
    /// State of this process at its last event.
    pub seen: super::invariants::Seen,
    /// Membership of the process after its last event as a leader.
    pub leads_with: Membership,
}

impl Machine {
    /// Creates a machine with an empty disk and no process.
    #[must_use]
    pub fn new(place: Place, identity: Identity, start_mode: StartMode, options: ReplicaConfig) -> Self {
        let is_initial_member = matches!(start_mode, StartMode::Bootstrap(_));
        Self {
            place,
            identity,
            start_mode,
            has_lost_disk: false,
            lost_boot: BootId::default(),
            options,
            disk: SimulatedDisk::new(),
            capacity: None,
            kept: Kept::default(),
            condition: if is_initial_member { Condition::Unverified } else { Condition::Sound },
            replica: None,
            process: 0,
            newest: BTreeMap::new(),
            last_old_connection: 0,
            paused_until: 0,
            suspended_until: 0,
            suspended: 0,
            burst: 0,
            ticks: 0,
            no_vote_until: 0,
            heard: None,
            has_followed: false,
            lease_granted_at: None,
            dies_after: None,
            sync_since: None,
            speed: 1_000,
            wall_ms: 0,
            stopped: false,
            watchers: Vec::new(),
            recorded_commit: LogIndex::default(),
            highest: LogIndex::default(),
            sync_time: 0,
            has_bad_sync: false,
            is_switched_off: false,
            seen: super::invariants::Seen::default(),
            leads_with: Membership::default(),
        }
    }

    /// Returns the id of the member.
    #[must_use]
    pub fn member(&self) -> MemberId {
        self.identity.member
    }

    /// Whether the process runs and takes part.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.failure().is_none()) && !self.stopped
    }

    /// Whether the member will stop when it finds a later boot id of its own in the log.
    #[must_use]
    pub fn may_be_outlived(&self) -> bool {
        let process =
            self.replica.as_ref().map_or(self.kept.hard_state.boot, |replica| replica.raft().boot());
        process < self.lost_boot
    }

    /// Returns a reading of the clocks.
    #[must_use]
    pub fn clock_reading(&self, now: Time) -> ClockReading {
        let running = (now.max(self.suspended_until) - self.suspended) / MS * self.speed / 1_000;
        // A machine that wakes up sets its wall clock right.
        let wall = (EPOCH_MS + now / MS * self.speed / 1_000).saturating_add_signed(self.wall_ms);
        ClockReading { wall: Timestamp::new(wall), running: Duration::from_millis(running) }
    }

    /// Returns the true duration of a tick.
    #[must_use]
    pub fn tick(&self) -> Time {
        10 * MS * 1_000 / self.speed
    }

    /// Pauses the process at least until this time. A longer pause stays as it is.
    pub fn pause(&mut self, until: Time) {
        self.paused_until = self.paused_until.max(until);
    }

    /// Pauses the process and stops its monotonic clock, from `now` at least until `until`.
    pub fn suspend(&mut self, now: Time, until: Time) {
        self.suspended += until.saturating_sub(now.max(self.suspended_until));
        self.suspended_until = self.suspended_until.max(until);
        self.pause(until);
    }

    /// Starts a process.
    ///
    /// # Errors
    ///
    /// Errors of [`Replica::open`].
    pub fn start(&mut self, seed: u64) -> Result<(), OpenError> {
        self.process += 1;
        self.seen = super::invariants::Seen::default();
        self.has_bad_sync = false;
        self.newest.clear();
        self.dies_after = None;
        self.sync_since = None;
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let mut options = self.options.clone();
        options.wal.salt_seed = seed;
        let replica = Replica::open(disk, options, self.identity, self.start_mode.clone(), seed)?;
        // A member without a term has granted no lease.
        let is_new = replica.raft().hard_state().term == Term::default();
        self.no_vote_until = if is_new { 0 } else { u64::from(self.options.raft.election_ticks_min) };
        (self.ticks, self.burst, self.heard, self.lease_granted_at) = (0, 0, None, None);
        self.replica = Some(replica);
        Ok(())
    }

    /// Kills the process. Everything that it has written survives.
    pub fn kill(&mut self) {
        self.end();
        self.restart_disk();
    }

    /// Ends the process, and loses some of what was not synced.
    pub fn lose_power(&mut self, seed: u64) {
        self.end();
        self.disk = self.disk.power_loss(seed);
        self.restart_disk();
    }

    /// Replaces the disk by an empty one.
    pub fn lose_disk(&mut self) {
        self.disk = SimulatedDisk::new();
        self.lost_boot = self.lost_boot.max(self.kept.hard_state.boot);
        self.kept = Kept::default();
        self.highest = LogIndex::default();
        self.condition = Condition::Unverified;
        self.has_lost_disk = true;
        self.restart_disk();
    }

    fn end(&mut self) {
        self.kept = Kept::on(&self.disk.durable());
        self.replica = None;
        self.has_followed = false;
        self.watchers.clear();
    }

    fn restart_disk(&mut self) {
        self.disk.restart();
        self.disk.set_capacity(self.capacity);
    }

    /// Limits the size of the disk, or removes the limit.
    pub fn set_capacity(&mut self, bytes: Option<u64>) {
        self.capacity = bytes;
        self.disk.set_capacity(bytes);
    }
}
