//! Members that change their address.

use super::cluster::{Cluster, json, spinney, url};
use crate::support::addresses::free_address;
use crate::support::run::Run as _;
use crate::support::wait_until;

/// Updates the address of a member through another one, and restarts the member there.
fn move_away(cluster: &mut Cluster, member: usize, other: usize) {
    // A new member publishes its own address once. Wait for that, so that it does not overwrite the update.
    let clients = url(cluster.members[member].clients);
    wait_until("the member has published its address", || {
        let response = cluster.request(other, "GET", "/v2/members", None);
        response.is_ok_and(|response| response.text().contains(&clients))
    });
    let address = free_address(&cluster.members[member].peers.ip().to_string());
    let listed = cluster.listed(other);
    let (_, id) = listed.iter().find(|(name, _)| *name == cluster.members[member].name).unwrap();
    let expected = format!("Updated member with ID {id} in cluster\n");
    let endpoint = url(cluster.members[other].clients);
    wait_until("the update succeeds", || {
        let arguments = ["--endpoints", &endpoint, "member", "update", id, &url(address)];
        let output = spinney().args(arguments).run();
        String::from_utf8(output.stdout).unwrap() == expected && output.status.success()
    });
    wait_until("both members have the new address", || {
        [member, other].iter().all(|at| peer_urls(cluster, *at).contains(&url(address)))
    });
    cluster.stop(member);
    cluster.members[member].peers = address;
    cluster.start(member, "existing");
}

/// Returns the peer URLs in the list of a member, sorted.
pub(crate) fn peer_urls(cluster: &Cluster, member: usize) -> Vec<String> {
    let Ok(response) = cluster.request(member, "GET", "/v2/members", None) else { return Vec::new() };
    let members = json(&response)["members"].as_array().cloned().unwrap_or_default();
    let first = |member: &serde_json::Value| member["peerURLs"][0].as_str().unwrap_or_default().to_owned();
    let mut urls: Vec<_> = members.iter().map(first).collect();
    urls.sort();
    urls
}

/// The third member is down while the others move, so it knows only their old addresses. The others have to
/// connect to it.
#[test]
#[ignore = "long"]
fn members_move_one_after_the_other_and_find_each_other() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    move_away(&mut cluster, 2, 0);
    cluster.wait_until_no_problems(2);
    cluster.kill(2);
    for (member, other) in [(0, 1), (1, 0)] {
        move_away(&mut cluster, member, other);
        wait_until("two members accept writes", || cluster.set(other, "/a", "2"));
    }
    cluster.start(2, "existing");
    cluster.wait_until_healthy();
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    assert_eq!(cluster.value(2, "/a?quorum=true").as_deref(), Some("2"));
    let mut expected: Vec<_> = cluster.members.iter().map(|member| url(member.peers)).collect();
    expected.sort();
    for member in 0..3 {
        assert_eq!(peer_urls(&cluster, member), expected);
    }
}

/// Gives a member a new address for its peers, and returns its URL.
fn give_new_address(cluster: &mut Cluster, member: usize) -> String {
    cluster.members[member].peers = free_address(&cluster.members[member].peers.ip().to_string());
    url(cluster.members[member].peers)
}

#[test]
#[ignore = "long"]
fn a_replacement_on_another_address_works_with_the_usual_initial_cluster() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    let usual = cluster.initial_cluster();
    for has_flag in [true, false] {
        cluster.wait_until_no_problems(2);
        cluster.kill(2);
        std::fs::remove_dir_all(cluster.data(2)).unwrap();
        wait_until("the others have a leader", || cluster.is_healthy(0));
        let new = give_new_address(&mut cluster, 2);
        let flags = ["--initial-cluster", &usual, "--initial-advertise-peer-urls", &new];
        let flags = &flags[..if has_flag { 4 } else { 2 }];
        cluster.start_with(2, "existing", flags);
        cluster.wait_until_no_problems(2);
        assert_eq!(cluster.value(2, "/a").as_deref(), Some("1"));
        assert!(peer_urls(&cluster, 2).contains(&new), "{}", cluster.said(2));
    }
    // The member keeps the address at later starts, which publish their client URLs with it.
    for state in ["existing", "new"] {
        cluster.stop(2);
        let advertised = format!("http://{state}.invalid:1");
        cluster.start_with(2, state, &["--initial-cluster", &usual, "--advertise-client-urls", &advertised]);
        wait_until("the member has published its addresses", || {
            cluster.request(0, "GET", "/v2/members", None).unwrap().text().contains(&advertised)
        });
        assert!(peer_urls(&cluster, 0).contains(&url(cluster.members[2].peers)), "{}", cluster.said(2));
    }
}

#[test]
#[ignore = "long"]
fn a_replacement_behind_a_port_forwarding_keeps_the_address_in_initial_cluster() {
    let mut cluster = Cluster::linked(3, &[]);
    (0..3).for_each(|member| cluster.wait_until_no_problems(member));
    let before = peer_urls(&cluster, 0);
    cluster.kill(2);
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    wait_until("the others have a leader", || cluster.is_healthy(0));
    cluster.start(2, "existing");
    wait_until("the member has joined", || cluster.said(2).matches("serves members on").count() == 2);
    assert!(!cluster.said(2).contains("this member advertises"), "{}", cluster.said(2));
    wait_until("the addresses are as before", || peer_urls(&cluster, 0) == before);
}

#[test]
#[ignore = "long"]
fn all_members_get_new_addresses_at_once() {
    let mut cluster = Cluster::of_three(&[]);
    assert!(cluster.set(0, "/a", "1"));
    for state in ["new", "existing"] {
        (0..3).for_each(|member| cluster.wait_until_no_problems(member));
        (0..3).for_each(|member| cluster.kill(member));
        let mut new: Vec<_> = (0..3).map(|member| give_new_address(&mut cluster, member)).collect();
        new.sort();
        (0..3).for_each(|member| cluster.start(member, state));
        cluster.wait_until_healthy();
        wait_until("all know the new addresses", || (0..3).all(|member| peer_urls(&cluster, member) == new));
        assert_eq!(cluster.value(2, "/a?quorum=true").as_deref(), Some("1"));
    }
}
