//! Invariant 8: an update gives what its closure gives on a plain value.
//!
//! Each collection starts as a person would write it: unsorted, with duplicates, omitted defaults, other spellings,
//! unknown keys and skipped fields. The values are compared by their own `PartialEq`.

use std::collections::{BTreeSet, BinaryHeap, HashSet};
use std::fmt::Debug;
use std::hash::Hash;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::Live;
use spinney::{Error, Store};

use super::layers::DIR;
use crate::support::{Random, quick_and_long, seeds};

/// Part of the name of each item that is stored with a value which its type does not write.
const MARK: &str = "marked";

const EDITS_PER_SEED: u32 = 3;

quick_and_long!(an_update_gives_what_its_closure_gives, 44, 1_650);

fn an_update_gives_what_its_closure_gives(count: u64) {
    let checks = [
        check::<Vec<User>>,
        check::<Vec<Route>>,
        check::<Vec<BTreeSet<u32>>>,
        check::<HashSet<Duration>>,
        check::<HashSet<(u32, u32)>>,
        check::<HashSet<User>>,
        check::<HashSet<Team>>,
        check::<BTreeSet<Route>>,
        check::<BTreeSet<(u32, u32)>>,
        check::<BinaryHeap<(u32, u32)>>,
        check::<BinaryHeap<User>>,
    ];
    for seed in seeds(0..count) {
        checks[seed as usize % checks.len()](seed);
    }
}

fn check<C: Collection>(seed: u64) {
    let random = &mut Random::new(seed);
    let item = |number| {
        let name = format!("{}{number}{}", random.pick(&["a", "k", "z"]), random.pick(&["", MARK]));
        C::Item::written(&name, random)
    };
    let written: Value = (0..2 + seed % 5).map(item).collect();
    let layout = *random.pick(&[Layout::Keys, Layout::Json, Layout::Defaults, Layout::DefaultsAndOneKey]);
    let (store, live) = layout.start::<C>(&written);

    for round in 0..EDITS_PER_SEED {
        let new = C::Item::written(&format!("new{round}"), random);
        store.txn().write("/new", &new).commit().unwrap();
        let new: C::Item = store.get_as("/new").unwrap().unwrap();

        let before = live.load().items.to_items();
        let edited = C::from_iter(edit(before.clone(), new, 10 << round, random));
        let expected = edited.to_items();
        let result = live.update(move |app| app.items = edited.clone()).wait();

        let context = format!("seed {seed}, {layout:?}: {result:?}\nwritten: {written}\nbefore: {before:?}");
        // A list is not copied from a lower layer if that would lose a value.
        let may_be_refused = matches!(layout, Layout::Defaults | Layout::DefaultsAndOneKey)
            && format!("{expected:?}").contains(MARK);
        match result {
            Ok(_) => assert_eq!(live.load().items.to_items(), expected, "{context}"),
            Err(Error::Refused { .. }) if may_be_refused => {
                assert_eq!(live.load().items.to_items(), before, "{context}")
            }
            Err(_) => panic!("{context}\nexpected: {expected:?}"),
        }
        assert!(has_each_note_at_its_route(&store), "{context}\nexpected: {expected:?}");
    }
}

/// Modifies and moves items, and either removes some or adds `new`. Doing both would look like renaming an item.
fn edit<T: Item>(mut items: Vec<T>, new: T, amount: u32, random: &mut Random) -> Vec<T> {
    let rarity = *random.pick(&[1, 2, 10]);
    for item in &mut items {
        if random.one_in(rarity) {
            item.modify(amount);
        }
    }
    match random.below(3) {
        0 => items.retain(|_| !random.one_in(3)),
        1 => items.insert(random.index(items.len() + 1), new),
        _ => {}
    }
    if random.one_in(2) { random.shuffled(&items) } else { items }
}

fn has_each_note_at_its_route(store: &Store) -> bool {
    let Ok(dir) = store.get(DIR) else { return true };
    dir.descendants().all(|item| {
        let field = |name| item.children().find(|field| field.name() == name)?.text();
        field("note") == field("path").filter(|path| path.contains(MARK))
    })
}

#[derive(Clone, Serialize, Deserialize)]
struct App<C> {
    items: C,
}

// A heap has no `PartialEq`.
impl<C: Collection> PartialEq for App<C> {
    fn eq(&self, other: &Self) -> bool {
        self.items.to_items() == other.items.to_items()
    }
}

/// Where the items are before the first edit.
#[derive(Clone, Copy, Debug)]
enum Layout {
    Keys,
    Json,
    Defaults,
    DefaultsAndOneKey,
}

impl Layout {
    fn start<C: Collection>(self, items: &Value) -> (Store, Live<App<C>>) {
        let store = Store::in_memory();
        let key = format!("{DIR}/items");
        match self {
            Self::Keys => _ = store.txn().write(key, items).commit().unwrap(),
            Self::Json => _ = store.set(key, items.to_string()).unwrap(),
            Self::Defaults => {}
            Self::DefaultsAndOneKey => _ = store.txn().write(format!("{key}/1"), &items[1]).commit().unwrap(),
        }
        let settings = match self {
            Self::Keys | Self::Json => store.settings(DIR),
            Self::Defaults | Self::DefaultsAndOneKey => store.settings(DIR).defaults(json!({"items": items})),
        };
        (store, settings.start().wait().unwrap())
    }
}

trait Storable: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Storable for T {}

trait Collection: Storable + IntoIterator<Item: Item> + FromIterator<Self::Item> {
    const HAS_ORDER: bool = false;

    /// Returns the items in an order that is the same for equal collections.
    fn to_items(&self) -> Vec<Self::Item> {
        let mut items = Vec::from_iter(self.clone());
        if !Self::HAS_ORDER {
            items.sort();
        }
        items
    }
}

impl<T: Item> Collection for Vec<T> {
    const HAS_ORDER: bool = true;
}
impl<T: Item> Collection for HashSet<T> {}
impl<T: Item> Collection for BTreeSet<T> {}
impl<T: Item> Collection for BinaryHeap<T> {}

trait Item: Storable + Debug + Ord + Hash {
    /// Returns an item as a person would write it.
    fn written(name: &str, random: &mut Random) -> Value;

    /// Changes the item, but not its name. Each edit has its own `amount`, so items never exchange a field.
    fn modify(&mut self, amount: u32);
}

impl Item for Duration {
    fn written(_: &str, random: &mut Random) -> Value {
        json!(random.pick(&["60s", "1m", "120s", "1.5s", "5s"]))
    }

    fn modify(&mut self, amount: u32) {
        *self += Self::from_secs(amount.into());
    }
}

impl Item for (u32, u32) {
    fn written(_: &str, random: &mut Random) -> Value {
        json!([random.below(3), random.below(3)])
    }

    fn modify(&mut self, _: u32) {
        *self = (self.1, self.0);
    }
}

impl Item for BTreeSet<u32> {
    fn written(_: &str, random: &mut Random) -> Value {
        json!(random.shuffled(&[0, 1, 2, 3])[..3])
    }

    fn modify(&mut self, _: u32) {
        self.pop_first();
    }
}

/// A marked route is stored with the unknown key `note`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Route {
    #[serde(default)]
    weight: u32,
    path: String,
    timeout: Duration,
}

impl Item for Route {
    fn written(name: &str, random: &mut Random) -> Value {
        let mut route = json!({"path": name, "timeout": Duration::written(name, random)});
        if random.one_in(2) {
            route["weight"] = json!(random.below(3));
        }
        if name.contains(MARK) {
            route["note"] = json!(name);
        }
        route
    }

    fn modify(&mut self, amount: u32) {
        self.weight += amount;
    }
}

/// A marked user has a password.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct User {
    level: u32,
    name: String,
    #[serde(skip_serializing)]
    password: Option<String>,
}

impl Item for User {
    fn written(name: &str, random: &mut Random) -> Value {
        let mut user = json!({"name": name, "level": random.below(3)});
        if name.contains(MARK) {
            user["password"] = json!(name);
        }
        user
    }

    fn modify(&mut self, amount: u32) {
        self.level += amount;
    }
}

/// A set in a tuple.
type Team = (BTreeSet<User>, String);

impl Item for Team {
    fn written(name: &str, random: &mut Random) -> Value {
        let users = ["x", "y"].map(|user| User::written(&format!("{name}{user}"), random));
        json!([users, name])
    }

    fn modify(&mut self, amount: u32) {
        let mut user = self.0.pop_first().unwrap();
        user.modify(amount);
        self.0.insert(user);
    }
}
