//! A preallocated file that is overwritten: the minimum cost of a log.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::Result;

/// Approximate size in bytes of a small write with its header.
pub(crate) const RECORD: usize = 128;

const LOG_BYTES: usize = 8 << 20;

/// The file and the position of the next record. At the end of the file, the position returns to the start.
pub(crate) struct RawLog {
    file: File,
    position: usize,
}

impl RawLog {
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let mut file = File::create_new(path)?;
        // Small writes avoid large folios in the page cache. With those, each fsync of a record would write
        // back a whole folio.
        for _ in 0..LOG_BYTES / 4096 {
            file.write_all(&[0; 4096])?;
        }
        file.sync_all()?;
        Ok(Self { file, position: 0 })
    }

    /// Writes `records` with one system call.
    pub(crate) fn write(&mut self, records: &[u8]) -> Result<()> {
        if self.position + records.len() > LOG_BYTES {
            self.position = 0;
        }
        self.file.write_all_at(records, self.position as u64)?;
        self.position += records.len();
        Ok(())
    }

    /// Waits until all writes are on the device.
    pub(crate) fn sync(&self) -> Result<()> {
        Ok(self.file.sync_data()?)
    }
}
