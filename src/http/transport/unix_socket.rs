//! Listens on a Unix socket for clients on the same host, and creates and removes the socket's file.
//!
//! | at the path | result |
//! | --- | --- |
//! | nothing | a new socket |
//! | a socket without a listener, as after a crash | it is replaced |
//! | a socket with a listener, or any other file | an error; the file stays |

use std::fs::{self, Metadata, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::{self, Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};

use super::listener::BACKLOG;

/// The file of a listening Unix socket. Dropping this value removes the file, unless another file has
/// replaced it.
///
/// Drop it before the listener. The file is recognized by its inode, which a new file may reuse once the
/// listener is closed.
#[derive(Debug)]
pub(crate) struct SocketFile {
    /// Absolute, in case the process changes its working directory.
    path: PathBuf,
    created: Metadata,
}

/// Listens at `path`, replacing a stale socket file if there is one. Error messages give the reason, but do
/// not include the path. The umask determines who can connect.
pub(crate) fn bind(path: &Path) -> io::Result<(SocketFile, UnixListener)> {
    let absolute = path::absolute(path)?;
    clear_path(path)?;
    let listener = UnixListener::bind(path).map_err(explain)?;
    Ok((SocketFile { path: absolute, created: fs::symlink_metadata(path)? }, listener))
}

/// Like [`bind`], but only this user and root can connect, whatever the umask is.
pub(crate) fn bind_private(path: &Path) -> io::Result<(SocketFile, UnixListener)> {
    let absolute = path::absolute(path)?;
    clear_path(path)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.bind(&SockAddr::unix(path)?).map_err(explain)?;
    let file = SocketFile { path: absolute, created: fs::symlink_metadata(path)? };

    // A socket refuses all connections until it listens, so nobody can connect before its mode is set.
    fs::set_permissions(path, Permissions::from_mode(0o600))?;
    socket.listen(BACKLOG)?;
    Ok((file, OwnedFd::from(socket).into()))
}

/// Removes a stale socket at `path`, if there is one. Fails as [`check_path`] does.
fn clear_path(path: &Path) -> io::Result<()> {
    if check_path(path)? {
        fs::remove_file(path).map_err(explain)?;
    }
    Ok(())
}

/// Returns whether a stale socket is at `path`. Fails if anything else is there, or if the path is too long.
pub(crate) fn check_path(path: &Path) -> io::Result<bool> {
    let address = SockAddr::unix(path).map_err(|error| {
        let bytes = path.as_os_str().len();
        io::Error::new(
            error.kind(),
            format!("the path has {bytes} bytes; use one of up to 100, the limit for sockets"),
        )
    })?;

    let Ok(existing) = fs::symlink_metadata(path) else { return Ok(false) };
    check_is_stale(&existing, &address)?;
    Ok(true)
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
