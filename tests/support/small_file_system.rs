//! Small file systems, which a test can fill.

use std::path::{Path, PathBuf};
use std::process::Command;

/// File system for a test. It is unmounted on drop.
pub(crate) struct SmallFileSystem(PathBuf);

impl SmallFileSystem {
    /// Mounts a file system. Returns `None` if this is not permitted, or not on Linux.
    pub(crate) fn mount(bytes: u64, at: &Path) -> Option<Self> {
        if !cfg!(target_os = "linux") {
            return None;
        }
        let size = format!("size={bytes}");
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(at).output();
        mount.is_ok_and(|output| output.status.success()).then(|| Self(at.to_owned()))
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for SmallFileSystem {
    fn drop(&mut self) {
        // A child process that another test starts has copies of the open files until it calls `exec`.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
