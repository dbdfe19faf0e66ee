//! Makes random calls on a table and on a `BTreeMap`, and compares their results and their content.
//!
//! A step is one call, a transaction, or a burst of inserts and removals. The model checks five laws:
//! 1. A transaction behaves as its closure on a plain map. `members.rs` adds concurrent transactions.
//! 2. An error writes nothing, also that of a closure or of a write that bypasses its transaction. An unknown outcome
//!    writes everything or nothing.
//! 3. Inserts and removals take effect in the order in which they start.
//! 4. A range equals that of the map, from both ends.
//! 5. An entry expires as a whole, as the table in the documentation of `Table::with_ttl` says.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::error::ErrorKind;
use spinney::{Entries, Error, Node, Store, Table, TableTransaction, Timestamp};

use super::{DIR, Format, HOUR, Started, deadline};
use crate::support::{Random, quick_and_long, seeds, wait_until};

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

#[derive(Clone, Copy, Debug, PartialEq)]
enum Expiry {
    Never,
    /// The entry has just got this TTL.
    After(Duration),
    At(Timestamp),
}

type Map = BTreeMap<String, (Route, Expiry)>;

/// A call on one entry, through a handle with this `ttl`.
#[derive(Clone, Debug)]
struct Call {
    name: String,
    ttl: Option<Duration>,
    action: Action,
}

#[derive(Clone, Debug)]
enum Action {
    Insert(Route),
    Update(Option<Route>),
    /// An update whose closure makes this change, and then returns an error.
    Cancel(Option<Route>),
    Remove,
    Get,
    /// Reads the entries from this name on.
    Range,
}

/// What a call has returned.
#[derive(Debug, PartialEq)]
enum Returned {
    Nothing,
    Existed(bool),
    Old(Option<Route>),
    Entries(Vec<(String, Route)>),
    Refused,
}

impl Call {
    fn on_map(&self, map: &mut Map, is_in_transaction: bool) -> Returned {
        let old = map.get(&self.name).cloned();
        let old_route = old.clone().map(|(route, _)| route);
        let would_drop_ttl =
            self.ttl.is_none() && old.as_ref().is_some_and(|(_, expiry)| *expiry != Expiry::Never);
        let new_expiry = self.ttl.map_or(Expiry::Never, Expiry::After);

        match &self.action {
            Action::Insert(Route::Lossy { .. }) | Action::Update(Some(Route::Lossy { .. })) => {
                Returned::Refused
            }
            Action::Insert(_) if would_drop_ttl && is_in_transaction => Returned::Refused,
            Action::Insert(route) => {
                map.insert(self.name.clone(), (route.clone(), new_expiry));
                Returned::Nothing
            }
            Action::Update(new) if *new == old_route => Returned::Old(old_route),
            Action::Update(Some(_)) if would_drop_ttl => Returned::Refused,
            Action::Update(Some(route)) => {
                map.insert(self.name.clone(), (route.clone(), old.map_or(new_expiry, |(_, expiry)| expiry)));
                Returned::Old(old_route)
            }
            Action::Update(None) => Returned::Old(map.remove(&self.name).map(|(route, _)| route)),
            Action::Remove => Returned::Existed(map.remove(&self.name).is_some()),
            Action::Get | Action::Cancel(_) => Returned::Old(old_route),
            Action::Range => {
                let entries = map.range(self.name.clone()..);
                Returned::Entries(entries.map(|(name, (route, _))| (name.clone(), route.clone())).collect())
            }
        }
    }

    fn in_transaction(&self, txn: &mut TableTransaction, table: &Table<Route>) -> Result<Returned, Error> {
        let (table, name) = (&self.handle(table), self.name.as_str());
        or_refused(match &self.action {
            Action::Insert(route) => txn.insert(table, name, route).map(|()| Returned::Nothing),
            Action::Update(new) => txn.update(table, name, |entry| replace(entry, new)).map(Returned::Old),
            Action::Cancel(new) => txn.update(table, name, |entry| cancel(entry, new)).map(cancelled),
            Action::Remove => txn.remove(table, name).map(Returned::Existed),
            Action::Get => txn.get(table, name).map(Returned::Old),
            Action::Range => txn.range(table, name..)?.collect::<Result<_, _>>().map(Returned::Entries),
        })
    }

    /// Starts the write, and returns the function that waits for it.
    fn start(&self, table: &Table<Route>) -> Box<dyn FnOnce() -> Result<Returned, Error>> {
        let table = self.handle(table);
        match self.action.clone() {
            Action::Insert(route) => {
                let insert = Started::new(table.insert(&self.name, &route));
                Box::new(|| or_refused(insert.wait().map(|()| Returned::Nothing)))
            }
            Action::Update(new) => {
                let update = Started::new(table.update(&self.name, move |entry| replace(entry, &new)));
                Box::new(|| or_refused(update.wait().map(Returned::Old)))
            }
            Action::Cancel(new) => {
                let update = Started::new(table.update(&self.name, move |entry| cancel(entry, &new)));
                Box::new(|| update.wait().map(cancelled))
            }
            Action::Remove => {
                let removal = Started::new(table.remove(&self.name));
                Box::new(|| removal.wait().map(Returned::Existed))
            }
            Action::Get | Action::Range => unreachable!("only a transaction makes linearizable reads"),
        }
    }

    fn handle(&self, table: &Table<Route>) -> Table<Route> {
        self.ttl.map_or_else(|| table.clone(), |ttl| table.with_ttl(ttl))
    }
}

/// Leaves an equal value alone, because an equal set can have another order, which would be a change.
fn replace(entry: &mut Option<Route>, new: &Option<Route>) -> Option<Route> {
    if entry == new { new.clone() } else { std::mem::replace(entry, new.clone()) }
}

fn cancel(entry: &mut Option<Route>, new: &Option<Route>) -> Result<(), Option<Route>> {
    Err(replace(entry, new))
}

fn cancelled(result: Result<(), Option<Route>>) -> Returned {
    Returned::Old(result.unwrap_err())
}

fn or_refused(result: Result<Returned, Error>) -> Result<Returned, Error> {
    if let Err(Error::Refused { .. }) = result { Ok(Returned::Refused) } else { result }
}

/// The error of a transaction's closure.
enum Abort {
    Declined(Vec<Returned>),
    Store(Error),
}

impl From<Error> for Abort {
    fn from(error: Error) -> Self {
        Self::Store(error)
    }
}

/// A table on one store, and what a subscriber has received from it.
pub(super) struct TableClient {
    store: Store,
    table: Table<Route>,
    entries: Entries<Route>,
    received: BTreeMap<String, Route>,
}

pub(super) struct TableModel {
    seed: u64,
    random: Random,
    map: Map,
    /// The values of the writes with an unknown outcome. Each can take effect at any later time, so its name is not
    /// written again.
    in_doubt: BTreeMap<String, Vec<Option<Route>>>,
    /// For each transaction with an unknown outcome, the names that it changes.
    atomic_groups: Vec<Vec<String>>,
    /// The name of the latest call.
    name: String,
    /// The names of the latest step.
    names: BTreeSet<String>,
}

impl TableModel {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            seed,
            random: Random::new(seed),
            map: BTreeMap::new(),
            in_doubt: BTreeMap::new(),
            atomic_groups: Vec::new(),
            name: String::new(),
            names: BTreeSet::new(),
        }
    }

    pub(super) fn client(&self, store: &Store) -> TableClient {
        let table = Format::of_seed(self.seed).open(store, DIR);
        TableClient {
            store: store.clone(),
            entries: table.watch().unwrap(),
            table,
            received: BTreeMap::new(),
        }
    }

    /// Makes one random step, and checks it. Returns false if the store was unavailable.
    pub(super) fn step(&mut self, client: &mut TableClient) -> bool {
        self.names.clear();
        let result = match self.random.below(12) {
            0..=3 => self.transact(client),
            4..=6 => self.burst(client),
            7 if !has_guard(self.seed) => self.let_expire(client),
            _ => {
                let call = self.call(3);
                self.run_together(client, vec![call])
            }
        };
        if let Err(error) = &result {
            assert!(is_outage(error), "seed {}: {error}", self.seed);
        }
        result.is_ok()
    }

    fn transact(&mut self, client: &mut TableClient) -> Result<(), Error> {
        let calls = Vec::from_iter((0..self.random.below(6)).map(|_| self.call(5)));
        let declines = self.random.one_in(4);
        let context = format!("seed {}: {calls:?} on {:?}", self.seed, self.map);

        let mut after = self.map.clone();
        let expected = Vec::from_iter(calls.iter().map(|call| call.on_map(&mut after, true)));
        let transaction = client.store.transact(|txn| {
            let bypass = client.table.remove(&self.name).wait();
            assert!(matches!(bypass, Err(Error::InvalidRequest { .. })), "{context}: {bypass:?}");
            let returned =
                calls.iter().map(|call| call.in_transaction(txn, &client.table)).collect::<Result<_, _>>()?;
            if declines { Err(Abort::Declined(returned)) } else { Ok(returned) }
        });

        let returned = match transaction.wait() {
            Ok(returned) => {
                self.map = after;
                returned
            }
            Err(Abort::Declined(returned)) => returned,
            Err(Abort::Store(error)) => {
                if error.may_have_applied() {
                    assert!(!declines, "{context}");
                    self.doubt_transaction(&after);
                }
                return Err(error);
            }
        };
        assert_eq!(self.without_doubts(returned), self.without_doubts(expected), "{context}");
        self.check(client);
        Ok(())
    }

    fn doubt_transaction(&mut self, after: &Map) {
        for name in &self.names {
            self.in_doubt.insert(name.clone(), vec![route_of(after, name).cloned()]);
        }
        let changed = self.names.iter().filter(|name| route_of(after, name) != route_of(&self.map, name));
        self.atomic_groups.push(changed.cloned().collect());
    }

    fn without_doubts(&self, mut returned: Vec<Returned>) -> Vec<Returned> {
        for returned in &mut returned {
            if let Returned::Entries(entries) = returned {
                entries.retain(|(name, _)| !self.in_doubt.contains_key(name));
            }
        }
        returned
    }

    fn burst(&mut self, client: &mut TableClient) -> Result<(), Error> {
        // A store that lags can send an insert twice, which only keeps the order within its entry.
        let is_current = self.random.one_in(2);
        if is_current {
            client.store.latest().wait()?;
        }
        let calls = Vec::from_iter((0..2 + self.random.below(6)).map(|_| self.call(2)));
        let mut order = Vec::new();
        for call in calls.iter().filter(|call| !matches!(call.action, Action::Insert(Route::Lossy { .. }))) {
            order.retain(|name| *name != call.name);
            order.push(call.name.clone());
        }
        self.run_together(client, calls)?;

        let nodes = order.iter().filter_map(|name| client.store.get(client.table.key(name).unwrap()).ok());
        assert!(
            !is_current || nodes.is_sorted_by_key(|node| node.created()),
            "seed {}: {order:?}",
            self.seed
        );
        Ok(())
    }

    /// Starts all `calls`, and then waits for them in a random order.
    fn run_together(&mut self, client: &mut TableClient, calls: Vec<Call>) -> Result<(), Error> {
        let context = format!("seed {}: {calls:?} on {:?}", self.seed, self.map);
        let mut started = Vec::from_iter(calls.iter().map(|call| call.start(&client.table)).enumerate());
        let mut results = BTreeMap::new();
        while !started.is_empty() {
            let (position, wait) = started.remove(self.random.index(started.len()));
            results.insert(position, wait());
        }

        let (mut outage, mut has_written) = (None, false);
        for (call, result) in calls.iter().zip(results.into_values()) {
            let mut after = self.map.clone();
            let expected = call.on_map(&mut after, false);
            let is_unknown = result.as_ref().is_err_and(Error::may_have_applied);
            if is_unknown || self.in_doubt.contains_key(&call.name) {
                let written = route_of(&after, &call.name).cloned();
                self.in_doubt.entry(call.name.clone()).or_default().push(written);
            } else if let Ok(returned) = &result {
                assert_eq!(*returned, expected, "{context}");
                has_written |= *returned != Returned::Refused;
                self.map = after;
            }
            outage = outage.or(result.err());
        }

        // A result shows that the store has caught up, unless the call was refused before it was sent.
        if has_written {
            self.check(client);
        }
        outage.map_or(Ok(()), Err)
    }

    fn let_expire(&mut self, client: &mut TableClient) -> Result<(), Error> {
        let name = self.next_name();
        let route = Route::Proxy { upstream: self.text(), weight: None, ports: HashSet::from([(1, 2)]) };
        if let Err(error) = client.table.with_ttl(Duration::from_millis(1)).insert(&name, &route).wait() {
            self.in_doubt.insert(name, vec![Some(route), None]);
            return Err(error);
        }
        wait_until(format_args!("seed {}: the entry expires", self.seed), || {
            let found = client.table.get(&name).unwrap();
            assert!(found.as_ref().is_none_or(|found| *found == route), "seed {}: {found:?}", self.seed);
            found.is_none()
        });
        self.map.remove(&name);
        // Readers see an expiry just before its event is queued. Only a write that has returned includes that event.
        self.run_together(client, vec![Call { name, ttl: None, action: Action::Remove }])
    }

    /// Compares the table and the subscription with the map. The client's store must be up to date.
    pub(super) fn check(&mut self, client: &mut TableClient) {
        for entry in client.entries.try_recv().unwrap_or_default() {
            match entry.value.unwrap() {
                Some(route) => client.received.insert(entry.name, route),
                None => client.received.remove(&entry.name),
            };
        }
        let listed = Vec::from_iter(client.table.iter().unwrap().map(Result::unwrap));
        assert!(listed.is_sorted_by(|left, right| left.0 < right.0), "seed {}: {listed:?}", self.seed);

        for content in [&BTreeMap::from_iter(listed), &client.received] {
            for name in content.keys().chain(self.map.keys()) {
                self.check_entry(name, content.get(name));
            }
            for group in &self.atomic_groups {
                let changed =
                    group.iter().filter(|name| content.get(*name) != route_of(&self.map, name)).count();
                assert!(
                    changed == 0 || changed == group.len(),
                    "seed {}: {group:?} in {content:?}",
                    self.seed
                );
            }
        }
        self.check_entry(&self.name, client.table.get(&self.name).unwrap().as_ref());
        self.check_range(client);
        self.check_deadlines(client);
    }

    fn check_entry(&self, name: &str, found: Option<&Route>) {
        let mut late_writes = self.in_doubt.get(name).into_iter().flatten();
        if !late_writes.any(|written| written.as_ref() == found) {
            assert_eq!(found, route_of(&self.map, name), "seed {}: {name:?}", self.seed);
        }
    }

    fn check_range(&mut self, client: &TableClient) {
        let mut bound = || {
            let name = *self.random.pick(NAMES);
            *self.random.pick(&[Bound::Included(name), Bound::Excluded(name), Bound::Unbounded])
        };
        let range = (bound(), bound());
        let is_certain = |name: &String| !self.in_doubt.contains_key(name);
        let expected =
            self.map.keys().rev().filter(|name| RangeBounds::<str>::contains(&range, name.as_str())).cloned();
        let found = client.table.range(range).unwrap().rev().map(|entry| entry.unwrap().0);
        assert!(found.filter(is_certain).eq(expected.filter(is_certain)), "seed {}: {range:?}", self.seed);
    }

    fn check_deadlines(&mut self, client: &TableClient) {
        for (name, (_, expiry)) in self.map.iter_mut().filter(|(name, _)| !self.in_doubt.contains_key(*name))
        {
            let found = deadline(&client.store, &client.table, name);
            if let (Expiry::After(ttl), Some(deadline)) = (*expiry, found)
                && deadline.since(client.store.now()).abs_diff(ttl) < HOUR / 4
            {
                *expiry = Expiry::At(deadline);
            }
            assert_eq!(found.map_or(Expiry::Never, Expiry::At), *expiry, "seed {}: {name:?}", self.seed);
        }
    }

    /// Returns a call of one of the first `kinds`: an insert, a removal, an update, a get or a range.
    fn call(&mut self, kinds: u64) -> Call {
        let action = match self.random.below(kinds + 1) {
            0 | 1 => Action::Insert(self.route()),
            2 => Action::Remove,
            3 if self.random.one_in(4) => Action::Cancel(self.random.one_in(2).then(|| self.route())),
            3 => Action::Update(if self.random.one_in(4) { None } else { Some(self.route()) }),
            4 => Action::Get,
            _ => Action::Range,
        };
        // A guard refuses TTLs.
        let has_ttl = !has_guard(self.seed) && self.random.one_in(2);
        Call { name: self.next_name(), ttl: has_ttl.then(|| HOUR * self.random.between(1, 9)), action }
    }

    /// Often repeats the latest name, so that the call meets a store that has not yet seen the previous write.
    fn next_name(&mut self) -> String {
        if self.random.one_in(2) {
            self.name = self.text();
        }
        while self.in_doubt.contains_key(&self.name) {
            self.name.push('+');
        }
        self.names.insert(self.name.clone());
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

fn route_of<'a>(map: &'a Map, name: &str) -> Option<&'a Route> {
    map.get(name).map(|(route, _)| route)
}

/// Whether a kill or a partition explains `error`. The disk of a killed member fails.
pub(super) fn is_outage(error: &Error) -> bool {
    matches!(error, Error::Unavailable { .. })
        || matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Stopped)
}

fn has_guard(seed: u64) -> bool {
    seed % 4 >= 2
}

/// With half of the seeds, adds a guard that accepts everything, because guarded writes take another path.
pub(super) fn guard_for_seed(seed: u64, store: &Store) -> Option<spinney::settings::Guard> {
    let accept = |_: Option<&Node>| Ok::<(), String>(());
    has_guard(seed).then(|| store.guard(DIR, accept).wait().unwrap())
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
            let keys = Vec::from_iter(model.names.iter().map(|name| client.table.key(name).unwrap()));
            for event in watch.try_iter() {
                let spinney::Event::Change(change) = event else { panic!("seed {seed}: {event:?}") };
                let is_named = keys.iter().any(|key| change.key() == key || change.key().is_below(key));
                assert!(is_named || change.key().starts_with("/_spinney/"), "seed {seed}: {change:?}");
            }
        }
        model.check(&mut client);
    }
}

quick_and_long!(a_standalone_table_is_a_map, 4, 100);
