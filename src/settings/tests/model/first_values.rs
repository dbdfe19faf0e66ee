//! Simulates the releases of a service with first values, and checks invariants 10 and 11 of the parent module.
//!
//! This service has a store of its own, because a restore replaces it. Its replicas use the real `start`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Once;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::world::World;
use crate::base::node::Node;
use crate::settings::Secret;
use crate::store::Store;

const STEPS: usize = 40;

/// The first value of each field but the password. No operator writes it, and no field has it as its default.
const FIRST: u32 = 1;
const TYPO: &str = "8O";

/// The fields of each release, except for the password.
const RELEASES: [&[&str]; 4] = [
    &["banner", "workers", "legacy"],
    &["banner", "workers"],
    &["banner", "workers", "retries", "tls"],
    &["banner", "threads", "retries", "port"],
];
const REQUIRED: [&str; 3] = ["workers", "legacy", "retries"];

#[derive(Serialize, Deserialize)]
struct Original {
    password: Secret<String>,
    banner: Option<u32>,
    workers: u32,
    legacy: u32,
}

#[derive(Serialize, Deserialize)]
struct Reduced {
    password: Secret<String>,
    banner: Option<u32>,
    workers: u32,
}

#[derive(Serialize, Deserialize)]
struct Extended {
    #[serde(flatten)]
    reduced: Reduced,
    retries: u32,
    #[serde(default)]
    tls: u32,
}

#[derive(Serialize, Deserialize)]
struct Renamed {
    password: Secret<String>,
    banner: Option<u32>,
    #[serde(default)]
    threads: u32,
    retries: u32,
    #[serde(flatten)]
    listener: Option<Listener>,
}

#[derive(Serialize, Deserialize)]
struct Listener {
    port: u32,
}

/// What the model knows about the directory, without asking the code under test.
#[derive(Clone, Default)]
struct Truth {
    values: BTreeMap<&'static str, String>,
    /// The fields of all releases that have run, each with the number of fields that were known before it.
    known: BTreeMap<&'static str, usize>,
    /// The fields that no release has removed. A rollback removes none.
    current: BTreeSet<&'static str>,
    started: BTreeSet<&'static [&'static str]>,
    is_upgraded: bool,
}

impl Truth {
    fn note_start(&mut self, fields: &'static [&'static str]) {
        let count = self.known.len();
        let mut newest = 0;
        for &field in fields {
            newest = newest.max(*self.known.entry(field).or_insert(count));
        }
        self.current.retain(|field| self.known[field] > newest);
        self.current.extend(fields);
        self.started.insert(fields);
    }
}

struct Service<'w, 'p> {
    world: &'w mut World<'p>,
    store: Store,
    truth: Truth,
}

/// Returns a store that soon forgets its edits.
fn new_store() -> Store {
    Store::builder().edits(3).history(8).open().unwrap()
}

pub(super) fn run(world: &mut World<'_>) {
    let mut service = Service { world, store: new_store(), truth: Truth::default() };
    service.install();

    let mut backup = service.backup();
    for step in 0..STEPS {
        let release = service.world.random_below(RELEASES.len());
        let field = RELEASES[release][service.world.random_below(RELEASES[release].len())];
        match service.world.random_below(20) {
            0..9 => service.start(release),
            9..12 => service.set(field, &(100 + step).to_string()),
            12 => service.deploy_with_typo(release, field),
            13 if service.truth.known.contains_key(field) => service.set(field, TYPO),
            13 | 14 => service.set("wrokers", "8"),
            15..18 => service.delete(field),
            18 => backup = service.backup(),
            _ => service.restore(&backup),
        }
        service.check_values();
    }
}

impl Service<'_, '_> {
    /// Brings the first release up, either in a new store or after a version of Spinney that has kept no record.
    fn install(&mut self) {
        if self.world.random_below(2) == 0 {
            self.store.put("/app/leader").value("web-1").ttl(Duration::from_secs(3600)).send().unwrap();
        }
        self.truth.is_upgraded = self.world.random_below(3) == 0;
        if !self.truth.is_upgraded && self.world.random_below(2) == 0 {
            self.start(0);
        }
        self.set("password", "hunter2");

        if self.truth.is_upgraded {
            self.set("workers", "2");
            self.set("legacy", "3");
            drop(self.store.settings::<Original>("/app").start().wait().unwrap());
            self.truth.note_start(RELEASES[0]);
            self.world.reached.insert("an upgrade finds an optional key absent");
        }
        self.start(0);
    }

    /// Sets all keys of a release by hand, so that only the typo in `field` stands in its way, and then corrects that.
    fn deploy_with_typo(&mut self, release: usize, field: &'static str) {
        for name in RELEASES[release] {
            self.set(name, &(1_000 + self.world.log.len()).to_string());
        }
        let correct = self.truth.values[field].clone();
        for value in [TYPO, &correct] {
            self.set(field, value);
            self.start(release);
        }
    }

    fn set(&mut self, name: &'static str, value: &str) {
        self.world.log.push(format!("{name} is set to {value}"));
        self.store.set(format!("/app/{name}"), value).unwrap();
        self.truth.values.insert(name, value.to_owned());
    }

    fn delete(&mut self, name: &str) {
        if self.truth.values.remove(name).is_some() {
            self.world.log.push(format!("{name} is deleted"));
            self.store.delete(format!("/app/{name}")).unwrap();
        }
    }

    fn backup(&mut self) -> (Node, Truth) {
        self.world.log.push("a backup is made".to_owned());
        (self.store.get("/app").unwrap(), self.truth.clone())
    }

    /// Restores the directory alone, so that the new store has neither its history nor the reports of its replicas.
    fn restore(&mut self, (directory, truth): &(Node, Truth)) {
        self.world.log.push("the backup is restored".to_owned());
        self.store = new_store();
        for node in directory.descendants_with_hidden().filter(|node| node.deadline().is_none()) {
            self.store.set(node.key(), node.text().unwrap()).unwrap();
        }
        self.truth = truth.clone();
    }

    fn start(&mut self, release: usize) {
        self.world.log.push(format!("release {release} starts"));
        let start = [
            Self::start_as::<Original>,
            Self::start_as::<Reduced>,
            Self::start_as::<Extended>,
            Self::start_as::<Renamed>,
        ];
        start[release](self, RELEASES[release]);
        self.check_values();
    }

    fn start_as<T>(&mut self, fields: &'static [&'static str])
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        let mut first = json!({ "password": "" });
        for field in fields {
            first[field] = FIRST.into();
        }
        let store = self.store.clone();
        let builder = || store.settings("/app").first_values(T::deserialize(&first).unwrap());

        let due = self.due_fields(fields);
        let problems = builder().dry_run().wait().unwrap();
        assert_eq!(problems.is_empty(), due.is_some(), "the dry run finds {problems:?}");
        let Some(due) = due else {
            let started = builder().start().wait();
            assert!(
                !started.is_ok_and(|live| live.problem().is_none()),
                "the start takes the current values"
            );
            return;
        };

        self.truth.values.extend(due.iter().map(|field| (*field, FIRST.to_string())));
        self.truth.note_start(fields);

        // The check sees a first value just before it is written, which is the worst moment for another writer.
        let mut builder = builder();
        if let Some(&field) = due.first()
            && self.world.random_below(3) == 0
        {
            let value = (1_000 + self.world.log.len()).to_string();
            self.truth.values.insert(field, value.clone());
            self.world.reached.insert("another writer overtakes a first value");
            let once = Once::new();
            builder = builder.check(move |app| {
                if json!(app)[field] == FIRST {
                    once.call_once(|| drop(store.set(format!("/app/{field}"), &value).unwrap()));
                }
                Ok::<(), String>(())
            });
        }

        let active = json!(*builder.start().wait().unwrap().load());
        for field in fields {
            let expected: u64 = self.truth.values.get(field).map_or(0, |value| value.parse().unwrap());
            assert_eq!(active[field].as_u64().unwrap_or(0), expected, "the active value of {field}");
        }
    }

    /// Returns the fields that have to get their first value, or `None` if the release has to refuse the directory.
    fn due_fields(&mut self, fields: &'static [&'static str]) -> Option<Vec<&'static str>> {
        let Truth { values, known, current, started, is_upgraded } = &self.truth;
        let absent = fields.iter().copied().filter(|field| !values.contains_key(field));
        let (deleted, due): (Vec<_>, Vec<_>) = absent.partition(|field| known.contains_key(field));

        let has_typo = fields.iter().any(|field| values.get(field).is_some_and(|value| value == TYPO));
        if has_typo || !values.contains_key("password") {
            return None;
        }
        if deleted.iter().any(|field| REQUIRED.contains(field)) {
            self.world.reached.insert("a start finds a required key deleted");
            return None;
        }

        let is_left_over = |field: &&str| !fields.contains(field) && values.contains_key(field);
        if !due.is_empty() && current.iter().any(is_left_over) {
            // Each release has a type of its own, so it may be another program that has shared the directory.
            if *is_upgraded && !started.contains(&fields) && !due.iter().any(|field| REQUIRED.contains(field))
            {
                return Some(Vec::new());
            }
            self.world.reached.insert("a field may have been renamed");
            return None;
        }
        if !due.is_empty() && known.keys().any(is_left_over) {
            self.world.reached.insert("a field is added beside the key of a former one");
        }
        Some(due)
    }

    fn check_values(&self) {
        let nodes = self.store.list("/app").unwrap_or_default();
        let permanent = nodes.iter().filter(|node| node.deadline().is_none());
        let stored: BTreeMap<_, _> =
            permanent.map(|node| (node.name(), node.text().unwrap().to_owned())).collect();
        assert_eq!(stored, self.truth.values);
    }
}
