//! Config of a store, with its defaults and limits.

use crate::base::options::{
    DURABILITY, EDITS, HISTORY, HISTORY_BYTES, KEY_BYTES, LOG_BYTES, OptionValue, QUEUE_BYTES, SEGMENT_BYTES,
    StoreOption, TRANSACTION_BYTES, TREE_BYTES, VALUE_BYTES,
};
use crate::error::Error;
use crate::state::tree::EditLimits;
use crate::state::watch::HistoryLimits;

/// The options that all kinds of store have in common.
#[derive(Clone, Debug)]
pub(crate) struct StoreConfig {
    /// Name that the application has given to this store.
    pub(crate) name: Option<String>,
    pub(crate) durability: Durability,
    /// Limits on the recent changes that are kept so that watches can catch up.
    pub(crate) history: HistoryLimits,
    /// Limits on the edit log, which keeps past edits so that they can be listed and reverted.
    pub(crate) edits: EditLimits,
    /// Maximum length of a key.
    pub(crate) key_bytes: usize,
    /// Maximum size of a value.
    pub(crate) value_bytes: usize,
    /// Maximum size of a transaction, encoded.
    pub(crate) transaction_bytes: usize,
    /// Maximum memory of all nodes, approximately.
    pub(crate) tree_bytes: usize,
    /// When the log reaches this size, the store takes a snapshot and discards the entries that it covers.
    pub(crate) log_bytes: u64,
    /// Whether the log size that triggers a snapshot is raised above `log_bytes` as the tree grows.
    pub(crate) log_grows: bool,
    /// Whether a small standalone store takes snapshots before its log reaches `log_bytes`.
    pub(crate) snapshots_early: bool,
    /// Size of a segment, which is one file of the log.
    pub(crate) segment_bytes: u32,
    /// Maximum total size of the writes that have been submitted but have not completed.
    pub(crate) queue_bytes: usize,
}

/// How safely a write is stored by the time it returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Durability {
    /// The write has been fsynced, and survives a power loss. This is the default.
    #[default]
    Disk,
    /// The write has been handed to the operating system, so it survives a crash of this process. A power
    /// loss may undo the writes of the last tenth of a second.
    Process,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            name: None,
            durability: Durability::Disk,
            history: HistoryLimits::default(),
            edits: EditLimits::default(),
            key_bytes: KEY_BYTES.default_number(),
            value_bytes: VALUE_BYTES.default_number(),
            transaction_bytes: TRANSACTION_BYTES.default_number(),
            tree_bytes: TREE_BYTES.default_number(),
            log_bytes: LOG_BYTES.default_number(),
            log_grows: true,
            snapshots_early: true,
            segment_bytes: SEGMENT_BYTES.default_number(),
            queue_bytes: QUEUE_BYTES.default_number(),
        }
    }
}

/// The space in a log segment that is set aside for headers and encoding, as opposed to keys and values. It
/// is a generous estimate, which is used only to compute size limits.
const OVERHEAD_BYTES: usize = 16 << 10;

/// Extra memory for the pending writes that `queue_bytes` does not count, which are TTL renewals and blocking
/// writes. It is enough to renew 100,000 small leases at once.
#[cfg(feature = "cluster")]
const UNQUEUED_BYTES: usize = 16 << 20;

impl StoreConfig {
    /// Stores the value of an option, whichever builder, URL or flag it comes from. Ignores options that are not
    /// part of this config.
    pub(crate) fn set(&mut self, option: StoreOption, value: &OptionValue) {
        use OptionValue::{Number, Text};

        let size = |number| usize::try_from(number).unwrap_or(usize::MAX);
        match (option, value) {
            (KEY_BYTES, &Number(bytes)) => self.key_bytes = size(bytes),
            (VALUE_BYTES, &Number(bytes)) => self.value_bytes = size(bytes),
            (TRANSACTION_BYTES, &Number(bytes)) => self.transaction_bytes = size(bytes),
            (TREE_BYTES, &Number(bytes)) => self.tree_bytes = size(bytes),
            (QUEUE_BYTES, &Number(bytes)) => self.queue_bytes = size(bytes),
            (SEGMENT_BYTES, &Number(bytes)) => self.segment_bytes = u32::try_from(bytes).unwrap_or(u32::MAX),
            (LOG_BYTES, &Number(bytes)) => {
                self.log_bytes = bytes;
                self.log_grows = false;
                self.snapshots_early = false;
            }
            (HISTORY, &Number(changes)) => {
                self.history.changes = size(changes);
                self.history.revisions = size(changes);
            }
            (HISTORY_BYTES, &Number(bytes)) => {
                self.history.bytes = size(bytes);
                self.edits.bytes = size(bytes) / 2;
            }
            (EDITS, &Number(edits)) => self.edits.edits = size(edits),
            (DURABILITY, Text(text)) if text == "process" => self.durability = Durability::Process,
            _ => {}
        }
    }

    /// Returns the log size at which writes have to wait for a snapshot. If `log_grows` is set, a large tree
    /// raises the actual limit above this value.
    pub(crate) fn log_bytes_max(&self) -> u64 {
        self.log_bytes.saturating_mul(crate::state::replica::LOG_SIZES_MAX)
    }

    /// Maximum size of the values of one write, including a value to compare with. They must fit into one log
    /// record.
    pub(crate) fn values_bytes_max(&self) -> usize {
        self.record_bytes_max() - self.key_bytes
    }

    /// Maximum size of an encoded write that fits into a log record.
    pub(crate) fn record_bytes_max(&self) -> usize {
        (self.segment_bytes as usize - OVERHEAD_BYTES).min(crate::base::model::codec::ENCODED_BYTES_MAX / 2)
    }

    /// Returns the maximum total size of the pending writes at a member. It exceeds `queue_bytes`, so that
    /// TTL renewals and blocking writes still fit when the queue is full.
    #[cfg(feature = "cluster")]
    pub(super) fn in_progress_bytes_max(&self) -> u64 {
        // The queue accepts a write as long as it is not yet over `queue_bytes`, so it can exceed that limit
        // by one write of the maximum size.
        self.queue_bytes.saturating_add(self.record_bytes_max()).saturating_add(UNQUEUED_BYTES) as u64
    }

    /// Checks the range of each option, and that a segment holds the largest write.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let refuse = |option, reason: String| Err(Error::invalid_option(option, reason));
        if self.key_bytes < 1 {
            return refuse(KEY_BYTES, "must be at least 1".to_owned());
        }
        if self.segment_bytes < 64 << 10
            || self.segment_bytes > 1 << 30
            || !self.segment_bytes.is_multiple_of(4096)
        {
            return refuse(
                SEGMENT_BYTES,
                "must be a multiple of 4096 from 65536 (64 KiB) to 1073741824 (1 GiB)".to_owned(),
            );
        }

        let max = self.record_bytes_max();
        let fits = format!("must be at most {max} to fit into a segment ({SEGMENT_BYTES})");
        if self.transaction_bytes > max {
            return refuse(TRANSACTION_BYTES, fits);
        }
        if self.value_bytes.saturating_add(self.key_bytes) > max {
            return refuse(VALUE_BYTES, format!("plus {KEY_BYTES} {fits}"));
        }
        if self.log_bytes < u64::from(self.segment_bytes) {
            return refuse(LOG_BYTES, format!("must be at least the size of a segment ({SEGMENT_BYTES})"));
        }
        Ok(())
    }
}
