//! Watchers of all changes, which reconnect to the same member or the next one after a failure.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::Value;

use super::cluster::TIMEOUT;
use super::load::{Alarm, Load, PAUSE};
use crate::support::http_client::Client;
use crate::support::now;

/// Time without a change after which a watcher reconnects.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A change that a watcher got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WatchedChange {
    pub(crate) index: u64,
    pub(crate) action: String,
    pub(crate) key: String,
    pub(crate) value: Option<String>,
}

/// Index of a new cluster, before its first change.
pub(crate) const FIRST_INDEX: u64 = 3;

/// Returns the index of the last change.
pub(crate) fn last_index(changes: &[WatchedChange]) -> u64 {
    changes.last().map_or(FIRST_INDEX, |change| change.index)
}

/// Watches the whole tree up to the index `until`, and returns all changes. If a request fails, the watcher
/// uses the next of `members`.
///
/// Each change has its own index, so consecutive indexes mean that no change is missing or repeated.
pub(crate) fn watch(
    load: &Load,
    watcher: usize,
    members: &[SocketAddr],
    until: &(dyn Fn() -> Option<u64> + Sync),
) -> Vec<WatchedChange> {
    let _alarm = Alarm(load);
    let mut changes: Vec<WatchedChange> = Vec::new();
    let mut member = 0;
    let is_over = |changes: &[WatchedChange]| {
        load.is_lost.load(Ordering::Acquire) || until().is_some_and(|last| last_index(changes) >= last)
    };
    let (mut seen, mut since) = (0, now());
    while !is_over(&changes) {
        if changes.len() > seen || until().is_none() {
            (seen, since) = (changes.len(), now());
        }
        assert!(since.elapsed() < 6 * TIMEOUT, "{seen} of {:?} changes arrived, and no more do", until());
        // After an error or a timeout, connect again.
        let _ = follow(members[member % members.len()], load.allows_gaps, &mut changes, &is_over, &|index| {
            load.watched[watcher].store(index, Ordering::Relaxed);
        });
        member += 1;
        std::thread::sleep(PAUSE);
    }
    changes
}

fn follow(
    member: SocketAddr,
    allows_gaps: bool,
    changes: &mut Vec<WatchedChange>,
    is_over: &dyn Fn(&[WatchedChange]) -> bool,
    seen: &dyn Fn(u64),
) -> io::Result<()> {
    let mut client = Client::new(member)?;
    client.stream().set_read_timeout(Some(IDLE_TIMEOUT))?;
    let next = last_index(changes) + 1;
    let target = format!("/v2/keys/?wait=true&stream=true&recursive=true&waitIndex={next}");
    client.send("GET", &target, &[], None)?;
    let head = client.head()?;
    // The member sheds its clients, so the watcher moves on.
    if head.status == 503 && head.header("X-Spinney-Left-Behind").is_some() {
        return Ok(());
    }
    assert_eq!(head.status, 200, "{member} has no change {next}: {:?}", client.chunk());
    while !is_over(changes) {
        let Some(chunk) = client.chunk()? else { return Ok(()) };
        let event: Value = serde_json::from_slice(&chunk)?;
        let node = &event["node"];
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let (Some(action), Some(key), Some(index)) =
            (text(&event["action"]), text(&node["key"]), node["modifiedIndex"].as_u64())
        else {
            panic!("{member} sent an invalid event after {}: {event}", last_index(changes));
        };
        let next = last_index(changes) + 1;
        assert!(
            index == next || allows_gaps && index > next,
            "{member} sent {key} at {index}, and not {next}"
        );
        changes.push(WatchedChange { index, action, key, value: text(&node["value"]) });
        seen(index);
    }
    Ok(())
}

/// Returns the files that exist after these changes, with their values and indexes.
pub(crate) fn files_after(changes: &[WatchedChange]) -> BTreeMap<String, (String, u64)> {
    let mut files = BTreeMap::new();
    for WatchedChange { index, action, key, value } in changes {
        match (action.as_str(), value) {
            ("delete" | "compareAndDelete" | "expire", _) => {
                files.remove(key).unwrap_or_else(|| panic!("{key} was removed at {index}, and not there"));
            }
            (_, Some(value)) => {
                files.insert(key.clone(), (value.clone(), *index));
            }
            (_, None) => panic!("{action} of {key} at {index} without a value"),
        }
    }
    files
}
