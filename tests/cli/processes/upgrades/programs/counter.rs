//! A mirror that increments a counter by compare-and-swap, so a write that is lost or applied twice is found. It uses
//! only the API of the previous release.
//!
//! At the first line of its input, it stops counting and prints its last value. At the end of its input, it prints the
//! values of all counters, as it mirrors them.

use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use spinney::{Error, Store};

/// Environment variables with the URL of the only server, and with the key of the counter, which is below `/mirrors`.
pub(crate) const URL_VARIABLE: &str = "SPINNEY_TEST_COUNTER_URL";
pub(crate) const KEY_VARIABLE: &str = "SPINNEY_TEST_COUNTER_KEY";

/// Text before each output, which tells it apart from the output of the test harness.
pub(crate) const OUTPUT_PREFIX: &str = "counted: ";

/// Long enough that the test's watcher keeps up with all writers.
const PAUSE: Duration = Duration::from_millis(50);

/// Enough to outlast the restart of the server on a busy machine.
const ATTEMPTS_MAX: usize = 100;

pub(crate) fn main() {
    let [url, key] = [URL_VARIABLE, KEY_VARIABLE].map(|name| std::env::var(name).unwrap());
    let store = Store::connector([url]).request_timeout(Duration::from_secs(30)).connect().unwrap();
    let (sender, input) = mpsc::channel();
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|line| sender.send(line.unwrap())));

    let mut count = 0;
    while input.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
        increment(&store, &key, count);
        count += 1;
    }
    println!("{OUTPUT_PREFIX}{count}");

    let _ = input.recv();
    let counters = store.latest().wait().unwrap().get("/mirrors").unwrap();
    let values = counters.children().map(|node| (node.key().to_string(), node.parse::<u64>().unwrap()));
    println!("{OUTPUT_PREFIX}{}", serde_json::json!(BTreeMap::from_iter(values)));
}

fn increment(store: &Store, key: &str, count: u64) {
    let mut may_be_done = false;
    for _ in 0..ATTEMPTS_MAX {
        let put = store.put(key).value(count + 1);
        let put = if count == 0 { put.if_absent() } else { put.if_value(count) };
        match put.send() {
            Ok(_) => return,
            // The test checks the sequence of all values.
            Err(Error::CompareFailed { .. } | Error::KeyExists { .. }) if may_be_done => return,
            Err(Error::Unavailable { may_have_applied, .. }) => may_be_done |= may_have_applied,
            Err(error) => panic!("{key} cannot count on from {count}: {error}"),
        }
        std::thread::sleep(PAUSE);
    }
    panic!("{key} has failed {ATTEMPTS_MAX} times");
}
