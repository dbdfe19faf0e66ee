//! The note that `serve` logs if the store can outgrow the memory limit of the process.
//!
//! Its formula is the one in `docs/operations/deployment.md`. The keys and all histories share their values, so
//! together they take at most `tree_bytes + 1.5 × history_bytes`, where the extra half is for the edits. A member holds
//! two such states while it installs a snapshot, or writes one while all keys change. The rest of each factor is for
//! the gaps in the allocator's heap.

use crate::base::options::{BUFFER_BYTES, HISTORY_BYTES, TREE_BYTES};

const TREE_FACTOR: u64 = 3;
const HISTORY_FACTOR: u64 = 4;

/// Memory for the program, its log and [`ADVISED_BUFFER_MIB`].
const BASE_MIB: u64 = 64;
const ADVISED_BUFFER_MIB: u64 = 16;

/// Returns a line for the log if a store with these limits can need more than `limit_bytes` of memory.
pub(super) fn small_memory_note(limit_bytes: u64, tree_bytes: u64, history_bytes: u64) -> Option<String> {
    let limit_mib = limit_bytes >> 20;
    let tree_mib = tree_bytes.div_ceil(1 << 20);
    let history_mib = history_bytes.div_ceil(1 << 20);
    let needed_mib = needed_mib(tree_mib, history_mib);
    if needed_mib <= limit_mib {
        return None;
    }

    let advice = match fitting_sizes(limit_mib, tree_mib, history_mib) {
        Some((tree_mib, history_mib)) => {
            format!(
                "raise the limit, or, if the keys fit and older edits may be dropped, set {TREE_BYTES} {tree_mib}M \
                {HISTORY_BYTES} {history_mib}M"
            )
        }
        None => "raise the limit".to_owned(),
    };
    Some(format!(
        "note: the cgroup limits memory to {limit_mib} MiB, but {TREE_BYTES} of {tree_mib} MiB and {HISTORY_BYTES} of \
         {history_mib} MiB can need {needed_mib} MiB, so the server may be killed; {advice}; in any case, set \
         {BUFFER_BYTES} {ADVISED_BUFFER_MIB}M and the variable MALLOC_ARENA_MAX=1"
    ))
}

fn needed_mib(tree_mib: u64, history_mib: u64) -> u64 {
    TREE_FACTOR * tree_mib + HISTORY_FACTOR * history_mib + BASE_MIB
}

/// Lowers the sizes of the tree and the history until they fit. Returns `None` if no useful sizes do.
fn fitting_sizes(limit_mib: u64, tree_mib: u64, history_mib: u64) -> Option<(u64, u64)> {
    let available_mib = limit_mib.checked_sub(BASE_MIB)?;
    // The history gets a quarter of the memory, or more if the tree leaves it.
    let reserved_mib = (HISTORY_FACTOR * history_mib).min(available_mib / 4);
    let tree_mib = tree_mib.min((available_mib - reserved_mib) / TREE_FACTOR);
    let lowered_history_mib = history_mib.min((available_mib - TREE_FACTOR * tree_mib) / HISTORY_FACTOR);

    let loses_history = lowered_history_mib == 0 && history_mib > 0;
    if tree_mib == 0 || loses_history { None } else { Some((tree_mib, lowered_history_mib)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(limit_mib: u64, tree_mib: u64, history_mib: u64) -> Option<String> {
        small_memory_note(limit_mib << 20, tree_mib << 20, history_mib << 20)
    }

    #[test]
    fn the_note_advises_the_example_of_the_manual() {
        let manual = include_str!("../../../docs/operations/deployment.md");
        let formula =
            format!("{TREE_FACTOR} × tree_bytes + {HISTORY_FACTOR} × history_bytes + {BASE_MIB} MiB");
        assert!(manual.contains(&formula));
        assert!(manual.contains("--tree-bytes 48M --history-bytes 12M --buffer-bytes 16M"));

        let said = note(256, 2048, 64).unwrap();
        assert!(said.contains("can need 6464 MiB"), "{said}");
        assert!(said.contains(&format!("set {TREE_BYTES} 48M {HISTORY_BYTES} 12M;")), "{said}");
        assert_eq!(note(256, 48, 12), None);
        assert!(note(255, 48, 12).is_some());
    }

    #[test]
    fn the_advised_sizes_fit_and_are_never_higher() {
        for limit in [80, 100, 128, 1_000, 6_000] {
            for (tree, history) in [(2048, 64), (2048, 0), (1, 2048), (u64::MAX >> 20, u64::MAX >> 20)] {
                assert!(note(limit, tree, history).is_some());
                let (new_tree, new_history) = fitting_sizes(limit, tree, history).unwrap();
                assert!(new_tree <= tree && new_history <= history);
                assert_eq!(note(limit, new_tree, new_history), None);
            }
        }
    }

    #[test]
    fn a_tiny_limit_can_only_be_raised() {
        for limit in [0, 64, 70] {
            assert!(note(limit, 2048, 64).unwrap().contains("; raise the limit; "), "{limit}");
        }
    }
}
