//! The recorded responses of etcd's v2 API, and how a response is compared with them.
//! README.md in this folder describes the files.

pub(crate) mod expected;

use std::path::Path;
use std::time::Duration;

use serde_json::Value;

/// All recorded cases, file by file.
pub(crate) fn cases() -> Vec<Value> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/support/recorded");
    let mut files: Vec<_> = directory.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    files.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    let cases = |path| match serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap() {
        Value::Array(cases) => cases,
        other => panic!("not a list of cases: {other}"),
    };
    files.into_iter().flat_map(cases).collect()
}

pub(crate) fn seconds(number: &Value) -> Duration {
    Duration::from_secs_f64(number.as_f64().expect("seconds"))
}
