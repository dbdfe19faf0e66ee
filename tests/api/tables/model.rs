//! Makes random calls on a table and on a `BTreeMap`, and compares their results and their content.

use std::collections::{BTreeMap, HashSet};

use serde::{Deserialize, Serialize};
use spinney::error::ErrorKind;
use spinney::{Entries, Error, Node, Store, Table};

use super::{DIR, Format};
use crate::support::{Random, quick_and_long, seeds};

/// Names that are no valid keys, that are encodings of each other, or whose order changes when they are encoded.
const NAMES: &[&str] =
    &["", ".", "..", "a", "a/b", "a%2Fb", "/", "_x", "%5Fx", "a b", "a%20b", "%", "\0", "ä", "10", "2"];

/// With one key per field, `Off` is a file, and the other variants are directories.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Route {
    Off,
    Headers(BTreeMap<String, String>),
    Proxy {
        upstream: String,
        weight: Option<u64>,
        ports: HashSet<(u64, u64)>,
    },
    /// No format can store `true` here, so the table must refuse it.
    Lossy {
        #[serde(skip)]
        is_set: bool,
    },
}

/// A table on one store, and what a subscriber has received from it.
pub(super) struct TableClient {
    table: Table<Route>,
    entries: Entries<Route>,
    received: BTreeMap<String, Route>,
}

pub(super) struct TableModel {
    seed: u64,
    random: Random,
    map: BTreeMap<String, Route>,
    /// The writes with an unknown outcome. Each can take effect at any later time, so its name is not written again.
    in_doubt: BTreeMap<String, Option<Route>>,
    /// The name of the latest call.
    name: String,
}

impl TableModel {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            random: Random::new(seed),
            map: BTreeMap::new(),
            in_doubt: BTreeMap::new(),
            name: String::new(),
        }
    }

    pub(super) fn client(&self, store: &Store) -> TableClient {
        let table = Format::of_seed(self.seed).open(store, DIR);
        TableClient { entries: table.watch().unwrap(), table, received: BTreeMap::new() }
    }

    /// Makes one random call, and checks it. Returns false if the store was unavailable.
    pub(super) fn step(&mut self, client: &mut TableClient) -> bool {
        let name = self.next_name();
        let old = self.map.get(&name).cloned();
        let new = if self.random.one_in(3) { None } else { Some(self.route()) };
        let is_lossy = matches!(new, Some(Route::Lossy { .. }));
        let context = format!("seed {}: {name:?} from {old:?} to {new:?}", self.seed);

        let table = &client.table;
        let result = if self.random.one_in(3) {
            let new = new.clone();
            let update = table.update(&name, move |entry| std::mem::replace(entry, new.clone()));
            update.wait().map(|found| assert_eq!(found, old, "{context}"))
        } else if let Some(route) = &new {
            table.insert(&name, route).wait()
        } else {
            table.remove(&name).wait().map(|existed| assert_eq!(existed, old.is_some(), "{context}"))
        };

        match result {
            Ok(()) => {
                assert!(!is_lossy, "{context}");
                set(&mut self.map, name, new);
                self.check(client);
            }
            Err(Error::Refused { .. }) if is_lossy => {}
            Err(error) => {
                assert!(is_outage(&error), "{context}: {error}");
                if error.may_have_applied() {
                    self.in_doubt.insert(name, new);
                }
                return false;
            }
        }
        true
    }

    /// Compares `iter`, `get` and the subscription with the map. The client's store must be up to date.
    pub(super) fn check(&self, client: &mut TableClient) {
        for entry in client.entries.try_recv().unwrap_or_default() {
            set(&mut client.received, entry.name, entry.value.unwrap());
        }
        let listed = Vec::from_iter(client.table.iter().unwrap().map(Result::unwrap));
        assert!(listed.is_sorted_by(|left, right| left.0 < right.0), "seed {}: {listed:?}", self.seed);

        for content in [&BTreeMap::from_iter(listed), &client.received] {
            for name in content.keys().chain(self.map.keys()) {
                self.check_entry(name, content.get(name));
            }
        }
        self.check_entry(&self.name, client.table.get(&self.name).unwrap().as_ref());
    }

    fn check_entry(&self, name: &str, found: Option<&Route>) {
        let is_late_write = self.in_doubt.get(name).is_some_and(|written| written.as_ref() == found);
        if !is_late_write {
            assert_eq!(found, self.map.get(name), "seed {}: {name:?}", self.seed);
        }
    }

    /// Often repeats the latest name, so that the call meets a store that has not yet seen the previous write.
    fn next_name(&mut self) -> String {
        if self.random.one_in(2) {
            self.name = self.text();
        }
        while self.in_doubt.contains_key(&self.name) {
            self.name.push('+');
        }
        self.name.clone()
    }

    fn text(&mut self) -> String {
        (*self.random.pick(NAMES)).to_owned()
    }

    fn route(&mut self) -> Route {
        let length = self.random.below(3);
        match self.random.below(8) {
            0 => Route::Lossy { is_set: true },
            1 | 2 => Route::Off,
            3 | 4 => Route::Headers((0..length).map(|_| (self.text(), self.text())).collect()),
            _ => Route::Proxy {
                upstream: self.text(),
                weight: self.random.below(3).checked_sub(1),
                ports: (0..length).map(|_| (self.random.below(2), self.random.below(2))).collect(),
            },
        }
    }
}

/// Whether a kill or a partition explains `error`. The disk of a killed member fails.
pub(super) fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Unavailable { .. })
        || matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Stopped)
}

fn set(map: &mut BTreeMap<String, Route>, name: String, route: Option<Route>) {
    match route {
        Some(route) => map.insert(name, route),
        None => map.remove(&name),
    };
}

/// With half of the seeds, adds a guard that accepts everything, because guarded writes take another path.
pub(super) fn guard_for_seed(seed: u64, store: &Store) -> Option<spinney::settings::Guard> {
    let accept = |_: Option<&Node>| Ok::<(), String>(());
    (seed % 4 >= 2).then(|| store.guard(DIR, accept).wait().unwrap())
}

fn a_standalone_table_is_a_map(count: u64) {
    for seed in seeds(0..count) {
        let store = Store::in_memory();
        let _guard = guard_for_seed(seed, &store);
        let watch = store.watch("/").recursive().hidden().start().unwrap();
        let mut model = TableModel::new(seed);
        let mut client = model.client(&store);

        for _ in 0..60 {
            assert!(model.step(&mut client), "seed {seed}");
            let key = client.table.key(&model.name).unwrap();
            for event in watch.try_iter() {
                let spinney::Event::Change(change) = event else { panic!("seed {seed}: {event:?}") };
                assert!(*change.key() == key || change.key().is_below(&key), "seed {seed}: {change:?}");
            }
        }
        model.check(&mut client);
    }
}

quick_and_long!(a_standalone_table_is_a_map, 4, 100);
