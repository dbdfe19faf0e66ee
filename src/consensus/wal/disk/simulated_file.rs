//! One file of a [`SimulatedDisk`](super::simulated::SimulatedDisk). It tracks unsynced writes by sector, so
//! that it can compute what the file might contain after a power loss.

use std::collections::{BTreeMap, BTreeSet};

use crate::consensus::wal::segment::mix;

/// Size of a sector: a disk writes it atomically, unless the power fails.
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Default)]
pub(super) struct FileState {
    /// The content that was fsynced.
    pub(super) durable: Vec<u8>,
    /// The content that a reader sees, including unsynced writes.
    pub(super) current: Vec<u8>,
    /// For each sector that was written since the last fsync, its content after each write, oldest first.
    pub(super) unsynced: BTreeMap<usize, Vec<SectorVersion>>,
    /// On a copy-on-write disk, the pages that were overwritten since the last fsync. Each takes extra space.
    pub(super) copied: BTreeSet<usize>,
}

/// Content of a sector after a write.
#[derive(Clone)]
pub(super) struct SectorVersion {
    /// Value of the disk's write counter for the write that produced this content.
    write: u64,
    content: Vec<u8>,
}

impl FileState {
    /// Creates a file with `content`, all of which is durable.
    pub(super) fn with_content(content: Vec<u8>) -> Self {
        Self { durable: content.clone(), current: content, ..Self::default() }
    }

    pub(super) fn write(&mut self, write: u64, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        write_at(&mut self.current, offset, bytes);
        for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let content = sector_of(&self.current, sector).to_vec();
            self.unsynced.entry(sector).or_default().push(SectorVersion { write, content });
        }
    }

    /// Makes everything up to write number `upto` durable. Later writes stay unsynced.
    pub(super) fn sync(&mut self, upto: u64) {
        self.copied.clear();
        let durable = &mut self.durable;
        self.unsynced.retain(|sector, versions| {
            let covered = versions.iter().take_while(|version| version.write <= upto).count();
            if let Some(version) = versions.drain(..covered).next_back() {
                write_at(durable, sector * SECTOR_BYTES, &version.content);
            }
            !versions.is_empty()
        });
    }

    /// Returns a random choice among the contents that the file could have after a power loss.
    pub(super) fn after_power_loss(&self, random: &mut Random) -> Vec<u8> {
        let mut content = self.durable.clone();

        // If the file has grown since the last fsync, any part of the new length may survive.
        if self.current.len() > content.len() {
            let grown = random.below(self.current.len() - content.len() + 1);
            content.resize(content.len() + grown, 0);
        }

        // Choose the sector that is written only in part. Half of the time the number is out of range, and no
        // sector is torn.
        let torn = random.below(self.unsynced.len().max(1) * 2);
        for (number, (sector, versions)) in self.unsynced.iter().enumerate() {
            // Keep one of the unsynced versions, or the durable one.
            let kept = random.below(versions.len() + 1);
            if kept == 0 {
                continue;
            }
            let new = &versions[kept - 1].content;
            let start = sector * SECTOR_BYTES;
            let end = content.len().min(start + new.len());
            if start < end {
                tear(&mut content[start..end], new, number == torn, random);
            }
        }
        content
    }
}

/// Copies `new` over `old`. If `torn` is set, simulates an interrupted write: it copies only a random prefix,
/// and sometimes random bytes after it.
fn tear(old: &mut [u8], new: &[u8], torn: bool, random: &mut Random) {
    let prefix = if torn { random.below(old.len() + 1) } else { old.len() };
    let mixed = torn && random.below(2) == 0;
    for (at, (old, new)) in old.iter_mut().zip(new).enumerate() {
        if at < prefix || (mixed && random.below(2) == 0) {
            *old = *new;
        }
    }
}

fn sector_of(content: &[u8], sector: usize) -> &[u8] {
    let start = sector * SECTOR_BYTES;
    &content[start..content.len().min(start + SECTOR_BYTES)]
}

/// A small random number generator. It is implemented here so that a seed always produces the same numbers.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        (mix(self.0) % bound as u64) as usize
    }
}

/// Writes `bytes` at `offset`, and extends `content` as needed. Any gap before `offset` is filled with zeros.
fn write_at(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    content.resize(content.len().max(offset), 0);
    let (within, beyond) = bytes.split_at(bytes.len().min(content.len() - offset));
    content[offset..][..within.len()].copy_from_slice(within);
    content.extend_from_slice(beyond);
}
