//! `settings DIRECTORY [KEY=VALUE]…` follows settings in a standalone store, makes these edits, and prints the
//! settings. It uses only the API of 0.2.

use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::Store;

#[derive(Serialize, Deserialize)]
struct App {
    #[serde(default)]
    database: String,
    #[serde(default)]
    workers: u32,
}

#[allow(dead_code, reason = "today's tests call `run`")]
fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    println!("{}", run(arguments[0].as_ref(), &arguments[1..]));
}

pub(crate) fn run(directory: &Path, edits: &[String]) -> Value {
    let store = Store::open(directory).unwrap();
    let settings = store.settings::<App>("/app").start().wait().unwrap();

    for edit in edits {
        let (key, value) = edit.split_once('=').unwrap();
        let index = store.set(key, value).unwrap().index();
        // The settings record is written in the background.
        let is_recorded = (0..6_000).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(10));
            let reports = settings.members().unwrap();
            reports
                .iter()
                .any(|report| report.problem.as_ref().map_or(report.index, |problem| problem.index) >= index)
        });
        assert!(is_recorded, "{edit}");
    }

    let refused_key = settings.problem().map(|problem| problem.key.to_string());
    let state = json!({"values": &*settings.load(), "refused_key": refused_key});
    store.close();
    state
}
