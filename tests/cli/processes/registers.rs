//! Linearizability: clients read, write, swap and remove a few keys through all members, and a checker
//! searches an order of the operations that explains all responses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};

use super::cluster::json;
use super::linearizability::{self, Call, Operation, Verdict};
use super::load::{Alarm, Caller, Load, Outcome, PAUSE};
use super::watchers::WatchedChange;
use crate::support::Random;

/// Number of registers in use at the same time.
const REGISTERS: u64 = 2;

/// Number of operations before the clients use new registers. The search takes longer with a longer history.
const OPERATIONS: u64 = 120;

/// Keys with unique values, shared by the clients.
#[derive(Default)]
pub(crate) struct Registers {
    calls: AtomicU64,
    /// Last value. Each value is written once.
    values: AtomicU64,
}

/// Operations of a client, by register.
pub(crate) type History = BTreeMap<u64, Vec<Operation>>;

impl Registers {
    fn value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Runs a client until the load stops.
    pub(crate) fn use_them(&self, load: &Load, client: usize, seed: u64) -> History {
        let _alarm = Alarm(load);
        let mut random = Random::new(seed);
        let mut caller = Caller::new(load, client);
        let mut history = History::new();
        let mut last = 0;
        while load.is_running() {
            let era = self.calls.fetch_add(1, Ordering::Relaxed) / OPERATIONS;
            let register = era * REGISTERS + random.below(REGISTERS);
            let key = format!("/v2/keys/register/{register}");
            let call = match random.below(10) {
                0..4 => Call::Read(None),
                4..7 => Call::Write(self.value()),
                7..9 => Call::Swap { old: last, new: self.value(), done: None },
                _ => Call::Remove { done: None },
            };
            let called = load.moment();
            let said = match &call {
                Call::Read(_) => caller.call("GET", &format!("{key}?quorum=true"), None),
                Call::Write(value) => caller.call("PUT", &key, Some(&format!("value={value}"))),
                Call::Swap { old, new, .. } => {
                    caller.call("PUT", &key, Some(&format!("value={new}&prevValue={old}")))
                }
                Call::Remove { .. } => caller.call("DELETE", &key, None),
            };
            let returned = load.moment();
            let operation = match said {
                Outcome::NotSent => continue,
                Outcome::Unknown => Operation { called, returned: None, call },
                Outcome::Response(response) => {
                    let body = json(&response);
                    let is_done = match response.head.status {
                        200 | 201 => true,
                        404 | 412 => false,
                        status => panic!("{call:?}: {status} {}", response.text()),
                    };
                    if is_done && !matches!(call, Call::Read(_)) {
                        load.acknowledge(body["node"]["modifiedIndex"].as_u64().unwrap());
                    }
                    let call = match call {
                        Call::Read(_) => {
                            let value = body["node"]["value"].as_str().map(|text| text.parse().unwrap());
                            assert_eq!(value.is_some(), is_done, "{}", response.text());
                            last = value.unwrap_or(last);
                            Call::Read(value)
                        }
                        Call::Swap { old, new, .. } => Call::Swap { old, new, done: Some(is_done) },
                        Call::Remove { .. } => Call::Remove { done: Some(is_done) },
                        written => written,
                    };
                    Operation { called, returned: Some(returned), call }
                }
            };
            // A read without a response has no effect and no result.
            if operation.returned.is_some() || !matches!(operation.call, Call::Read(_)) {
                history.entry(register).or_default().push(operation);
            }
            std::thread::sleep(PAUSE);
        }
        history
    }
}

/// Checks the operations of all clients. A write without a response counts only if watchers saw its value.
pub(crate) fn check(histories: Vec<History>, changes: &[WatchedChange]) {
    let written: BTreeSet<&str> = changes
        .iter()
        .filter(|change| change.key.starts_with("/register/"))
        .filter_map(|change| change.value.as_deref())
        .collect();
    let mut all = History::new();
    for (register, operations) in histories.into_iter().flatten() {
        all.entry(register).or_default().extend(operations);
    }
    let mut calls = 0;
    for (register, operations) in &mut all {
        operations.retain(|operation| match &operation.call {
            Call::Write(new) | Call::Swap { new, .. } if operation.returned.is_none() => {
                written.contains(new.to_string().as_str())
            }
            _ => true,
        });
        calls += operations.len();
        operations.sort_by_key(|operation| operation.called);
        let verdict = linearizability::check(operations);
        assert_eq!(verdict, Verdict::Linearizable, "register {register}: {operations:#?}");
    }
    println!("{calls} calls to {} registers are linearizable", all.len());
    assert!(all.len() >= 2, "there is little to check");
}
