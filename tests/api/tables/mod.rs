//! A table behaves as a `BTreeMap<String, T>`, or refuses and changes nothing.

mod announced;
mod calls;
mod changes;
mod expiry;
#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
mod members;
#[cfg(all(feature = "connect", feature = "http"))]
mod mirrors;
mod model;
#[cfg(feature = "testing")]
mod order;
mod ranges;
mod transactions;
#[cfg(all(feature = "v3", feature = "ui"))]
mod v3_clients;

use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::{Error, Store, Table, Timestamp, Waiter};

const DIR: &str = "/routes";

/// A TTL that no test outlasts.
const HOUR: Duration = Duration::from_secs(3_600);

/// A call that has been polled once, so that it is in flight.
enum Started<T> {
    Done(Result<T, Error>),
    InFlight(Waiter<T>),
}

impl<T> Started<T> {
    fn new(mut call: Waiter<T>) -> Self {
        match Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Self::Done(result),
            Poll::Pending => Self::InFlight(call),
        }
    }

    fn wait(self) -> Result<T, Error> {
        match self {
            Self::Done(result) => result,
            Self::InFlight(call) => call.wait(),
        }
    }
}

/// Returns the deadline of an entry, which must exist.
#[track_caller]
fn deadline<T>(store: &Store, table: &Table<T>, name: &str) -> Option<Timestamp> {
    store.get(table.key(name).unwrap()).unwrap().deadline()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Format {
    Fields,
    Json,
}

impl Format {
    const ALL: [Self; 2] = [Self::Fields, Self::Json];

    fn of_seed(seed: u64) -> Self {
        Self::ALL[(seed % 2) as usize]
    }

    fn open<T: Serialize + DeserializeOwned + 'static>(self, store: &Store, dir: &str) -> Table<T> {
        let table = match self {
            Self::Fields => store.table(dir),
            Self::Json => {
                store.table_with(dir, |node| serde_json::from_slice(node.value()), serde_json::to_vec)
            }
        };
        table.unwrap()
    }
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Counter {
    count: u32,
    note: Option<String>,
}

fn counter(count: u32) -> Counter {
    Counter { count, note: None }
}

fn increment(entry: &mut Option<Counter>) -> u32 {
    let counter = entry.get_or_insert_default();
    counter.count += 1;
    counter.count
}

/// Runs `call` on another thread, where it does not belong to the closure of a transaction.
fn as_rival<R: Send>(call: impl FnOnce() -> R + Send) -> R {
    std::thread::scope(|scope| scope.spawn(call).join().unwrap())
}
