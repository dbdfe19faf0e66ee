//! Listens on a Unix socket for clients on the same host, and creates and removes the socket's file.
//!
//! | at the path | result |
//! | --- | --- |
//! | nothing | a new socket, with the permissions that the umask allows |
//! | a socket without a listener, as after a crash | it is replaced |
//! | a socket with a listener, or any other file | an error; the file stays |

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::os::unix::net::UnixListener;
use std::path::{self, Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};

/// The file of a listening Unix socket. Dropping this value removes the file, unless another file has
/// replaced it.
///
/// Drop it before the listener. The file is recognized by its inode, which a new file may reuse once the
/// listener is closed.
#[derive(Debug)]
pub(crate) struct SocketFile {
    /// Absolute, in case the program changes its working directory.
    path: PathBuf,
    created: Metadata,
}

/// Listens at `path`, replacing a stale socket file if there is one. Error messages give the reason, but do
/// not include the path.
pub(crate) fn bind(path: &Path) -> io::Result<(SocketFile, UnixListener)> {
    let absolute = path::absolute(path)?;
    let address = SockAddr::unix(path).map_err(|error| {
        let bytes = path.as_os_str().len();
        io::Error::new(
            error.kind(),
            format!("the path has {bytes} bytes; use one of up to 100, the limit for sockets"),
        )
    })?;

    if let Ok(existing) = fs::symlink_metadata(path) {
        check_is_stale(&existing, &address)?;
        fs::remove_file(path).map_err(explain)?;
    }
    let listener = UnixListener::bind(path).map_err(explain)?;
    Ok((SocketFile { path: absolute, created: fs::symlink_metadata(path)? }, listener))
}

/// Fails unless `existing` is a socket at which no server listens.
fn check_is_stale(existing: &Metadata, address: &SockAddr) -> io::Result<()> {
    if !existing.file_type().is_socket() {
        let message = "the path exists and is not a socket; remove the file, or use another path";
        return Err(io::Error::new(ErrorKind::AlreadyExists, message));
    }

    // Connect without blocking. Otherwise this would hang if the listening process is frozen and its queue is
    // full.
    let probe = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    probe.set_nonblocking(true)?;
    match probe.connect(address).map_err(|error| error.kind()) {
        Err(ErrorKind::ConnectionRefused) => Ok(()),
        Err(kind @ ErrorKind::PermissionDenied) => Err(io::Error::new(
            kind,
            "this user may not use the socket there; remove it, or use another path",
        )),
        _ => Err(io::Error::new(
            ErrorKind::AddrInUse,
            "another program listens there; stop it, or use another path",
        )),
    }
}

fn explain(error: io::Error) -> io::Error {
    let message = match error.kind() {
        ErrorKind::NotFound => "its directory does not exist; create it first",
        ErrorKind::PermissionDenied => "this user may not write to its directory",
        _ => return error,
    };
    io::Error::new(error.kind(), message)
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let id = |file: &Metadata| (file.dev(), file.ino());
        if fs::symlink_metadata(&self.path).is_ok_and(|file| id(&file) == id(&self.created)) {
            // An error is harmless, because the next server replaces a stale socket file.
            let _ = fs::remove_file(&self.path);
        }
    }
}
