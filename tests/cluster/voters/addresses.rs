//! Members with options of their own: reassigned addresses, several join addresses, and differing voter counts.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use spinney::cluster::StopKind;
use spinney::{Builder, Error, Store};

use super::{has_problem, names, wait_for_roles, write};
use crate::support::addresses::free_addresses;
use crate::support::{directory, retry_while_locked, small_builder, wait_until};

fn member(root: &Path, name: &str, address: SocketAddr) -> Builder {
    small_builder()
        .dir(root.join(name))
        .member(name)
        .listen(address.to_string())
        .request_timeout(Duration::from_secs(20))
}

fn joining(builder: Builder, addresses: &[SocketAddr]) -> Builder {
    addresses.iter().map(SocketAddr::to_string).fold(builder, Builder::join)
}

/// Starts the members `a`, `b` and `c`, which keep three voters.
fn start_three(root: &Path, addresses: &[SocketAddr]) -> Vec<Store> {
    let start =
        |(at, name)| joining(member(root, name, addresses[at]), &addresses[..at]).voters(3).open().unwrap();
    ["a", "b", "c"].into_iter().enumerate().map(start).collect()
}

#[test]
#[ignore = "long"]
fn requests_wait_while_a_removed_member_cannot_join_anew_and_it_can_leave() {
    let (root, other_root, addresses) = (directory(), directory(), free_addresses(4));
    let mut stores = start_three(root.path(), &addresses);
    stores.pop().unwrap().close();
    let _namesake =
        joining(member(other_root.path(), "c", addresses[3]), &addresses[..1]).voters(3).open().unwrap();
    let timeout = Duration::from_secs(1);
    let old = retry_while_locked(|| {
        member(root.path(), "c", addresses[2]).voters(3).request_timeout(timeout).open()
    })
    .unwrap();
    wait_until("it was removed", || has_problem(&old, "joins it anew"));
    let began = crate::support::now();
    assert!(matches!(old.set("/a", "1"), Err(Error::Unavailable { may_have_applied: false, .. })));
    assert!(began.elapsed() >= timeout / 2, "callers that try again would spin");
    old.cluster().unwrap().leave().unwrap();
    assert!(old.cluster().unwrap().stop_reason().is_some_and(|reason| reason.kind() == StopKind::Removed));
}

#[test]
fn a_whole_cluster_comes_back_at_other_addresses() {
    let (root, addresses) = (directory(), free_addresses(4));
    let stores = start_three(root.path(), &addresses);
    write(&stores[0], "/a");
    stores.iter().for_each(Store::close);
    drop(stores);
    // Two members get the address of another member, and the third a new one.
    let stores = std::thread::scope(|scope| {
        let start = |(name, at): (&'static str, usize)| {
            let builder = joining(member(root.path(), name, addresses[at]), &addresses).voters(3);
            scope.spawn(move || retry_while_locked(|| builder.clone().open()).unwrap())
        };
        [("a", 1), ("b", 0), ("c", 3)].map(start).map(|thread| thread.join().unwrap())
    });
    write(&stores[2], "/b");
    assert!(stores[2].get("/a").is_ok());
    let expected = [1, 0, 3].map(|at| vec![addresses[at].to_string()]);
    wait_until("the new addresses", || {
        stores[0]
            .cluster()
            .unwrap()
            .members()
            .into_iter()
            .map(|member| member.peer_addresses)
            .eq(expected.clone())
    });
}

#[test]
fn a_server_joins_past_its_own_address_and_those_that_are_silent_or_closed() {
    let (root, addresses) = (directory(), free_addresses(5));
    let _silent = [addresses[1], addresses[2]].map(|address| TcpListener::bind(address).unwrap());
    let first = member(root.path(), "a", addresses[4]).open().unwrap();
    let _second = joining(member(root.path(), "b", addresses[0]), &addresses).open().unwrap();
    wait_for_roles(&first, &["a", "b"], &[]);
}

#[test]
fn members_that_disagree_about_the_number_say_so_and_go_on() {
    let (root, addresses) = (directory(), free_addresses(3));
    let join = |name, at: usize| joining(member(root.path(), name, addresses[at]), &addresses[..1]);
    let a = member(root.path(), "a", addresses[0]).voters(1).open().unwrap();
    let b = join("b", 1).voters(3).open().unwrap();
    wait_until("a names b", || has_problem(&a, "option `voters`: b has 3, and this member 1; restart them"));
    wait_until("b names a", || has_problem(&b, "option `voters`: a has 1, and this member 3"));
    assert_eq!(names(&a, true), ["a"]);
    wait_until("b expects no vote", || !has_problem(&b, "no vote yet"));
    b.close();
    wait_until("no problem", || a.status().problems.is_empty());
    // A member without the setting asks for its vote, and keeps it.
    let c = join("c", 2).open().unwrap();
    wait_until("c names a", || has_problem(&c, "a has 1, and this member none"));
    wait_until("a names c", || has_problem(&a, "c has none, and this member 1"));
    wait_for_roles(&a, &["a", "c"], &["b"]);
    write(&c, "/a");
}

#[test]
fn a_leader_without_the_setting_gives_votes_as_long_as_they_are_lacking() {
    let (root, addresses) = (directory(), free_addresses(4));
    let first = member(root.path(), "a", addresses[0]).open().unwrap();
    let join = |(name, at): (&str, usize)| {
        joining(member(root.path(), name, addresses[at]), &addresses[..1]).voters(3).open()
    };
    let _others = [("b", 1), ("c", 2)].map(join).map(Result::unwrap);
    wait_for_roles(&first, &["a", "b", "c"], &[]);
}
