//! sled 0.34 with default options. A durable write is an insert and `flush()`, as the manual recommends. On
//! Linux, `flush()` calls `sync_file_range`, which never flushes the device. So the durable rows are printed,
//! but are not comparable. Without `flush()`, a thread of sled flushes twice a second.

use std::path::Path;

use super::{Contestant, Reader, Sync, look_at};
use crate::Result;
use crate::shared::keys::VALUE;

pub struct Sled {
    database: sled::Db,
    sync: Sync,
}

impl Sled {
    pub fn open(directory: &Path, sync: Sync) -> Result<Self> {
        Ok(Self { database: sled::Config::new().path(directory).open()?, sync })
    }
}

impl Contestant for Sled {
    fn load(&self, keys: &mut dyn Iterator<Item = String>) -> Result<()> {
        for key in keys {
            self.database.insert(key, &VALUE[..])?;
        }
        self.database.flush()?;
        Ok(())
    }

    fn set(&self, key: &str, value: &[u8]) -> Result<()> {
        self.database.insert(key, value)?;
        if self.sync == Sync::Each {
            self.database.flush()?;
        }
        Ok(())
    }

    fn reader(&self) -> Result<Box<dyn Reader + '_>> {
        Ok(Box::new(SledReader(&self.database)))
    }
}

struct SledReader<'a>(&'a sled::Db);

impl Reader for SledReader<'_> {
    fn get(&mut self, key: &str) -> Result<Option<usize>> {
        Ok(self.0.get(key)?.map(|value| look_at(&value)))
    }
}
