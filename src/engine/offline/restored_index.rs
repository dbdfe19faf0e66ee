//! Chooses the index from which a store continues after a restore or a recovery.
//!
//! The new index must be higher than any that clients have seen, either from the lost store or from an
//! earlier attempt to restore it. No file records those indexes, so the new one is derived from the wall
//! clock:
//!
//! ```text
//!   index     ╱ clock: a million per second
//!           ╱●──── second restore
//!         ╱●──── first restore
//!       ╱
//!     ╱──── lost store                 time
//! ```
//! Stores make fewer than a million changes per second, so their indexes always stay below the clock's line.

use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::stamp::Revision;

/// The minimum index of a restored or recovered store. If the new index cannot be derived from the clock, the
/// old index is raised by at least this amount, which exceeds the number of changes that can have been made
/// since a backup.
///
/// With a correct clock, the new index is this number plus the microseconds since 1970. So it is beyond the
/// indexes of earlier restores, too. Watchers of the lost store never see an index twice, and a watch that resumes
/// gets a [`Resync`](crate::Resync).
pub const RESTORE_INDEX_JUMP: u64 = 1_000_000_000;

/// A restored store derives its index from the wall clock, so that it exceeds every index that the lost store
/// used. This is the number of indexes per millisecond. No store sustains a million changes per second, and
/// at this rate the index reaches [`CLOCK_INDEX_MAX`] only in the year 2112.
const INDEXES_PER_MS: u64 = 1_000;

/// The highest index that a restored store derives from the wall clock, even if the clock is far in the
/// future. JSON parsers read integers exactly up to 2^53, so half of that range remains for later changes.
const CLOCK_INDEX_MAX: u64 = 1 << 52;

/// Returns the index at which a store continues if it is restored at `now`, from data that had reached
/// `index` at the time `backed_up`.
pub(in crate::engine) fn restored_index(index: Index, backed_up: Timestamp, now: Timestamp) -> Index {
    let then = clock_index(backed_up);
    let now = clock_index(now);
    if index.get() < then.min(now) {
        // Use the clock alone, without adding the backup's index. That way a later restore gets a higher
        // index even if it uses an older backup.
        return Index::new(now);
    }

    // The backup's index is already beyond the one derived from the clock, because it was imported or a clock
    // is wrong. So raise it by a fixed amount, plus an amount for the time since the backup, so that a later
    // restore still gets a higher index.
    Index::new(index.get().saturating_add(RESTORE_INDEX_JUMP + now.saturating_sub(then)))
}

/// Returns the revision of etcd's v3 API at which a restored store continues, which must exceed any that
/// clients have seen. It is derived from the clock by [`restored_index`], because revisions rise no faster
/// than indexes.
pub(super) fn restored_revision(revision: Revision, backed_up: Timestamp, now: Timestamp) -> Revision {
    let restored = restored_index(Index::new(revision.unsigned_abs()), backed_up, now);
    Revision::try_from(restored.get()).unwrap_or(Revision::MAX)
}

fn clock_index(time: Timestamp) -> u64 {
    time.get().saturating_mul(INDEXES_PER_MS).saturating_add(RESTORE_INDEX_JUMP).min(CLOCK_INDEX_MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TODAY_MS: u64 = 1_800_000_000_000;

    fn restored(index: u64, backed_up_ms: u64, now_ms: u64) -> u64 {
        restored_index(Index::new(index), Timestamp::new(backed_up_ms), Timestamp::new(now_ms)).get()
    }

    #[test]
    fn a_clock_that_was_reset_still_gives_a_jump() {
        let index = restored(7, TODAY_MS, TODAY_MS) + 500;
        assert_eq!(restored(index, TODAY_MS + 1_000, 0), index + RESTORE_INDEX_JUMP);
        assert_eq!(restored(7, TODAY_MS, 0), RESTORE_INDEX_JUMP);
    }

    #[test]
    fn an_index_ahead_of_the_clock_grows_with_each_attempt() {
        let [first, second] = [1, 2].map(|ms| restored(1 << 52, TODAY_MS, TODAY_MS + ms));
        assert_eq!((first, second), ((1 << 52) + RESTORE_INDEX_JUMP + 1_000, first + 1_000));
    }

    proptest! {
        /// Each store runs for some time and is backed up. Then any of the backups is restored.
        #[test]
        fn no_order_of_restores_repeats_an_index(
            stores in prop::collection::vec((1_u64..10_000_000, 0_u64..400, any::<prop::sample::Index>()), 1..12),
        ) {
            let mut now_ms = TODAY_MS;
            let mut index = 3;
            let mut backups = Vec::new();
            for (running_ms, changes_per_ms, choice) in stores {
                now_ms += running_ms;
                index += running_ms * changes_per_ms;
                backups.push((index, now_ms));
                now_ms += running_ms;
                index += running_ms * changes_per_ms;

                let &(backed_up_index, backed_up_ms) = choice.get(&backups);
                let next = restored(backed_up_index, backed_up_ms, now_ms);
                prop_assert!(next > index, "{next} after {index}");
                index = next;
            }
        }

        #[test]
        fn any_clock_gives_a_greater_index_below_2_to_the_53(index in 0_u64..1 << 51, backed_up: u64, now: u64) {
            let next = restored(index, backed_up >> (backed_up % 64), now >> (now % 64));
            prop_assert!(index < next && next < 1 << 53, "{next}");
        }
    }
}
