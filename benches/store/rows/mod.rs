//! Rows of the table, by group.

mod crowd;
mod durable;
mod entries;
mod expiry;
mod footprint;
mod get;
mod growth;
mod in_memory;
mod memory;
mod open;
mod peak;
mod process;
mod settings;
mod snapshot;
mod startup;
mod view;
mod watch;

use std::collections::VecDeque;
use std::time::Duration;

use crate::Result;
use crate::child::Task;
use crate::shared::harness::Group;
use crate::shared::keys::{self, VALUE, Values};
use crate::subject::{Pending, Store};

/// All groups, by their names on the command line.
pub(crate) const GROUPS: &[(&str, Group)] = &[
    // This group comes first, because its times depend on the holes that other groups leave in the heap.
    ("watch", watch::events),
    ("followed", watch::followed_sets),
    ("entries-change", entries::changes),
    ("entries-wake", entries::wake_ups),
    ("entries-idle", entries::idle),
    ("durable", durable::sets),
    ("submit", durable::submits),
    ("device", durable::device_bytes),
    ("process", process::sets),
    ("in-memory", in_memory::sets),
    ("contended", in_memory::sets_beside_readers),
    ("rehash", in_memory::rehash),
    #[cfg(feature = "v3")]
    ("revisions", in_memory::sets_with_v3),
    ("get", get::gets),
    ("expiry", expiry::lateness),
    ("crowd-expires", crowd::expiries),
    ("crowd-deleted", crowd::deletion),
    ("memory", memory::a_key),
    ("peak-store", peak::stores),
    #[cfg(feature = "v3")]
    ("peak-v3", peak::stores_with_v3),
    #[cfg(all(feature = "connect", feature = "http"))]
    ("peak-mirror", peak::mirrors),
    ("open", open::a_million),
    ("startup", startup::after_many_writes),
    ("rewritten", startup::rewritten),
    ("snapshot", snapshot::pauses),
    ("view", view::views),
    ("settings", settings::loads),
    ("guards", settings::guards),
    ("footprint-disk", footprint::disk),
    ("footprint-threads", footprint::threads),
    ("footprint-queues", footprint::queues),
    ("growth-calls", growth::calls),
    ("growth-cases", growth::cases),
];

/// Tasks of the child processes, by name.
pub(crate) const CHILDREN: &[(&str, Task)] = &[
    ("memory-entries", entries::idle_memory),
    ("memory-map", memory::of_map),
    ("memory-store", memory::of_store),
    ("peak-run", peak::run),
    ("peak-open", peak::open),
    ("peak-restore", peak::restore),
    #[cfg(all(feature = "connect", feature = "http"))]
    ("peak-mirror", peak::mirror),
    ("fill-with-snapshot", open::fill_with_snapshot),
    ("fill-without-snapshot", open::fill_without_snapshot),
    ("build-map", open::build_map),
    ("open", open::open),
    ("read-into-map", startup::read_into_map),
    ("open-small", startup::open),
    ("open-without-snapshot", open::open_without_snapshot),
];

/// Number of keys in the rows with a million keys.
const MILLION: usize = 1_000_000;

/// Number of writes in progress in the rows about submitted writes.
const IN_FLIGHT: usize = 256;

/// Writes the first `count` keys.
fn fill(store: &Store, count: usize) -> Result<()> {
    let mut in_flight = VecDeque::with_capacity(IN_FLIGHT);
    for number in 0..count {
        if in_flight.len() == IN_FLIGHT
            && let Some(oldest) = in_flight.pop_front()
        {
            Pending::wait(oldest)?;
        }
        in_flight.push_back(store.submit(&keys::key(number), &VALUE));
    }
    in_flight.into_iter().try_for_each(Pending::wait)
}

/// Returns a function for one caller. It writes a key, each time with a new value.
fn setter(store: &Store) -> impl FnMut(&str) -> Result<()> {
    let mut values = Values::new();
    move |key| store.set(key, &values.next())
}

/// Like [`setter`], but gives each key a TTL that outlasts the benchmark. The edit log does not keep such writes.
fn ttl_setter(store: &Store) -> impl FnMut(&str) -> Result<()> {
    let mut values = Values::new();
    move |key| store.set_with_ttl(key, &values.next(), Duration::from_secs(3_600))
}
