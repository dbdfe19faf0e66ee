//! Servers that join a cluster: their names, their number, and what they leave behind.

use std::net::{Ipv6Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

use spinney::{Builder, Error, Store};

use crate::refusal;
use crate::support::addresses::free_addresses;
use crate::support::cluster::{start_cluster, wait_for_leader};
#[cfg(target_os = "linux")]
use crate::support::thread_count;
use crate::support::{directory, in_own_process, small_builder, wait_until, with_small_sizes};

/// Timeout of requests that must succeed, also on a busy machine.
const LONG: Duration = Duration::from_secs(60);

/// Options of a member with a directory of its own below `root`, which listens on any free port.
fn member(root: &Path, name: &str) -> Builder {
    small_builder().dir(root.join(name)).member(name).listen("127.0.0.1:0").request_timeout(LONG)
}

fn address(store: &Store) -> String {
    store.cluster().unwrap().address().to_string()
}

fn count(store: &Store) -> usize {
    store.cluster().unwrap().members().len()
}

#[test]
#[ignore = "long"]
fn the_leader_protects_a_running_member_that_the_contacted_one_does_not_reach() {
    // With this election timeout, the leader stays, and a busy machine does not make a member look silent.
    let cluster = start_cluster(3, |builder| {
        with_small_sizes(builder).election_timeout(Duration::from_secs(3), Duration::from_secs(4))
    });
    let leader = wait_for_leader(&cluster);
    let (contacted, running) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.links().link(contacted, running).freeze();
    wait_until("the connection ends", || {
        !cluster.store(contacted).cluster().unwrap().members()[running].is_reachable
    });
    let root = directory();
    let copy = member(root.path(), &format!("n{}", running + 1)).join(address(&cluster.store(contacted)));
    assert!(refusal(&copy).contains("belongs to a member that is running"));
    cluster.store(running).set("/a", 1).unwrap();
}

#[test]
#[ignore = "long"]
fn a_request_that_its_server_has_given_up_replaces_no_member() {
    let root = directory();
    let first = member(root.path(), "n1").open().unwrap();
    let second = member(root.path(), "n2").learner().join(address(&first)).open().unwrap();
    let ids = || Vec::from_iter(first.cluster().unwrap().members().iter().map(|member| member.id));
    wait_until("both are connected", || {
        first.cluster().unwrap().members().iter().all(|one| one.is_reachable)
    });
    let before = ids();
    let copy = member(root.path(), "n2").dir(root.path().join("copy")).learner().join(address(&first));
    refusal(&copy.request_timeout(Duration::from_millis(200)));
    drop(second);
    // This is how long a member keeps a request whose name is in use.
    std::thread::sleep(Duration::from_secs(2));
    assert_eq!(ids(), before);
}

#[test]
fn a_server_with_the_address_of_another_member_is_refused() {
    let root = directory();
    let first = member(root.path(), "n1").open().unwrap();
    let why = refusal(&member(root.path(), "n2").advertise(address(&first)).join(address(&first)));
    assert!(why.contains("another member has this address"), "{why}");
}

#[test]
#[ignore = "long"]
fn a_server_whose_join_has_failed_joins_with_a_corrected_address() {
    let root = directory();
    let first = member(root.path(), "n1").open().unwrap();
    // The address that it publishes leads to a listener that never responds.
    let silent = TcpListener::bind(free_addresses(1)[0]).unwrap();
    let joining_member = member(root.path(), "n2").advertise(silent.local_addr().unwrap().to_string());
    let joining_member = joining_member.join(address(&first)).request_timeout(Duration::from_millis(500));
    wait_until("the server is added", || {
        matches!(joining_member.clone().open(), Err(Error::NoDataYet { .. }))
    });
    drop(silent);

    let second = member(root.path(), "n2").join(address(&first)).open().unwrap();
    second.set("/a", 1).unwrap();
    assert_eq!(count(&first), 2);
}

#[test]
#[ignore = "long"]
fn forty_members_join_one_after_the_other() {
    // The members have many threads and sockets.
    if !in_own_process() {
        return;
    }
    let root = directory();
    let mut stores = vec![member(root.path(), "n1").open().unwrap()];
    for n in 2..=40 {
        stores
            .push(member(root.path(), &format!("n{n}")).learner().join(address(&stores[0])).open().unwrap());
    }
    stores[39].set("/a", 1).unwrap();
    assert_eq!(count(&stores[39]), 40);
}

#[test]
#[ignore = "long"]
fn a_cluster_has_at_most_128_members() {
    let root = directory();
    let first = member(root.path(), "n1").segment_bytes(1 << 20).log_bytes(1 << 20).open().unwrap();
    let cluster = first.cluster().unwrap();
    let addresses = free_addresses(128);
    let add = |n: usize| cluster.add(format!("absent-{n}"), [addresses[n].to_string()]);
    let absent: Vec<_> = (0..127).map(|n| add(n).unwrap()).collect();
    assert!(add(127).is_err_and(|error| error.to_string().contains("128 members")));
    let joining_member =
        || member(root.path(), "n2").segment_bytes(1 << 20).log_bytes(1 << 20).join(address(&first));
    assert!(refusal(&joining_member()).contains("128 members"));
    cluster.remove(absent[0]).unwrap();
    joining_member().open().unwrap();
}

#[cfg(target_os = "linux")]
fn resident_megabytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() / 1024
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn learners_that_have_exited_cost_little_and_nothing_after_their_removal() {
    if !in_own_process() {
        return;
    }
    let root = directory();
    let member = |name: &str| Store::builder().dir(root.path().join(name)).member(name).request_timeout(LONG);
    let leader = member("n1").listen("127.0.0.1:0").open().unwrap();
    let (threads_before, megabytes_before) = (thread_count(), resident_megabytes());
    for (n, place) in free_addresses(60).iter().enumerate() {
        let name = format!("cron-{n}");
        let learner = member(&name).listen(place.to_string()).learner().join(address(&leader));
        learner.open().unwrap().set("/last", n).unwrap();
        std::fs::remove_dir_all(root.path().join(name)).unwrap();
    }
    let grown = resident_megabytes().saturating_sub(megabytes_before);
    assert!(grown < 60, "{grown} MB more");
    wait_until("absent learners have no threads", || thread_count() <= threads_before);

    let cluster = leader.cluster().unwrap();
    cluster.members()[1..].iter().for_each(|learner| cluster.remove(learner.id).unwrap());
    wait_until("nothing is left", || {
        cluster.traffic().followers.is_empty() && leader.status().problems.is_empty()
    });
}

#[test]
fn a_learner_that_was_away_for_long_is_dialled_again() {
    use spinney::internals::net::wire::GREETING_BYTES;
    use std::io::Read as _;

    let root = directory();
    let (first, place) = (member(root.path(), "n1").open().unwrap(), free_addresses(1)[0]);
    let listener = TcpListener::bind(place).unwrap();
    listener.set_nonblocking(true).unwrap();
    first.cluster().unwrap().add("n2", [place.to_string()]).unwrap();
    // More attempts than a dialler makes in a row.
    for _ in 0..9 {
        wait_until("the next attempt", || {
            let Ok((mut socket, _)) = listener.accept() else { return false };
            // On macOS, the socket inherits the mode of its listener.
            socket.set_nonblocking(false).is_ok() && socket.read_exact(&mut [0; GREETING_BYTES]).is_ok()
        });
    }
}

#[test]
fn a_member_at_all_addresses_is_reached_by_ipv6_too() {
    if TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_err() {
        return eprintln!("skipped: this machine has no IPv6");
    }
    let root = directory();
    let member = |name| member(root.path(), name).secret("a secret of many words");
    let first = member("n1").listen("0.0.0.0:0").advertise(free_addresses(1)[0].to_string()).open().unwrap();
    let port = first.cluster().unwrap().address().port();
    member("n2").learner().join(format!("[::1]:{port}")).open().unwrap().set("/a", 1).unwrap();
}

#[test]
fn the_status_of_the_cluster_has_the_warnings_of_the_store() {
    use std::os::unix::fs::PermissionsExt as _;

    let root = directory();
    std::fs::create_dir(root.path().join("n1")).unwrap();
    // The store leaves a directory as it is if that is meant for a group.
    std::fs::set_permissions(root.path().join("n1"), std::fs::Permissions::from_mode(0o2770)).unwrap();
    let store = member(root.path(), "n1").open().unwrap();
    assert_eq!(store.status().warnings.len(), 1);
    assert_eq!(store.cluster().unwrap().status().warnings, store.status().warnings);
}

#[test]
fn a_cluster_is_printed_with_its_id_and_this_member() {
    let root = directory();
    let store = member(root.path(), "n1").open().unwrap();
    let cluster = store.cluster().unwrap();
    let expected = format!("Cluster {{ id: {:?}, member: {:?}, .. }}", cluster.id(), cluster.member_id());
    assert_eq!(format!("{cluster:?}"), expected);
}
