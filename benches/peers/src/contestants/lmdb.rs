//! LMDB with the crate `heed`. Durable writes use the default options. Others use `MDB_NOSYNC` with
//! `MDB_WRITEMAP`, the fastest mode that survives a process crash.
//!
//! Each read is a read transaction of its own, because only a new one sees the latest write. This is cheap,
//! as the reader's slot is in thread-local storage by default.

use std::path::Path;

use heed::types::{Bytes, Str};
use heed::{CommitOrAbort, Database, Env, EnvFlags, EnvOpenOptions, WithTls};

use super::{Contestant, Reader, Sync, look_at};
use crate::Result;
use crate::shared::keys::VALUE;

/// Size of the address space in bytes, not of the memory. A million keys need a fraction of it.
const MAP_BYTES: usize = 4 << 30;

pub struct Lmdb {
    env: Env<WithTls>,
    database: Database<'static, Str, Bytes>,
}

impl Lmdb {
    pub fn open(directory: &Path, sync: Sync) -> Result<Self> {
        let mut options = EnvOpenOptions::new();
        options.map_size(MAP_BYTES);
        if sync == Sync::Never {
            // SAFETY: The flags may corrupt the file at a power failure, and these files are removed after
            // the run.
            unsafe { options.flags(EnvFlags::NO_SYNC | EnvFlags::WRITE_MAP) };
        }
        // SAFETY: The directory belongs to this run. Only one process at a time opens it, and only once.
        let env = unsafe { options.open(directory)? };
        let created = env.create_databases_and_commit(env.write_txn()?, |opener, transaction| {
            opener.create_database(transaction, None).map(CommitOrAbort::<_, ()>::Commit)
        });
        let database = created?.unwrap_commit();
        Ok(Self { env, database })
    }
}

impl Contestant for Lmdb {
    fn load(&self, keys: &mut dyn Iterator<Item = String>) -> Result<()> {
        let mut transaction = self.env.write_txn()?;
        for key in keys {
            self.database.put(&mut transaction, &key, &VALUE)?;
        }
        transaction.commit()?;
        Ok(self.env.force_sync()?)
    }

    fn set(&self, key: &str, value: &[u8]) -> Result<()> {
        let mut transaction = self.env.write_txn()?;
        self.database.put(&mut transaction, key, value)?;
        Ok(transaction.commit()?)
    }

    fn reader(&self) -> Result<Box<dyn Reader + '_>> {
        Ok(Box::new(LmdbReader(self)))
    }
}

struct LmdbReader<'a>(&'a Lmdb);

impl Reader for LmdbReader<'_> {
    fn get(&mut self, key: &str) -> Result<Option<usize>> {
        let transaction = self.0.env.read_txn()?;
        Ok(self.0.database.get(&transaction, key)?.map(look_at))
    }
}
