//! Recovers a log whose segments were corrupted. Recovery fails, or the log can be read, appended to, and read
//! again.
//!
//! The first byte selects a log. Then follow the changes: the kind and the file, the position in two bytes,
//! the length, and data.

use std::sync::{Arc, OnceLock};

use spinney::Timestamp;
use spinney::cluster::{ClusterId, Identity, LogIndex, MemberId, Term};
use spinney::internals::entry::{Entry, EntryId, HardState, LogAppend, Payload};
use spinney::internals::wal::{Disk, Recovery, SimulatedDisk, Wal, WalConfig};

const SETTINGS: WalConfig = WalConfig { segment_bytes: 16 << 10, salt_seed: 1 };
const NAMES: [&str; 2] = ["0000000000000001.wal", "0000000000000002.wal"];

pub(crate) fn run(bytes: &[u8]) {
    static LOGS: OnceLock<Vec<SimulatedDisk>> = OnceLock::new();
    let logs = LOGS.get_or_init(|| (0..4).map(log).collect());
    let Some((pick, changes)) = bytes.split_first() else { return };
    let disk = logs[usize::from(*pick) % logs.len()].copy();
    change(&disk, changes);

    let Ok(recovery) = Recovery::scan(arc(&disk)) else { return };
    let entries = entries(&recovery);
    let (last, identity) = (recovery.last(), recovery.identity());
    assert!(entries.last().is_none_or(|entry| entry.id == last));
    let Some(identity) = identity else { return };
    // A forged header may need more space than the disk has, which is an error too.
    let Ok(mut wal) = recovery.into_wal(SETTINGS) else { return };
    assert_eq!(wal.last(), last);
    let next = entry(last.term.get().max(1), last.index.get() + 1);
    wal.append(&LogAppend { entries: vec![next.clone()], ..LogAppend::default() }).expect("there is space");
    wal.close().expect("the disk does not fail");
    let recovery = Recovery::scan(arc(&disk)).expect("what was written on is a log");
    assert_eq!(recovery.identity(), Some(identity));
    let again = self::entries(&recovery);
    assert!(again.ends_with(&[next]));
    assert_eq!(again[..again.len() - 1], entries);
}

fn arc(disk: &SimulatedDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}

fn entries(recovery: &Recovery) -> Vec<Entry> {
    let mut entries = Vec::new();
    let replayed = recovery.replay(LogIndex::default(), |entry| {
        entries.push(entry);
        Ok::<_, ()>(())
    });
    replayed.expect("what was scanned can be read");
    assert!(entries.windows(2).all(|pair| pair[1].id.index == pair[0].id.index.next()));
    entries
}

fn change(disk: &SimulatedDisk, mut bytes: &[u8]) {
    while let [what, low, high, count, rest @ ..] = bytes {
        let (name, other) = (NAMES[usize::from(what & 1)], NAMES[usize::from(what >> 1 & 1)]);
        let place = usize::from(u16::from_le_bytes([*low, *high]));
        let (count, names) = (usize::from(*count), disk.names().expect("they can be listed"));
        let content = |name: &str| {
            if names.iter().any(|there| there == name) { disk.content(name) } else { Vec::new() }
        };
        let length = content(name).len();
        let taken = count.min(rest.len());
        match what >> 2 & 3 {
            _ if length == 0 => {}
            0 => put(disk, name, place, &rest[..taken]),
            1 => put(disk, name, place, &vec![0; count * 16]),
            // Data from another position or file.
            2 => {
                let from = content(other);
                let start = usize::from(rest.first().copied().unwrap_or(0)) * 8;
                let start = start.min(from.len());
                put(disk, name, place, &from[start..from.len().min(start + count * 8)]);
            }
            _ if count == 0 => disk.truncate(name, place.min(length)),
            _ => disk.flip_bit(name, (place * 8 + count) % (length * 8)),
        }
        bytes = &rest[taken.min(if what >> 2 & 3 == 0 { taken } else { 1.min(rest.len()) })..];
    }
}

fn put(disk: &SimulatedDisk, name: &str, place: usize, bytes: &[u8]) {
    let length = disk.content(name).len();
    let place = place.min(length);
    disk.overwrite(name, place, &bytes[..bytes.len().min(length - place)]);
}

/// Creates one of four logs: new, closed, with two segments and an overwritten tail, and after a crash.
fn log(kind: u64) -> SimulatedDisk {
    let disk = SimulatedDisk::new();
    let identity = Identity { cluster: ClusterId::new(7), member: MemberId::new(1) };
    let mut wal = Wal::create(arc(&disk), SETTINGS, identity, None).expect("the disk is empty");
    let hard_state =
        Some(HardState { term: Term::new(1), vote: Some(MemberId::new(1)), ..HardState::default() });
    wal.append(&LogAppend { hard_state, ..LogAppend::default() }).expect("there is space");
    for index in 1..=kind * 12 {
        wal.append(&LogAppend { entries: vec![entry(1, index)], ..LogAppend::default() })
            .expect("there is space");
        if index % 5 > 0 {
            wal.sync().expect("the disk does not fail");
        }
    }
    if kind == 2 {
        let truncate_from = Some(LogIndex::new(20));
        wal.append(&LogAppend { truncate_from, entries: vec![entry(2, 20)], ..LogAppend::default() })
            .expect("there is space");
        let snapshot = Some(EntryId { term: Term::new(1), index: LogIndex::new(10) });
        wal.append(&LogAppend { snapshot, ..LogAppend::default() }).expect("there is space");
    }
    if kind < 3 {
        wal.close().expect("the disk does not fail");
    }
    disk
}

fn entry(term: u64, index: u64) -> Entry {
    let id = EntryId { term: Term::new(term), index: LogIndex::new(index) };
    Entry {
        id,
        time: Timestamp::new(index),
        proposal_id: None,
        payload: Payload::Command(vec![index as u8; 500].into()),
    }
}
