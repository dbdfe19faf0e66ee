//! Space for the next records: whether the log has it, and on a full disk, for which writes.

use super::error::WalError;
use super::log::Wal;
use super::opening::OPENING_BYTES_MAX;
use super::record;
use super::segment::name_of;
use super::segment_pool::WaitMode;

/// Class of a write. It decides which writes a full disk refuses first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reserve {
    /// Adds data. Refused while only the reserved space is left.
    Ordinary,
    /// Frees space, or is needed to continue: a delete, an expiry, a new leader's first entry. May use the
    /// reserved space.
    Freeing,
}

impl Wal {
    /// Checks whether a record with this payload can be appended, before the write is proposed. Creates a
    /// spare segment if one is needed, or waits for the thread that creates it.
    ///
    /// Returns [`WalError::NoSpace`], [`WalError::TooLarge`] and [`WalError::Poisoned`].
    pub fn ensure_space(&mut self, payload_bytes: usize, reserve: Reserve) -> Result<(), WalError> {
        self.durable.watermark()?;
        self.check_size(payload_bytes)?;
        self.pool.collect_job(WaitMode::NonBlocking);
        if !self.has_spares_for(payload_bytes, reserve) {
            // For the caller, every reason why no spare can be created means the same: there is no space now.
            let _ = self.pool.ensure_spare();
            if !self.has_spares_for(payload_bytes, reserve) {
                // If the log was removed, the disk is not full. The next sync reports the removal.
                return if self.is_removed() { Ok(()) } else { Err(self.pool.no_space()) };
            }
        }
        self.check_disk_space(payload_bytes, reserve)
    }

    /// Does the same as [`Wal::ensure_space`] without waiting for the disk. Returns false if there is no
    /// space yet; [`Wal::spare_wanted`] returns the job that creates a segment, or has returned it already.
    pub fn try_ensure_space(&mut self, payload_bytes: usize, reserve: Reserve) -> Result<bool, WalError> {
        self.durable.watermark()?;
        self.check_size(payload_bytes)?;
        self.pool.collect_job(WaitMode::NonBlocking);
        // Keep half a segment for records that are written without a check, such as votes.
        let is_coming = !self.pool.has_failed();
        let has_spares =
            self.has_spares_for(payload_bytes, if is_coming { Reserve::Ordinary } else { reserve });
        if has_spares {
            return self.check_disk_space(payload_bytes, reserve).map(|()| true);
        }
        if is_coming {
            return Ok(false);
        }
        if self.is_removed() { Ok(true) } else { Err(self.pool.no_space()) }
    }

    /// Checks whether the disk has space for a record that fits the log. Other errors are left to
    /// [`Wal::append`].
    fn check_disk_space(&mut self, payload_bytes: usize, reserve: Reserve) -> Result<(), WalError> {
        match self.reserve_space(payload_bytes, reserve) {
            Err(full @ WalError::NoSpace { .. }) => Err(full),
            _ => Ok(()),
        }
    }

    /// Reserves disk space for a record with this payload, in the active segment or the next. For a write
    /// that frees space, spares are removed if the disk is full.
    pub(super) fn reserve_space(&mut self, payload_bytes: usize, reserve: Reserve) -> Result<(), WalError> {
        loop {
            let moves = !self.active.fits(payload_bytes);
            let reserved = self.repair().and_then(|()| {
                if moves {
                    return self.pool.reserve_in_next(OPENING_BYTES_MAX + record::size_of(payload_bytes));
                }
                // The name is formatted for an error only: this runs twice for each write.
                let reserved = self.active.reserve_space(payload_bytes);
                reserved
                    .map_err(|source| self.files().io_error("write", &name_of(self.active.sequence))(source))
            });
            match reserved {
                Err(WalError::NoSpace { why, .. })
                    if reserve == Reserve::Freeing && self.pool.ready() > usize::from(moves) =>
                {
                    self.pool.remove_last(why)?;
                }
                other => return other,
            }
        }
    }

    /// Writes what recovery could not write to a full disk.
    fn repair(&mut self) -> Result<(), WalError> {
        while let Some(next) = self.unrepaired.first() {
            next.run(self.files())?;
            self.unrepaired.remove(0);
        }
        Ok(())
    }

    /// Whether enough spares are ready for a record with this payload.
    ///
    /// While spares can be created, half a segment is reserved for writes that free space, until the next
    /// spare is ready. Once they cannot, a whole segment is reserved, or the rest of the active one if there
    /// are no more.
    fn has_spares_for(&self, payload_bytes: usize, reserve: Reserve) -> bool {
        let moves = !self.active.fits(payload_bytes);
        let needed = match reserve {
            Reserve::Freeing => usize::from(moves),
            Reserve::Ordinary if self.pool.has_failed() => 1 + usize::from(moves),
            Reserve::Ordinary => usize::from(moves || self.active.end > self.active.bytes / 2),
        };
        self.pool.ready() >= needed
    }

    pub(super) fn check_size(&self, payload_bytes: usize) -> Result<(), WalError> {
        let limit = self.payload_bytes_max;
        if payload_bytes <= limit { Ok(()) } else { Err(WalError::TooLarge { bytes: payload_bytes, limit }) }
    }
}
