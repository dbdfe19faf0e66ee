//! Keeps root from locking a service out of its data directory.
//!
//! Opening a directory for writing restricts it to its owner, and the files that root creates go to that
//! owner. The owner is the wrong user if the service has access only through a group, as on many container
//! volumes. So each command that opens a directory for writing calls one of these checks first.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::failure::CommandFailure;

/// The id of the user root, and of its group.
const ROOT: u32 = 0;

const GROUP_WRITE: u32 = 0o020;

/// Fails for root if the store at `path` belongs to a user who does not own the directory.
pub(crate) fn check_existing(path: &Path) -> Result<(), CommandFailure> {
    let (Ok(directory), Ok(file)) = (path.metadata(), path.join("lock").metadata()) else { return Ok(()) };
    let user = file.uid();
    if rustix::process::geteuid().is_root() && user != ROOT && user != directory.uid() {
        return Err(CommandFailure::plain(format_args!(
            "cannot write to {} as root: user {user} owns its files but not the directory, and could not read new \
             ones; run the command with sudo -u '#{user}'",
            path.display()
        )));
    }
    Ok(())
}

/// Fails for root if a new store at `path` would belong to root, although its place is set up for another
/// group. No file tells yet which user the service has.
pub(crate) fn check_new(path: &Path) -> Result<(), CommandFailure> {
    if path.join("lock").exists() {
        return check_existing(path);
    }

    let mut places = path.ancestors().chain([Path::new(".")]);
    let Some(place) = places.find_map(|place| place.metadata().ok()) else { return Ok(()) };
    let group = place.gid();
    let is_for_group = place.uid() == ROOT && group != ROOT && place.mode() & GROUP_WRITE != 0;
    if rustix::process::geteuid().is_root() && is_for_group {
        let path = path.display();
        return Err(CommandFailure::plain(format_args!(
            "cannot create a store in {path} as root: group {group} may write there, but could not read the new files; \
             run the command as the user of the service, or first run `install -d -m 700 -o USER {path}`"
        )));
    }
    Ok(())
}
