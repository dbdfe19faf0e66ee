//! Plan of a run: size of the cluster, options and faults, all from the seed.
//!
//! Each seed draws some of the faults and its own rates ("swarm testing"). So some runs have one fault at a
//! high rate, and others have many at once. Faults that are always on together would hide each other's
//! effects.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use super::random::Random;

/// Virtual time in microseconds.
pub type Time = u64;

/// One millisecond.
pub const MS: Time = 1_000;
/// One second.
pub const SECOND: Time = 1_000 * MS;

macro_rules! faults {
    ($($(#[$doc:meta])* $name:ident = $text:literal in $group:literal,)*) => {
        /// Class of faults, or of requests at a bad moment.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Fault {
            $($(#[$doc])* $name,)*
        }

        impl Fault {
            /// All classes.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the name on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns the group, which can be used instead of the name.
            #[must_use]
            pub const fn group(self) -> &'static str {
                match self { $(Self::$name => $group,)* }
            }
        }
    };
}

faults! {
    /// Frames are lost.
    Loss = "loss" in "net",
    /// Frames are duplicated, and the copy comes much later.
    Duplication = "duplication" in "net",
    /// Frames are reordered.
    Reordering = "reordering" in "net",
    /// Connections are slow for a while.
    Delay = "delay" in "net",
    /// Bits of frames are flipped.
    Corruption = "corruption" in "net",
    /// Connections break and are opened again.
    Reset = "reset" in "net",
    /// The members are split into groups that cannot reach each other.
    Partition = "partition" in "net",
    /// Single connections are cut, in one direction or both.
    Cut = "cut" in "net",
    /// Processes are killed and started again.
    Crash = "crash" in "process",
    /// Machines lose power, and with it any part of what was not synced.
    PowerLoss = "power" in "process",
    /// All machines lose power at once.
    Blackout = "blackout" in "process",
    /// Processes are paused.
    Pause = "pause" in "process",
    /// A leader is killed, cut off or paused right after its election or during a membership change.
    Upheaval = "upheaval" in "process",
    /// Clocks run fast or slow.
    Drift = "drift" in "clock",
    /// Wall clocks are set.
    WallStep = "wall" in "clock",
    /// Machines are paused, and their monotonic clocks stop meanwhile.
    Suspend = "suspend" in "clock",
    /// Missed ticks come all at once.
    Burst = "burst" in "clock",
    /// Some syncs take long.
    SlowSync = "slow-sync" in "disk",
    /// A sync fails.
    FailedSync = "failed-sync" in "disk",
    /// Disks are full for a while.
    FullDisk = "full" in "disk",
    /// Durable bits are flipped.
    Rot = "rot" in "disk",
    /// A sector is written to a wrong place.
    Misdirection = "misdirected" in "disk",
    /// A disk is replaced by an old copy.
    OldDisk = "old-disk" in "disk",
    /// A disk is lost, and its member replaced.
    DiskLoss = "disk-loss" in "disk",
    /// A minority keeps its cut links and its full or stalled disks.
    SickMinority = "sick-minority" in "lasting",
    /// The disks of a majority stay full or stalled.
    SickMajority = "sick-majority" in "lasting",
    /// All disks stay slow.
    SlowDisks = "slow-disks" in "lasting",
    /// Members are added, promoted and removed.
    Membership = "membership" in "admin",
    /// The leadership is transferred.
    Transfer = "transfer" in "admin",
    /// Options have extreme values: for example, one entry in a message.
    Degenerate = "degenerate" in "options",
    /// The log is very short, so that members that are behind need snapshots.
    Compaction = "compaction" in "options",
}

impl Fault {
    /// Whether the fault has its own random intervals. Others happen with a frame or a sync, on an occasion,
    /// or by options.
    #[must_use]
    pub const fn comes_by_itself(self) -> bool {
        !matches!(
            self,
            Self::Loss
                | Self::Duplication
                | Self::Reordering
                | Self::Corruption
                | Self::Upheaval
                | Self::Drift
                | Self::SlowSync
                | Self::SickMinority
                | Self::SickMajority
                | Self::SlowDisks
                | Self::Membership
                | Self::Transfer
                | Self::Degenerate
                | Self::Compaction
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Set of faults, as `--only` names them: names and groups, separated by commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults(pub BTreeSet<Fault>);

impl Faults {
    /// Returns all faults.
    #[must_use]
    pub fn all() -> Self {
        Self(Fault::ALL.iter().copied().collect())
    }
}

impl FromStr for Faults {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut faults = BTreeSet::new();
        for word in text.split(',').map(str::trim).filter(|word| !word.is_empty() && *word != "none") {
            let before = faults.len();
            let named = Fault::ALL.iter().filter(|fault| fault.name() == word || fault.group() == word);
            faults.extend(named);
            if faults.len() == before
                && !Fault::ALL.iter().any(|fault| fault.name() == word || fault.group() == word)
            {
                return Err(format!("there is no fault or group called {word:?}"));
            }
        }
        Ok(Self(faults))
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("none");
        }
        let words: Vec<_> = self.0.iter().map(|fault| fault.name()).collect();
        f.write_str(&words.join(","))
    }
}

/// All parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Seed.
    pub seed: u64,
    /// Faults of this run.
    pub faults: Faults,
    /// Number of initial members.
    pub initial_members: u64,
    /// Number of clients.
    pub clients: u64,
    /// Maximum number of calls in progress for each client.
    pub pipeline: usize,
    /// Duration of the phase with faults.
    pub chaos: Time,
    /// Mean time between two calls of a client.
    pub think: Time,
    /// Mean latency of a frame.
    pub latency: Time,
    /// Lost and duplicated frames, of a thousand.
    pub loss: u64,
    pub duplication: u64,
    /// Damaged frames, of ten thousand.
    pub corruption: u64,
    /// Mean duration of a sync.
    pub sync: Time,
    /// Slow syncs, of a thousand.
    pub slow_sync: u64,
    /// Maximum error of the clocks' speeds, in thousandths.
    pub drift: u64,
    /// Mean time between two faults of any class. So each class is rarer if there are more.
    pub pace: Time,
    /// Mean duration of a background job.
    pub job: Time,
    /// Whether all processes restart when the faults end. Otherwise they continue from their present state.
    pub restarts: bool,
    /// Whether clients continue during the recovery.
    pub is_busy: bool,
    /// Whether the disks fill up before the logs have had time to grow.
    pub is_young: bool,
    /// Whether the only member is a standalone store.
    pub is_standalone: bool,
    /// Whether that store acknowledges writes before their sync.
    pub defers_syncs: bool,
}

impl Plan {
    /// Creates the plan of `seed`, with allowed faults only.
    #[must_use]
    pub fn of(seed: u64, allowed: &Faults) -> Self {
        let mut random = Random::stream(seed, "plan");
        // In most runs, each fault has even odds. Some runs have few faults, and some have all.
        let odds = *random.pick(&[150, 350, 500, 500, 700, 1_000]);
        // Each class has its own random stream, so a new class does not change the others.
        let is_drawn = |fault: &&Fault| Random::stream(seed, fault.name()).chance(odds);
        let mut drawn: BTreeSet<Fault> = Fault::ALL.iter().filter(is_drawn).copied().collect();

        let is_standalone = Random::stream(seed, "standalone").one_in(8);
        let defers_syncs = is_standalone && Random::stream(seed, "durability").one_in(2);
        if is_standalone {
            drawn.retain(|fault| fault.group() != "admin");
        }
        if defers_syncs {
            // Such a store may lose acknowledged writes with the power.
            drawn.retain(|fault| ![Fault::PowerLoss, Fault::Blackout].contains(fault));
        }

        let faults = Faults(drawn.intersection(&allowed.0).copied().collect());
        let initial_members = *random.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]);
        let is_young = faults.0.contains(&Fault::SickMajority) && Random::stream(seed, "young").one_in(10);
        let clients = random.between(1, 6);
        let chaos = random.between(4, 14) * SECOND;
        Self {
            seed,
            is_young,
            is_standalone,
            defers_syncs,
            faults,
            initial_members: if is_standalone { 1 } else { initial_members },
            clients,
            chaos: if is_young { SECOND / 2 } else { chaos },
            think: *random.pick(&[2 * MS, 10 * MS, 30 * MS, 100 * MS]),
            latency: *random.pick(&[100, 500, MS, 5 * MS, 20 * MS]),
            loss: *random.pick(&[5, 30, 100, 250]),
            duplication: *random.pick(&[5, 50, 200, 500]),
            corruption: *random.pick(&[5, 50]),
            sync: *random.pick(&[50, 500, 2 * MS, 10 * MS]),
            slow_sync: *random.pick(&[5, 30, 100]),
            drift: random.between(1, 50),
            pace: *random.pick(&[60 * MS, 120 * MS, 300 * MS, 600 * MS]),
            pipeline: *random.pick(&[1, 1, 4, 32]),
            job: *random.pick(&[MS, 20 * MS, 20 * MS, 500 * MS]),
            restarts: random.one_in(2),
            is_busy: random.one_in(3),
        }
    }

    /// Returns the mean time between two faults of this class.
    #[must_use]
    pub fn pace_of(&self, fault: Fault) -> Time {
        let classes = self.faults.0.iter().filter(|fault| fault.comes_by_itself()).count() as u64;
        // Rare, because no other fault can happen while all machines are down.
        let rarity = if fault == Fault::Blackout { 5 } else { 1 };
        self.pace * classes.max(2) * rarity
    }

    /// Whether this run has `fault`.
    #[must_use]
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.0.contains(&fault)
    }
}
