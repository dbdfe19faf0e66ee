//! An etcd process in v2 mode, if etcd is installed.

use std::net::SocketAddr;

use crate::support::addresses::free_addresses;
use crate::support::launcher::{Process, start_etcd};

/// An etcd process, which is stopped when this value is dropped.
pub(crate) struct Etcd {
    _process: Process,
    pub(crate) address: SocketAddr,
    _directory: tempfile::TempDir,
}

impl Etcd {
    /// Starts etcd on free ports. Returns `None` if it is not installed.
    pub(crate) fn start() -> Option<Self> {
        let directory = crate::support::directory();
        let addresses = free_addresses(2);
        let process = start_etcd(&directory.path().join("data"), addresses[0], addresses[1])?;
        Some(Self { _process: process, address: addresses[0], _directory: directory })
    }
}
