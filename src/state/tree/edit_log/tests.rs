//! Tests of the stored forms of the edit log.

use super::*;
use crate::base::model::codec;
use crate::base::model::ids::Timestamp;
use crate::state::tree::nodes::Nodes;
use crate::state::tree::{SharedFiles, TreeDecodeError};

const LAST: Index = Index::new(4);

/// Returns a log with two writes in one edit, an update with a note, and the deletion of their directory.
fn three_edits() -> EditLog {
    let key = Key::from_canonical;
    let file =
        |path, index| Node::file(key(path), Index::new(index), Index::new(index), None, [7; 300].into());
    let effect = |action, node, previous, removed| {
        Effect::new(Arc::new(Change::new(action, node, previous, Timestamp::new(5))), removed)
    };
    let set = |path, index, previous| effect(Action::Set, file(path, index), previous, None);

    let mut tree = Nodes::new(Node::directory(Key::root(), Index::new(0), Index::new(0), None));
    tree.insert(file("/d/a", 3), Index::new(0));
    tree.insert(file("/d/b", 2), Index::new(1));
    let directory = tree.root().descendant("/d").unwrap();
    let tombstone = Node::directory(key("/d"), directory.created(), LAST, None);
    let deletion =
        effect(Action::Delete, tombstone, Some(directory.without_children()), Some(directory.clone()));

    let mut log = EditLog::new(EditLimits::UNLIMITED, Index::new(0));
    let noted = Attribution { author: None, note: Some("why".repeat(100)) };
    log.record(&[set("/d/a", 1, None), set("/d/b", 2, None)], 0, Some(EditSource::default()));
    log.record(
        &[set("/d/a", 3, Some(file("/d/a", 1)))],
        0,
        Some(EditSource { attribution: Arc::new(noted), is_work: false }),
    );
    log.record(&[deletion], 0, Some(EditSource::default()));
    log
}

fn read_in_blocks(bytes: &[u8], block_bytes: usize, limits: EditLimits) -> Result<EditLog, TreeDecodeError> {
    let mut blocks = bytes.chunks(block_bytes);
    let mut next_block = |buffer: &mut Vec<u8>| Ok(blocks.next().map(|block| buffer.extend(block)).is_some());
    EditLog::read(EditFormat::Lanes, &mut next_block, LAST, limits, &mut SharedFiles::default())
}

#[test]
fn blocks_may_end_at_any_byte() {
    let log = three_edits();
    for block_bytes in [1, 2, 7, 301, usize::MAX] {
        assert_eq!(read_in_blocks(&log.encode(), block_bytes, EditLimits::UNLIMITED).unwrap(), log);
    }
}

#[test]
fn reading_within_limits_keeps_what_trimming_keeps() {
    let log = three_edits();
    for edits in 0..=3 {
        for bytes in (0..log.bytes() + 500).step_by(500) {
            let limits = EditLimits { edits, bytes };
            assert_eq!(read_in_blocks(&log.encode(), 64, limits).unwrap(), log.clone().with_limits(limits));
        }
    }
}

#[test]
fn a_log_that_ends_early_is_refused() {
    let bytes = three_edits().encode();
    let is_accepted = |end: &usize| read_in_blocks(&bytes[..*end], 64, EditLimits::UNLIMITED).is_ok();
    assert_eq!((0..=bytes.len()).filter(is_accepted).count(), 1);
}

fn in_format_1(log: &EditLog) -> Vec<u8> {
    let mut bytes = Vec::new();
    let Ok(()) = log.write::<!>(EditFormat::OneList, &mut |piece| {
        bytes.extend(piece);
        Ok(())
    });
    bytes
}

#[test]
fn format_1_is_read_with_its_spared_edits_and_knows_no_keys_with_a_ttl() {
    let whole = three_edits();
    let mut spared = whole.clone();
    spared.plain.recent.truncate(1);
    let recent = whole.clone().with_limits(EditLimits { edits: 2, bytes: usize::MAX });
    let busy = Key::from_canonical("/busy");
    let header = codec::encode(&(Index::new(2), vec![(busy.clone(), Index::new(2))]));

    let mut blocks = Some(in_format_1(&recent));
    let mut next_block = |buffer: &mut Vec<u8>| {
        Ok::<_, TreeDecodeError>(blocks.take().map(|block| buffer.extend(block)).is_some())
    };
    let mut log = EditLog::read(
        EditFormat::OneList,
        &mut next_block,
        LAST,
        EditLimits::default(),
        &mut SharedFiles::default(),
    )
    .unwrap();
    log.decode_spared(&[header, in_format_1(&spared)].concat()).unwrap();
    assert!(log.edits(LAST, |_| true).eq(whole.edits(LAST, |_| true)));
    assert_eq!(EditLog::decode(&log.encode(), LAST).unwrap().with_limits(EditLimits::default()), log);

    let (start, dir) = (Index::new(0), Key::from_canonical("/d"));
    let root = Node::directory(Key::root(), start, start, None);
    let session =
        Node::file(Key::from_canonical("/d/session"), LAST, LAST, Some(Timestamp::new(9)), Box::default());
    assert_eq!(log.between(&busy, start, &root, LAST).unwrap_err(), Index::new(2));
    assert!(log.between(&dir, start, &root, LAST).unwrap().forgotten.contains(&session));
    assert!(!log.between(&dir, LAST, &root, LAST).unwrap().forgotten.contains(&session));
}

#[test]
fn format_1_begins_between_two_edits_although_a_gap_ends_within_one() {
    let mut log = three_edits();
    log.plain.gaps.add_all_kinds("/d", Index::new(1));
    log.plain.last_dropped = Index::new(1);

    let bytes = in_format_1(&log);
    let read = EditLog::decode_as(EditFormat::OneList, &bytes, LAST).unwrap();
    assert_eq!((read.oldest(), read.edits(LAST, |_| true).count()), (Index::new(2), 2));
}

#[test]
fn large_edits_of_small_keys_leave_one_gap_for_their_directory() {
    let set = |index: u64| {
        let (key, index) = (Key::from_canonical(&format!("/busy/{index}")), Index::new(index));
        let file = Node::file(key, index, index, None, Box::default());
        Effect::new(Arc::new(Change::new(Action::Set, file, None, Timestamp::new(5))), None)
    };
    let root = Key::root();
    let mut log = EditLog::new(EditLimits { edits: 1_000, bytes: 1_000_000 }, Index::new(0));
    for edit in 0..100 {
        let effects = Vec::from_iter((1..=100).map(|change| set(100 * edit + change)));
        log.record(&effects, 0, Some(EditSource::default()));
        assert!(log.gaps_for(&root).all(|(key, _)| key.as_str() == "/busy"), "after the edit {edit}");
    }
    assert_eq!(log.gaps_for(&root).count(), 1);
}
