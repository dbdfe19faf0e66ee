//! `cache URL FILE TIMEOUT_MS` starts a mirror with a cache, and prints its keys and settings. It uses only the API of 0.3.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::Store;

#[derive(Serialize, Deserialize)]
struct App {
    workers: u32,
}

#[allow(dead_code, reason = "today's tests call `run`")]
fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let timeout = Duration::from_millis(arguments[2].parse().unwrap());
    println!("{}", run(&arguments[0], arguments[1].as_ref(), timeout));
}

pub(crate) fn run(url: &str, cache: &Path, timeout: Duration) -> Value {
    let connector = Store::connector([url]).mirror("/app").mirror("/data");
    let store = connector.cache(cache).request_timeout(timeout).connect().unwrap();
    let settings = store.settings::<App>("/app").start().wait().unwrap();

    let mut keys = BTreeMap::new();
    for node in store.get("/data").unwrap().descendants_with_hidden() {
        let content = (node.is_dir(), node.value(), node.created().get(), node.modified().get());
        keys.insert(node.key().to_string(), format!("{content:?}, expires: {}", node.deadline().is_some()));
    }

    let refused_key = settings.problem().map(|problem| problem.key.to_string());
    let state = json!({"keys": keys, "values": &*settings.load(), "refused_key": refused_key});
    store.close();
    state
}
