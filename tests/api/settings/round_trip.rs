//! Random values are read as they were written.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use spinney::Store;

use crate::support::quick_and_long;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct All {
    text: String,
    maps: BTreeMap<String, BTreeMap<String, i64>>,
    list: Vec<String>,
    lists: Vec<Vec<u8>>,
    option: Option<String>,
    set: BTreeMap<String, ()>,
    modes: BTreeMap<i32, Mode>,
    time: Duration,
    letter: char,
    #[serde(flatten)]
    flat: Flat,
    #[serde(flatten)]
    backend: Option<Backend>,
    origin: Origin,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Flat {
    code: String,
    rate: u64,
    balance: i64,
    is_on: bool,
    names: BTreeMap<String, String>,
    hosts: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Mode {
    Off,
    Rate(u32),
    Pair(i8, String),
    Window { size: u64, name: Option<String> },
}

/// Its variants are fields of the struct above, because it is flattened.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Backend {
    Memory,
    Disk { path: String, sync: Option<Duration> },
    Remote(String),
    Shards(u8, u8),
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Origin {
    #[default]
    Any,
    Port(u16),
    Host {
        host: String,
    },
}

/// Text that is often a number, empty, or special in keys.
fn text() -> impl Strategy<Value = String> {
    prop_oneof![Just(String::new()), "[0-9]{1,3}", "[a_/%.~]{1,4}", ".{0,6}", Just("true".to_owned())]
}

fn mode() -> impl Strategy<Value = Mode> {
    prop_oneof![
        Just(Mode::Off),
        any::<u32>().prop_map(Mode::Rate),
        (any::<i8>(), text()).prop_map(|(number, text)| Mode::Pair(number, text)),
        (any::<u64>(), prop::option::of(text())).prop_map(|(size, name)| Mode::Window { size, name }),
    ]
}

fn flat() -> impl Strategy<Value = Flat> {
    let names = prop::collection::btree_map("[a-z]{1,3}", text(), 0..3);
    let hosts = prop::collection::vec(text(), 0..3);
    (text(), any::<u64>(), any::<i64>(), any::<bool>(), names, hosts).prop_map(
        |(code, rate, balance, is_on, names, hosts)| Flat { code, rate, balance, is_on, names, hosts },
    )
}

fn backend() -> impl Strategy<Value = Backend> {
    prop_oneof![
        Just(Backend::Memory),
        (text(), prop::option::of(any::<u32>())).prop_map(|(path, sync)| Backend::Disk {
            path,
            sync: sync.map(|ms| Duration::from_millis(ms.into()))
        }),
        text().prop_map(Backend::Remote),
        (any::<u8>(), any::<u8>()).prop_map(|(count, copies)| Backend::Shards(count, copies)),
    ]
}

fn origin() -> impl Strategy<Value = Origin> {
    prop_oneof![
        Just(Origin::Any),
        any::<u16>().prop_map(Origin::Port),
        text().prop_map(|host| Origin::Host { host })
    ]
}

fn all() -> impl Strategy<Value = All> {
    let map = || prop::collection::btree_map(text(), any::<i64>(), 0..3);
    let maps = prop::collection::btree_map(text(), map(), 0..3);
    let lists = prop::collection::vec(prop::collection::vec(any::<u8>(), 0..3), 0..3);
    let modes = prop::collection::btree_map(any::<i32>(), mode(), 0..3);
    let set = prop::collection::btree_map(text(), Just(()), 0..3);
    let time =
        (any::<u64>(), 0..1_000_000_000_u32).prop_map(|(seconds, nanos)| Duration::new(seconds, nanos));
    let list = prop::collection::vec(text(), 0..13);
    let option = prop::option::of(text());
    let enums = (modes, prop::option::of(backend()), origin(), set);
    (text(), maps, list, lists, option, enums, time, any::<char>(), flat()).prop_map(
        |(text, maps, list, lists, option, (modes, backend, origin, set), time, letter, flat)| All {
            text,
            maps,
            list,
            lists,
            option,
            set,
            modes,
            time,
            letter,
            flat,
            backend,
            origin,
        },
    )
}

/// Each update and each transaction turns the present content into the next one.
fn any_value_is_read_as_it_was_written(cases: u32) {
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    proptest!(config, |(values in prop::collection::vec(all(), 1..4))| {
        let store = Store::in_memory();
        let live = store.settings::<All>("/all").start().wait().unwrap();
        for value in values {
            let wanted = value.clone();
            live.update(move |all| all.clone_from(&wanted)).wait().unwrap();
            prop_assert_eq!(&*live.load(), &value);
            store.txn().write("/written", &value).commit().unwrap();
            prop_assert_eq!(&store.get("/written").unwrap().deserialize::<All>().unwrap(), &value);
            prop_assert!(store.txn().write("/written", &value).commit().unwrap().is_empty());
            prop_assert_eq!(store.get("/all").map_or_else(|_| All::default(), |all| all.deserialize().unwrap()), value);
        }
    });
}

quick_and_long!(any_value_is_read_as_it_was_written, 4, 600);
