//! Restricts access to a data directory to its owner. This is necessary because the directory contains stored
//! values and password hashes, and because any user who can open the lock file could keep the store from
//! starting.

use std::fs;
use std::io;
use std::path::Path;

use crate::base::os::calls::DirHandle;
#[cfg(unix)]
use crate::base::os::calls::{Access, inherit_owner};

/// Permission bits of the group and of other users.
#[cfg(unix)]
const GROUP_AND_OTHERS: u32 = 0o077;

/// Creates the directory `path`, which only its owner can access. `parent` is the directory that contains it.
#[cfg(unix)]
pub(super) fn create_directory(path: &Path, parent: &Path) -> io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};

    fs::DirBuilder::new().mode(0o700).create(path)?;
    // Do not follow symbolic links, because the owner of the parent directory could have replaced the new
    // directory by a link in the meantime.
    let created = fs::File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(path)?;
    inherit_owner(&created, &parent.metadata()?)
}

#[cfg(not(unix))]
pub(super) fn create_directory(path: &Path, _: &Path) -> io::Result<()> {
    fs::create_dir(path)
}

/// Makes the `files` in `folder` accessible to their owner only. Does the same for the folder itself, unless
/// `is_shared` says that it also contains files of other programs. Returns a warning for the operator if
/// other users can still read or replace the files.
#[cfg(unix)]
pub(super) fn restrict<'a>(
    path: &Path,
    folder: &DirHandle,
    files: impl Iterator<Item = &'a str>,
    is_shared: bool,
) -> Option<String> {
    let mut warning = None;
    for name in files {
        // Skip a file that cannot be opened. If the store needs it, the error is reported when it is used.
        let Ok(file) = folder.open_file(name, Access::Read) else { continue };
        if let Err(why) = restrict_file(&file) {
            let file = path.join(name);
            warning.get_or_insert_with(|| {
                format!("other users of this machine can read {}: {why}; use `chmod 600`", file.display())
            });
        }
    }

    if let Err(why) = restrict_folder(folder, is_shared) {
        let what = "other users of this machine can replace files in";
        warning.get_or_insert_with(|| format!("{what} {}: {why}; use `chmod 700`", path.display()));
    }
    warning
}

#[cfg(not(unix))]
pub(super) fn restrict<'a>(
    _: &Path,
    _: &DirHandle,
    _: impl Iterator<Item = &'a str>,
    _: bool,
) -> Option<String> {
    None
}

/// Restricts access to a file to its owner.
#[cfg(unix)]
fn restrict_file(file: &fs::File) -> Result<(), String> {
    use std::os::unix::fs::PermissionsExt;

    let mode = || file.metadata().map(|metadata| metadata.permissions().mode() & 0o7777);
    let before = mode().map_err(|error| error.to_string())?;
    if before & GROUP_AND_OTHERS == 0 {
        return Ok(());
    }
    let changed = file.set_permissions(PermissionsExt::from_mode(before & !GROUP_AND_OTHERS));
    // Read the mode back, because file systems without permissions report success without changing anything.
    check(changed, mode(), GROUP_AND_OTHERS)
}

/// Restricts access to a directory to its owner, unless the directory is meant to be shared: `is_shared` is
/// set, or it is sticky, or it is setgid and group-writable. Returns an error if other users can still
/// replace files in it.
#[cfg(unix)]
fn restrict_folder(folder: &DirHandle, is_shared: bool) -> Result<(), String> {
    use std::os::unix::fs::PermissionsExt;

    const STICKY: u32 = 0o1000;
    const SETGID_AND_GROUP_WRITE: u32 = 0o2020;
    const GROUP_AND_OTHERS_WRITE: u32 = 0o022;

    let mode = || folder.metadata().map(|metadata| metadata.permissions().mode() & 0o7777);
    let before = mode().map_err(|error| error.to_string())?;

    // In a sticky directory, such as `/tmp`, users cannot replace each other's files.
    if before & GROUP_AND_OTHERS == 0 || before & STICKY != 0 {
        return Ok(());
    }
    if is_shared || before & SETGID_AND_GROUP_WRITE == SETGID_AND_GROUP_WRITE {
        return check(Ok(()), Ok(before), GROUP_AND_OTHERS_WRITE);
    }

    let changed = folder.set_permissions(PermissionsExt::from_mode(before & !GROUP_AND_OTHERS));
    check(changed, mode(), GROUP_AND_OTHERS_WRITE)
}

/// Checks that a file's mode has none of the `unwanted` bits. `changed` is the result of the attempt to
/// remove them.
#[cfg(unix)]
fn check(changed: io::Result<()>, mode: io::Result<u32>, unwanted: u32) -> Result<(), String> {
    let mode = mode.map_err(|error| error.to_string())?;
    if mode & unwanted == 0 {
        return Ok(());
    }
    Err(match changed {
        Ok(()) => format!("its mode is {mode:o}"),
        Err(error) => format!("its mode is {mode:o} and cannot be changed ({error})"),
    })
}
