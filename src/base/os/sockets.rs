//! Differences between the sockets of operating systems.

use std::io;

/// Filters the result of setting a socket option. macOS refuses options with `EINVAL` once the peer has reset the
/// connection. The next read does not block then, and may still return the peer's reason for the reset.
pub(crate) fn unless_reset(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if cfg!(unix) && error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        result => result,
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn only_the_error_after_a_reset_is_ignored() {
        assert!(unless_reset(Err(io::Error::from_raw_os_error(libc::EINVAL))).is_ok());
        assert!(unless_reset(Err(io::Error::from_raw_os_error(libc::EBADF))).is_err());
        // The standard library reports a timeout of zero like this.
        assert!(unless_reset(Err(io::ErrorKind::InvalidInput.into())).is_err());
    }
}
