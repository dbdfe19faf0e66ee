//! The standalone engine with a controlled clock, and on a disk that fails.

mod early_snapshots;

use std::sync::Arc;
use std::time::Duration;

use crate::base::model::ids::{Timestamp, millis};
use crate::base::model::key::Key;
use crate::consensus::wal::{LAG_FILE, SimulatedDisk};
use crate::engine::clock::Clock;
use crate::engine::clock::simulated::{SimulatedEnvironment, simulate};
use crate::engine::{StandaloneEngine, StoreConfig};
use crate::state::tree::{Command, PutCommand, PutMode, Value};

/// Time between two deadlines. It is so long that the worker thread, with its real clock, never expires a key.
const STEP: Duration = Duration::from_secs(3600);

#[test]
fn keys_that_become_due_during_an_expiry_are_not_postponed() {
    let engine = StandaloneEngine::open_on(Arc::new(SimulatedDisk::new()), StoreConfig::default()).unwrap();
    for number in 1..=60 {
        let put = PutCommand {
            key: Key::parse(&format!("/{number}")).unwrap(),
            mode: PutMode::Set,
            value: Value::default(),
            ttl_ms: Some(number * millis(STEP)),
            dir: false,
            refresh: false,
        };
        engine.write(Command::Put(put)).unwrap();
    }

    // Each time the engine reads the clock, one more key is due.
    simulate(Some(SimulatedEnvironment {
        monotonic: Clock::instant(),
        wall: engine.now(),
        step: STEP,
        seed: 0,
    }));
    engine.expire(&mut engine.queue.lock_writer());
    simulate(None);

    assert!(engine.tree().get("/1").is_err(), "the first key has expired");
    let next_timer = engine.tree().next_wake().unwrap();
    assert_eq!(engine.next_timer(), Some(engine.shared.clock.instant_of(next_timer)));
    engine.close();
}

#[test]
fn a_store_keeps_the_lag_of_its_time_while_a_key_has_a_deadline() {
    const PAUSE: Duration = Duration::from_millis(300);
    let disk = SimulatedDisk::new();
    let open = || StandaloneEngine::open_on(Arc::new(disk.clone()), StoreConfig::default()).unwrap();
    let lag_of = |engine: &StandaloneEngine| {
        let now = engine.now();
        engine.shared.clock.read().wall.since(now)
    };
    let set = |engine: &StandaloneEngine, ttl_ms| {
        let key = Key::parse("/a").unwrap();
        let put = PutCommand {
            key,
            mode: PutMode::Set,
            value: Value::default(),
            ttl_ms,
            dir: false,
            refresh: false,
        };
        engine.write(Command::Put(put)).unwrap();
        engine.close();
    };
    set(&open(), Some(millis(STEP)));

    // With a damaged record, time continues from the last entry. That makes it lag, as a suspended machine would.
    disk.flip_bit(LAG_FILE, 0);
    std::thread::sleep(2 * PAUSE);
    set(&open(), Some(millis(STEP)));

    std::thread::sleep(PAUSE);
    let engine = open();
    assert!(lag_of(&engine) >= PAUSE, "the lag stays");
    assert!(engine.now() > engine.tree().time(), "the outage counts");
    set(&engine, None);

    let before = Clock::start(Timestamp::default()).base();
    let engine = open();
    assert!(engine.shared.clock.base() >= before, "without deadlines, time catches up");
    engine.close();
}

#[test]
fn a_store_whose_first_sync_fails_does_not_open_and_loses_nothing() {
    let disk = SimulatedDisk::new();
    let open = || StandaloneEngine::open_on(Arc::new(disk.clone()), StoreConfig::default());
    let key = Key::parse("/a").unwrap();
    let put = PutCommand {
        key,
        mode: PutMode::Set,
        value: Value::default(),
        ttl_ms: None,
        dir: false,
        refresh: false,
    };
    let engine = open().unwrap();
    engine.write(Command::Put(put)).unwrap();
    engine.close();

    // Each round lets one more sync succeed, until the store opens.
    let mut failures = 0;
    let engine = loop {
        assert!(failures < 100);
        disk.restart();
        disk.fail_sync(failures);
        match open() {
            Ok(engine) => break engine,
            Err(_) => failures += 1,
        }
    };
    assert!(failures > 0 && engine.tree().get("/a").is_ok());
    engine.close();
}
