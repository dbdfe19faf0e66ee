//! Invariant 9: an unknown key or a TTL stays with its item, or the update is refused.
//!
//! Each case makes one or two random steps in a list, a set or a map, most of whose items have a *mark* that the type does
//! not write. The steps run on items that remember their origin, which tells where each mark belongs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::{Error, Node, Store};

use super::layers::DIR;
use crate::support::{Random, quick_and_long, seeds};

const ROLES: [&str; 4] = ["admin", "editor", "viewer", "guest"];

quick_and_long!(a_mark_stays_with_its_item, 2, 100);

fn a_mark_stays_with_its_item(count: u64) {
    let checks = [
        check::<Named>,
        check::<Numbered>,
        check::<Mailed>,
        check::<Tenant>,
        check::<Host>,
        check::<Listener>,
    ];
    for seed in seeds(0..count * checks.len() as u64) {
        checks[seed as usize % checks.len()](seed);
    }
}

fn check<T: Item>(seed: u64) {
    for mark in [Mark::UnknownKey, Mark::Ttl, Mark::SkippedField] {
        check_list::<T, Vec<T>>(seed, mark, false);
        check_list::<T, BTreeSet<T>>(seed, mark, true);
    }
    check_map::<T>(seed, Mark::UnknownKey);
    check_map::<T>(seed, Mark::Ttl);
}

fn check_list<T: Item, C: Storable + FromIterator<T>>(seed: u64, mark: Mark, is_set: bool) {
    let random = &mut Random::new(seed);
    let mut before = first_rows(random);
    let store = Store::in_memory();
    let marks = mark.store::<T>(&store, before.iter().enumerate().map(|(n, row)| (n.to_string(), row)));
    let arrange = |rows: &mut Vec<Row>| {
        if is_set {
            rows.sort_by_key(|row| T::new(row, None));
        }
    };
    arrange(&mut before);

    let mut after = before.clone();
    let steps = Vec::from_iter(unused_ids(random).into_iter().map(|id| list_step(&mut after, id, random)));
    arrange(&mut after);
    let skipped = |row: &Row| marks.get(&row.origin).filter(|_| mark == Mark::SkippedField).cloned();
    let edited = C::from_iter(after.iter().map(|row| T::new(row, skipped(row))));
    let context =
        format!("seed {seed}, {mark:?}, set: {is_set}, {steps:?}\nbefore: {before:?}\nafter: {after:?}");

    if !is_accepted(&store, edited, &context) {
        let is_ordinary = matches!(
            (mark, &steps[..]),
            (Mark::SkippedField, _)
                | (_, ["set role" | "set quota"])
                | (Mark::UnknownKey, ["push" | "insert" | "remove" | "move" | "sort" | "push a twin"])
        );
        return assert!(!is_ordinary, "refused: {context}");
    }

    // Nothing tells a change of one field from a new item in the same place with the same other fields.
    let changes: usize = before.iter().zip(&after).map(|(old, new)| old.distance(new)).sum();
    let is_one_field = mark != Mark::SkippedField && before.len() == after.len() && changes == 1;
    let items = store.list(DIR).unwrap();
    for (position, row) in after.iter().enumerate() {
        let is_row = |item: &&Node| item.deserialize::<T>().unwrap() == T::new(row, skipped(row));
        let origin = if is_one_field { before[position].origin } else { row.origin };
        assert_eq!(mark.of(items.iter().find(is_row).unwrap()).as_ref(), marks.get(&origin), "{context}");
    }
}

fn check_map<T: Item>(seed: u64, mark: Mark) {
    let random = &mut Random::new(seed);
    let before =
        BTreeMap::from_iter(first_rows(random).into_iter().map(|row| (format!("entry{}", row.id), row)));
    let store = Store::in_memory();
    let marks = mark.store::<T>(&store, before.iter().map(|(name, row)| (name.clone(), row)));

    let mut after = before.clone();
    let steps = Vec::from_iter(unused_ids(random).into_iter().map(|id| map_step(&mut after, id, random)));
    let edited = BTreeMap::from_iter(after.iter().map(|(name, row)| (name.clone(), T::new(row, None))));
    let context = format!("seed {seed}, {mark:?}, {steps:?}\nbefore: {before:?}\nafter: {after:?}");

    if !is_accepted(&store, edited, &context) {
        let is_ordinary = matches!(steps[..], ["set role" | "set quota" | "set id" | "insert" | "remove"]);
        return assert!(!is_ordinary, "refused: {context}");
    }

    let found = |name: &String| mark.of(&store.get(format!("{DIR}/{name}")).unwrap());
    for (name, row) in &after {
        // Nothing tells a change of one field from a copy of an entry that has the same other fields. Nor does anything
        // tell a change of several fields from a new value, if the old value is nowhere else.
        let is_edit_in_place = |old: &&Row| {
            let is_new = before.values().all(|other| other.origin != row.origin);
            old.distance(row) == 1 || (is_new && after.values().all(|other| other.origin != old.origin))
        };
        if let Some(old) = before.get(name).filter(|old| steps.len() > 1 && is_edit_in_place(old)) {
            assert_eq!(found(name).as_ref(), marks.get(&old.origin), "{name}: {context}");
            continue;
        }
        // A copy has no mark, as long as the original keeps it.
        let own = marks.get(&row.origin);
        assert!(found(name).is_none_or(|found| Some(&found) == own), "{name} has another mark: {context}");
        let is_kept = after.keys().any(|name| found(name).as_ref() == own);
        assert!(own.is_none() || is_kept, "{name} has lost its mark: {context}");
    }
}

/// Updates the settings to `edited`, and checks that a refusal changes nothing.
fn is_accepted<C: Storable>(store: &Store, edited: C, context: &str) -> bool {
    let stored = store.get(DIR).unwrap();
    let live = store.settings::<C>(DIR).start().wait().unwrap();
    let wanted = edited.clone();
    match live.update(move |settings| settings.clone_from(&wanted)).wait() {
        Ok(_) => assert_eq!(*live.load(), edited, "{context}"),
        Err(Error::Refused { .. }) => {
            assert_eq!(store.get(DIR).unwrap(), stored, "{context}");
            return false;
        }
        Err(error) => panic!("{error}: {context}"),
    }
    true
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mark {
    UnknownKey,
    Ttl,
    /// An update can verify this mark, so it has no reason to refuse.
    SkippedField,
}

impl Mark {
    /// Stores the `rows` under their names, and returns the marks by origin.
    fn store<'a, T: Item>(
        self,
        store: &Store,
        rows: impl Iterator<Item = (String, &'a Row)>,
    ) -> BTreeMap<u32, String> {
        let mut marks = BTreeMap::new();
        for (name, row) in rows {
            let key = format!("{DIR}/{name}");
            let has_mark = !row.id.is_multiple_of(3);
            if has_mark && self == Self::Ttl {
                store.put(&key).dir().ttl(Duration::from_hours(row.id.into())).send().unwrap();
            }
            store.txn().write(&key, &T::new(row, None)).commit().unwrap();
            if has_mark && self != Self::Ttl {
                store.set(format!("{key}/{}", self.name()), format!("of {}", row.id)).unwrap();
            }
            marks.extend(self.of(&store.get(&key).unwrap()).map(|mark| (row.origin, mark)));
        }
        marks
    }

    fn name(self) -> &'static str {
        if self == Self::SkippedField { "secret" } else { "owner" }
    }

    fn of(self, item: &Node) -> Option<String> {
        if self == Self::Ttl {
            return item.deadline().map(|deadline| format!("{deadline:?}"));
        }
        item.children().find(|field| field.name() == self.name())?.text().map(str::to_owned)
    }
}

/// An item, without the names and types of its fields.
#[derive(Clone, Debug)]
struct Row {
    id: u32,
    role: &'static str,
    quota: u32,
    /// The id that the item had when it was created.
    origin: u32,
}

impl Row {
    fn random(id: u32, random: &mut Random) -> Self {
        Self { id, role: ROLES[random.index(ROLES.len())], quota: 10 * random.between(1, 5), origin: id }
    }

    fn distance(&self, other: &Self) -> usize {
        usize::from(self.id != other.id)
            + usize::from(self.role != other.role)
            + usize::from(self.quota != other.quota)
    }
}

/// The first items have even ids, so a new item can sort anywhere between them.
fn first_rows(random: &mut Random) -> Vec<Row> {
    let mut ids = random.shuffled(&Vec::from_iter((1..20).map(|n| 2 * n)));
    ids.truncate(3 + random.index(5));
    ids.into_iter().map(|id| Row::random(id, random)).collect()
}

/// Returns an id for each step.
fn unused_ids(random: &mut Random) -> Vec<u32> {
    let offsets = if random.one_in(3) { &[1][..] } else { &[1, 3] };
    offsets.iter().map(|offset| offset + 4 * random.between(0, 9)).collect()
}

/// Edits `rows`, and returns the name of the step.
fn list_step(rows: &mut Vec<Row>, unused_id: u32, random: &mut Random) -> &'static str {
    let (a, b) = (random.index(rows.len()), random.index(rows.len()));
    let (new, other) = (Row::random(unused_id, random), rows[b].clone());
    let steps = [
        "push",
        "insert",
        "remove",
        "set role",
        "set quota",
        "rename",
        "move",
        "sort",
        "push a twin",
        "copy role",
        "exchange roles",
        "succeed",
    ];
    let step = *random.pick(&steps);
    match step {
        "push" => rows.push(new),
        "insert" => rows.insert(a, new),
        "remove" => _ = rows.remove(a),
        "set role" => rows[a].role = new.role,
        "set quota" => rows[a].quota += 5,
        "rename" => rows[a].id = unused_id,
        "move" => {
            let row = rows.remove(a);
            rows.insert(b, row);
        }
        "sort" => rows.sort_by_key(|row| row.quota),
        "push a twin" => rows.push(Row { role: other.role, quota: other.quota, ..new }),
        _ => {
            let own = rows[a].clone();
            rows[a] = Row { role: other.role, quota: other.quota, ..own };
            if step == "exchange roles" {
                rows[b] = Row { role: own.role, quota: own.quota, ..other };
            } else if step == "succeed" {
                rows.remove(b);
            }
        }
    }
    step
}

/// Edits `rows`, and returns the name of the step.
fn map_step(rows: &mut BTreeMap<String, Row>, unused_id: u32, random: &mut Random) -> &'static str {
    let names = random.shuffled(&Vec::from_iter(rows.keys().cloned()));
    let (a, b) = (names[0].clone(), names[1].clone());
    let (new, new_name) = (Row::random(unused_id, random), format!("entry{unused_id}"));
    let (own, other) = (rows[&a].clone(), rows[&b].clone());
    let steps = [
        "insert",
        "remove",
        "set role",
        "set quota",
        "set id",
        "rename",
        "move over",
        "copy over",
        "swap",
        "retire",
    ];
    let step = *random.pick(&steps);
    if matches!(step, "remove" | "rename" | "move over") {
        rows.remove(&a);
    }
    match step {
        "insert" => rows.extend([(new_name, new)]),
        "set role" => rows.extend([(a, Row { role: new.role, ..own })]),
        "set quota" => rows.extend([(a, Row { quota: own.quota + 5, ..own })]),
        "set id" => rows.extend([(a, Row { id: unused_id, ..own })]),
        "rename" => rows.extend([(new_name, own)]),
        "move over" | "copy over" => rows.extend([(b, own)]),
        "swap" => rows.extend([(a, other), (b, own)]),
        "retire" => rows.extend([(a, new), (new_name, own)]),
        _ => {}
    }
    step
}

trait Storable: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> Storable for T {}

trait Item: Storable + Ord {
    fn new(row: &Row, secret: Option<String>) -> Self;
}

macro_rules! item {
    ($name:ident { $id:ident: $type:ty = $make:expr, $role:ident }) => {
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        struct $name {
            $id: $type,
            $role: String,
            quota: u32,
            #[serde(skip_serializing)]
            secret: Option<String>,
        }

        impl Item for $name {
            fn new(row: &Row, secret: Option<String>) -> Self {
                let id: fn(u32) -> $type = $make;
                Self { $id: id(row.id), $role: row.role.to_owned(), quota: row.quota, secret }
            }
        }
    };
}

item!(Named { name: String = |id| format!("user{id}"), role });
item!(Numbered { id: u32 = |id| id, role });
item!(Mailed { email: String = |id| format!("user{id}@example.com"), group_name });
item!(Tenant { tenant_id: u32 = |id| id, plan });
item!(Host { host: String = |id| format!("db{id}"), role });
item!(Listener { port: u32 = |id| 8000 + id, protocol });
