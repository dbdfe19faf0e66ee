//! Limit of file descriptors. Each client needs one, and so does each file of the log.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::base::problem::{Problem, ProblemKind};
use crate::http::Limits;

/// Number of descriptors reserved for the log, other members and snapshots.
const RESERVE: usize = 256;

/// Number of file descriptors that this process may use.
#[derive(Clone, Copy)]
pub(super) struct Descriptors {
    limit: usize,
    /// Number of descriptors for client connections.
    for_clients: usize,
}

impl Descriptors {
    /// Raises the soft limit to the hard limit, which service managers leave to the program.
    pub(super) fn raise() -> Self {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let raised =
            current != maximum && setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
        let limit = if raised { maximum } else { current };
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        Self { limit, for_clients: limit - RESERVE.min(limit / 4) }
    }

    /// Lowers the maximum number of connections to what the descriptors allow.
    pub(super) fn bound(&mut self, mut limits: Limits, descriptors_per_connection: usize) -> Limits {
        limits.connections = limits.connections.min(self.for_clients / descriptors_per_connection).max(1);
        self.for_clients = limits.connections * descriptors_per_connection;
        limits
    }

    /// Describes the problem if no descriptor is left for another client.
    pub(super) fn problem(self) -> Option<Problem> {
        // The system assigns the lowest free number.
        let next = io::stderr().as_fd().try_clone_to_owned().map(|copy| copy.as_raw_fd());
        let is_full = next.is_ok_and(|next| usize::try_from(next).is_ok_and(|next| next < self.for_clients));
        (!is_full).then(|| {
            let text = format!(
                "new clients may have to wait, because {} of {} file descriptors are in use; raise the limit with LimitNOFILE= \
                 in the systemd unit, or with `ulimit -n`",
                self.for_clients, self.limit
            );
Problem::new(ProblemKind::NoDescriptors, text)
        })
    }
}
