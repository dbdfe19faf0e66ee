//! Replays recorded requests to etcd's v2 API, and compares status, headers and body of each response.
//!
//! Most cases wait for a TTL, so many run at the same time. Each has a directory of its own.

use std::sync::Mutex;
use std::thread;

use crate::harness;
use crate::support::{quick_and_long, recorded};
use serde_json::{Value, json};
use spinney::Store;

/// Intended differences, and the recorded cases that have them.
const DIFFERENT: &[(&str, &[&str])] = &[
    ("a stream with an old index continues with new events", &["watch-stream-index-past"]),
    ("a guest's permission on one key covers no subtree", &["auth-guest-recursive-quirk"]),
];

/// The cases that rely on etcd giving guests all permissions. They are replayed with that grant spelled out.
const WITH_OPEN_GUESTS: [&str; 4] = [
    "auth-enable-disable",
    "auth-guest-may-do-all-by-default",
    "auth-guest-restricted",
    "auth-user-permissions",
];

/// Number of cases that run at the same time.
const THREADS: usize = 24;

/// Number of attempts before a case fails. On a busy machine, a case that waits for a TTL may fail without a
/// fault.
const ATTEMPTS: usize = 3;

/// Replays each case whose number is a multiple of `step`.
fn responses_match_on_new_stores(step: usize) {
    replay("new", step, |_| Store::in_memory());
}

quick_and_long!(responses_match_on_new_stores, 4, 1);

/// Each thread uses one store for all its cases. The store has more changes than its history holds.
#[test]
#[ignore = "long"]
fn responses_match_on_used_stores() {
    replay("used", 1, |store| {
        store.unwrap_or_else(|| {
            let store = Store::in_memory();
            for n in 0..1200 {
                store.set(format!("/past/{}/{}", n % 7, n % 50), n).unwrap();
            }
            store
        })
    });
}

/// Replays each case whose number is a multiple of `step`. `store` returns the store for a case, and gets the store of
/// the thread's previous case.
fn replay(title: &str, step: usize, store: impl Fn(Option<Store>) -> Store + Sync) {
    let mut cases = recorded::cases();
    for (_, names) in DIFFERENT {
        for name in *names {
            let before = cases.len();
            cases.retain(|case| case["name"] != *name);
            assert_eq!(before, cases.len() + 1, "{name} must be recorded once");
        }
    }
    cases
        .iter_mut()
        .filter(|case| WITH_OPEN_GUESTS.iter().any(|name| case["name"] == *name))
        .for_each(open_to_guests);
    let cases: Vec<_> = cases.into_iter().step_by(step).collect();
    let count = cases.len();
    let (queue, problems) = (Mutex::new(cases), Mutex::new(Vec::new()));
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let mut previous = None;
                while let Some(case) = { queue.lock().unwrap().pop() } {
                    let store = store(previous.take());
                    if let Err(problem) = play(&store, &case) {
                        problems.lock().unwrap().push(format!("{}, {problem}", case["name"]));
                    }
                    previous = Some(store);
                }
            });
        }
    });
    println!(
        "{title}: {count} cases; {} excluded",
        DIFFERENT.iter().map(|(_, names)| names.len()).sum::<usize>()
    );
    let problems = problems.into_inner().unwrap();
    assert!(problems.is_empty(), "{} cases differ:\n{}", problems.len(), problems.join("\n"));
}

/// Makes `case` grant all keys to guests first, and expect the advice that a refused guest gets.
fn open_to_guests(case: &mut Value) {
    let steps = case["steps"].as_array_mut().unwrap();
    for step in steps.iter_mut().filter(|step| step["request"]["headers"]["Authorization"].is_null()) {
        if step["response"]["json"]["errorCode"] == 110 {
            step["response"]["json"]["cause"] =
                json!("Insufficient credentials: log in, or grant the key to the role guest");
        }
    }

    let role = r#"{"role":"guest","permissions":{"kv":{"read":["/*"],"write":["/*"]}}}"#;
    steps.insert(
        0,
        json!({"repeat": 1, "request": {"method": "PUT", "path": "/v2/auth/roles/guest", "body": role}}),
    );
}

fn play(store: &Store, case: &Value) -> Result<(), String> {
    let (_running, address) = harness::serve(store);
    let mut attempts = (0..ATTEMPTS).map(|_| crate::replay::play(address, case));
    attempts.find(Result::is_ok).unwrap_or_else(|| crate::replay::play(address, case))
}
