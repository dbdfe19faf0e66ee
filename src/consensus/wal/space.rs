//! Decides whether the log has room for another record. When the disk fills up, the remaining room is
//! reserved for writes that free space, so that users can still delete keys.

use super::active_segment::segment_bytes_for;
use super::error::WalError;
use super::log::Wal;
use super::segment::name_of;
use super::segment_pool::WaitMode;

/// While the log grows, it accepts an ordinary write only if it has a segment of this many times that size. Otherwise
/// one write could fill a small segment, including the half that is in reserve.
const SEGMENT_PER_RECORD_MIN: usize = 4;

/// A spare does not count as a reserve if the active segment is more than this many times as large. A ratio
/// of two must be allowed, so that a log that cannot grow can continue by recycling its own files.
const ACTIVE_PER_SPARE_MAX: u32 = 4;

/// Says whether a write may use the space that the log holds in reserve for when the disk is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteClass {
    /// A write that adds data. It is refused when only the reserved space is left.
    Ordinary,
    /// A write that frees space, or that the cluster needs to make progress: a delete, an expiry, or a new
    /// leader's first entry. It may use the reserved space.
    Freeing,
}

impl Wal {
    /// From now on, accepts ordinary writes only while the log has a segment of the full size. Space for a
    /// small write then implies space for any write, so a leader can tell from a follower's report what that
    /// follower can store.
    pub(crate) fn require_full_size(&mut self) {
        self.needs_full_size = true;
        self.pool.skip_small_sizes();
    }

    /// Whether the last attempt to prepare a segment has failed.
    pub(crate) fn has_spare_failed(&self) -> bool {
        self.pool.failure().is_some()
    }

    /// Checks that a record with `payload_bytes` of payload can be appended. Call this before proposing a
    /// write to Raft. If a spare segment is needed, this creates one, or waits for the thread that is
    /// creating it.
    ///
    /// Fails with [`WalError::NoSpace`], [`WalError::TooLarge`] or [`WalError::Poisoned`].
    pub fn ensure_space(&mut self, payload_bytes: usize, reserve: WriteClass) -> Result<(), WalError> {
        self.durable.watermark()?;
        self.check_size(payload_bytes)?;

        self.pool.collect_job(WaitMode::NonBlocking);
        if !self.has_spares_for(payload_bytes, reserve) {
            // Ignore the error. Whatever prevents creating a spare is reported below as a lack of space.
            let _ = self.pool.ensure_spare(self.spare_bytes_for(payload_bytes, reserve));
            if !self.has_spares_for(payload_bytes, reserve) {
                // If the log's files were deleted, "no space" would be the wrong error. Accept the write, so
                // that the next fsync reports the deletion.
                return if self.is_removed() { Ok(()) } else { Err(self.pool.no_space()) };
            }
        }
        self.check_disk_space(payload_bytes, reserve)
    }

    /// Like [`Wal::ensure_space`], but does not wait for a new segment to be created.
    ///
    /// Returns true if the record can be appended now. Returns false if the caller should retry after the job
    /// from [`Wal::next_spare_job`] has created a segment. That job may have been handed out already.
    pub fn try_ensure_space(&mut self, payload_bytes: usize, reserve: WriteClass) -> Result<bool, WalError> {
        self.durable.watermark()?;
        self.check_size(payload_bytes)?;

        self.pool.collect_job(WaitMode::NonBlocking);

        // As long as a new spare can be expected, every write waits for it instead of using the reserve. That
        // keeps half a segment free for records that are appended without this check, such as votes.
        let spare_bytes = self.spare_bytes_for(payload_bytes, WriteClass::Ordinary);
        let expects_spare = self.pool.can_expect(spare_bytes);
        let treated_as = if expects_spare { WriteClass::Ordinary } else { reserve };
        if self.has_spares_for(payload_bytes, treated_as) {
            self.check_disk_space(payload_bytes, reserve)?;
            return Ok(true);
        }

        self.pool.ask_for(spare_bytes);
        if expects_spare {
            return Ok(false);
        }
        if self.is_removed() { Ok(true) } else { Err(self.pool.no_space()) }
    }

    /// Reserves disk space for a record, and fails only if the disk is full. Other errors are ignored here,
    /// because [`Wal::append`] reports them.
    fn check_disk_space(&mut self, payload_bytes: usize, reserve: WriteClass) -> Result<(), WalError> {
        match self.reserve_space(payload_bytes, reserve) {
            Err(full @ WalError::NoSpace { .. }) => Err(full),
            _ => Ok(()),
        }
    }

    /// Reserves disk space for a record with `payload_bytes` of payload, in the active segment or the next
    /// one. If the disk is full and `class` is [`WriteClass::Freeing`], spare segments are deleted to free
    /// space.
    pub(super) fn reserve_space(
        &mut self,
        payload_bytes: usize,
        reserve: WriteClass,
    ) -> Result<(), WalError> {
        loop {
            match self.try_reserve(payload_bytes) {
                Ok(()) => return Ok(()),
                Err(WalError::NoSpace { why, .. })
                    if reserve == WriteClass::Freeing
                        && self.pool.ready_count() > self.spares_used_by(payload_bytes) =>
                {
                    self.pool.remove_last(why)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Makes one attempt to reserve disk space for a record, without deleting anything to free space.
    fn try_reserve(&mut self, payload_bytes: usize) -> Result<(), WalError> {
        self.repair()?;
        if !self.active.fits(payload_bytes) {
            return self.pool.reserve_in_spares(segment_bytes_for(payload_bytes));
        }

        // Format the file name only if there is an error, because this code runs twice for every write.
        let reserved = self.active.reserve_space(payload_bytes);
        reserved.map_err(|source| self.files().io_error("write", &name_of(self.active.sequence))(source))
    }

    /// Carries out the repairs that recovery had to postpone because the disk was full.
    fn repair(&mut self) -> Result<(), WalError> {
        while let Some(next) = self.pending_repairs.first() {
            next.run(self.files())?;
            self.pending_repairs.remove(0);
        }
        Ok(())
    }

    /// Whether enough spare segments are ready to accept a record with `payload_bytes` of payload.
    ///
    /// A write that frees space only has to fit. An ordinary write must also leave space for such writes, so
    /// it may use the second half of the active segment only if a large enough spare is ready. After creating
    /// a spare has failed, an ordinary write must leave a whole spare unused, and is refused if there is
    /// none.
    fn has_spares_for(&self, payload_bytes: usize, reserve: WriteClass) -> bool {
        let used = self.spares_used_by(payload_bytes);
        let needed = used + usize::from(reserve == WriteClass::Ordinary && self.pool.has_failed());
        let spare_bytes = self.spare_bytes_for(payload_bytes, reserve);
        self.pool.ready_count() >= needed && (spare_bytes == 0 || self.pool.has_spare_of(spare_bytes))
    }

    /// Returns how many spares the log has to take before a record with `payload_bytes` of payload fits.
    fn spares_used_by(&self, payload_bytes: usize) -> usize {
        if self.active.fits(payload_bytes) {
            0
        } else {
            self.pool.spares_until(segment_bytes_for(payload_bytes))
        }
    }

    /// Returns the minimum size of a spare that must be ready before this record is accepted, or 0 if the
    /// active segment is enough for it.
    fn spare_bytes_for(&self, payload_bytes: usize, reserve: WriteClass) -> u32 {
        let to_fit = if self.active.fits(payload_bytes) { 0 } else { segment_bytes_for(payload_bytes) };
        if reserve == WriteClass::Freeing {
            return to_fit;
        }

        // A small spare, from the time when the log was growing, does not count as a reserve.
        let full_bytes = self.pool.full_bytes();
        let passes_half = self.active.end as usize + payload_bytes > self.active.bytes as usize / 2;
        if self.needs_full_size {
            let needs_spare = passes_half || self.active.bytes < full_bytes || self.pool.ready_count() > 0;
            return if needs_spare { full_bytes } else { 0 };
        }
        let for_record = payload_bytes.saturating_mul(SEGMENT_PER_RECORD_MIN).min(full_bytes as usize) as u32;
        let to_grow = if for_record > self.active.bytes { for_record } else { 0 };
        let as_reserve =
            if passes_half { self.active.bytes.min(full_bytes) / ACTIVE_PER_SPARE_MAX } else { 0 };
        to_fit.max(to_grow).max(as_reserve)
    }

    pub(super) fn check_size(&self, payload_bytes: usize) -> Result<(), WalError> {
        let limit = self.payload_bytes_max;
        if payload_bytes <= limit { Ok(()) } else { Err(WalError::TooLarge { bytes: payload_bytes, limit }) }
    }
}
