//! [`NewHistory`]: the clock reading and the random numbers that a restore or a recovery needs to create a
//! new cluster.

use std::sync::Arc;

use super::backup;
use super::recover::RecoverableDirectory;
use crate::base::model::ids::{ClusterId, Timestamp};
use crate::consensus::wal::{Disk, WalConfig};
use crate::engine::StoreConfig;
use crate::engine::clock::Clock;
use crate::engine::ids::{random, random_cluster};
use crate::error::Error;
use crate::state::replica::Replica;

/// The non-deterministic inputs of a restore or a recovery. They are passed in so that reproducible tests can
/// choose them.
#[derive(Clone, Copy, Debug)]
pub struct NewHistory {
    /// Id of the new cluster.
    pub cluster: ClusterId,
    /// Reading of the wall clock.
    pub now: Timestamp,
    /// The config of the new write-ahead log. Restoring a backup uses all of it. Recovering a member's
    /// directory after a loss of quorum uses only `salt_seed`.
    pub wal: WalConfig,
}

impl NewHistory {
    /// Creates the inputs for a real restore or recovery: the current time, a random cluster id and a random
    /// seed for the log.
    pub(crate) fn draw() -> Self {
        let segment_bytes = StoreConfig::default().segment_bytes;
        Self {
            cluster: random_cluster(),
            now: Clock::start(Timestamp::default()).now(),
            wal: WalConfig { segment_bytes, salt_seed: random() },
        }
    }

    /// Restores `backup` on the empty `disk`.
    pub fn restore(self, backup: &[u8], disk: Arc<dyn Disk>) -> Result<(), Error> {
        backup::restore_as(self, backup, || Ok(disk))?;
        Ok(())
    }

    /// Turns the member on `disk` into a cluster of one.
    pub fn recover(self, disk: Arc<dyn Disk>) -> Result<(), Error> {
        RecoverableDirectory::read_from(disk)?.recover(self)?;
        Ok(())
    }
}

/// Returns a backup of a replica that a test drives directly, without an engine. [`NewHistory::restore`] can
/// restore it.
pub fn backup_of(replica: &Replica, now: Timestamp) -> Result<Vec<u8>, Error> {
    let (header, content) = replica.capture();
    let mut bytes = Vec::new();
    backup::write(header, content, now, &mut bytes)?;
    Ok(bytes)
}
