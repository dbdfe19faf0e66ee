//! Clients that increment counters. Each write depends on the one before, so a write that is lost, or applied
//! twice, is found.

use std::sync::OnceLock;
use std::thread;

use super::cluster::{Cluster, json};
use super::load::{Alarm, Caller, Ending, Load, Outcome, PAUSE};
use super::watchers::{self, WatchedChange};

/// Number of clients, each with its own counter.
pub(crate) const COUNTERS: usize = 4;

/// Maximum number of attempts of a write. Each member gets several.
const TRIES_MAX: usize = 20;

/// Statistics of a client.
#[derive(Default)]
pub(crate) struct Counted {
    /// Last value of the counter.
    to: u64,
    /// Time of the acknowledgement of each value, in nanoseconds since the start of the load.
    pub(crate) acknowledged: Vec<u64>,
    /// Number of attempts without a response.
    unknown: usize,
    /// Number of attempts that no member received.
    not_sent: usize,
    /// Number of writes that an attempt without a response has applied.
    applied_unknown: usize,
}

/// Increments a counter by compare-and-swap. Each write is retried until it is known to be applied. A write
/// that is applied twice, or lost, makes a later one fail.
fn count(load: &Load, counter: usize) -> Counted {
    let _alarm = Alarm(load);
    let mut counted = Counted::default();
    let mut caller = Caller::new(load, counter);
    let target = format!("/v2/keys/counter/{counter}");
    while load.is_running() {
        let next = counted.to + 1;
        let condition = match counted.to {
            0 => "prevExist=false".to_owned(),
            before => format!("prevValue={before}"),
        };
        let form = format!("value={next}&{condition}");
        let mut may_be_done = false;
        let index = (0..TRIES_MAX).find_map(|_| match caller.call("PUT", &target, Some(&form)) {
            Outcome::Response(response) if matches!(response.head.status, 200 | 201) => {
                Some(json(&response)["node"]["modifiedIndex"].as_u64().unwrap())
            }
            Outcome::Response(response) => {
                assert!(may_be_done, "{form} was refused at once: {}", response.text());
                let Outcome::Response(there) = caller.call("GET", &format!("{target}?quorum=true"), None)
                else {
                    return None;
                };
                let node = &json(&there)["node"];
                assert_eq!(node["value"], next.to_string(), "{form} was refused: {}", response.text());
                counted.applied_unknown += 1;
                Some(node["modifiedIndex"].as_u64().unwrap())
            }
            Outcome::Unknown => {
                may_be_done = true;
                counted.unknown += 1;
                None
            }
            Outcome::NotSent => {
                counted.not_sent += 1;
                None
            }
        });
        let index = index.unwrap_or_else(|| panic!("{form} has failed {TRIES_MAX} times"));
        counted.to = next;
        counted.acknowledged.push(load.moment());
        load.acknowledge(index);
        thread::sleep(PAUSE);
    }
    counted
}

/// Changes a cluster by `operations` while clients count on all its members, and a watcher gets all changes.
/// `operations` returns the members that are left.
pub(crate) fn during(
    cluster: &mut Cluster,
    operations: impl FnOnce(&mut Cluster, &Load) -> Vec<usize>,
) -> (Vec<Counted>, Vec<WatchedChange>) {
    let mut load = Load::new(cluster.addresses(), 1);
    load.allows_gaps = cluster.has_unwatched_changes;
    let last = OnceLock::new();
    let until = || last.get().copied();
    thread::scope(|scope| {
        let ending = Ending(&load);
        let (load, until) = (&load, &until);
        let watcher = scope.spawn(move || watchers::watch(load, 0, &load.addresses, until));
        let clients: Vec<_> =
            (0..COUNTERS).map(|counter| scope.spawn(move || count(load, counter))).collect();
        let members = operations(cluster, load);
        drop(ending);
        let counted = clients.into_iter().map(|client| client.join().unwrap()).collect();
        last.set(cluster.set_last(&members)).unwrap();
        (counted, watcher.join().unwrap())
    })
}

/// Checks that the changes of each counter are 1, 2 and so on up to its last acknowledged value, each once.
/// Returns the number of failed attempts.
pub(crate) fn check(counted: &[Counted], changes: &[WatchedChange]) -> usize {
    for (counter, Counted { to, .. }) in counted.iter().enumerate() {
        let key = format!("/counter/{counter}");
        let values: Vec<_> = changes
            .iter()
            .filter(|change| change.key == key)
            .map(|change| change.value.clone().unwrap())
            .collect();
        let wrong = values.iter().enumerate().find(|(at, value)| **value != (at + 1).to_string());
        assert!(
            wrong.is_none() && values.len() as u64 == *to,
            "{key} counts to {to}, but the {} changes have {wrong:?}",
            values.len()
        );
    }
    let sum = |count: fn(&Counted) -> usize| counted.iter().map(count).sum::<usize>();
    let writes: u64 = counted.iter().map(|counted| counted.to).sum();
    let (unknown, not_sent) = (sum(|counted| counted.unknown), sum(|counted| counted.not_sent));
    println!(
        "{writes} writes; {unknown} attempts had no response, {not_sent} were not sent; {} of them were applied",
        sum(|counted| counted.applied_unknown)
    );
    unknown + not_sent
}
