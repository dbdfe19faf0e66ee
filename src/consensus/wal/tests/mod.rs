//! Tests of the log through its public functions. They check that acknowledged data is recovered after any
//! failure. This file contains the shared helpers, and the [`Model`] that recovered logs are compared with.

mod corruption;
mod files;
mod full_disk;
mod golden;
mod growth;
mod lifecycle;
mod power_loss;
mod read;
mod replace_log;
mod snapshots;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::base::model::entry::{Entry, EntryId, HardState, LogAppend, LogPosition, Payload};
use crate::base::model::ids::{ClusterId, LogIndex, MemberId, Term, Timestamp};
use crate::base::model::random::Random;

const IDENTITY: Identity = Identity { cluster: ClusterId::new(0xc1), member: MemberId::new(0xa) };

/// A configuration with the minimum segment size, so that a few records fill a segment.
const CONFIG: WalConfig = WalConfig { segment_bytes: 16 << 10, salt_seed: 1 };

pub(super) fn id(term: u64, index: u64) -> EntryId {
    EntryId { term: Term::new(term), index: LogIndex::new(index) }
}

fn entry(term: u64, index: u64, payload: &[u8]) -> Entry {
    Entry {
        id: id(term, index),
        time: Timestamp::new(index),
        proposal_id: None,
        payload: Payload::Command(payload.into()),
    }
}

/// Returns an append with one entry of term 1 and a payload of `bytes` bytes.
fn append_of(index: u64, bytes: usize) -> LogAppend {
    LogAppend { entries: vec![entry(1, index, &vec![index as u8; bytes])], ..LogAppend::default() }
}

fn mark(snapshot: EntryId) -> LogAppend {
    LogAppend { snapshot: Some(snapshot), ..LogAppend::default() }
}

/// Marks a snapshot of all entries, and releases them.
fn release_all(wal: &mut Wal) {
    let snapshot = wal.last();
    wal.append(&mark(snapshot)).unwrap();
    wal.sync().unwrap();
    wal.release(snapshot.index);
}

fn arc(disk: &SimulatedDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn create(disk: &SimulatedDisk) -> Wal {
    Wal::create(arc(disk), CONFIG, IDENTITY, None).unwrap()
}

fn scan(disk: &SimulatedDisk) -> Result<Recovery, WalError> {
    Recovery::scan(arc(disk))
}

fn reopen(disk: &SimulatedDisk) -> Wal {
    scan(disk).unwrap().into_wal(CONFIG).unwrap()
}

/// Runs the log's background jobs on this thread, until none is left or one fails.
fn run_jobs(wal: &mut Wal) {
    while let Some(job) = wal.next_spare_job() {
        if job.run().is_err() {
            return;
        }
    }
}

/// Expected state of a log, computed with simple maps.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    hard_state: Option<HardState>,
    snapshot: Option<EntryId>,
    last: EntryId,
    entries: BTreeMap<LogIndex, Entry>,
}

impl Model {
    fn apply(&mut self, batch: &LogAppend) {
        self.hard_state = batch.hard_state.or(self.hard_state);
        if let Some(from) = batch.truncate_from {
            self.entries.split_off(&from);
            self.last = self.entries.last_key_value().map_or(EntryId::default(), |(_, entry)| entry.id);
        }
        for entry in &batch.entries {
            self.entries.insert(entry.id.index, entry.clone());
            self.last = entry.id;
        }
        self.snapshot = batch.snapshot.or(self.snapshot);
        if let Some(snapshot) = batch.snapshot
            && snapshot.index > self.last.index
        {
            self.entries.clear();
            self.last = snapshot;
        }
    }

    /// Reads the state of the log on a disk. Its entries start at `recovery.first_index()`.
    fn of(recovery: &Recovery) -> Self {
        let mut entries = BTreeMap::new();
        let collected = recovery.replay(LogIndex::default(), |entry| {
            let index = entry.id.index;
            assert!(entries.last_key_value().is_none_or(|(last, _): (&LogIndex, _)| last.next() == index));
            entries.insert(index, entry);
            Ok::<(), ()>(())
        });
        collected.unwrap();
        Self {
            hard_state: recovery.hard_state(),
            snapshot: recovery.snapshot_mark(),
            last: recovery.last(),
            entries,
        }
    }

    /// Whether the recovered log `found`, which starts at the index `first`, matches this model. It may lack
    /// the entries up to `released`, because the log was allowed to discard them.
    fn allows(&self, found: &Self, first: LogIndex, released: LogIndex) -> bool {
        let kept: Vec<_> = self.entries.range(first..).collect();
        (found.hard_state, found.snapshot, found.last) == (self.hard_state, self.snapshot, self.last)
            && (first <= released.next() || kept.len() == self.entries.len())
            && kept == found.entries.iter().collect::<Vec<_>>()
    }
}
