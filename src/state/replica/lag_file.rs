//! Records how far log time is behind this machine's wall clock, so that a restart does not make log time
//! jump.
//!
//! Log time loses the moments for which a leader's clock stands still, or its last message is delayed (see
//! `clock`). The sum of these losses is the *lag*. After a restart, log time continues from the wall clock minus
//! the lag, and so advances only by the time that has really passed.
//!
//! ```text
//!   │ "SPINLAG1" │ lag in milliseconds u64 │ crc32 u32 │
//! ```
//! The file is overwritten in place,
//! which needs no free space, and fsynced before the entries whose log time reflects the new lag. A recorded
//! lag may be too large, which makes keys expire late, but never too small for an fsynced entry.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use crate::base::model::ids::millis;
use crate::consensus::wal::{Disk, LAG_FILE, Region, SyncRegion, WalError};

const MAGIC: [u8; 8] = *b"SPINLAG1";
const FILE_BYTES: usize = 20;

/// Both clocks are read in whole milliseconds, so a lag may seem to change by this much although it has not.
const ROUNDING: Duration = Duration::from_millis(2);

/// A lag is recorded this much too large, so that the varying delays of a leader's messages rarely cost an
/// fsync.
const MARGIN: Duration = Duration::from_millis(50);

/// The open file.
pub(super) struct LagFile {
    region: Box<dyn Region>,
    recorded: Duration,
    /// Whether the lag was raised since the last fsync began.
    needs_sync: bool,
}

impl LagFile {
    /// Reads the lag on `disk`, which is zero without a file. A corrupt file may have had any value, so it
    /// yields the maximum lag, and log time continues from the last entry.
    pub(super) fn read(disk: &dyn Disk) -> Result<Duration, WalError> {
        Ok(content_of(disk)?.map_or(Duration::ZERO, |content| decode(&content).unwrap_or(Duration::MAX)))
    }

    /// Opens the file, and creates it if necessary. Returns `None` if the disk is too full for that, because a
    /// store must open anyway, so that keys can be deleted.
    pub(super) fn open(disk: &dyn Disk) -> Result<Option<Self>, WalError> {
        let recorded = Self::read(disk)?;
        if content_of(disk)?.is_none_or(|content| content.len() != FILE_BYTES) {
            match create(disk, recorded).map_err(io_error(disk, "create")) {
                Err(WalError::NoSpace { .. }) => {
                    let _ = disk.remove(LAG_FILE);
                    return Ok(None);
                }
                created => created?,
            }
        }

        let region = disk.map(LAG_FILE).map_err(io_error(disk, "map"))?;
        let mut file = Self { region, recorded, needs_sync: false };
        // The previous process may have died before it could fsync the value.
        if !recorded.is_zero() {
            file.write(recorded);
            file.sync(disk)?;
        }
        Ok(Some(file))
    }

    /// Records the current `lag`, unless the recorded lag is close enough.
    pub(super) fn update(&mut self, lag: Duration) {
        let is_too_small = lag > self.recorded.saturating_add(ROUNDING);
        let is_too_large = lag + 2 * MARGIN < self.recorded;
        if is_too_small || is_too_large {
            self.write(lag + MARGIN);
        }
    }

    fn write(&mut self, lag: Duration) {
        // The write can fail on a full copy-on-write disk. The next update then retries.
        if self.region.write(0, &encode(lag)).is_ok() {
            self.needs_sync |= lag >= self.recorded;
            self.recorded = lag;
        }
    }

    /// Returns a handle that the caller has to fsync, if the lag was raised since the last call.
    pub(super) fn take_unsynced(&mut self) -> Option<Arc<dyn SyncRegion>> {
        if std::mem::take(&mut self.needs_sync) { Some(self.region.syncer()) } else { None }
    }

    /// Makes a raised lag durable, on this thread.
    pub(super) fn sync(&mut self, disk: &dyn Disk) -> Result<(), WalError> {
        self.take_unsynced().map_or(Ok(()), |region| region.sync()).map_err(io_error(disk, "sync"))
    }
}

fn content_of(disk: &dyn Disk) -> Result<Option<Vec<u8>>, WalError> {
    let mut content = Vec::new();
    // One more byte shows that a file is too long.
    match disk.open(LAG_FILE).and_then(|file| file.take(FILE_BYTES as u64 + 1).read_to_end(&mut content)) {
        Ok(_) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error(disk, "read")(error)),
    }
}

fn create(disk: &dyn Disk, lag: Duration) -> io::Result<()> {
    let mut file = disk.create(LAG_FILE)?;
    file.write_all(&encode(lag))?;
    file.sync()?;
    disk.sync_directory()
}

fn encode(lag: Duration) -> Vec<u8> {
    let mut content = [MAGIC, millis(lag).to_le_bytes()].concat();
    content.extend(crc32fast::hash(&content).to_le_bytes());
    content
}

fn decode(content: &[u8]) -> Option<Duration> {
    let lag = Duration::from_millis(u64::from_le_bytes(*content.strip_prefix(&MAGIC)?.first_chunk()?));
    if encode(lag) == content { Some(lag) } else { None }
}

fn io_error(disk: &dyn Disk, action: &'static str) -> impl FnOnce(io::Error) -> WalError {
    move |source| WalError::io(action, disk.path(LAG_FILE), source)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::wal::SimulatedDisk;

    const SECOND: Duration = Duration::from_secs(1);

    fn with_lag(lag: Duration) -> (SimulatedDisk, LagFile) {
        let disk = SimulatedDisk::new();
        let mut file = LagFile::open(&disk).unwrap().unwrap();
        file.update(lag);
        file.sync(&disk).unwrap();
        (disk, file)
    }

    #[test]
    fn golden_bytes() {
        let (disk, _) = with_lag(4 * SECOND);
        assert_eq!(disk.durable().content(LAG_FILE), b"SPINLAG1\xd2\x0f\0\0\0\0\0\0\xc5\xb3\xc4\xfe");
    }

    #[test]
    fn only_a_raised_lag_costs_an_fsync() {
        let (disk, mut file) = with_lag(4 * SECOND);
        for lag in [4 * SECOND + MARGIN, 4 * SECOND - MARGIN, SECOND] {
            file.update(lag);
            assert!(file.take_unsynced().is_none(), "{lag:?}");
        }
        assert_eq!(LagFile::read(&disk).unwrap(), SECOND + MARGIN);

        file.update(2 * SECOND);
        assert!(file.take_unsynced().is_some());
    }

    #[test]
    fn any_corruption_yields_the_largest_lag_until_the_next_update() {
        for bit in 0..8 * FILE_BYTES {
            let (disk, _) = with_lag(SECOND);
            disk.flip_bit(LAG_FILE, bit);
            assert_eq!(LagFile::read(&disk).unwrap(), Duration::MAX);

            disk.truncate(LAG_FILE, bit / 8 + 1);
            LagFile::open(&disk).unwrap().unwrap().update(SECOND);
            assert_eq!(LagFile::read(&disk).unwrap(), SECOND + MARGIN);
        }
    }

    #[test]
    fn a_full_disk_gets_no_file() {
        let disk = SimulatedDisk::new();
        disk.set_capacity(Some(0));
        assert!(LagFile::open(&disk).unwrap().is_none());
        assert_eq!(LagFile::read(&disk).unwrap(), Duration::ZERO);
    }
}
