//! A table behaves as a `BTreeMap<String, T>`, or refuses and changes nothing.

mod calls;
#[cfg(all(feature = "connect", feature = "http", feature = "testing"))]
mod members;
#[cfg(all(feature = "connect", feature = "http"))]
mod mirrors;
mod model;
#[cfg(all(feature = "v3", feature = "ui"))]
mod v3_clients;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use spinney::{Store, Table};

const DIR: &str = "/routes";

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
