//! The contestants, and the operations that each has.

mod fjall;
mod lmdb;
mod raw;
mod redb;
#[cfg(feature = "rocksdb")]
mod rocksdb;
mod sled;
mod spinney;
mod sqlite;

use std::path::Path;
use std::str::FromStr;

use crate::Result;
use crate::report::Row;
pub use sqlite::durable_sqlite;

/// Durability of writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Sync {
    /// Each write waits for the device.
    Each,
    /// No write waits for the device. If the contestant has the choice, the operating system has the data
    /// when a write returns, so that it survives a process crash.
    Never,
}

/// An open store. Threads share it, and dropping it closes it.
pub trait Contestant: Send + std::marker::Sync {
    /// Writes all keys with [`VALUE`](crate::shared::keys::VALUE), in the fastest way that the store has. They are
    /// durable at the latest when the store is dropped.
    fn load(&self, keys: &mut dyn Iterator<Item = String>) -> Result<()>;

    /// Writes one key in a transaction of its own.
    fn set(&self, key: &str, value: &[u8]) -> Result<()>;

    /// Creates a reader for one thread.
    fn reader(&self) -> Result<Box<dyn Reader + '_>>;
}

/// Reads keys for one thread.
pub trait Reader {
    /// Reads a value, and returns its length. Each read sees the latest write. Values are copied only if the
    /// store needs it.
    fn get(&mut self, key: &str) -> Result<Option<usize>>;
}

/// Reads both ends of a value, because a real caller would use the value too.
fn look_at(value: &[u8]) -> usize {
    std::hint::black_box((value.first(), value.last()));
    value.len()
}

/// The contestants, in the order of the table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Raw,
    Spinney,
    Sqlite,
    Lmdb,
    Redb,
    Fjall,
    Sled,
    #[cfg(feature = "rocksdb")]
    Rocksdb,
}

impl Kind {
    /// Returns the contestants that are compiled in.
    pub fn all() -> &'static [Self] {
        &[
            Self::Raw,
            Self::Spinney,
            Self::Sqlite,
            Self::Lmdb,
            Self::Redb,
            Self::Fjall,
            Self::Sled,
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb,
        ]
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Spinney => "spinney",
            Self::Sqlite => "sqlite",
            Self::Lmdb => "lmdb",
            Self::Redb => "redb",
            Self::Fjall => "fjall",
            Self::Sled => "sled",
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb => "rocksdb",
        }
    }

    /// Returns a note for the table about this contestant's result.
    pub fn note(self, row: Row) -> &'static str {
        match (self, row) {
            (Self::Sled, Row::Durable1 | Row::Durable16 | Row::Durable64) => {
                "does not flush the device: not comparable"
            }
            (Self::Sled, Row::Unsynced) => "loses up to 0.5 s when the process ends",
            (Self::Redb, Row::Unsynced) => "loses all since the last sync when the process ends",
            _ => "",
        }
    }

    /// Opens this contestant in `directory`, which is empty or has its data.
    pub fn open(self, directory: &Path, sync: Sync) -> Result<Box<dyn Contestant>> {
        Ok(match self {
            Self::Raw => Box::new(raw::Raw::open(directory, sync)?),
            Self::Spinney => Box::new(spinney::Spinney::open(directory, sync)?),
            Self::Sqlite => Box::new(sqlite::Sqlite::open(directory, sync)?),
            Self::Lmdb => Box::new(lmdb::Lmdb::open(directory, sync)?),
            Self::Redb => Box::new(redb::Redb::open(directory, sync)?),
            Self::Fjall => Box::new(fjall::Fjall::open(directory, sync)?),
            Self::Sled => Box::new(sled::Sled::open(directory, sync)?),
            #[cfg(feature = "rocksdb")]
            Self::Rocksdb => Box::new(rocksdb::Rocksdb::open(directory, sync)?),
        })
    }
}

impl FromStr for Kind {
    type Err = String;

    fn from_str(text: &str) -> std::result::Result<Self, String> {
        let found = Self::all().iter().find(|kind| kind.name() == text);
        found.copied().ok_or_else(|| format!("there is no contestant {text} in this build"))
    }
}
