//! Workloads of the library, on 1,000 keys with values of 64 bytes.

use std::hint::black_box;
use std::path::Path;

use spinney::{Durability, Store};

use crate::shared::keys::{self, Values};
use crate::{Result, counted};

const KEYS: usize = 1_000;

/// Number of times that each key is read or written.
const ROUNDS: usize = 10;

const WATCHERS: usize = 100;

/// Writes each key `rounds` times, each time with a new value.
fn set_all(store: &Store, keys: &[String], rounds: usize) -> Result<()> {
    let mut values = Values::new();
    for key in keys.iter().cycle().take(rounds * keys.len()) {
        store.set(key, &values.next()[..])?;
    }
    Ok(())
}

fn count_gets(store: &Store, keys: &[String]) -> Result<usize> {
    counted(|| {
        for key in keys.iter().cycle().take(ROUNDS * KEYS) {
            black_box(store.get(key)?.value().first());
        }
        Ok(())
    })?;
    Ok(ROUNDS * KEYS)
}

pub(crate) fn count_sets(store: &Store) -> Result<usize> {
    let keys = keys::shuffled(KEYS);
    // Fill the histories first, so that each write also pays for dropping an old change.
    set_all(store, &keys, 2 * ROUNDS)?;
    counted(|| set_all(store, &keys, ROUNDS))?;
    Ok(ROUNDS * KEYS)
}

pub(crate) fn gets(_: &Path) -> Result<usize> {
    let store = Store::in_memory();
    let keys = keys::shuffled(KEYS);
    set_all(&store, &keys, 1)?;
    count_gets(&store, &keys)
}

#[cfg(all(feature = "connect", feature = "http"))]
pub(crate) fn gets_on_mirror(_: &Path) -> Result<usize> {
    let store = Store::in_memory();
    let keys = keys::shuffled(KEYS);
    set_all(&store, &keys, 1)?;

    let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
    let server = spinney::http::Server::new(store).listen(listener).start()?;
    count_gets(&Store::connect([format!("http://{}", server.addresses()[0])])?, &keys)
}

pub(crate) fn sets_in_memory(_: &Path) -> Result<usize> {
    count_sets(&Store::in_memory())
}

pub(crate) fn sets_without_sync(directory: &Path) -> Result<usize> {
    count_sets(&Store::builder().dir(directory).durability(Durability::Process).open()?)
}

/// Counts sending and receiving an event, and its share of the write.
pub(crate) fn events(_: &Path) -> Result<usize> {
    let store = Store::in_memory();
    let key = keys::key(0);
    let watches = (0..WATCHERS).map(|_| Ok(store.watch(&key).start()?)).collect::<Result<Vec<_>>>()?;

    let mut values = Values::new();
    counted(|| {
        for _ in 0..KEYS {
            store.set(&key, &values.next()[..])?;
            for watch in &watches {
                black_box(watch.try_recv()?);
            }
        }
        Ok(())
    })?;
    Ok(KEYS * WATCHERS)
}

/// Counts the work of all three members, with 64 writes in flight. The size of the batches depends on timing, so this
/// count varies by a few percent.
#[cfg(feature = "cluster")]
pub(crate) fn replicated_writes(directory: &Path) -> Result<usize> {
    use std::time::Duration;

    // Callgrind slows all members down so much that the default timeout would cause elections.
    let members = crate::members::Members::start_empty(directory, |builder| {
        builder.election_timeout(Duration::from_secs(2), Duration::from_secs(4))
    })?;
    let leader = members.leader()?;

    let keys = keys::shuffled(KEYS);
    let mut values = Values::new();
    let mut write_all = || -> Result<()> {
        for batch in keys.chunks(64).cycle().take(ROUNDS * KEYS.div_ceil(64)) {
            let submit = |key| leader.put(key).value(&values.next()[..]).submit();
            for write in batch.iter().map(submit).collect::<Vec<_>>() {
                write.wait()?;
            }
        }
        Ok(())
    };
    write_all()?;
    counted(write_all)?;
    Ok(ROUNDS * KEYS)
}
