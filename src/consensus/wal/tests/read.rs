//! Tests of reading entries from an open log.

use super::*;
use crate::base::model::codec;

/// Returns a log of several segments. Its records have 0 to 9 entries, and some overwrite earlier ones.
fn log_with_truncations() -> (Wal, Model) {
    let mut wal = create(&SimulatedDisk::new());
    let mut model = Model::default();
    for term in 1..=80 {
        let overwritten = if term % 7 == 0 { 5 } else { 0 };
        let first = model.last.index.get() + 1 - overwritten;
        let append = LogAppend {
            hard_state: (term % 3 > 0).then(|| HardState { term: Term::new(term), ..HardState::default() }),
            truncate_from: (overwritten > 0).then_some(LogIndex::new(first)),
            entries: (first..first + term % 10).map(|index| entry(term, index, &[term as u8; 100])).collect(),
            ..LogAppend::default()
        };
        wal.append(&append).unwrap();
        model.apply(&append);
    }
    assert!(wal.sealed_bytes() >= 2 * u64::from(CONFIG.segment_bytes));
    (wal, model)
}

#[test]
fn entries_are_read_from_any_index_up_to_the_limit() {
    let (wal, model) = log_with_truncations();
    for &first in model.entries.keys() {
        let expected: Vec<_> =
            model.entries.range(first..).map(|(_, entry)| entry.clone()).take(12).collect();
        let bytes = expected.iter().map(|entry| codec::encode(entry).len() as u64).sum();
        assert_eq!(wal.entries(first, model.last.index, bytes).unwrap(), expected);
        assert_eq!(wal.entries(first, model.last.index, 0).unwrap(), expected[..1]);
        assert_eq!(wal.entries(first, first, u64::MAX).unwrap(), expected[..1]);
    }
}

#[test]
fn the_start_of_an_append_has_the_indexes_of_its_entries() {
    let entries = (1_000..1_300).map(|index| entry(1, index, b"command")).collect();
    let encoded = codec::encode(&LogAppend { entries, ..LogAppend::default() });
    assert_eq!(LogAppend::decode_indexes(&encoded[..16]), Ok(LogIndex::new(1_000)..LogIndex::new(1_300)));
    assert!(LogAppend::decode_indexes(&codec::encode(&mark(id(1, 5)))).unwrap().is_empty());
}
