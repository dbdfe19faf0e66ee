//! The *state directory* of an output file, in which `render` keeps everything except that file.
//!
//! ```text
//!   NAME                the output file
//!   .spinney-NAME~/     its state directory, unless --state-dir moves it
//!       state           a `RenderState` as JSON; a process locks this file before it writes NAME
//!       store           the lineage, which identifies the store that NAME was rendered from
//!       new             the next content of NAME, until it is renamed into place
//!       check/          what the --check command sees, while it runs
//! ```
//!
//! Many programs load all files that match a pattern such as `*.yml` or `conf.d/*`, some of them including
//! hidden files. So we keep no file beside NAME, and the directory does not end with NAME's extension.
//!
//! The default is not a directory of the user, such as `~/.local/state`, because the state protects the output
//! file. It must survive on the same volume when a container is replaced, and all users must share its lock.
//!
//! The new content is created in the state directory. If that is on NAME's mount, NAME therefore inherits default
//! ACLs and its SELinux label from it.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{self, Path, PathBuf};

use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use crate::base::model::lineage::Lineage;
use crate::base::os::calls::inherit_owner;

/// The state file is padded to this size. The size is constant and smaller than a disk sector, so a single
/// write replaces the whole content.
const STATE_BYTES: usize = 128;

/// The permission bit that marks a directory such as `/tmp`, whose users do not trust each other.
const STICKY_BIT: u32 = 0o1000;

/// What `render` has to remember about an output file across restarts.
#[derive(Clone, Copy, Default, PartialEq, Deserialize, Serialize)]
pub(super) struct RenderState {
    /// The highest store index from which the file has been rendered. Older data is refused.
    pub(super) index: u64,
    /// Set while the `--reload` command still has to run successfully. It holds the store index at which the
    /// file was replaced.
    pub(super) reload_for: Option<u64>,
    /// True while this file is being replaced together with others. If it is still true after a crash, some of
    /// the files may be old and others new, so they must not be reloaded.
    #[serde(default)]
    pub(super) is_incomplete: bool,
}

/// The state directory of one output file. While this value exists, it holds a lock that keeps other `render`
/// processes from writing that file.
pub(super) struct StateDirectory {
    pub(super) path: PathBuf,
    pub(super) state: RenderState,
    state_file: File,
}

impl StateDirectory {
    /// Waits for the lock on the file `output`, and reads the state that earlier runs have recorded. `parent`
    /// is the value of `--state-dir`.
    pub(super) fn lock(output: &Path, parent: Option<&Path>) -> io::Result<Self> {
        let default = default_path(output);
        let mut directory = match parent {
            // The check may run as another user, who must be able to reach the new content.
            None => Self::open(default.clone(), 0o755)?,
            Some(parent) => Self::open_in(parent, output).map_err(|error| {
                io::Error::other(format!("cannot use --state-dir {}: {error}", parent.display()))
            })?,
        };

        // Earlier versions kept their files directly beside the output file.
        let old_file = |kind: &str| sibling(output, &format!(".spinney-{kind}."), "");
        directory.migrate_from(&old_file("state"), &old_file("store"))?;
        for kind in ["store", "new"] {
            let _ = fs::remove_file(old_file(kind));
        }

        // Earlier runs may not have used `--state-dir`.
        if parent.is_some() && default.is_dir() {
            open_trusted_directory(&default)?;
            directory.migrate_from(&default.join("state"), &default.join("store"))?;
            fs::remove_dir_all(default)?;
        }
        Ok(directory)
    }

    /// Opens the state directory of `output` below `parent`.
    fn open_in(parent: &Path, output: &Path) -> io::Result<Self> {
        fs::create_dir_all(parent)?;

        // The directories above the output file may be all that keeps its content secret, and they do not
        // protect `--state-dir`.
        Self::open(path::absolute(path_below(parent, output))?, 0o700)
    }

    fn open(path: PathBuf, mode: u32) -> io::Result<Self> {
        create_directory(&path, mode)?;
        let (state_file, state) = lock_state_file(&path.join("state"))?;
        inherit_owner(&state_file, &fs::metadata(&path)?)?;
        if state == RenderState::default() {
            sync_directory(&path);
        }
        Ok(Self { path, state, state_file })
    }

    /// Merges the state and the lineage from another location into this directory, if there are any. The old
    /// state is removed last, so that a crash only causes the merge to be repeated.
    fn migrate_from(&mut self, state_path: &Path, lineage_path: &Path) -> io::Result<()> {
        if !state_path.exists() {
            return Ok(());
        }
        let (_lock, old) = lock_state_file(state_path)?;

        if self.state == RenderState::default() {
            self.record_lineage(read_lineage(lineage_path)?.as_ref())?;
        }
        self.record(RenderState {
            index: self.state.index.max(old.index),
            reload_for: self.state.reload_for.max(old.reload_for),
            is_incomplete: self.state.is_incomplete || old.is_incomplete,
        })?;
        fs::remove_file(state_path)
    }

    /// Reads the saved lineage, which identifies the store that the file was last rendered from. Returns
    /// `None` if no lineage or no state has been saved.
    pub(super) fn lineage(&self) -> io::Result<Option<Lineage>> {
        if self.state == RenderState::default() {
            return Ok(None);
        }
        read_lineage(&self.path.join("store"))
    }

    /// Saves the lineage, which identifies the store that the file is being rendered from. Call this before
    /// saving the state with [`Self::record`].
    pub(super) fn record_lineage(&self, lineage: Option<&Lineage>) -> io::Result<()> {
        let path = self.path.join("store");
        match lineage {
            Some(lineage) if self.lineage()?.as_ref() != Some(lineage) => {
                let mut new = NamedTempFile::new_in(&self.path)?;
                new.write_all(lineage.to_string().as_bytes())?;
                inherit_owner(new.as_file(), &fs::metadata(&self.path)?)?;
                new.as_file().sync_all()?;
                new.persist(path)?;
                sync_directory(&self.path);
            }
            // A lineage without a state is left over from another store, and this store reports none. Delete
            // it, or it would apply again as soon as a state is saved.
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

/// Returns the path that the state directory of `output` has without `--state-dir`.
pub(super) fn default_path(output: &Path) -> PathBuf {
    sibling(output, ".spinney-", "~")
}

/// Returns the path of the state directory of `output` below `parent`. Its name contains a checksum of the whole
/// path, because output files in different directories may have the same name.
fn path_below(parent: &Path, output: &Path) -> PathBuf {
    let mut name = output.file_name().unwrap_or_default().to_owned();
    name.push(format!("-{:08x}", crc32fast::hash(output.as_os_str().as_encoded_bytes())));
    parent.join(name)
}

/// Returns true if this or an earlier version has saved a state for `output`. `parent` is the value of
/// `--state-dir`. Unlike [`StateDirectory::lock`], this creates no files.
pub(super) fn was_rendered(output: &Path, parent: Option<&Path>) -> bool {
    let mut state_files = vec![default_path(output).join("state"), sibling(output, ".spinney-state.", "")];
    if let Some(parent) = parent {
        state_files.push(path_below(parent, output).join("state"));
    }
    state_files.iter().any(|path| fs::metadata(path).is_ok_and(|metadata| metadata.len() > 0))
}

/// Returns `path` with a `prefix` and a `suffix` around its last component.
fn sibling(path: &Path, prefix: &str, suffix: &str) -> PathBuf {
    let mut name = OsString::from(prefix);
    name.push(path.file_name().unwrap_or_default());
    name.push(suffix);
    path.with_file_name(name)
}

/// Creates a directory for our own files with the permissions `mode`, unless it exists.
pub(super) fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    let parent = path.with_file_name("");
    match DirBuilder::new().mode(mode).create(path) {
        Ok(()) => sync_directory(&parent),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    inherit_owner(&open_trusted_directory(path)?, &fs::metadata(parent)?)
}

/// Opens one of our directories. Fails if it is a symbolic link, or if another user has put it into a shared
/// directory such as `/tmp`, because that user could then choose the content of the output file.
fn open_trusted_directory(path: &Path) -> io::Result<File> {
    let directory = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY).open(path);
    let directory = directory.map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;

    let parent = fs::metadata(path.with_file_name(""))?;
    let trusted_owners = [rustix::process::geteuid().as_raw(), parent.uid()];
    if parent.mode() & STICKY_BIT != 0 && !trusted_owners.contains(&directory.metadata()?.uid()) {
        return Err(io::Error::other(format!("{} belongs to another user; remove it", path.display())));
    }
    Ok(directory)
}

/// Makes the creation and renaming of files in `directory` durable. Errors are ignored, because some file
/// systems neither support nor need this.
pub(super) fn sync_directory(directory: &Path) {
    let _ = File::open(directory).and_then(|directory| directory.sync_all());
}

/// Opens or creates a state file, waits for its lock, and reads it.
fn lock_state_file(path: &Path) -> io::Result<(File, RenderState)> {
    let mut options = File::options();
    options.read(true).write(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    let file = options.open(path)?;
    file.lock()?;

    let state = match file.metadata()?.len() {
        0 => RenderState::default(),
        _ => serde_json::from_reader(&file).map_err(|_| corrupt(path))?,
    };
    Ok((file, state))
}

fn read_lineage(path: &Path) -> io::Result<Option<Lineage>> {
    if !path.try_exists()? {
        return Ok(None);
    }
    fs::read_to_string(path)?.parse().map(Some).map_err(|_| corrupt(path))
}

fn corrupt(path: &Path) -> io::Error {
    io::Error::other(format!("{} is damaged; remove it", path.display()))
}
