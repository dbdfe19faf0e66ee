//! Finds the file behind symbolic links, for writers that replace a file by renaming another one.

use std::path::{self, Path, PathBuf};
use std::{fs, io};

/// Follows all symbolic links in the path of a file that is to be replaced, because a rename would replace the link
/// itself. The file need not exist, but its directory must: it may be on a volume that is not mounted.
pub(crate) fn resolve(name: &Path) -> io::Result<PathBuf> {
    // `try_exists` fails for a cycle of symbolic links, so the loop below terminates.
    if name.try_exists()? && !name.is_file() {
        return Err(io::Error::other("exists, and is not a file"));
    }
    let mut path = path::absolute(name)?;
    while let Ok(link) = fs::read_link(&path) {
        if path.starts_with("/proc") || path.starts_with("/dev/fd") {
            return Err(io::Error::other("names an open descriptor; give a file"));
        }
        path.set_file_name(link);
    }

    let directory = path.parent().unwrap_or(&path);
    let found = directory
        .canonicalize()
        .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", directory.display())))?;
    Ok(found.join(path.file_name().unwrap_or_default()))
}
