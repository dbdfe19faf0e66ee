//! [`Target`]: the file that `render` replaces.
//!
//! ```text
//!   NAME                  the file, after following symbolic links
//!   .spinney-new.NAME     its next content, during the check
//!   .spinney-state.NAME   a `State`, as JSON; its lock orders the processes that write NAME
//!   .spinney-store.NAME   the lineage of the store that was rendered
//! ```
//! The lineage has a file of its own, because version 0.3 overwrites only the first 128 bytes of the state. It counts only
//! while there is a state, so removing that one file lets an operator render another store.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{self, Path, PathBuf};

use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::base::model::lineage::Lineage;
use crate::base::os::calls::inherit_owner;

/// Size of the state file. It is constant and less than a sector, so one write replaces it as a whole.
const STATE_BYTES: usize = 128;

/// Knowledge that has to survive a restart.
#[derive(Clone, Copy, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct State {
    /// Index of the newest view that was rendered.
    pub(super) index: u64,
    /// Index at which the file was replaced, until a reload has succeeded.
    pub(super) reload_for: Option<u64>,
}

/// The file, locked against other processes of `render`.
pub(super) struct Target {
    path: PathBuf,
    pub(super) state: State,
    pub(super) state_path: PathBuf,
    state_file: File,
}

impl Target {
    pub(super) fn lock(path: &Path) -> io::Result<Self> {
        // This also refuses a loop of links.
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
        let (directory, name) = beside(&path, "state");
        let state_path = directory.join(name);
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let state_file = options.open(&state_path)?;
        state_file.lock()?;
        let damaged = |_| io::Error::other(format!("{} is damaged; remove it", state_path.display()));
        let state = match state_file.metadata()?.len() {
            0 => State::default(),
            _ => serde_json::from_reader(&state_file).map_err(damaged)?,
        };
        inherit_owner(&state_file, &fs::metadata(directory)?)?;
        Ok(Self { path, state, state_path, state_file })
    }

    /// Writes `text` to a temporary file with the mode and owner of the target. Returns `None` if the target has it.
    pub(super) fn stage(&self, text: &str) -> io::Result<Option<NamedTempFile>> {
        let old = self.path.try_exists()?.then(|| fs::metadata(&self.path)).transpose()?;
        if old.is_some() && fs::read(&self.path)? == text.as_bytes() {
            return Ok(None);
        }
        let (directory, name) = beside(&self.path, "new");
        // A process that was killed may have left it.
        let _ = fs::remove_file(directory.join(&name));
        // Only the owner can read a temporary file.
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

    /// Records `state`, and then renames `new`. So a crash loses neither the index nor the need of a reload.
    pub(super) fn replace(&mut self, new: NamedTempFile, state: State) -> io::Result<()> {
        let previous = self.state;
        self.record(state)?;
        new.persist(&self.path).inspect_err(|_| drop(self.record(previous)))?;
        // Some file systems cannot sync a directory, and need no sync.
        let _ = File::open(self.path.with_file_name("")).and_then(|directory| directory.sync_all());
        Ok(())
    }

    /// Reads the lineage of the store that was rendered last.
    pub(super) fn lineage(&self) -> io::Result<Option<Lineage>> {
        let (directory, name) = beside(&self.path, "store");
        let path = directory.join(name);
        if self.state == State::default() || !path.try_exists()? {
            return Ok(None);
        }
        let damaged = |_| io::Error::other(format!("{} is damaged; remove it", path.display()));
        fs::read_to_string(&path)?.parse().map(Some).map_err(damaged)
    }

    /// Records the lineage of the store that is rendered now. Call this before its state is recorded.
    pub(super) fn record_lineage(&self, lineage: Option<&Lineage>) -> io::Result<()> {
        let (directory, name) = beside(&self.path, "store");
        let path = directory.join(&name);
        match lineage {
            Some(lineage) if self.lineage()?.as_ref() != Some(lineage) => {
                let mut new = tempfile::Builder::new().prefix(&name).tempfile_in(&directory)?;
                new.write_all(lineage.to_string().as_bytes())?;
                inherit_owner(new.as_file(), &fs::metadata(&directory)?)?;
                new.as_file().sync_all()?;
                new.persist(path)?;
            }
            // The operator has removed the state. The lineage that was left must not count for the new one.
            None if self.state == State::default() && path.try_exists()? => fs::remove_file(path)?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn record(&mut self, state: State) -> io::Result<()> {
        if std::mem::replace(&mut self.state, state) != state {
            let text = format!("{:STATE_BYTES$}", serde_json::to_string(&state)?);
            self.state_file.write_all_at(text.as_bytes(), 0)?;
            self.state_file.sync_data()?;
        }
        Ok(())
    }
}

/// Returns the directory of `path`, and the name of one of its hidden companions.
fn beside(path: &Path, kind: &str) -> (PathBuf, String) {
    (path.with_file_name(""), format!(".spinney-{kind}.{}", path.file_name().unwrap_or_default().display()))
}
