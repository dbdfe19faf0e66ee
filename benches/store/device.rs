//! Number of bytes written to a block device, from the kernel's statistics.

use std::fs;
use std::path::{Path, PathBuf};

use crate::Result;
use crate::shared::machine;

/// Unit of the kernel's statistics in bytes. It is the same for all devices.
const SECTOR: u64 = 512;

/// The block device of a directory.
pub(crate) struct Device {
    stat: PathBuf,
}

impl Device {
    /// Finds the device of `path`. Returns `None` if it is not a block device, or the kernel has no
    /// statistics.
    pub(crate) fn of(path: &Path) -> Result<Option<Self>> {
        let device = Self { stat: format!("/sys/dev/block/{}/stat", machine::device_number(path)?).into() };
        Ok(device.bytes_written().is_ok().then_some(device))
    }

    /// Returns the number of bytes that all processes have written since the system started.
    pub(crate) fn bytes_written(&self) -> Result<u64> {
        // The fields are reads, merged reads, sectors and time, then the same for writes.
        let stat = fs::read_to_string(&self.stat)?;
        let sectors = stat.split_whitespace().nth(6).ok_or("the kernel does not say")?;
        Ok(sectors.parse::<u64>()? * SECTOR)
    }
}
