//! Properties of the machine: a directory on a disk, and the memory of this process.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::Result;

/// Creates a temporary directory in `parent`.
///
/// # Errors
///
/// When `parent` is in memory. An fsync costs nothing there, so the results would mean nothing.
pub(crate) fn scratch(parent: &Path) -> Result<tempfile::TempDir> {
    let file_system = file_system(parent)?;
    if matches!(file_system.as_deref(), Some("tmpfs" | "ramfs")) {
        return Err(format!("{} is not on a disk: choose another with --dir", parent.display()).into());
    }
    Ok(tempfile::Builder::new().prefix("bench-").tempdir_in(parent)?)
}

/// Returns the major and minor number of the device of `path`, in the kernel's form: `254:0`.
pub(crate) fn device_number(path: &Path) -> Result<String> {
    let device = fs::metadata(path)?.dev();
    let major = (device >> 8) & 0xfff | (device >> 32) & !0xfff;
    let minor = device & 0xff | (device >> 12) & 0xfff_ff00;
    Ok(format!("{major}:{minor}"))
}

/// Returns the type of the file system of `path`, if the kernel reports it.
fn file_system(path: &Path) -> Result<Option<String>> {
    let device = device_number(path)?;
    // The fields of a line are mount id, parent id, device, …, a dash, type, source and options.
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some(&device));
    let after_dash = mount.and_then(|line| line.split_once(" - ")).map(|(_, rest)| rest);
    Ok(after_dash.and_then(|rest| rest.split(' ').next()).map(str::to_owned))
}

/// Resident memory of this process in bytes.
pub(crate) struct Memory {
    /// Private memory: heap and stacks.
    pub(crate) own: u64,
    /// Mapped files, whose pages the kernel can reclaim.
    pub(crate) mapped: u64,
}

impl Memory {
    pub(crate) fn now() -> Result<Self> {
        let status = fs::read_to_string("/proc/self/status")?;
        let bytes = |field: &str| -> Result<u64> {
            let line = status.lines().find_map(|line| line.strip_prefix(field));
            let kilobytes = line.and_then(|rest| rest.split_whitespace().next());
            Ok(kilobytes.ok_or("the kernel does not say")?.parse::<u64>()? * 1024)
        };
        Ok(Self { own: bytes("RssAnon:")?, mapped: bytes("RssFile:")? + bytes("RssShmem:")? })
    }

    /// Returns the growth of this process since `before`.
    pub(crate) fn since(&self, before: &Self) -> Self {
        Self { own: self.own.saturating_sub(before.own), mapped: self.mapped.saturating_sub(before.mapped) }
    }
}
