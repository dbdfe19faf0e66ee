//! The timeline that a restore or a recovery starts: its cluster id ([`NewTimeline`]) and its first index.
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
//! The revision of the v3 API follows a lower line, because some of its clients lose digits of large numbers.

use std::sync::Arc;

use super::backup;
use super::recover::RecoverableDirectory;
use crate::base::model::ids::{ClusterId, Index, Timestamp};
use crate::base::model::v3_metadata::Revision;
use crate::consensus::wal::{Disk, WalConfig};
use crate::engine::StoreConfig;
use crate::engine::clock::Clock;
use crate::engine::ids::{random, random_cluster};
use crate::error::Error;
use crate::state::replica::Replica;

/// The minimum index of a restored or recovered store. If the new index cannot be derived from the clock, the
/// old index is raised by at least this amount, which exceeds the number of changes that can have been made
/// since a backup.
///
/// With a correct clock, the new index is this number plus the microseconds since 1970. So it is beyond the
/// indexes of earlier restores, too. Watchers of the lost store never see an index twice, and a watch that
/// resumes gets a [`Resync`](crate::Resync).
pub const RESTORE_INDEX_JUMP: u64 = 1_000_000_000;

/// No store sustains a million changes per second. This line reaches [`CLOCK_VALUE_MAX`] in the year 2112.
const INDEX_LINE: ClockLine = ClockLine { start_ms: 0, per_ms: 1_000 };

/// Clients in Lua keep only 14 digits of a JSON number. This line starts in 2025, and stays below 10^14 until
/// 2056. A revision stands for a whole transaction, and only the average rate between two restores counts.
const REVISION_LINE: ClockLine = ClockLine { start_ms: 1_735_689_600_000, per_ms: 100 };

/// Versions up to 0.4 put revisions on [`INDEX_LINE`], which passed this number in 2001. Such a store stays
/// on that line, so that its revision never decreases. [`REVISION_LINE`] needs three centuries to get here.
const REVISION_ON_INDEX_LINE_MIN: u64 = 1_000_000_000_000_000;

/// The highest value that a restored store derives from the wall clock, even if the clock is far in the
/// future. JSON parsers read integers exactly up to 2^53, so half of that range remains for later changes.
const CLOCK_VALUE_MAX: u64 = 1 << 52;

/// The non-deterministic inputs of a restore or a recovery. They are passed in so that reproducible tests can
/// choose them.
#[derive(Clone, Copy, Debug)]
pub struct NewTimeline {
    /// Id of the new cluster.
    pub cluster: ClusterId,
    /// Reading of the wall clock.
    pub now: Timestamp,
    /// The config of the new write-ahead log. Restoring a backup uses all of it. Recovering a member's
    /// directory after a loss of quorum uses only `salt_seed`.
    pub wal: WalConfig,
}

impl NewTimeline {
    /// Creates the inputs for a real restore or recovery: the current time, a random cluster id and a random
    /// seed for the log.
    pub(crate) fn generate() -> Self {
        let segment_bytes = StoreConfig::default().segment_bytes;
        Self {
            cluster: random_cluster(),
            now: Clock::start(Timestamp::default()).now(),
            wal: WalConfig { segment_bytes, salt_seed: random() },
        }
    }

    /// Restores `backup` on the empty `disk`.
    pub fn restore(self, backup: &[u8], disk: Arc<dyn Disk>) -> Result<(), Error> {
        backup::restore_as(self, backup, || Ok(disk))?;
        Ok(())
    }

    /// Turns the member on `disk` into a cluster of one.
    pub fn recover(self, disk: Arc<dyn Disk>) -> Result<(), Error> {
        RecoverableDirectory::read_from(disk)?.recover(self)?;
        Ok(())
    }
}

/// Returns a backup of a replica that a test drives directly, without an engine. [`NewTimeline::restore`] can
/// restore it.
pub fn backup_of(replica: &Replica, now: Timestamp) -> Result<Vec<u8>, Error> {
    let (header, content) = replica.capture();
    let mut bytes = Vec::new();
    backup::write(header, content, now, &mut bytes)?;
    Ok(bytes)
}

/// Returns the index at which a store continues if it is restored at `now`, from data that had reached
/// `index` at the time `backed_up`.
pub(in crate::engine) fn restored_index(index: Index, backed_up: Timestamp, now: Timestamp) -> Index {
    Index::new(INDEX_LINE.raise(index.get(), backed_up, now))
}

/// Does the same as [`restored_index`], for the revision of etcd's v3 API.
pub(super) fn restored_revision(revision: Revision, backed_up: Timestamp, now: Timestamp) -> Revision {
    let revision = revision.unsigned_abs();
    let line = if revision < REVISION_ON_INDEX_LINE_MIN { REVISION_LINE } else { INDEX_LINE };
    Revision::try_from(line.raise(revision, backed_up, now)).unwrap_or(Revision::MAX)
}

/// A value that grows with the wall clock, faster than a counter of the store does.
struct ClockLine {
    /// The time at which the value starts to grow, in milliseconds since 1970.
    start_ms: u64,
    per_ms: u64,
}

impl ClockLine {
    fn value_at(&self, time: Timestamp) -> u64 {
        let elapsed_ms = time.get().saturating_sub(self.start_ms);
        elapsed_ms.saturating_mul(self.per_ms).saturating_add(RESTORE_INDEX_JUMP).min(CLOCK_VALUE_MAX)
    }

    /// Returns the value from which a counter continues at `now`, if it was `saved` at the time `backed_up`.
    fn raise(&self, saved: u64, backed_up: Timestamp, now: Timestamp) -> u64 {
        let then = self.value_at(backed_up);
        let now = self.value_at(now);
        if saved < then.min(now) {
            // Use the clock alone, without adding the saved value. That way a later restore gets a higher
            // value even if it uses an older backup.
            return now;
        }

        // The counter is already above the line, because it was imported or a clock is wrong. So raise it by a
        // fixed amount, plus an amount for the time since the backup, so that a later restore still gets a
        // higher value.
        saved.saturating_add(RESTORE_INDEX_JUMP + now.saturating_sub(then))
    }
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

    fn revision_after(revision: u64, backed_up_ms: u64, now_ms: u64) -> u64 {
        let revision = revision.try_into().unwrap();
        restored_revision(revision, Timestamp::new(backed_up_ms), Timestamp::new(now_ms)).unsigned_abs()
    }

    #[test]
    fn yearly_restores_keep_the_revision_within_14_digits_for_decades() {
        const YEAR_MS: u64 = 365 * 24 * 3_600_000;
        let mut revision = 7;
        for now_ms in (0..30).map(|year| TODAY_MS + year * YEAR_MS) {
            revision = revision_after(revision, now_ms - 1_000, now_ms);
            assert!(revision < 10_u64.pow(14), "{revision}");
        }
    }

    proptest! {
        /// Each store runs for some time and is backed up. Then any of the backups is restored.
        #[test]
        fn no_order_of_restores_repeats_an_index_or_a_revision(
            stores in prop::collection::vec((1_u64..10_000_000, 0_u64..100, any::<prop::sample::Index>()), 1..12),
        ) {
            type Restore = fn(u64, u64, u64) -> u64;
            let revision_from_earlier_version = restored(3, TODAY_MS, TODAY_MS);
            let counters: [(Restore, u64, u64); 3] = [
                (restored, 3, 10),
                (revision_after, 3, 1),
                (revision_after, revision_from_earlier_version, 10),
            ];
            for (restore, mut counter, speed) in counters {
                let mut now_ms = TODAY_MS;
                let mut backups = Vec::new();
                for &(running_ms, changes_per_ms, choice) in &stores {
                    now_ms += running_ms;
                    counter += running_ms * changes_per_ms * speed;
                    backups.push((counter, now_ms));
                    now_ms += running_ms;
                    counter += running_ms * changes_per_ms * speed;

                    let &(saved, backed_up_ms) = choice.get(&backups);
                    let next = restore(saved, backed_up_ms, now_ms);
                    prop_assert!(next > counter, "{next} after {counter}");
                    counter = next;
                }
            }
        }

        #[test]
        fn any_clock_gives_a_greater_index_below_2_to_the_53(index in 0_u64..1 << 51, backed_up: u64, now: u64) {
            let next = restored(index, backed_up >> (backed_up % 64), now >> (now % 64));
            prop_assert!(index < next && next < 1 << 53, "{next}");
        }
    }
}
