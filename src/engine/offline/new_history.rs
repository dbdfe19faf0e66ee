//! [`NewHistory`]: the time and the random numbers with which a restore or a recovery begins a history.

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

/// The inputs of a restore or a recovery that do not come from the data. Seeded tests choose them.
#[derive(Clone, Copy, Debug)]
pub struct NewHistory {
    /// Id of the new cluster.
    pub cluster: ClusterId,
    /// Reading of the wall clock.
    pub now: Timestamp,
    /// Config of the new log. A recovery uses only its seed.
    pub wal: WalConfig,
}

impl NewHistory {
    /// Reads the clock, and draws the random numbers.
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

/// Returns a backup of a replica that no engine drives, for [`NewHistory::restore`].
pub fn backup_of(replica: &Replica, now: Timestamp) -> Result<Vec<u8>, Error> {
    let (header, content) = replica.capture();
    let mut bytes = Vec::new();
    backup::write(header, content, now, &mut bytes)?;
    Ok(bytes)
}
