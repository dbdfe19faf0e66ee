//! The faults of a chaotic run, and their rates.
//!
//! Each seed draws some of the faults and its own rates ("swarm testing"). So some runs have one fault at a
//! high rate, and others have many at once. Faults that are always on together would hide each other's
//! effects.

use spinney::internals::Random;

use crate::random::RandomExt;

macro_rules! faults {
    ($($(#[$doc:meta])* $name:ident = $text:literal in $group:literal,)*) => {
        /// Class of faults, or of requests at a bad moment.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Fault {
            $($(#[$doc])* $name,)*
        }

        impl Fault {
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the name on the command line.
            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns the group, which can be used instead of the name.
            #[allow(dead_code, reason = "only the example has a command line")]
            pub(crate) fn group(self) -> &'static str {
                match self { $(Self::$name => $group,)* }
            }
        }
    };
}

faults! {
    /// Raft messages are lost.
    Loss = "loss" in "net",
    /// Messages are duplicated, and the copy may come much later.
    Duplication = "duplication" in "net",
    /// Messages overtake each other.
    Reordering = "reordering" in "net",
    /// Connections are slow for a while.
    Delay = "delay" in "net",
    /// Links have so little bandwidth that a large message takes longer than an election timeout.
    Bandwidth = "bandwidth" in "net",
    /// Connections break, as they do after a corrupt frame.
    Reset = "reset" in "net",
    /// The members are split into groups that cannot reach each other.
    Partition = "partition" in "net",
    /// Single connections are cut, in one direction or both.
    Cut = "cut" in "net",
    /// Processes close, or are killed: also between two messages, or two writes to the disk.
    Crash = "crash" in "process",
    /// Machines lose power, and with it any part of what was not fsynced.
    PowerLoss = "power" in "process",
    /// All machines lose power at once.
    Blackout = "blackout" in "process",
    /// Processes are paused, or their drivers hang in a long entry or in a write.
    Pause = "pause" in "process",
    /// A leader is killed, partitioned or paused right after its election or during a membership change.
    LeaderDisruption = "upheaval" in "process",
    /// Clocks differ in their speed.
    Drift = "drift" in "clock",
    /// Wall clocks are set.
    WallStep = "wall" in "clock",
    /// Machines are paused, and their monotonic clocks stop meanwhile.
    Suspend = "suspend" in "clock",
    /// Some fsyncs and background jobs take long.
    SlowSync = "slow-sync" in "disk",
    FailedSync = "failed-sync" in "disk",
    FullDisk = "full" in "disk",
    /// Durable bits are flipped.
    BitRot = "rot" in "disk",
    /// A sector is written to a wrong offset.
    Misdirection = "misdirected" in "disk",
    /// A member starts again with an empty disk.
    DiskLoss = "disk-loss" in "disk",
    /// Members join, and are promoted, demoted and removed.
    Membership = "membership" in "admin",
    /// The leadership is transferred.
    Transfer = "transfer" in "admin",
    /// Limits have extreme values: for example, one entry in a message.
    Degenerate = "degenerate" in "options",
    /// The log is very short, so that members that are behind need snapshots.
    Compaction = "compaction" in "options",
}

pub(crate) struct Plan {
    pub(crate) faults: Vec<Fault>,
    /// Mean number of ticks between two faults of any class. So each class is rarer if there are more.
    pub(crate) pace_ticks: u64,
    /// Mean number of ticks between two calls.
    pub(crate) think_ticks: u64,
    /// Mean delay of a message, and of an fsync.
    pub(crate) latency_ticks: u64,
    pub(crate) sync_ticks: u64,
    /// Lost and duplicated messages, and slow fsyncs, per thousand.
    pub(crate) loss: u64,
    pub(crate) duplication: u64,
    pub(crate) slow_syncs: u64,
}

impl Plan {
    pub(crate) fn of(seed: u64, allowed: &[Fault]) -> Self {
        let mut random = Random::stream(seed, "plan");
        // In most runs, each fault has even odds. Some runs have few faults, and some have all.
        let odds = *random.pick(&[150, 350, 500, 500, 700, 1_000]);
        let is_drawn = |fault: &Fault| Random::stream(seed, fault.name()).chance(odds);
        Self {
            faults: allowed.iter().copied().filter(is_drawn).collect(),
            pace_ticks: *random.pick(&[6, 12, 30, 60]),
            think_ticks: *random.pick(&[1, 2, 4, 10]),
            latency_ticks: *random.pick(&[0, 0, 0, 1, 2]),
            sync_ticks: *random.pick(&[0, 0, 1, 2]),
            loss: *random.pick(&[5, 30, 100, 250]),
            duplication: *random.pick(&[5, 50, 200, 500]),
            slow_syncs: *random.pick(&[5, 30, 100]),
        }
    }

    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }
}
