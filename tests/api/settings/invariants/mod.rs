//! Invariants of settings, for random values of many shapes, spread over the layers, and edited.
//!
//! 1. A value that is written is read back, or refused.
//! 2. The meaning of a key depends neither on its siblings nor on its layer.
//! 3. An edit changes only the keys that it names. A new variant names all its fields.
//! 4. No secret leaves its layer.
//! 5. Each key that is read is reported with its layer, and no other one.
//! 6. Exactly the keys that the type ignores are reported as unknown.
//! 7. Each secret is masked, and outside of serde's buffers no other value is.
//! 8. An update of a list or set gives what its closure gives on a plain value. `lists.rs` has the shapes for this.
//! 9. An unknown key or a TTL stays with its item, or the update is refused. `owners.rs` has the edits for this.
//!
//! `SPINNEY_SEED` and `SPINNEY_SEEDS` choose the seeds. Each batch of seeds runs in a process of its own,
//! which has their environment variables.

mod layers;
mod lists;
mod owners;
#[cfg(feature = "http")]
mod reports;
mod shapes;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::panic::catch_unwind;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::settings::Live;
use spinney::{Error, Node, Store};

use self::layers::{DIR, Files, Keys, Layers, NEWER, renamed};
use self::shapes::{Backend, FORMER_NAMES, Fields, Flattened, Port, SECRET, Shape, TEXTS, Tagged, pick};
use crate::support::run::Run as _;
use crate::support::this_program;
use crate::support::{Random, quick_and_long, seeds};

/// Variable that is set in the process of a batch.
const BATCH_VARIABLE: &str = "SPINNEY_SETTINGS_BATCH";

/// Number of seeds in one process. Each start of settings reads the variables of all.
const BATCH_SEEDS: u64 = 40;

const EDITS_PER_SEED: usize = 8;

/// Type of settings.
trait Settings: Shape + Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Shape + Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> Settings
    for T
{
}

quick_and_long!(settings_keep_their_invariants, 1, 80);

fn settings_keep_their_invariants(count: u64) {
    let seeds = seeds(0..count);
    if std::env::var_os(BATCH_VARIABLE).is_some() {
        for seed in seeds {
            assert!(catch_unwind(|| (shape(seed).1)(seed)).is_ok(), "seed {seed} has failed");
        }
        return;
    }
    let name = std::thread::current().name().unwrap().to_owned();
    for first in seeds.clone().step_by(BATCH_SEEDS as usize) {
        let count = BATCH_SEEDS.min(seeds.end - first);
        let mut batch = this_program::command();
        batch.args(["--exact", &name, "--include-ignored", "--nocapture"]).env(BATCH_VARIABLE, "1");
        batch.env("SPINNEY_SEED", first.to_string()).env("SPINNEY_SEEDS", count.to_string());
        for seed in first..first + count {
            batch.envs((shape(seed).0)(seed).environment(&prefix(seed)));
        }
        let output = batch.run();
        let has_passed = String::from_utf8_lossy(&output.stdout).contains("test result: ok. 1 passed");
        assert!(has_passed, "{}", String::from_utf8_lossy(&output.stderr));
    }
}

/// Functions for one type: the first returns the layers of a seed, and the second checks the invariants.
type Functions = (fn(u64) -> Layers, fn(u64));

fn shape(seed: u64) -> Functions {
    fn of<T: Settings>() -> Functions {
        (|seed| case::<T>(&mut Random::new(seed)).1, check::<T>)
    }
    // serde needs many passes for the types with a buffer.
    match seed % 8 {
        0..3 => of::<Fields>(),
        3..6 => of::<Vec<Backend>>(),
        6 => of::<Flattened>(),
        _ => of::<Tagged>(),
    }
}

fn prefix(seed: u64) -> String {
    format!("SEED{seed}")
}

/// Returns a value, and layers that have it.
fn case<T: Settings>(random: &mut Random) -> (T, Layers) {
    let value = std::iter::repeat_with(|| T::random(random)).find(T::is_expressible).unwrap();
    let layers = Layers::random(Keys::of(&value), random);
    (value, layers)
}

fn check<T: Settings>(seed: u64) {
    let random = &mut Random::new(seed);
    let (value, layers) = case::<T>(random);
    let store = store_with(&layers.stored);
    let settings = store.settings::<T>(DIR).environment(&prefix(seed));
    let settings = settings.environment_defaults(&format!("{}_DEFAULT", prefix(seed)));
    #[cfg(feature = "settings-file")]
    let directory = crate::support::directory();
    #[cfg(feature = "settings-file")]
    let settings = layers.file.iter().fold(settings, |settings, json| {
        let path = directory.path().join("app.json");
        std::fs::write(&path, json.to_string()).unwrap();
        settings.file(path, |text| serde_json::from_str::<serde_json::Value>(text))
    });
    let live = settings.start().wait().unwrap_or_else(|error| panic!("invariant 2: {error}\n{layers:#?}"));
    assert_eq!(*live.load(), value, "invariant 2: the layers have another meaning\n{layers:#?}");

    #[cfg(feature = "http")]
    let api = super::keys::Api::start(&store);
    for _ in 0..2 {
        #[cfg(feature = "http")]
        reports::check(&api, &store, &live, &layers, &mut Random::new(seed ^ store.index().get()));
        (0..EDITS_PER_SEED / 2).for_each(|_| check_edit(&store, &live, &layers, random));
    }
    check_write(&T::random(random));
    check_siblings(random);
}

fn check_edit<T: Settings>(store: &Store, live: &Live<T>, layers: &Layers, random: &mut Random) {
    let (before, stored) = (live.load().clone(), files(store));
    let (mut after, is_single) = (before.clone(), !random.one_in(4));
    (0..if is_single { 1 } else { 4 }).for_each(|_| after.edit(random));
    let wanted = after.clone();
    let result = live.update(move |value| value.clone_from(&wanted)).wait();
    let context =
        || format!("{result:?}\nbefore: {before:?}\nafter: {after:?}\nstored: {stored:?}\n{layers:?}");

    check_secrets(store, layers, &format!("{result:?} {:?} {:?}", live.load(), live.members()));
    let now = files(store);
    if let Err(error) = &result {
        assert!(
            matches!(error, Error::Refused { key, .. } if key.starts_with(DIR)),
            "invariant 1: {}",
            context()
        );
        assert!(
            now == stored && *live.load() == before,
            "invariant 1: a refused edit has an effect: {}",
            context()
        );
        if !after.is_expressible() {
            return;
        }
    }
    let mut named = Vec::new();
    Keys::of(&before).differences(&Keys::of(&after), "", &mut named);
    let is_named = |path: &String| named.iter().any(|name| are_nested(name, &current_names(path)));
    let elsewhere: BTreeSet<_> = layers.outside_store().map(|(path, _)| path).collect();
    if let Err(Error::Refused { key, .. }) = &result {
        // A new id may be a renamed item, which keeps its unknown key, or another item, which must not get it.
        let id_with_unknown_key =
            stored.get(&format!("{}/{NEWER}", &key[DIR.len()..])).and_then(Option::as_ref);
        let is_unclear =
            id_with_unknown_key.is_some_and(|id| !is_single || !format!("{after:?}").contains(id));
        return assert!(
            is_unclear || elsewhere.into_iter().any(is_named),
            "invariant 1: refused without a reason: {}",
            context()
        );
    }
    assert_eq!(*live.load(), after, "invariant 1: {}", context());

    for path in stored.keys().chain(now.keys()).filter(|path| stored.get(*path) != now.get(*path)) {
        // A default is written if the key above it is new, because the default of that key does not apply then.
        let is_default = !stored.contains_key(path) && !elsewhere.contains(path);
        // A new variant inherits nothing from the old one, so a field that both have is stored even if it is equal.
        let mut switched = named.iter().filter_map(|name| name.strip_suffix("/Kind"));
        let is_in_new_variant = !stored.contains_key(path) && switched.any(|name| are_nested(name, path));
        assert!(
            is_named(path) || is_default || is_in_new_variant,
            "invariant 3: {path} has changed: {}",
            context()
        );
    }
    if is_single {
        let (had, has) = (ids_with_newer_keys(&stored), ids_with_newer_keys(&now));
        let kept = had.into_iter().filter(|id| format!("{after:?}").contains(&format!("id: {id},")));
        assert_eq!(
            has,
            kept.collect(),
            "invariant 3: keys of a newer version have not stayed: {}",
            context()
        );
    }
}

/// Checks that the secrets of the file and the environment are nowhere in the store, and that records and `shown` have
/// none at all.
fn check_secrets(store: &Store, layers: &Layers, shown: &str) {
    assert!(!shown.contains(SECRET), "invariant 4: a secret is shown: {shown}");
    let stored: BTreeSet<_> = layers.stored.values().flatten().collect();
    let elsewhere = layers.outside_store().flat_map(|(_, value)| value);
    let secrets: Vec<_> =
        elsewhere.filter(|text| text.starts_with(SECRET) && !stored.contains(text)).collect();
    for node in store.view().root().descendants_with_hidden() {
        let text = String::from_utf8_lossy(node.value());
        let is_setting = node.key().starts_with(DIR);
        let has_leaked =
            text.contains(SECRET) && (!is_setting || secrets.iter().any(|secret| text.contains(*secret)));
        assert!(!has_leaked, "invariant 4: a secret was copied to {}\n{layers:?}", node.key());
    }
}

fn check_write<T: Settings>(value: &T) {
    let store = Store::in_memory();
    let transaction = store.txn().write_checked(DIR, value);
    assert!(!format!("{transaction:?}").contains(SECRET), "invariant 4: {transaction:?}");
    match transaction.commit() {
        Ok(_) => assert_eq!(store.get(DIR).unwrap().deserialize::<T>().unwrap(), *value, "invariant 1"),
        Err(Error::Refused { .. }) if !value.is_expressible() => assert!(store.get(DIR).is_err()),
        Err(error) => panic!("invariant 1: refused without a reason: {error}\n{value:?}"),
    }
}

/// Checks that keys which no type has written are read together as each is read alone, also from one buffer.
fn check_siblings(random: &mut Random) {
    #[derive(Deserialize)]
    struct Buffered {
        #[serde(flatten)]
        ports: BTreeMap<String, Port>,
    }
    let mut keys = Files::new();
    for key in 0..6 {
        let names = pick(
            random,
            &[&[""][..], &[""], &[""], &["/0", "/1"], &["/from", "/to"], &["/from"], &["/1", "/x"]],
        );
        keys.extend(
            names.iter().map(|name| (format!("/p{key}{name}"), Some(pick(random, &TEXTS).to_owned()))),
        );
    }
    let dir = store_with(&keys).get(DIR).unwrap();
    let alone: BTreeMap<String, Port> =
        dir.children().map(|node| (node.name().to_owned(), node.deserialize().unwrap())).collect();
    assert_eq!(
        dir.deserialize::<BTreeMap<String, Port>>().ok().as_ref(),
        Some(&alone),
        "invariant 2: {keys:?}"
    );
    assert_eq!(dir.deserialize::<Buffered>().ok().map(|all| all.ports), Some(alone), "invariant 2: {keys:?}");
}

fn store_with(files: &Files) -> Store {
    let store = Store::in_memory();
    let put = |transaction: spinney::Transaction<'_>, (path, value): (&String, &Option<String>)| {
        let key = format!("{DIR}{path}");
        let transaction = match value {
            Some(value) => transaction.set(key, value),
            None => transaction.put(key, |put| put.dir()),
        };
        transaction.commit().unwrap();
    };
    files.iter().for_each(|file| put(store.txn(), file));
    store
}

fn files(store: &Store) -> Files {
    let dir = store.get(DIR).ok();
    let leaves = dir.iter().flat_map(Node::descendants).filter(|node| node.children().next().is_none());
    leaves.map(|node| (node.key()[DIR.len()..].to_owned(), node.text().map(str::to_owned))).collect()
}

/// Returns the ids of the backends that have their own key of a newer version.
fn ids_with_newer_keys(files: &Files) -> BTreeSet<&String> {
    let newer = files.iter().filter_map(|(path, id)| Some((path.strip_suffix(NEWER)?, id.as_ref()?)));
    let is_own = |(backend, id): &(&str, &String)| {
        files.get(&format!("{backend}id")).and_then(Option::as_ref) == Some(id)
    };
    newer.filter(is_own).map(|(_, id)| id).collect()
}

fn current_names(path: &str) -> String {
    FORMER_NAMES.iter().fold(path.to_owned(), |path, (name, former)| renamed(&path, former, name))
}

/// Whether one of two paths is the other one or below it.
fn are_nested(left: &str, right: &str) -> bool {
    left.split('/').zip(right.split('/')).all(|(left, right)| left == right)
}
