//! Removal of a member.

use std::net::SocketAddr;
use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::thread;
use std::time::Duration;

use super::cluster::{Cluster, call};
use crate::support::directories::replace_by_copy;
use crate::support::wait_until;

/// Removes a member through `other`.
pub(super) fn remove(cluster: &Cluster, other: usize, member: usize) {
    let id = cluster.id(other, member);
    let mut status = 0;
    wait_until("the member is removed", || {
        let response = cluster.request(other, "DELETE", &format!("/v2/members/{id}"), None);
        status = response.map_or(0, |response| response.head.status);
        matches!(status, 204 | 404)
    });
}

/// Waits until a member exits, and checks that its log after position `before` has the reason.
fn assert_exits(cluster: &mut Cluster, member: usize, before: usize, reason: &str) {
    assert_eq!(cluster.wait_for_exit(member), Some(1), "{}", cluster.said(member));
    let said = cluster.said(member)[before..].to_owned();
    assert!(said.contains(reason), "{said}");
}

#[test]
#[ignore = "long"]
fn a_member_with_an_old_copy_of_its_directory_exits_without_a_stale_response() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    let leader = cluster.leader(&[0, 1, 2]);
    let victim = (leader + 1) % 3;
    wait_until("the member has the key", || cluster.value(victim, "/a").is_some());
    cluster.stop(victim);
    let copy = cluster.data(victim).with_extension("copy");
    replace_by_copy(&copy, &cluster.data(victim));
    cluster.start(victim, "new");
    cluster.wait_until_no_problems(victim);
    cluster.stop(victim);
    cluster.start(victim, "new");
    cluster.wait_until_no_problems(victim);
    assert!((0..20).all(|n| cluster.set(victim, "/b", &n.to_string())));
    wait_until("the member has all writes", || cluster.value(victim, "/b").as_deref() == Some("19"));
    cluster.kill(victim);
    replace_by_copy(&cluster.data(victim), &copy);

    let (running, has_exited) = mpsc::channel();
    let clients = cluster.members[victim].clients;
    let reader = thread::spawn(move || responses(clients, "/v2/keys/b", &has_exited));
    let before = cluster.said(victim).len();
    cluster.start(victim, "new");
    assert_exits(&mut cluster, victim, before, "has lost data that it had acknowledged");
    drop(running);
    let mut old = reader.join().unwrap();
    // A member that stops before it serves refuses the requests that have waited.
    old.retain(|response| {
        !response.contains("\"value\":\"19\"") && !response.contains("this member is stopping")
    });
    assert!(old.is_empty(), "clients got old data: {old:?}");
    assert!(cluster.set(leader, "/a", "2"), "the other members work");
}

/// Reads a key from a member that starts and exits, until the sender of `has_exited` is dropped. Returns all
/// responses.
fn responses(clients: SocketAddr, target: &str, has_exited: &Receiver<()>) -> Vec<String> {
    let mut responses = Vec::new();
    while has_exited.try_recv() != Err(TryRecvError::Disconnected) {
        match call(clients, "GET", target, None) {
            Ok(response) => responses.push(response.text()),
            Err(_) => thread::sleep(Duration::from_millis(1)),
        }
    }
    responses
}
