//! Replaces the output file of `render` atomically, and keeps track of it in hidden files in the same
//! directory.
//!
//! ```text
//!   NAME                  the file, after following symbolic links
//!   .spinney-new.NAME     the new content, while the --check command examines it
//!   .spinney-state.NAME   a `RenderState` as JSON; a process locks this file before it writes NAME
//!   .spinney-store.NAME   the lineage, which identifies the store that NAME was rendered from
//! ```
//!
//! The lineage is kept in a separate file, because version 0.3 overwrites only the first 128 bytes of the
//! state file. It is ignored unless a state has been recorded. So an operator who wants to render from a
//! different store only has to remove the state file.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{self, Path, PathBuf};

use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::base::model::lineage::Lineage;
use crate::base::os::calls::inherit_owner;

/// The state file is padded to this size. The size is constant and smaller than a disk sector, so a single
/// write replaces the whole content.
const STATE_BYTES: usize = 128;

/// What `render` has to remember about an output file across restarts.
#[derive(Clone, Copy, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct RenderState {
    /// The highest store index from which the file has been rendered. Older data is refused.
    pub(super) index: u64,
    /// Set while the `--reload` command still has to run successfully. It holds the store index at which the
    /// file was replaced.
    pub(super) reload_for: Option<u64>,
}

/// The output file of `render`. While this value exists, it holds a lock that keeps other `render` processes
/// from writing the file.
pub(super) struct TargetFile {
    path: PathBuf,
    pub(super) state: RenderState,
    pub(super) state_path: PathBuf,
    state_file: File,
}

impl TargetFile {
    /// Waits for the lock on the output file at `path`, and reads the state that earlier runs have recorded.
    pub(super) fn lock(path: &Path) -> io::Result<Self> {
        // `try_exists` fails for a cycle of symbolic links, so the loop below terminates.
        if path.try_exists()? && !path.is_file() {
            return Err(io::Error::other("exists, and is not a file"));
        }
        let mut path = path::absolute(path)?;
        while let Ok(link) = fs::read_link(&path) {
            if path.starts_with("/proc") || path.starts_with("/dev/fd") {
                return Err(io::Error::other("names an open descriptor; give a file, or - for stdout"));
            }
            path.set_file_name(link);
        }

        let (directory, name) = helper_file(&path, "state");
        let state_path = directory.join(name);
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let state_file = options.open(&state_path)?;
        state_file.lock()?;

        let damaged = |_| io::Error::other(format!("{} is damaged; remove it", state_path.display()));
        let state = match state_file.metadata()?.len() {
            0 => RenderState::default(),
            _ => serde_json::from_reader(&state_file).map_err(damaged)?,
        };
        inherit_owner(&state_file, &fs::metadata(directory)?)?;
        Ok(Self { path, state, state_path, state_file })
    }

    /// Writes `text` to a temporary file with the same permissions and owner as the output file. Returns
    /// `None` if the output file already contains exactly this text.
    pub(super) fn stage(&self, text: &str) -> io::Result<Option<NamedTempFile>> {
        let old = if self.path.try_exists()? { Some(fs::metadata(&self.path)?) } else { None };
        if old.is_some() && fs::read(&self.path)? == text.as_bytes() {
            return Ok(None);
        }

        let (directory, name) = helper_file(&self.path, "new");
        // A process that was killed may have left its temporary file behind.
        let _ = fs::remove_file(directory.join(&name));
        // The temporary file starts out readable only by its owner.
        let mut new = tempfile::Builder::new().prefix(&name).rand_bytes(0).tempfile_in(directory)?;
        new.write_all(text.as_bytes())?;
        if let Some(old) = old {
            fchown(&new, Some(old.uid()), Some(old.gid()))
                .map_err(|error| io::Error::other(format!("cannot keep its owner and group: {error}")))?;
            new.as_file().set_permissions(old.permissions())?;
        }
        new.as_file().sync_all()?;
        Ok(Some(new))
    }

    /// Replaces the output file with `new`. `state` is saved first, so that a crash right after the rename
    /// loses neither the rendered index nor the pending reload.
    pub(super) fn replace(&mut self, new: NamedTempFile, state: RenderState) -> io::Result<()> {
        let previous = self.state;
        self.record(state)?;
        if let Err(error) = new.persist(&self.path) {
            // The output file is unchanged, so try to restore its state as well.
            let _ = self.record(previous);
            return Err(error.into());
        }

        // Make the rename durable. Ignore errors, because some file systems neither support nor need syncing
        // a directory.
        let _ = File::open(self.path.with_file_name("")).and_then(|directory| directory.sync_all());
        Ok(())
    }

    /// Reads the saved lineage, which identifies the store that the file was last rendered from. Returns
    /// `None` if no lineage or no state has been saved.
    pub(super) fn lineage(&self) -> io::Result<Option<Lineage>> {
        let (directory, name) = helper_file(&self.path, "store");
        let path = directory.join(name);
        if self.state == RenderState::default() || !path.try_exists()? {
            return Ok(None);
        }
        let damaged = |_| io::Error::other(format!("{} is damaged; remove it", path.display()));
        fs::read_to_string(&path)?.parse().map(Some).map_err(damaged)
    }

    /// Saves the lineage, which identifies the store that the file is being rendered from. Call this before
    /// saving the state with [`Self::record`] or [`Self::replace`].
    pub(super) fn record_lineage(&self, lineage: Option<&Lineage>) -> io::Result<()> {
        let (directory, name) = helper_file(&self.path, "store");
        let path = directory.join(&name);
        match lineage {
            Some(lineage) if self.lineage()?.as_ref() != Some(lineage) => {
                let mut new = tempfile::Builder::new().prefix(&name).tempfile_in(&directory)?;
                new.write_all(lineage.to_string().as_bytes())?;
                inherit_owner(new.as_file(), &fs::metadata(&directory)?)?;
                new.as_file().sync_all()?;
                new.persist(path)?;
            }
            // The operator has removed the state file to switch stores, and the new store reports no lineage.
            // Delete the old lineage, or it would apply again as soon as a state is saved.
            None if self.state == RenderState::default() && path.try_exists()? => fs::remove_file(path)?,
            _ => {}
        }
        Ok(())
    }

    /// Saves `state` durably, unless it is unchanged.
    pub(super) fn record(&mut self, state: RenderState) -> io::Result<()> {
        if self.state != state {
            self.state = state;
            let text = format!("{:STATE_BYTES$}", serde_json::to_string(&state)?);
            self.state_file.write_all_at(text.as_bytes(), 0)?;
            self.state_file.sync_data()?;
        }
        Ok(())
    }
}

/// Returns the directory and the name of the helper file `.spinney-KIND.NAME` that belongs next to `path`.
fn helper_file(path: &Path, kind: &str) -> (PathBuf, String) {
    (path.with_file_name(""), format!(".spinney-{kind}.{}", path.file_name().unwrap_or_default().display()))
}
