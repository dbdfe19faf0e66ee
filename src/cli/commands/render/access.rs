//! Who may use an output file: its owner, group, mode and ACL. A file that replaces it must get all four.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, fchown};
use std::path::Path;

/// The owner, group, mode and ACL of a file.
pub(super) struct FileAccess {
    metadata: Metadata,
    /// With an ACL, the group bits of the mode are the ACL's mask. The mode alone would give them to the group.
    acl: Option<Vec<u8>>,
}

impl FileAccess {
    /// Returns `None` if there is no regular file at `path`.
    pub(super) fn of(path: &Path) -> io::Result<Option<Self>> {
        match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => Ok(Some(Self { metadata, acl: acl::read(path)? })),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(None),
        }
    }

    /// Gives the same access to `file`, which only its owner must be able to read so far.
    pub(super) fn copy_to(&self, file: &File) -> io::Result<()> {
        let failed = |what, error| io::Error::other(format!("cannot keep its {what}: {error}"));
        fchown(file, Some(self.metadata.uid()), Some(self.metadata.gid()))
            .map_err(|error| failed("owner and group", error))?;

        // The mode comes last. Before the ACL is right, it would open the file to the wrong users for a moment.
        acl::write(file, self.acl.as_deref()).map_err(|error| failed("ACL", error))?;
        file.set_permissions(self.metadata.permissions())
    }
}

/// POSIX ACLs, which Linux keeps in an extended attribute.
#[cfg(target_os = "linux")]
mod acl {
    use std::fs::File;
    use std::io;
    use std::path::Path;

    use rustix::fs::{XattrFlags, fremovexattr, fsetxattr, getxattr};
    use rustix::io::Errno;

    const ATTRIBUTE: &str = "system.posix_acl_access";

    /// Linux's limit for the value of an extended attribute.
    const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

    pub(super) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
        let mut buffer = vec![0; ATTRIBUTE_BYTES_MAX];
        match getxattr(path, ATTRIBUTE, &mut buffer[..]) {
            Ok(len) => Ok(Some(buffer[..len].to_vec())),
            Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// With `None`, removes the ACL that a new file inherits from the default ACL of its directory.
    pub(super) fn write(file: &File, acl: Option<&[u8]>) -> io::Result<()> {
        match acl {
            Some(acl) => Ok(fsetxattr(file, ATTRIBUTE, acl, XattrFlags::empty())?),
            None => match fremovexattr(file, ATTRIBUTE) {
                Ok(()) | Err(Errno::NODATA | Errno::NOTSUP) => Ok(()),
                Err(error) => Err(error.into()),
            },
        }
    }
}

/// Other systems offer their ACLs only through calls that rustix lacks.
#[cfg(not(target_os = "linux"))]
#[allow(clippy::unnecessary_wraps, reason = "the signatures are those for Linux")]
mod acl {
    use std::fs::File;
    use std::io;
    use std::path::Path;

    pub(super) fn read(_: &Path) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }

    pub(super) fn write(_: &File, _: Option<&[u8]>) -> io::Result<()> {
        Ok(())
    }
}
