//! Shows the `--check` command a new file as it will be once it is installed.
//!
//! Some checkers choose the format by a file's extension, and others resolve a line such as `include
//! mime.types` relative to the file. But a file with the same extension in the same directory could be loaded
//! by the running program before it is checked. So the check gets a *preview*: an imitation of the file's
//! directory and of all directories above it. For `/srv/proxy/nginx.conf`, it looks like this:
//!
//! ```text
//!   check/etc                     a symbolic link to /etc
//!   check/srv/certificates        a symbolic link to /srv/certificates
//!   check/srv/proxy/mime.types    a symbolic link to /srv/proxy/mime.types
//!   check/srv/proxy/nginx.conf    the new content
//!   check/srv/proxy/hosts.conf    the new content of another file of the same rendering
//! ```

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::target::TargetFile;

/// Maximum number of entries of one directory that a preview links to. It bounds the delay if the output file
/// is below a huge directory, such as `/tmp`.
const LINKS_PER_DIRECTORY_MAX: usize = 10_000;

/// The preview of one output file. Dropping it removes the preview from the disk.
pub(super) struct CheckPreview {
    root: PathBuf,
    /// The path of the output file's new content within the preview.
    pub(super) file: PathBuf,
}

impl CheckPreview {
    /// Builds the preview of `checked`, which must be one of `targets` and must have new content.
    pub(super) fn build(checked: &TargetFile<'_>, targets: &[TargetFile<'_>]) -> io::Result<Self> {
        let root = checked.directory.path.join("check");
        let file = root.join(checked.path.strip_prefix("/").map_err(io::Error::other)?);
        let preview = Self { root, file };

        // A process that was killed may have left its preview behind. It must be gone, because the files
        // below would otherwise be written through its symbolic links.
        if preview.root.try_exists()? {
            fs::remove_dir_all(&preview.root)?;
        }

        let mut directories = BTreeSet::new();
        for target in targets {
            if let Some(staged) = &target.staged
                && let Ok(relative) = target.path.strip_prefix("/")
            {
                let path = preview.root.join(relative);
                fs::create_dir_all(path.with_file_name(""))?;
                if target.path != checked.path {
                    // A link leaves the other file under the protection of its own directory.
                    symlink(staged.path(), path)?;
                } else if fs::hard_link(staged.path(), &path).is_err() {
                    fs::copy(staged.path(), path)?;
                }
                directories.extend(relative.ancestors().skip(1));
            }
        }

        // A check may search the file's directory recursively. If an entry of that directory contains the
        // preview, a link to it would send the search around in a cycle.
        let excluded = preview.root.ancestors().find(|ancestor| ancestor.parent() == checked.path.parent());
        for relative in directories {
            link_entries(&Path::new("/").join(relative), &preview.root.join(relative), excluded);
        }
        Ok(preview)
    }
}

impl Drop for CheckPreview {
    fn drop(&mut self) {
        // This removes the symbolic links, and does not follow them.
        let _ = fs::remove_dir_all(&self.root);
    }
}

/// Adds to `imitation` a symbolic link to each entry of the directory `real` that `imitation` lacks, except
/// `excluded`.
///
/// Errors are ignored, because most checks need none of the links, and the user may not be allowed to list
/// the directory. A check that needs a missing file reports its own error.
fn link_entries(real: &Path, imitation: &Path, excluded: Option<&Path>) {
    let Ok(entries) = fs::read_dir(real) else { return };
    for entry in entries.take(LINKS_PER_DIRECTORY_MAX).flatten() {
        if excluded != Some(entry.path().as_path()) {
            let _ = symlink(entry.path(), imitation.join(entry.file_name()));
        }
    }
}
