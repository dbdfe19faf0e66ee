//! Simulates the releases of a service with first values, and checks invariants 10 to 13 of the parent
//! module.
//!
//! This service has a store of its own, because a restore replaces it. Its replicas use the real `start`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Once;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::world::World;
use crate::base::model::ids::Index;
use crate::base::node::Node;
use crate::settings::live::start::search::StartSearch;
use crate::settings::{Live, Secret, SettingsBuilder};
use crate::store::{Store, block_on};

const STEPS: usize = 40;
const RUNNING_MAX: usize = 2;

/// The first value of each field but the password. No operator writes it, and no field has this value as its
/// default.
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

/// The expected state of the directory, computed without the code under test.
#[derive(Clone, Default)]
struct Oracle {
    values: BTreeMap<&'static str, String>,
    /// The fields of all releases that have run and could write.
    known: BTreeSet<&'static str>,
    /// The fields of the last such release.
    current: &'static [&'static str],
    started: BTreeSet<&'static [&'static str]>,
    is_upgraded: bool,
}

impl Oracle {
    fn note_start(&mut self, fields: &'static [&'static str]) {
        self.known.extend(fields);
        self.current = fields;
        self.started.insert(fields);
    }
}

/// What keeps a start from writing.
#[derive(Clone, Copy, Debug, PartialEq)]
enum WriteFault {
    None,
    /// The store refuses the replica's writes, as for a mirror without write permission.
    NoPermission,
    Outage,
}

/// A replica that follows the directory.
struct Running {
    fields: &'static [&'static str],
    /// Lets the replica catch up. Returns its active value, and whether it refuses an edit.
    read: Box<dyn Fn() -> (Value, bool)>,
}

struct Service<'w, 'p> {
    world: &'w mut World<'p>,
    store: Store,
    oracle: Oracle,
    /// The oracle after each step, with the store's index.
    earlier: Vec<(Index, Oracle)>,
    /// The fields that an operator has deleted at some time.
    deleted: BTreeSet<&'static str>,
    running: Vec<Running>,
}

/// Returns a store that may soon forget its edits.
fn new_store(world: &mut World<'_>) -> Store {
    let edits = [3, 30][world.random_below(2)];
    Store::builder().edits(edits).history(8).open().unwrap()
}

pub(super) fn run(world: &mut World<'_>) {
    let store = new_store(world);
    let mut service = Service {
        world,
        store,
        oracle: Oracle::default(),
        earlier: Vec::new(),
        deleted: BTreeSet::new(),
        running: Vec::new(),
    };
    service.install();

    let mut backup = service.backup();
    for step in 0..STEPS {
        service.earlier.push((service.store.index(), service.oracle.clone()));
        let release = service.world.random_below(RELEASES.len());
        let field = RELEASES[release][service.world.random_below(RELEASES[release].len())];
        match service.world.random_below(28) {
            0..7 => service.start(release, WriteFault::None),
            7..9 => service.start(release, WriteFault::NoPermission),
            9..12 => service.set(field, &(100 + step).to_string()),
            12 => service.deploy_with_typo(release, field),
            13 if service.oracle.known.contains(field) => service.set(field, TYPO),
            13 | 14 => service.set("wrokers", "8"),
            15..18 => service.delete(field),
            18 => backup = service.backup(),
            19 => service.restore(&backup),
            20..22 => service.start(release, WriteFault::Outage),
            22..25 => service.revert(),
            25 => service.delete_and_recreate(release),
            _ => service.stop_all(),
        }
        service.check_values();
    }
}

impl Service<'_, '_> {
    /// Brings the first release up, either in a new store or after a version of Spinney that has kept no
    /// field record.
    fn install(&mut self) {
        if self.world.random_below(2) == 0 {
            self.store.put("/app/leader").value("web-1").ttl(Duration::from_secs(3600)).send().unwrap();
        }
        self.oracle.is_upgraded = self.world.random_below(3) == 0;
        if !self.oracle.is_upgraded && self.world.random_below(2) == 0 {
            self.start(0, WriteFault::None);
        }
        self.set("password", "hunter2");

        if self.oracle.is_upgraded {
            self.set("workers", "2");
            self.set("legacy", "3");
            drop(self.store.settings::<Original>("/app").start().wait().unwrap());
            self.oracle.note_start(RELEASES[0]);
            self.deleted.extend(RELEASES.concat());
            self.world.reached.insert("an upgrade finds an optional key absent");
        }
        self.start(0, WriteFault::None);
    }

    /// Sets all keys of a release by hand, so that only the typo in `field` stands in its way, and then
    /// corrects the typo.
    fn deploy_with_typo(&mut self, release: usize, field: &'static str) {
        for name in RELEASES[release] {
            self.set(name, &(1_000 + self.world.trace.len()).to_string());
        }
        let correct = self.oracle.values[field].clone();
        for value in [TYPO, &correct] {
            self.set(field, value);
            self.start(release, WriteFault::None);
        }
    }

    fn set(&mut self, name: &'static str, value: &str) {
        self.world.trace.push(format!("{name} is set to {value}"));
        self.store.set(format!("/app/{name}"), value).unwrap();
        self.oracle.values.insert(name, value.to_owned());
    }

    fn delete(&mut self, name: &'static str) {
        if self.oracle.values.remove(name).is_some() {
            self.world.trace.push(format!("{name} is deleted"));
            self.store.delete(format!("/app/{name}")).unwrap();
            self.deleted.insert(name);
        }
    }

    fn backup(&mut self) -> (Node, Oracle) {
        self.world.trace.push("a backup is made".to_owned());
        (self.store.get("/app").unwrap(), self.oracle.clone())
    }

    /// Restores the directory alone, so that the new store has neither its history nor the reports of its
    /// replicas.
    fn restore(&mut self, (directory, oracle): &(Node, Oracle)) {
        self.world.trace.push("the backup is restored".to_owned());
        self.stop_all();
        self.earlier.clear();
        self.store = new_store(self.world);
        for node in directory.descendants_with_hidden().filter(|node| node.deadline().is_none()) {
            self.store.set(node.key(), node.text().unwrap()).unwrap();
        }
        self.oracle = oracle.clone();
    }

    fn revert(&mut self) {
        let steps_back = self.world.random_below(self.earlier.len().min(6));
        let (index, oracle) = self.earlier[self.earlier.len() - 1 - steps_back].clone();
        if self.store.revert("/app", index).wait().is_ok() {
            self.world.trace.push(format!("the last {steps_back} steps are reverted"));
            self.oracle = oracle;
        }
    }

    /// The directory is deleted, and then filled for somebody else.
    fn delete_and_recreate(&mut self, release: usize) {
        self.world.trace.push("the directory is deleted".to_owned());
        self.store.remove("/app").recursive().send().unwrap();
        self.oracle = Oracle::default();
        self.earlier.clear();
        self.start(release, WriteFault::None);
        if self.world.random_below(2) == 0 {
            self.stop_all();
        }

        let running_before = self.running.len();
        self.set("password", "another");
        self.try_to_start(release);
        assert!(
            running_before > 0 || self.running.is_empty(),
            "a start takes the values of a deleted directory"
        );
        self.stop_all();

        for field in RELEASES[release].iter().filter(|field| REQUIRED.contains(field)) {
            self.set(field, "7");
        }
        self.start(release, WriteFault::None);
        self.world.reached.insert("a directory is recreated");
    }

    fn stop_all(&mut self) {
        self.world.trace.push("all replicas stop".to_owned());
        self.running.clear();
        // A replica that is handling an event stops only after the event.
        while !self.store.engine().settings_records().lock().is_empty() {
            std::thread::yield_now();
        }
    }

    fn start(&mut self, release: usize, fault: WriteFault) {
        self.world.trace.push(format!("release {release} starts, with the fault {fault:?}"));
        let due = self.due_fields(RELEASES[release]);
        self.start_release(release, fault, due);
    }

    /// Starts a release that has to refuse the directory.
    fn try_to_start(&mut self, release: usize) {
        self.world.trace.push(format!("release {release} tries to start"));
        self.start_release(release, WriteFault::None, None);
    }

    fn start_release(&mut self, release: usize, fault: WriteFault, due: Option<Vec<&'static str>>) {
        let start = [
            Self::start_as::<Original>,
            Self::start_as::<Reduced>,
            Self::start_as::<Extended>,
            Self::start_as::<Renamed>,
        ];
        start[release](self, RELEASES[release], fault, due);
        self.check_values();
    }

    fn start_as<T>(
        &mut self,
        fields: &'static [&'static str],
        fault: WriteFault,
        due: Option<Vec<&'static str>>,
    ) where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        let mut first = json!({ "password": "" });
        for field in fields {
            first[field] = FIRST.into();
        }
        let store = self.store.clone();
        let builder = || store.settings("/app").first_values(T::deserialize(&first).unwrap());

        let problems = builder().dry_run().wait().unwrap();
        assert_eq!(problems.is_empty(), due.is_some(), "the dry run finds {problems:?}");
        if fault == WriteFault::Outage {
            let active = start_without_leader(builder());
            assert_eq!(active.as_ref().is_some_and(|(_, refuses)| !refuses), due.is_some(), "{active:?}");
            active.inspect(|active| self.check_active(fields, active));
            return;
        }

        let Some(due) = due else {
            if let Ok(live) = builder().start().wait() {
                assert!(live.problem().is_some(), "the start takes the current values");
                self.keep_running(fields, live);
            }
            return;
        };
        if fault == WriteFault::NoPermission {
            // A guard lets any edit of a bad directory pass, so this guard must accept the present content.
            let present = store.get("/app").ok();
            let guard = store.guard("/app", move |app| {
                if app == present.as_ref() { Ok(()) } else { Err("no permission".to_owned()) }
            });
            let _guard = guard.wait().unwrap();
            if !due.is_empty() {
                self.world.reached.insert("a first value cannot be written");
            }
            return self.keep_running(fields, builder().start().wait().unwrap());
        }

        self.oracle.values.extend(due.iter().map(|field| (*field, FIRST.to_string())));
        self.oracle.note_start(fields);

        // The check sees a first value just before it is written, which is the worst moment for another
        // writer.
        let mut builder = builder();
        if let Some(&field) = due.first()
            && self.world.random_below(3) == 0
        {
            let value = (1_000 + self.world.trace.len()).to_string();
            self.oracle.values.insert(field, value.clone());
            self.world.reached.insert("another writer overtakes a first value");
            let once = Once::new();
            builder = builder.check(move |app| {
                if json!(app)[field] == FIRST {
                    once.call_once(|| drop(store.set(format!("/app/{field}"), &value).unwrap()));
                }
                Ok::<(), String>(())
            });
        }

        self.keep_running(fields, builder.start().wait().unwrap());
    }

    fn keep_running<T: Serialize + Send + Sync + 'static>(
        &mut self,
        fields: &'static [&'static str],
        live: Live<T>,
    ) {
        let store = self.store.clone();
        let read = move || {
            live.open.shared.apply(&store, &store.view());
            (json!(*live.load()), live.problem().is_some())
        };
        self.running.push(Running { fields, read: Box::new(read) });
        if self.running.len() > RUNNING_MAX {
            self.running.remove(0);
        }
    }

    /// Checks that each active value of a replica is the stored value or a first value that is due. A type's
    /// default is allowed only for a field without a key.
    fn check_active(&self, fields: &'static [&'static str], (active, refuses): &(Value, bool)) {
        let Oracle { values, known, started, is_upgraded, .. } = &self.oracle;
        for field in fields {
            let value = active[field].as_u64().unwrap_or(0) as u32;
            let may_be_another_application =
                *is_upgraded && !started.contains(fields) && !values.contains_key(field);
            if *refuses || may_be_another_application {
                assert!(value != 0 || self.deleted.contains(field), "{field} has the default of its type");
                continue;
            }
            let without_key = if known.contains(field) { 0 } else { FIRST };
            let expected = values.get(field).map_or(without_key, |value| value.parse().unwrap());
            assert_eq!(value, expected, "the active value of {field}");
        }
    }

    /// Returns the fields that have to get their first value, or `None` if the release has to refuse the
    /// directory.
    fn due_fields(&mut self, fields: &'static [&'static str]) -> Option<Vec<&'static str>> {
        let Oracle { values, known, current, started, is_upgraded } = &self.oracle;
        let absent = fields.iter().copied().filter(|field| !values.contains_key(field));
        let (deleted, due): (Vec<_>, Vec<_>) = absent.partition(|field| known.contains(field));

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
            // Each release has a type of its own, so it may be another application that has shared the
            // directory.
            if *is_upgraded && !started.contains(&fields) && !due.iter().any(|field| REQUIRED.contains(field))
            {
                return Some(Vec::new());
            }
            self.world.reached.insert("a field may have been renamed");
            return None;
        }
        if !due.is_empty() && known.iter().any(is_left_over) {
            self.world.reached.insert("a field is added beside the key of a former one");
        }
        Some(due)
    }

    fn check_values(&self) {
        let nodes = self.store.list("/app").unwrap_or_default();
        let permanent = nodes.iter().filter(|node| node.deadline().is_none());
        let stored: BTreeMap<_, _> =
            permanent.map(|node| (node.name(), node.text().unwrap().to_owned())).collect();
        assert_eq!(stored, self.oracle.values);
        for Running { fields, read } in &self.running {
            self.check_active(fields, &read());
        }
    }
}

/// Returns the value with which settings start if no leader responds, and whether they refuse an edit.
fn start_without_leader<T: Serialize + 'static>(builder: SettingsBuilder<T>) -> Option<(Value, bool)> {
    let prepared = builder.inner.prepare().unwrap();
    let reader = &prepared.reader;
    let search = StartSearch {
        store: &prepared.store,
        dir: &prepared.dir,
        reader,
        cached: Vec::new(),
        has_leader: false,
    };
    let mut start = std::pin::pin!(search.run_with_first_values("", reader.first_values.as_ref().unwrap()));
    let start = block_on(|context| start.as_mut().poll(context)).ok()?;
    Some((json!(start.checked.value.downcast_ref::<T>().unwrap()), start.problem.is_some()))
}
