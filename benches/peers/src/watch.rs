//! The time from a write until the last of its subscribers has it, each on a sleeping thread of its own.
//!
//! ```text
//!   cargo run --release -- watch      about a minute
//! ```
//!
//! No write touches a file. Spinney runs in memory, and sled's `insert` only fills a buffer of its temporary database.
//! Only `watch_entries` also parses the value. The bare channels store nothing, and show what waking the threads costs.

use spinney::Store;

use crate::Result;
use crate::shared::turns::in_warm_turns;
use crate::shared::wake_up::{time_channels, time_wake_ups};

/// Argument that selects this benchmark.
pub const NAME: &str = "watch";

const ROUNDS: usize = 7;
const DIR: &str = "/routes";
const KEY: &str = "/routes/a";

pub fn compare() -> Result<()> {
    for count in [1, 1_000] {
        let [[channels], [entries], [watches], [sled]] = in_warm_turns(
            ROUNDS,
            [
                Box::new(|| Ok([time_channels(count)?])),
                Box::new(|| Ok([time_entries(count)?])),
                Box::new(|| Ok([time_watches(count)?])),
                Box::new(|| Ok([time_sled(count)?])),
            ],
        )?;

        println!("\nfrom a write to the last of {count} waiting threads");
        for (name, times) in [
            ("bare channels", &channels),
            ("spinney, watch_entries", &entries),
            ("spinney, watch", &watches),
            ("sled, watch_prefix", &sled),
        ] {
            let micros = times.median() / 1e3;
            let ratio = times.with(&sled, |time, sled| time / sled).median();
            println!("  {name:<24} {micros:>10.1} us  {ratio:>5.2} x sled  spread {:.2}", times.spread());
        }
    }
    Ok(())
}

fn time_entries(count: usize) -> Result<f64> {
    let store = Store::in_memory();
    let mut subscribers = Vec::new();
    for _ in 0..count {
        let mut entries = store.watch_entries::<u64>(DIR)?;
        entries.try_recv()?;
        subscribers.push(entries.into_iter());
    }
    time_wake_ups(subscribers, |number| Ok(store.set(KEY, number).map(drop)?))
}

fn time_watches(count: usize) -> Result<f64> {
    let store = Store::in_memory();
    let subscribe = |_| Ok(store.watch(DIR).recursive().start()?.into_iter());
    let subscribers = (0..count).map(subscribe).collect::<Result<_>>()?;
    time_wake_ups(subscribers, |number| Ok(store.set(KEY, number).map(drop)?))
}

fn time_sled(count: usize) -> Result<f64> {
    let database = sled::Config::new().temporary(true).open()?;
    let subscribers = (0..count).map(|_| database.watch_prefix(DIR)).collect();
    time_wake_ups(subscribers, |number| Ok(database.insert(KEY, number.to_string().as_bytes()).map(drop)?))
}
