//! Workloads of tables in memory. `benches/compare` leaves this module out for a commit that lacks them.
//!
//! A call among 100,000 entries should take at most twice the instructions of a call among 1,000. A page may take
//! three times as many.

use std::hint::black_box;

use serde::{Deserialize, Serialize};
use spinney::{Store, Table};

use crate::shared::keys::Random;
use crate::{Result, counted};

const DIR: &str = "/routes";
const CALLS: usize = 2_000;

/// Enough writes to fill the histories, so that each counted write also pays for dropping an old change.
const WARM_UP_WRITES: usize = 20_000;

#[derive(Clone, Copy)]
pub(crate) enum Format {
    Fields,
    Json,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Route {
    host: String,
    port: u16,
    weight: u64,
}

impl Route {
    fn new(weight: u64) -> Self {
        Self { host: "web.example".to_owned(), port: 8080, weight }
    }
}

pub(crate) fn gets(format: Format, size: usize) -> Result<usize> {
    count_calls(format, size, |table, name| {
        black_box(table.get(name)?.ok_or("the entry is missing")?);
        Ok(())
    })
}

pub(crate) fn inserts(format: Format, size: usize) -> Result<usize> {
    let mut route = Route::new(0);
    count_calls(format, size, |table, name| {
        route.weight += 1;
        Ok(table.insert(name, &route).wait()?)
    })
}

pub(crate) fn updates(format: Format, size: usize) -> Result<usize> {
    count_calls(format, size, |table, name| {
        Ok(table.update(name, |route| route.as_mut().expect("the entry exists").weight += 1).wait()?)
    })
}

pub(crate) fn pages(format: Format, size: usize) -> Result<usize> {
    count_calls(format, size, |table, name| {
        // Near the end of the table, the page goes backwards, so that all pages are full.
        let is_near_end = name[1..].parse::<usize>()? + 50 > size;
        let entries = match is_near_end {
            true => table.range(..name)?.rev().take(50).collect::<std::result::Result<Vec<_>, _>>()?,
            false => table.range(name..)?.take(50).collect::<std::result::Result<Vec<_>, _>>()?,
        };
        assert_eq!(black_box(entries).len(), 50);
        Ok(())
    })
}

/// Counts `call` on random names of a table with `size` entries.
fn count_calls(
    format: Format,
    size: usize,
    mut call: impl FnMut(&Table<Route>, &str) -> Result<()>,
) -> Result<usize> {
    let store = Store::in_memory();
    let table = match format {
        Format::Fields => store.table(DIR)?,
        Format::Json => {
            store.table_with(DIR, |node| serde_json::from_slice(node.value()), serde_json::to_vec)?
        }
    };
    let names: Vec<_> = (0..size).map(|number| format!("r{number:06}")).collect();

    // Plain writes fill the table, because callgrind would take minutes for as many inserts.
    for (weight, name) in (0..).zip(names.iter().cycle().take(size.max(WARM_UP_WRITES))) {
        let key = table.key(name)?;
        let route = Route::new(weight);
        match format {
            Format::Fields => {
                store.set(key.join("host")?, route.host)?;
                store.set(key.join("port")?, route.port)?;
                store.set(key.join("weight")?, route.weight)?;
            }
            Format::Json => _ = store.set(key, serde_json::to_vec(&route)?)?,
        }
    }

    let mut random = Random::new(1);
    let mut run = || (0..CALLS).try_for_each(|_| call(&table, random.pick(&names).as_str()));
    run()?;
    counted(run)?;
    Ok(CALLS)
}
