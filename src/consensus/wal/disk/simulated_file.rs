//! File of a [`SimulatedDisk`](crate::consensus::wal::SimulatedDisk), with what a loss of power may leave of it.

use std::collections::{BTreeMap, BTreeSet};

use crate::consensus::wal::segment::mix;

/// Size of a sector: a disk writes it atomically, unless the power fails.
const SECTOR_BYTES: usize = 512;

#[derive(Clone, Default)]
pub(super) struct FileState {
    pub(super) durable: Vec<u8>,
    pub(super) current: Vec<u8>,
    /// Versions of each sector since the last sync, oldest first.
    pub(super) unsynced: BTreeMap<usize, Vec<Version>>,
    /// Pages of a copy-on-write disk that were moved since the last sync.
    pub(super) copied: BTreeSet<usize>,
}

/// Content of a sector after a write.
#[derive(Clone)]
pub(super) struct Version {
    /// Number of the write.
    write: u64,
    content: Vec<u8>,
}

impl FileState {
    pub(super) fn holding(content: Vec<u8>) -> Self {
        Self { durable: content.clone(), current: content, ..Self::default() }
    }

    pub(super) fn write(&mut self, write: u64, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        write_at(&mut self.current, offset, bytes);
        for sector in offset / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES) {
            let content = sector_of(&self.current, sector).to_vec();
            self.unsynced.entry(sector).or_default().push(Version { write, content });
        }
    }

    /// Makes everything up to write number `upto` durable. Later writes stay unsynced.
    pub(super) fn sync(&mut self, upto: u64) {
        self.copied.clear();
        let durable = &mut self.durable;
        self.unsynced.retain(|sector, held| {
            let covered = held.iter().take_while(|version| version.write <= upto).count();
            if let Some(version) = held.drain(..covered).next_back() {
                write_at(durable, sector * SECTOR_BYTES, &version.content);
            }
            !held.is_empty()
        });
    }

    /// Returns the content after a loss of power.
    pub(super) fn after_power_loss(&self, random: &mut Random) -> Vec<u8> {
        let mut content = self.durable.clone();
        if self.current.len() > content.len() {
            let grown = random.below(self.current.len() - content.len() + 1);
            content.resize(content.len() + grown, 0);
        }
        let torn = random.below(self.unsynced.len().max(1) * 2);
        for (number, (sector, held)) in self.unsynced.iter().enumerate() {
            // Keep one of the unsynced versions, or the durable one.
            let kept = random.below(held.len() + 1);
            let Some(new) = kept.checked_sub(1).map(|kept| &held[kept].content) else { continue };
            let start = sector * SECTOR_BYTES;
            let end = content.len().min(start + new.len());
            if start < end {
                tear(&mut content[start..end], new, number == torn, random);
            }
        }
        content
    }
}

/// Replaces `old` by `new`. If the write is torn, only the first bytes are replaced, or random ones.
fn tear(old: &mut [u8], new: &[u8], torn: bool, random: &mut Random) {
    let prefix = if torn { random.below(old.len() + 1) } else { old.len() };
    let mixed = torn && random.below(2) == 0;
    for (at, (old, new)) in old.iter_mut().zip(new).enumerate() {
        if at < prefix || mixed && random.below(2) == 0 {
            *old = *new;
        }
    }
}

fn sector_of(content: &[u8], sector: usize) -> &[u8] {
    let start = sector * SECTOR_BYTES;
    &content[start..content.len().min(start + SECTOR_BYTES)]
}

/// Own random number generator, so that a seed always gives the same result.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        (mix(self.0) % bound as u64) as usize
    }
}

/// Writes `bytes` at `offset`, and extends `content` as needed. A gap has zeros.
fn write_at(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    content.resize(content.len().max(offset), 0);
    let (within, beyond) = bytes.split_at(bytes.len().min(content.len() - offset));
    content[offset..][..within.len()].copy_from_slice(within);
    content.extend_from_slice(beyond);
}
