//! Checks that each member, and the subscriber to events, ends with exactly the tenants that the clients have left.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::client::{self, KEYS};
use crate::cluster::Cluster;
use crate::events::{Subscriber, Tenants};
use crate::http::{self, PATIENCE};
use crate::member::Member;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Call this after the clients have ended, with the `names` of their tenants.
pub fn check(cluster: &Cluster, subscriber: &mut Subscriber, names: &[&str]) -> Result<()> {
    let expected: Tenants = names.iter().map(|&name| (name.to_owned(), client::record_of(name))).collect();

    for member in &cluster.members {
        check_member(member, &expected)
            .with_context(|| format!("the end state of member {}", member.name))?;
    }

    let start = Instant::now();
    while subscriber.tenants != expected && start.elapsed() < PATIENCE {
        thread::sleep(POLL_INTERVAL);
        subscriber.receive()?;
    }
    compare(&subscriber.tenants, &expected).context("the end state of the stream of events")
}

fn check_member(member: &Member, expected: &Tenants) -> Result<()> {
    // These reads are linearizable. So the member has applied all writes before it lists its local tenants below.
    for name in expected.keys() {
        let keys = get(member, &format!("/tenants/{name}/keys"))?;
        ensure!(keys == KEYS, "{name} has the keys {keys} instead of {KEYS}");
    }

    let mut found = Tenants::new();
    let mut path = "/tenants".to_owned();
    // Each page has at least one tenant, so a list with more pages than this is too long anyway.
    for _ in 0..=expected.len() {
        let page: Vec<(String, Value)> = serde_json::from_str(&get(member, &path)?)?;
        let Some((last_name, _)) = page.last() else { break };
        path = format!("/tenants?after={last_name}");
        found.extend(page);
    }
    compare(&found, expected)
}

/// Reads `path` from this very member, and waits out an election.
fn get(member: &Member, path: &str) -> Result<String> {
    let start = Instant::now();
    while start.elapsed() < PATIENCE {
        let response = http::call(member.port, &format!("GET {path}"), "")?;
        match response.status {
            200 => return Ok(response.body),
            503 => thread::sleep(POLL_INTERVAL),
            _ => bail!("`GET {path}` got {response:?}"),
        }
    }
    bail!("`GET {path}` still gets status 503 after {PATIENCE:?}")
}

fn compare(found: &Tenants, expected: &Tenants) -> Result<()> {
    for name in found.keys().chain(expected.keys()) {
        let (found, expected) = (found.get(name), expected.get(name));
        ensure!(found == expected, "{name} is {found:?} instead of {expected:?}");
    }
    Ok(())
}
