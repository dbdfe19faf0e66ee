//! Divides the process's file descriptors between client connections and the store, so that many clients
//! cannot prevent the store from opening its files.

use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::base::problem::{HealthProblem, ProblemKind};
use crate::http::Limits;

/// Number of file descriptors reserved for log files, snapshots and connections to other members.
const RESERVED_DESCRIPTORS: usize = 256;

/// Number of file descriptors that this process may use.
#[derive(Clone, Copy)]
pub(super) struct DescriptorBudget {
    limit: usize,
    /// Number of descriptors for client connections.
    for_clients: usize,
}

impl DescriptorBudget {
    /// Raises the process's soft limit on open files to the hard limit. Service managers such as systemd
    /// expect a program to do this itself.
    pub(super) fn raise() -> Self {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let raised =
            current != maximum && setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
        let limit = if raised { maximum } else { current };
        let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        Self { limit, for_clients: limit - RESERVED_DESCRIPTORS.min(limit / 4) }
    }

    /// Returns `limits` with the maximum number of connections lowered to what the available file descriptors
    /// allow.
    pub(super) fn limit_connections(
        &mut self,
        mut limits: Limits,
        descriptors_per_connection: usize,
    ) -> Limits {
        limits.connections = limits.connections.min(self.for_clients / descriptors_per_connection).max(1);
        self.for_clients = limits.connections * descriptors_per_connection;
        limits
    }

    /// Returns a problem if no file descriptor is left for another client.
    pub(super) fn problem(self) -> Option<HealthProblem> {
        // The system always assigns the lowest free number. So duplicating stderr shows that all descriptors
        // below the duplicate are in use.
        let next = io::stderr().as_fd().try_clone_to_owned().map(|copy| copy.as_raw_fd());
        let has_capacity =
            next.is_ok_and(|next| usize::try_from(next).is_ok_and(|next| next < self.for_clients));
        if has_capacity {
            return None;
        }

        let text = format!(
            "new clients may have to wait, because {} of {} file descriptors are in use; raise the limit with LimitNOFILE= \
             in the systemd unit, or with `ulimit -n`",
            self.for_clients, self.limit
        );
        Some(HealthProblem::new(ProblemKind::NoDescriptors, text))
    }
}
