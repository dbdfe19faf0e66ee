//! The kinds of store on which the application runs.

use std::time::Duration;

use spinney::error::WalError;
use spinney::testing::Cluster;
use spinney::{Builder, Error, Store};
use tempfile::TempDir;

use super::ledger::Numbers;
use crate::support::{directory, wait_until, with_small_sizes};

/// A burst of writes fills a queue of this size.
const QUEUE_BYTES: usize = 16 << 10;

/// No timeout may hide a hang.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug)]
pub(super) enum StoreKind {
    InMemory,
    OnDisk,
    Member,
    Mirror,
}

impl StoreKind {
    pub(super) const ALL: [Self; 4] = [Self::InMemory, Self::OnDisk, Self::Member, Self::Mirror];

    /// How long a closing store waits for a silent cluster. On a busy machine, a healthy cluster can be that slow.
    pub(super) fn close_timeout(self) -> Duration {
        match self {
            Self::InMemory | Self::OnDisk => Duration::MAX,
            Self::Member => Duration::from_millis(300),
            Self::Mirror => Duration::from_secs(1),
        }
    }
}

/// What outlives the application's store.
pub(super) enum Deployment {
    InMemory,
    OnDisk(TempDir),
    Member(Cluster),
    Mirror(Cluster),
}

fn configure(builder: Builder) -> Builder {
    with_small_sizes(builder).queue_bytes(QUEUE_BYTES)
}

impl Deployment {
    pub(super) fn start(kind: StoreKind) -> (Self, Store) {
        let start_cluster = |members| {
            Cluster::start_with(members, |builder| configure(builder).request_timeout(REQUEST_TIMEOUT))
                .unwrap()
        };
        match kind {
            StoreKind::InMemory => (Self::InMemory, configure(Store::builder()).open().unwrap()),
            StoreKind::OnDisk => {
                let directory = directory();
                let store = configure(Store::builder()).dir(directory.path()).open().unwrap();
                (Self::OnDisk(directory), store)
            }
            StoreKind::Member => {
                let cluster = start_cluster(3);
                let store = cluster.store(0);
                (Self::Member(cluster), store)
            }
            StoreKind::Mirror => {
                let cluster = start_cluster(1);
                let mirror = cluster.mirror_with(|connector| {
                    connector.queue_bytes(QUEUE_BYTES).request_timeout(REQUEST_TIMEOUT)
                });
                let store = mirror.unwrap().store();
                (Self::Mirror(cluster), store)
            }
        }
    }

    /// Gives up the handle that a test cluster has of the application's store.
    pub(super) fn drop_handles(&self) {
        if let Self::Member(cluster) = self {
            cluster.stop(0);
        }
    }

    /// Returns what the application finds at its next start, or `None` if its store was in memory.
    pub(super) fn reopen(&self) -> Option<Numbers> {
        let store = match self {
            Self::InMemory => return None,
            Self::OnDisk(directory) => {
                // A callback or a check may have dropped the last handle, and the store may still be closing.
                let open = || configure(Store::builder()).dir(directory.path()).open();
                let mut opened = None;
                wait_until("the directory is free", || {
                    !matches!(opened.insert(open()), Err(Error::Log(WalError::InUse { .. })))
                });
                opened.unwrap().unwrap()
            }
            Self::Member(cluster) => cluster.restart(0, false).unwrap(),
            Self::Mirror(cluster) => cluster.store(0),
        };
        let view = store.latest().wait().unwrap();
        Some(
            view.root()
                .descendants()
                .filter_map(|node| Some((node.key().to_string(), node.parse()?)))
                .collect(),
        )
    }
}
