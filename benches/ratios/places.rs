//! The stores that the callers are spread over.
//!
//! The clusters are those of `spinney::testing`, which can slow a disk down. Their connections pass through proxies,
//! for a row as for its floor.

use std::time::Duration;

use spinney::Store;
use spinney::testing::Cluster;
use tempfile::TempDir;

use crate::Result;

pub(crate) type Start = fn() -> Result<Place>;

/// The places, by their names on the command line.
pub(crate) const PLACES: [(&str, Start); 5] = [
    ("standalone", Place::standalone),
    ("members", || Place::cluster(MEMBERS, 0, None)),
    ("slow-disks", || Place::cluster(MEMBERS, 0, Some(SLOW_FSYNC))),
    ("mirrors", || Place::cluster(0, 3, None)),
    ("mixed", || Place::cluster(MEMBERS, 1, None)),
];

const MEMBERS: usize = 3;
const SLOW_FSYNC: Duration = Duration::from_millis(5);

pub(crate) struct Place {
    /// If members are among them, the leader is the first, and so the store of a lone caller.
    pub(crate) stores: Vec<Store>,
    _cluster: Option<Cluster>,
    _directory: Option<TempDir>,
}

impl Place {
    fn standalone() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        Ok(Self { stores: vec![Store::open(directory.path())?], _cluster: None, _directory: Some(directory) })
    }

    /// Starts a cluster, whose callers use so many of its `members`, and so many `mirrors`.
    fn cluster(members: usize, mirrors: usize, fsync_delay: Option<Duration>) -> Result<Self> {
        let cluster = Cluster::start(MEMBERS)?;
        if let Some(delay) = fsync_delay {
            (0..MEMBERS).for_each(|member| cluster.slow_disk(member, delay));
        }

        let leader = cluster.leader().ok_or("there is no leader")?;
        let mut stores = Vec::from_iter((0..members).map(|n| cluster.store((leader + n) % MEMBERS)));
        for _ in 0..mirrors {
            stores.push(cluster.mirror()?.store());
        }
        Ok(Self { stores, _cluster: Some(cluster), _directory: None })
    }
}
