//! [`SparedEdits`]: keeps the old edits of quiet keys, so that a busy table does not push them out of the log.
//!
//! Each edit that the log drops arrives here, and stays unless it lies in a *busy* directory. When too many have stayed,
//! the directory that has caused that becomes busy.
//!
//! Invariant: a dropped edit after `floor` is in `records`, or lies in a busy directory and is no newer than its mark.

use std::collections::VecDeque;
use std::iter::successors;

use super::{EditLimits, EditLog, EditRecord};
use crate::base::model::codec;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::state::tree::TreeDecodeError;

/// The spared edits may take this fraction of the log's limits, in addition to them.
const SHARE_DIVISOR: usize = 10;

/// A smaller log cannot tell busy directories from quiet ones, and spares nothing.
const LOG_EDITS_MIN: usize = 1_000;

/// A directory is busy if it has one in `BUSY_DIVISOR` of the newest `SAMPLE_EDITS`.
const SAMPLE_EDITS: usize = 256;
const BUSY_DIVISOR: usize = 16;

/// The number of newest edits whose directories are candidates.
const CANDIDATE_EDITS: usize = 8;

const BUSY_DIRECTORIES_MAX: usize = 32;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SparedEdits {
    /// Oldest first.
    pub(super) records: VecDeque<EditRecord>,
    pub(super) bytes: usize,
    floor: Index,
    /// Each busy directory with its *mark*: the index of its newest dropped edit.
    busy: Vec<(Key, Index)>,
}

impl SparedEdits {
    pub(super) fn after(floor: Index) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Returns the index after which no edit at, above or below `key` is missing.
    pub(super) fn oldest_for(&self, key: &Key) -> Index {
        let marks = self.busy.iter().filter(|(dir, _)| dir.is_nested_with(key)).map(|(_, mark)| *mark);
        marks.fold(self.floor, Index::max)
    }

    /// Takes the `record` that a log with these `limits` has dropped.
    pub(super) fn add(&mut self, record: EditRecord, limits: EditLimits) {
        if limits.edits < LOG_EDITS_MIN {
            return self.raise_floor(record.index);
        }
        if let Some((_, mark)) = self.busy.iter_mut().find(|(dir, _)| record.is_within(dir)) {
            *mark = record.index;
            return;
        }
        self.bytes += record.bytes;
        self.records.push_back(record);
        self.trim(limits);
    }

    pub(super) fn trim(&mut self, limits: EditLimits) {
        while self.records.len() > limits.edits / SHARE_DIVISOR || self.bytes > limits.bytes / SHARE_DIVISOR {
            match self.find_busy_directory() {
                Some(dir) => self.mark_as_busy(dir),
                None => self.raise_floor(self.records[(self.records.len() - 1) / 2].index),
            }
        }
    }

    /// Returns the deepest key that many of the newest edits lie in.
    fn find_busy_directory(&self) -> Option<Key> {
        let sample = self.records.iter().rev().take(SAMPLE_EDITS);
        let needed = (sample.len() / BUSY_DIVISOR).max(2);
        let is_busy = |dir: &Key| sample.clone().filter(|record| record.is_within(dir)).count() >= needed;
        sample.clone().take(CANDIDATE_EDITS).find_map(|record| {
            let upwards = successors(Some(record.first.change.key().clone()), Key::parent);
            upwards.take_while(|dir| !dir.is_root()).find(is_busy)
        })
    }

    fn mark_as_busy(&mut self, dir: Key) {
        let mut mark = self.floor;
        self.records.retain(|record| {
            let is_dropped = record.is_within(&dir);
            if is_dropped {
                self.bytes -= record.bytes;
                mark = record.index;
            }
            !is_dropped
        });
        self.busy.push((dir, mark));
        if self.busy.len() > BUSY_DIRECTORIES_MAX {
            self.raise_floor(self.busy.iter().map(|(_, mark)| *mark).fold(mark, Index::min));
        }
    }

    fn raise_floor(&mut self, floor: Index) {
        self.floor = floor;
        self.busy.retain(|(_, mark)| *mark > floor);
        let count = self.records.partition_point(|record| record.index <= floor);
        self.bytes -= self.records.drain(..count).map(|record| record.bytes).sum::<usize>();
    }
}

impl EditLog {
    /// Serialises the spared edits, as [`EditLog::oldest`], the busy directories and a log. Returns no bytes if none are spared.
    pub(crate) fn encode_spared(&self) -> Vec<u8> {
        let SparedEdits { records, floor, busy, .. } = &self.spared;
        if *floor == self.oldest {
            return Vec::new();
        }
        let log = Self { records: records.clone(), oldest: *floor, ..Self::default() };
        [codec::encode(&(self.oldest, busy)), log.encode()].concat()
    }

    /// Adds the result of [`EditLog::encode_spared`] to a log that has just been read.
    pub(crate) fn decode_spared(&mut self, bytes: &[u8]) -> Result<(), TreeDecodeError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let ((end, busy), length): ((Index, Vec<(Key, Index)>), _) =
            codec::decode_prefix(bytes).map_err(TreeDecodeError::Decode)?;
        let stored = Self::decode(&bytes[length..], self.oldest)?;

        // With lower limits than its writer, this log has dropped further edits, and may not have spared them.
        if end == self.oldest {
            self.spared =
                SparedEdits { records: stored.records, bytes: stored.bytes, floor: stored.oldest, busy };
            self.spared.trim(self.limits);
        }
        Ok(())
    }
}
