//! Keeps root from locking a service out of its data directory.
//!
//! Opening a directory for writing restricts it to its owner, and the files that root creates go to that
//! owner. The owner is the wrong user if the service has access only through a group, as on many container
//! volumes. So each command that opens a directory for writing calls one of these checks first. A dry run
//! needs no check, because it opens the directory read-only.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::process::geteuid;

use super::failure::CommandFailure;

/// The id of the user root.
const ROOT: u32 = 0;

const GROUP_WRITE: u32 = 0o020;
const OTHERS_WRITE: u32 = 0o002;
/// Marks a directory such as `/tmp`, which is not meant for one service.
const STICKY: u32 = 0o1000;

/// Fails for root if the store at `path` belongs to a user who does not own the directory.
pub(crate) fn check_existing(path: &Path) -> Result<(), CommandFailure> {
    let (Ok(directory), Ok(file)) = (path.metadata(), path.join("lock").metadata()) else { return Ok(()) };
    let user = file.uid();
    if geteuid().is_root() && user != ROOT && user != directory.uid() {
        return Err(CommandFailure::plain(format_args!(
            "cannot write to {} as root: user {user} owns its files but not the directory, and could not read new \
             ones; run the command with sudo -u '#{user}'",
            path.display()
        )));
    }
    Ok(())
}

/// Warns root if the place of a new store is set up for other users, who could not read that store.
///
/// This is no error, because no file tells yet which user the service has, and that user may be root. If `path`
/// holds a store already, [`check_existing`] decides.
pub(crate) fn check_new(path: &Path) -> Result<(), CommandFailure> {
    if path.join("lock").exists() {
        return check_existing(path);
    }

    let mut places = path.ancestors().chain([Path::new(".")]);
    let Some(place) = places.find_map(|place| place.metadata().ok()) else { return Ok(()) };
    let is_shared = place.mode() & (GROUP_WRITE | OTHERS_WRITE) != 0 && place.mode() & STICKY == 0;
    if geteuid().is_root() && is_shared {
        let name = path.display();
        eprintln!(
            "warning: only the owner of {name} can read the new store; if the service runs as another user, run \
             `chown -R USER {name}` afterwards"
        );
    }
    Ok(())
}
