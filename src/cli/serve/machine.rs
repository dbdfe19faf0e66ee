//! The memory and the volume that a server has, and the sizes of a store that fit into them.
//!
//! The formulas are those in `docs/operations/deployment.md`. The keys and all histories share their values, so
//! together they take at most `tree_bytes + 1.5 × history_bytes`, where the extra half is for the edits. A member holds
//! two such states while it installs a snapshot, or writes one while all keys change. The rest of each factor for
//! memory is for the gaps in the allocator's heap. The volume holds up to three snapshots, and the log. On a tmpfs,
//! those files count towards the memory limit, too.

use std::path::{self, Path};

use super::cgroup;
use crate::base::options::{BUFFER_BYTES, HISTORY_BYTES, LOG_BYTES, SEGMENT_BYTES, TREE_BYTES};
use crate::base::os::calls;
use crate::state::replica::LOG_SIZES_MAX;

pub(super) const MIB: u64 = 1 << 20;

/// Memory for the program, its log, and the hash of a password.
const PROGRAM_BYTES: u64 = 48 * MIB;

/// The log has an active segment and two spare ones, besides those that are full.
const OPEN_SEGMENTS: u64 = 3;

/// The limits of the machine, in bytes. Each is `None` if there is none, or if the system does not tell.
#[derive(Clone, Copy, Default)]
pub(super) struct Machine {
    pub(super) memory_bytes: Option<u64>,
    pub(super) volume_bytes: Option<u64>,
    /// Whether the volume keeps its files in memory, as a tmpfs does.
    pub(super) is_volume_in_memory: bool,
}

impl Machine {
    /// Reads the memory limit of this process, and the size of the volume on which `data_dir` is or will be.
    pub(super) fn measure(data_dir: &Path) -> Self {
        let data_dir = path::absolute(data_dir).unwrap_or_default();
        let volume = data_dir.ancestors().find_map(|path| Some((path, rustix::fs::statvfs(path).ok()?)));
        Self {
            memory_bytes: cgroup::memory_limit(),
            volume_bytes: volume
                .as_ref()
                .and_then(|(_, system)| calls::space_of(system))
                .map(|(_, total)| total),
            is_volume_in_memory: volume.is_some_and(|(path, _)| is_in_memory(path)),
        }
    }

    /// Returns the most that the files can take. In memory, they leave at least half of it to the process.
    pub(super) fn file_bytes_max(self) -> Option<u64> {
        let in_memory = self.memory_bytes.filter(|_| self.is_volume_in_memory).map(|bytes| bytes / 2);
        in_memory.into_iter().chain(self.volume_bytes).min()
    }

    /// Returns the memory as a budget, beside buffers of `buffer_bytes` and a log with these options.
    pub(super) fn memory(self, buffer_bytes: u64, log_bytes: u64, segment_bytes: u64) -> Option<Budget> {
        let mut needs = Needs {
            fixed_bytes: PROGRAM_BYTES.saturating_add(buffer_bytes),
            tree_factor: 3,
            history_factor: 4,
        };
        if self.is_volume_in_memory {
            needs = needs.plus(Needs::of_files(log_bytes, segment_bytes));
        }
        Some(Budget { total_bytes: self.memory_bytes?, needs })
    }

    /// Returns the volume as a budget, beside a log with these options.
    pub(super) fn volume(self, log_bytes: u64, segment_bytes: u64) -> Option<Budget> {
        Some(Budget { total_bytes: self.volume_bytes?, needs: Needs::of_files(log_bytes, segment_bytes) })
    }

    /// Makes the allocator keep to the formula, if memory is scarce. Elsewhere its arenas are worth their speed.
    pub(super) fn limit_allocator(self) {
        let is_scarce = self
            .memory(BUFFER_BYTES.default_number(), LOG_BYTES.default_number(), SEGMENT_BYTES.default_number())
            .is_some_and(|memory| !memory.holds(TREE_BYTES.default_number(), HISTORY_BYTES.default_number()));
        if is_scarce && std::env::var_os("MALLOC_ARENA_MAX").is_none() {
            calls::unix::share_one_malloc_arena();
        }
    }
}

/// Whether `path` is on a tmpfs or a ramfs.
#[cfg(target_os = "linux")]
fn is_in_memory(path: &Path) -> bool {
    const TMPFS: u32 = 0x0102_1994;
    const RAMFS: u32 = 0x8584_58f6;
    // The type of the field differs between architectures.
    rustix::fs::statfs(path).is_ok_and(|system| [TMPFS, RAMFS].contains(&(system.f_type as u32)))
}

/// Other systems have no memory limit that the files could count towards.
#[cfg(not(target_os = "linux"))]
fn is_in_memory(_: &Path) -> bool {
    false
}

/// What a store takes of memory or of a volume.
#[derive(Clone, Copy)]
struct Needs {
    /// What the store takes even without keys.
    fixed_bytes: u64,
    /// What the store takes for each byte of the tree, and of the history.
    tree_factor: u64,
    history_factor: u64,
}

impl Needs {
    fn of_files(log_bytes: u64, segment_bytes: u64) -> Self {
        let fixed_bytes = log_bytes
            .saturating_mul(LOG_SIZES_MAX)
            .saturating_add(segment_bytes.saturating_mul(OPEN_SEGMENTS));
        Self { fixed_bytes, tree_factor: 7, history_factor: 5 }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            fixed_bytes: self.fixed_bytes.saturating_add(other.fixed_bytes),
            tree_factor: self.tree_factor + other.tree_factor,
            history_factor: self.history_factor + other.history_factor,
        }
    }
}

/// Memory or a volume, and what a store takes of it.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) total_bytes: u64,
    needs: Needs,
}

impl Budget {
    /// Returns the most that a store with these limits can take.
    pub(super) fn needed_bytes(self, tree_bytes: u64, history_bytes: u64) -> u64 {
        let content = tree_bytes
            .saturating_mul(self.needs.tree_factor)
            .saturating_add(history_bytes.saturating_mul(self.needs.history_factor));
        content.saturating_add(self.needs.fixed_bytes)
    }

    pub(super) fn holds(self, tree_bytes: u64, history_bytes: u64) -> bool {
        self.needed_bytes(tree_bytes, history_bytes) <= self.total_bytes
    }

    /// Returns the size of a history that takes a quarter of what is available.
    pub(super) fn fitting_history_bytes(self) -> u64 {
        rounded(self.available_bytes() / 4 / self.needs.history_factor)
    }

    /// Returns the size of a tree that takes what a history of `history_bytes` leaves, and at least a quarter.
    pub(super) fn fitting_tree_bytes(self, history_bytes: u64) -> u64 {
        let available = self.available_bytes();
        let left = available.saturating_sub(history_bytes.saturating_mul(self.needs.history_factor));
        rounded(left.max(available / 4) / self.needs.tree_factor)
    }

    /// The fixed part is a worst case, so even the smallest budget leaves a quarter for the content.
    fn available_bytes(self) -> u64 {
        self.total_bytes.saturating_sub(self.needs.fixed_bytes).max(self.total_bytes / 4)
    }
}

/// Rounds down to a size that is easy to read in the log.
fn rounded(bytes: u64) -> u64 {
    let unit = if bytes >= 8 * MIB { MIB } else { 1 << 10 };
    bytes / unit * unit
}
