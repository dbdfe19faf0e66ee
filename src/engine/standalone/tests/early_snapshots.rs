//! The snapshots that let a small store open quickly, and the cases in which it must not take one.

use std::sync::Arc;

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::options::{LOG_BYTES, OptionValue};
use crate::consensus::wal::{self, Disk, SimulatedDisk};
use crate::engine::{Durability, StandaloneEngine, StoreConfig};
use crate::state::tree::{Command, PutCommand, PutMode, Value};

fn config() -> StoreConfig {
    StoreConfig { durability: Durability::Process, ..StoreConfig::default() }
}

fn open(disk: &SimulatedDisk) -> Arc<StandaloneEngine> {
    StandaloneEngine::open_on(Arc::new(disk.clone()), config()).unwrap()
}

/// Overwrites one key `writes` times.
fn write(engine: &StandaloneEngine, writes: usize, value_bytes: usize) {
    for number in 0..writes {
        let put = PutCommand {
            key: Key::parse("/key").unwrap(),
            mode: PutMode::Set,
            value: Value(vec![number as u8; value_bytes].into()),
            ttl_ms: None,
            dir: false,
            refresh: false,
        };
        engine.write(Command::Put(put)).unwrap();
    }
}

fn snapshot_files(disk: &SimulatedDisk) -> usize {
    wal::snapshots(&(Arc::new(disk.clone()) as Arc<dyn Disk>)).unwrap().len()
}

/// Waits for a running snapshot, and returns the number of entries after the newest one.
fn entries_to_replay(engine: &StandaloneEngine) -> u64 {
    let mut writer = engine.queue.lock_writer();
    engine.wait_for_snapshot_job(&mut writer);
    writer.replica.applied().index.get() - writer.replica.last_snapshot().index.get()
}

/// Returns the index of the tree, and the oldest index that its edit log reaches.
fn extent(engine: &StandaloneEngine) -> (Index, Index) {
    let index = engine.tree().index();
    (index, engine.shared.state.edits().oldest())
}

#[test]
fn short_runs_add_up_to_a_snapshot_that_keeps_the_history() {
    let disk = SimulatedDisk::new();
    let mut engine = open(&disk);
    for (snapshots, is_fresh) in [(0, false), (1, true), (1, false), (1, true)] {
        write(&engine, 1_100, 8);
        let before = extent(&engine);
        engine.close();
        assert_eq!(snapshot_files(&disk), snapshots);

        engine = open(&disk);
        assert_eq!(entries_to_replay(&engine) < 10, is_fresh);
        assert_eq!(extent(&engine), before);
    }
    engine.close();
}

#[test]
fn an_open_store_keeps_its_log_short() {
    let disk = SimulatedDisk::new();
    let mut config = config();
    config.edits.edits = 100;
    config.history.changes = 100;
    let engine = StandaloneEngine::open_on(Arc::new(disk.clone()), config).unwrap();
    for _ in 0..14 {
        write(&engine, 1_000, 2 << 10);
        assert!(entries_to_replay(&engine) < 4_100, "more than one segment");
    }
    engine.close();
    assert!(disk.bytes() < 18 << 20, "more than a segment, a spare and a snapshot: {}", disk.bytes());
}

#[test]
fn large_values_and_large_histories_cause_no_early_snapshot() {
    for (writes, value_bytes, history) in [(20, 1 << 20, 1), (2_100, 5 << 10, 10_000)] {
        let disk = SimulatedDisk::new();
        let mut config = config();
        config.edits.edits = history;
        config.history.changes = history;
        let engine = StandaloneEngine::open_on(Arc::new(disk.clone()), config).unwrap();
        write(&engine, writes, value_bytes);
        engine.close();
        assert_eq!(snapshot_files(&disk), 0, "{writes} writes");
    }
}

#[test]
fn an_explicit_log_size_is_obeyed() {
    let disk = SimulatedDisk::new();
    let mut config = config();
    config.set(LOG_BYTES, &OptionValue::Number(64 << 20));
    let engine = StandaloneEngine::open_on(Arc::new(disk.clone()), config).unwrap();
    write(&engine, 2_100, 8);
    engine.close();
    assert_eq!(snapshot_files(&disk), 0);
}

#[test]
fn closing_on_a_full_disk_keeps_the_history() {
    let disk = SimulatedDisk::new();
    let engine = open(&disk);
    write(&engine, 2_100, 32);
    let before = extent(&engine);
    // There is room for a snapshot of the key, but not of its history.
    disk.set_capacity(Some(disk.bytes() + (16 << 10)));
    engine.close();
    assert_eq!(snapshot_files(&disk), 0);

    let engine = open(&disk);
    assert_eq!(extent(&engine), before);
    engine.close();
}

#[test]
fn a_power_loss_at_any_step_of_closing_loses_nothing() {
    let used = SimulatedDisk::new();
    let without = StoreConfig { snapshots_early: false, ..config() };
    let engine = StandaloneEngine::open_on(Arc::new(used.clone()), without).unwrap();
    write(&engine, 2_100, 100);
    let before = extent(&engine);
    engine.close();

    for operations in 0.. {
        assert!(operations < 1_000);
        let disk = used.copy();
        let engine = open(&disk);
        disk.stop_after(operations);
        engine.close();

        let engine = open(&disk.power_loss(operations));
        assert_eq!(extent(&engine), before, "after {operations} operations");
        engine.close();
        if !disk.has_stopped() {
            assert_eq!(snapshot_files(&disk), 1);
            break;
        }
    }
}
