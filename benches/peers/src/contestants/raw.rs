//! The baseline without a database: a file and a hash map.
//!
//! A write is one `pwrite` of 128 bytes to a preallocated log, with `fdatasync` if it is durable. A read is a
//! lookup in a `HashMap` with a lock. Opening reads a file with all keys into the map. The log and the map
//! are independent, so this is no usable store.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, RwLock};

use super::{Contestant, Reader, Sync, look_at};
use crate::Result;
use crate::shared::keys::VALUE;

const RECORD: usize = 128;
const LOG_BYTES: usize = 4 << 20;

pub struct Raw {
    log: File,
    /// Position of the next record.
    position: Mutex<usize>,
    sync: Sync,
    keys: std::path::PathBuf,
    map: RwLock<HashMap<String, Arc<[u8]>>>,
}

impl Raw {
    pub fn open(directory: &Path, sync: Sync) -> Result<Self> {
        let (log, keys) = (directory.join("log"), directory.join("keys"));
        if !log.exists() {
            // Small writes avoid large folios in the page cache. With those, each fsync would write back a
            // whole folio.
            let mut file = File::create(&log)?;
            for _ in 0..LOG_BYTES / 4096 {
                file.write_all(&[0; 4096])?;
            }
            file.sync_all()?;
        }
        let text = fs::read_to_string(&keys).unwrap_or_default();
        let map = text.lines().map(|key| (key.to_owned(), Arc::from(VALUE))).collect();
        Ok(Self {
            log: File::options().write(true).open(&log)?,
            position: Mutex::new(0),
            sync,
            keys,
            map: RwLock::new(map),
        })
    }
}

impl Contestant for Raw {
    fn load(&self, keys: &mut dyn Iterator<Item = String>) -> Result<()> {
        let mut file = std::io::BufWriter::new(File::create(&self.keys)?);
        for key in keys {
            writeln!(file, "{key}")?;
        }
        Ok(file.into_inner()?.sync_all()?)
    }

    fn set(&self, _: &str, value: &[u8]) -> Result<()> {
        let mut position = self.position.lock().map_err(|_| "another thread panicked")?;
        let mut record = [0; RECORD];
        record[..value.len()].copy_from_slice(value);
        self.log.write_all_at(&record, *position as u64)?;
        if self.sync == Sync::Each {
            self.log.sync_data()?;
        }
        *position = (*position + RECORD) % LOG_BYTES;
        Ok(())
    }

    fn reader(&self) -> Result<Box<dyn Reader + '_>> {
        Ok(Box::new(RawReader(&self.map)))
    }
}

struct RawReader<'a>(&'a RwLock<HashMap<String, Arc<[u8]>>>);

impl Reader for RawReader<'_> {
    fn get(&mut self, key: &str) -> Result<Option<usize>> {
        let value = self.0.read().map_err(|_| "another thread panicked")?.get(key).cloned();
        Ok(value.map(|value| look_at(&value)))
    }
}
