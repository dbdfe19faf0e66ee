//! Notifications for systemd (`sd_notify`), if the server runs as a service with `Type=notify`, as in etcd's
//! own unit.
//!
//! Each message is a datagram to the socket in NOTIFY_SOCKET. Without that variable, nothing is sent. The
//! protocol is implemented here because the crate `sd-notify` cannot send to abstract sockets.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::unix::net::UnixDatagram;
use std::process;
use std::time::Duration;

use crossbeam_channel::{Sender, bounded};

use crate::base::os::threads::spawn;

/// Interval between the requests that ask systemd to extend the start timeout.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);

/// How much more time each request asks systemd to allow for the start. It is longer than the interval
/// between requests, because a busy machine may delay the next request.
const TIMEOUT_EXTENSION: Duration = Duration::from_secs(60);

/// Tells systemd that the server accepts clients.
pub(super) fn ready() {
    notify("READY=1");
}

/// Tells systemd that the server is stopping.
pub(super) fn stopping() {
    notify("STOPPING=1");
}

/// Resets the watchdog. The server calls this once in each [`watchdog_interval`].
pub(super) fn alive() {
    notify("WATCHDOG=1");
}

/// Returns the interval between two calls of [`alive`], if the service has a watchdog.
pub(super) fn watchdog_interval() -> Option<Duration> {
    let number = |name| env::var(name).ok()?.parse::<u64>().ok();
    let is_for_us = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(process::id()));
    // Notify the watchdog after half of its timeout, as systemd recommends.
    let timeout_micros = number("WATCHDOG_USEC")?;
    if is_for_us && timeout_micros > 0 { Some(Duration::from_micros(timeout_micros / 2)) } else { None }
}

/// Keeps extending systemd's start timeout while this value exists, because a large data directory takes long
/// to open.
pub(super) struct StartTimeoutExtension(
    #[allow(dead_code, reason = "dropping it stops the thread")] Option<Sender<()>>,
);

impl StartTimeoutExtension {
    /// Starts a thread that regularly asks systemd for more time. Does nothing if the server does not run
    /// under systemd.
    pub(super) fn request() -> Self {
        if env::var_os("NOTIFY_SOCKET").is_none() {
            return Self(None);
        }
        let (sender, ended) = bounded(0);
        let send_request = || notify(&format!("EXTEND_TIMEOUT_USEC={}", TIMEOUT_EXTENSION.as_micros()));
        // Send the first request from this thread, so that it is certain to arrive before READY=1.
        send_request();
        let send_requests = move || {
            while ended.recv_timeout(EXTEND_INTERVAL) == Err(crossbeam_channel::RecvTimeoutError::Timeout) {
                send_request();
            }
        };
        // If the thread cannot start, the timeout of the unit applies.
        let _ = spawn("spinney-notify", send_requests);
        Self(Some(sender))
    }
}

/// Sends `message` to the service manager, if there is one. Errors are ignored, since the server works
/// without it.
fn notify(message: &str) {
    if let Some(socket) = env::var_os("NOTIFY_SOCKET") {
        let _ = send(&socket, message.as_bytes());
    }
}

fn send(socket: &OsStr, message: &[u8]) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;
        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        return sender.send_to_addr(message, &address).map(drop);
    }
    sender.send_to(message, socket).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_reach_path_and_abstract_sockets() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify");
        let manager = UnixDatagram::bind(&path).unwrap();
        send(path.as_os_str(), b"READY=1").unwrap();
        let mut message = [0; 20];
        assert_eq!(manager.recv(&mut message).unwrap(), 7);
        #[cfg(target_os = "linux")]
        {
            use std::os::linux::net::SocketAddrExt as _;
            let name = format!("spinney-test-{}", process::id());
            let address = std::os::unix::net::SocketAddr::from_abstract_name(&name).unwrap();
            let manager = UnixDatagram::bind_addr(&address).unwrap();
            send(OsStr::new(&format!("@{name}")), b"STOPPING=1").unwrap();
            assert_eq!(manager.recv(&mut message).unwrap(), 10);
        }
    }
}
