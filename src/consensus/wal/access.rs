//! Access to a data directory is restricted to its owner. It contains values and password hashes, and another
//! user who can open the lock file could keep the store from starting.

use std::fs;
use std::io;
use std::path::Path;

use crate::base::os::calls::Folder;
#[cfg(unix)]
use crate::base::os::calls::{Access, inherit_owner};

/// Permission bits of the group and of other users.
#[cfg(unix)]
const GROUP_AND_OTHERS: u32 = 0o077;

/// Creates a directory in `above` that only its owner can access.
#[cfg(unix)]
pub(super) fn create_directory(path: &Path, above: &Path) -> io::Result<()> {
    use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};

    fs::DirBuilder::new().mode(0o700).create(path)?;
    // The owner of the directory above could have replaced the new one by a link.
    let created = fs::File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(path)?;
    inherit_owner(&created, &above.metadata()?)
}

#[cfg(not(unix))]
pub(super) fn create_directory(path: &Path, _: &Path) -> io::Result<()> {
    fs::create_dir(path)
}

/// Restricts access to the `files` in `folder` to their owner. Unless the folder `is_shared` with files of
/// other programs, access to the folder itself is restricted, too. Returns a warning if that fails.
#[cfg(unix)]
pub(super) fn restrict<'a>(
    path: &Path,
    folder: &Folder,
    files: impl Iterator<Item = &'a str>,
    is_shared: bool,
) -> Option<String> {
    let mut warning = None;
    for name in files {
        // If the store needs a file that this user cannot open, that is an error later.
        let Ok(file) = folder.open_file(name, Access::Read) else { continue };
        if let Err(why) = restrict_file(&file) {
            let file = path.join(name);
            warning.get_or_insert_with(|| {
                format!("other users of this machine can read {}: {why}; use `chmod 600`", file.display())
            });
        }
    }
    let what = "other users of this machine can replace files in";
    let opened = restrict_folder(folder, is_shared).err();
    warning.or_else(|| opened.map(|why| format!("{what} {}: {why}; use `chmod 700`", path.display())))
}

#[cfg(not(unix))]
pub(super) fn restrict<'a>(
    _: &Path,
    _: &Folder,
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
    // Some file systems have no permissions, and report success for each change.
    check(changed, mode(), GROUP_AND_OTHERS)
}

/// Restricts access to a directory to its owner. A directory for several users is not changed; it causes an
/// error only if others can write to it.
#[cfg(unix)]
fn restrict_folder(folder: &Folder, is_shared: bool) -> Result<(), String> {
    use std::os::unix::fs::PermissionsExt;

    const STICKY: u32 = 0o1000;
    const FOR_A_GROUP: u32 = 0o2020;
    let mode = || folder.metadata().map(|metadata| metadata.permissions().mode() & 0o7777);
    let before = mode().map_err(|error| error.to_string())?;
    if before & GROUP_AND_OTHERS == 0 || before & STICKY != 0 {
        return Ok(());
    }
    if is_shared || before & FOR_A_GROUP == FOR_A_GROUP {
        return check(Ok(()), Ok(before), 0o022);
    }
    check(folder.set_permissions(PermissionsExt::from_mode(before & !GROUP_AND_OTHERS)), mode(), 0o022)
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
