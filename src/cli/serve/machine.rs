//! The memory and the volume that a server has, and the sizes of a store that fit into them.
//!
//! The formulas are those in `docs/operations/deployment.md`. The keys and all histories share their values, so
//! together they take at most `tree_bytes + 1.5 × history_bytes`, where the extra half is for the edits. A member holds
//! two such states while it installs a snapshot, or writes one while all keys change. The rest of each factor for
//! memory is for the gaps in the allocator's heap. The volume holds up to three snapshots, and the log.

use std::path::{self, Path};

use super::cgroup;
use crate::base::options::{BUFFER_BYTES, HISTORY_BYTES, TREE_BYTES};
use crate::base::os::calls;
use crate::state::replica::LOG_SIZES_MAX;

pub(super) const MIB: u64 = 1 << 20;

/// Memory for the program and its log.
const PROGRAM_BYTES: u64 = 48 * MIB;

/// The log has an active segment and two spare ones, besides those that are full.
const OPEN_SEGMENTS: u64 = 3;

/// The limits of the machine, in bytes. Each is `None` if there is none, or if the system does not tell.
#[derive(Clone, Copy, Default)]
pub(super) struct Machine {
    pub(super) memory_bytes: Option<u64>,
    pub(super) volume_bytes: Option<u64>,
}

impl Machine {
    /// Reads the memory limit of this process, and the size of the volume on which `data_dir` is or will be.
    pub(super) fn measure(data_dir: &Path) -> Self {
        Self { memory_bytes: cgroup::memory_limit(), volume_bytes: volume_bytes(data_dir) }
    }

    /// Returns the memory as a budget, beside buffers of `buffer_bytes`.
    pub(super) fn memory(self, buffer_bytes: u64) -> Option<Budget> {
        let fixed_bytes = PROGRAM_BYTES.saturating_add(buffer_bytes);
        Some(Budget { total_bytes: self.memory_bytes?, fixed_bytes, tree_factor: 3, history_factor: 4 })
    }

    /// Returns the volume as a budget, beside a log with these options.
    pub(super) fn volume(self, log_bytes: u64, segment_bytes: u64) -> Option<Budget> {
        let fixed_bytes = log_bytes
            .saturating_mul(LOG_SIZES_MAX)
            .saturating_add(segment_bytes.saturating_mul(OPEN_SEGMENTS));
        Some(Budget { total_bytes: self.volume_bytes?, fixed_bytes, tree_factor: 7, history_factor: 5 })
    }

    /// Makes the allocator keep to the formula, if memory is scarce. Elsewhere its arenas are worth their speed.
    pub(super) fn limit_allocator(self) {
        let is_scarce = self
            .memory(BUFFER_BYTES.default_number())
            .is_some_and(|memory| !memory.holds(TREE_BYTES.default_number(), HISTORY_BYTES.default_number()));
        if is_scarce && std::env::var_os("MALLOC_ARENA_MAX").is_none() {
            calls::unix::share_one_malloc_arena();
        }
    }
}

fn volume_bytes(data_dir: &Path) -> Option<u64> {
    let data_dir = path::absolute(data_dir).ok()?;
    let volume = data_dir.ancestors().find_map(|path| rustix::fs::statvfs(path).ok())?;
    // Some file systems report no size.
    volume.f_blocks.checked_mul(volume.f_frsize).filter(|&bytes| bytes > 0)
}

/// Memory or a volume, and what a store takes of it.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) total_bytes: u64,
    /// What the store takes even without keys.
    fixed_bytes: u64,
    /// What the store takes for each byte of the tree, and of the history.
    tree_factor: u64,
    history_factor: u64,
}

impl Budget {
    /// Returns the most that a store with these limits can take.
    pub(super) fn needed_bytes(self, tree_bytes: u64, history_bytes: u64) -> u64 {
        let content = tree_bytes
            .saturating_mul(self.tree_factor)
            .saturating_add(history_bytes.saturating_mul(self.history_factor));
        content.saturating_add(self.fixed_bytes)
    }

    pub(super) fn holds(self, tree_bytes: u64, history_bytes: u64) -> bool {
        self.needed_bytes(tree_bytes, history_bytes) <= self.total_bytes
    }

    /// Returns the size of a history that takes a quarter of what is available.
    pub(super) fn fitting_history_bytes(self) -> u64 {
        rounded(self.available_bytes() / 4 / self.history_factor)
    }

    /// Returns the size of a tree that takes what a history of `history_bytes` leaves, and at least a quarter.
    pub(super) fn fitting_tree_bytes(self, history_bytes: u64) -> u64 {
        let available = self.available_bytes();
        let left = available.saturating_sub(history_bytes.saturating_mul(self.history_factor));
        rounded(left.max(available / 4) / self.tree_factor)
    }

    /// The fixed part is a worst case, so even the smallest budget leaves a quarter for the content.
    fn available_bytes(self) -> u64 {
        self.total_bytes.saturating_sub(self.fixed_bytes).max(self.total_bytes / 4)
    }
}

/// Rounds down to a size that is easy to read in the log.
fn rounded(bytes: u64) -> u64 {
    let unit = if bytes >= 8 * MIB { MIB } else { 1 << 10 };
    bytes / unit * unit
}
