//! One process becomes three replicas: they form one cluster, or refuse to serve with a split brain.

use std::thread;
use std::time::Duration;

use spinney::cluster::StopKind;
use spinney::{Builder, Error, Store};

use crate::support::member_builders::MemberBuilders;
use crate::support::{retry_while_locked, small_builder, wait_until, with_small_sizes};

const LONG: Duration = Duration::from_secs(60);

/// Three members that are not started yet. The first has run alone, and has written `/app/a`.
fn after_one_process() -> MemberBuilders {
    let members = MemberBuilders::new(3, with_small_sizes);
    small_builder().dir(members.path(0)).member("n1").open().unwrap().set("/app/a", 1).unwrap();
    members
}

/// Starts the second and the third member, which bootstrap a cluster without the first.
fn begin_without_first(members: &MemberBuilders) -> [Store; 2] {
    let others =
        [1, 2].map(|n| spinney::internals::member::founded_by_quorum(members.builder(n)).open().unwrap());
    wait_until("two of three begin a cluster", || others.iter().all(|store| store.set("/b", 1).is_ok()));
    others
}

fn assert_refused(builder: Builder) {
    match builder.open() {
        Err(Error::InvalidSetting { setting: "peers", reason }) => {
            assert!(
                reason.contains("another cluster") && reason.contains("to join as a new member"),
                "{reason}"
            );
        }
        other => panic!("{other:?}"),
    }
}

/// Opens `outsider` again and again, as a supervisor does, until `member` has had no leader for over 5 s.
fn assert_refused_while_leaderless(outsider: &Builder, member: &Store) {
    wait_until("no leader", || member.cluster().unwrap().leader().is_none());
    for _ in 0..6 {
        thread::sleep(Duration::from_secs(1));
        assert_refused(outsider.clone());
    }
    assert!(
        !member
            .cluster()
            .unwrap()
            .stop_reason()
            .is_some_and(|reason| reason.kind() == StopKind::OtherCluster)
    );
}

fn wait_for_three_voters(store: &Store) {
    wait_until("three voters", || {
        let members = store.cluster().unwrap().members();
        members.len() == 3 && members.iter().all(|member| member.is_voter && member.is_reachable)
    });
}

#[test]
fn a_former_single_process_does_not_open_beside_a_cluster_of_its_peers() {
    let members = after_one_process();
    let others = begin_without_first(&members);
    assert_refused(members.builder(0));
    wait_until("the others continue", || others[0].set("/b", 2).is_ok());

    // Apply the remedy that the error names.
    drop(others);
    let first = members.open(0);
    let joined = [1, 2].map(|n| {
        members.lose_disk(n);
        members.builder(n).wait_for_peers(LONG).open().unwrap()
    });
    wait_for_three_voters(&first);
    assert!(joined.iter().all(|store| store.get("/app/a").is_ok()));
}

#[test]
fn a_former_single_process_does_not_ignore_the_cluster_that_it_should_join() {
    let members = after_one_process();
    let joining = small_builder()
        .dir(members.path(0))
        .member("n1")
        .listen(&members.peers[0].1)
        .join(&members.peers[1].1);
    let first = joining.clone().open().unwrap();
    let _second =
        small_builder().dir(members.path(1)).member("n2").listen(&members.peers[1].1).open().unwrap();
    wait_until("the first member stops", || {
        first.cluster().unwrap().stop_reason().is_some_and(|reason| reason.kind() == StopKind::OtherCluster)
    });
    drop(first);
    assert!(matches!(joining.open(), Err(Error::InvalidSetting { setting: "join", .. })));
}

#[test]
#[ignore = "long"]
fn a_former_single_process_does_not_stop_a_member_that_waits_for_its_quorum() {
    let members = after_one_process();
    let [second, third] = begin_without_first(&members);
    drop(third);
    assert_refused_while_leaderless(&members.builder(0), &second);
    let third = members.open(2);
    wait_until("the cluster continues", || [&second, &third].iter().all(|store| store.set("/b", 2).is_ok()));
}

#[test]
fn no_cluster_begins_beside_a_peer_that_runs_without_the_setting() {
    let members = after_one_process();
    let _first =
        small_builder().dir(members.path(0)).member("n1").listen(&members.peers[0].1).open().unwrap();
    let others = [1, 2].map(|n| members.builder(n).request_timeout(Duration::from_secs(1)).open().unwrap());
    wait_until("the other new member has replied", || {
        others.iter().all(|store| store.cluster().unwrap().bootstrap_waiting_for() == ["n1"])
    });
    assert!(others[0].set("/b", 1).is_err());
    wait_until("the way out", || {
        others[0].status().problems.iter().any(|problem| problem.contains("need the same option `peers`"))
    });
}

#[test]
fn a_replica_that_must_rejoin_is_told_at_its_next_open() {
    let members = after_one_process();
    let second = members.open(1);
    let _first = members.open(0);
    wait_until("the second member learns of the first", || {
        second.cluster().unwrap().stop_reason().is_some_and(|reason| reason.kind() == StopKind::MustRejoin)
    });
    drop(second);
    assert!(matches!(members.builder(1).open(), Err(Error::Forgotten { .. })));
    // The member needs no empty directory to join.
    assert!(members.builder(1).wait_for_peers(LONG).open().unwrap().get("/app/a").is_ok());
}

#[test]
fn members_that_wait_for_their_peers_name_the_missing_one_and_begin_no_cluster() {
    let members = after_one_process();
    let open = |n| members.builder(n).wait_for_peers(Duration::from_secs(1)).open();
    let (second, third) = thread::scope(|scope| {
        let second = scope.spawn(|| open(1));
        let third = open(2);
        (second.join().unwrap(), third)
    });
    for opened in [second, third] {
        assert!(
            matches!(&opened, Err(Error::NotJoined { why }) if why.contains("waiting for n1")),
            "{opened:?}"
        );
    }
    members.open(0).set("/app/a", 2).unwrap();
    let alone = small_builder().dir(members.path(0)).listen("127.0.0.1:0").wait_for_peers(LONG).open();
    assert!(matches!(alone, Err(Error::InvalidSetting { setting: "wait_for_peers", .. })), "{alone:?}");
}

#[test]
fn a_new_member_joins_with_a_longer_list_unless_its_token_or_secret_or_the_names_differ() {
    let mut members = MemberBuilders::new(5, |builder| {
        with_small_sizes(builder).secret("the secret of the cluster").wait_for_peers(LONG)
    });
    let added = members.peers.split_off(3);
    let stores = members.open_all();
    wait_until("all members write", || stores.iter().all(|store| store.set("/a", 1).is_ok()));
    members.peers.extend(added);

    let assert_stays_out = |builder: Builder| {
        let opened = retry_while_locked(|| builder.clone().wait_for_peers(Duration::from_millis(500)).open());
        assert!(matches!(opened, Err(Error::NotJoined { .. })), "{opened:?}");
    };
    assert_stays_out(members.builder(3).cluster_token("staging"));
    assert_stays_out(members.builder(3).secret("the secret of another cluster"));
    let listed = members.peers.clone();
    for (name, _) in &mut members.peers {
        name.insert_str(0, "staging-");
    }
    assert_stays_out(members.builder(3));
    members.peers = listed;
    assert_eq!(stores[0].cluster().unwrap().members().len(), 3);

    let joined = [3, 4].map(|n| retry_while_locked(|| members.builder(n).open()).unwrap());
    wait_until("both have the data", || joined.iter().all(|store| store.get("/a").is_ok()));
    wait_until("five members", || stores[0].cluster().unwrap().members().len() == 5);
}

#[test]
fn a_single_process_is_listed_by_its_name() {
    let store = Store::builder().member("web-1").open().unwrap();
    let index = store.set("/workers", 4).unwrap().index();
    let workers = store.settings::<u32>("/workers").start().wait().unwrap();
    workers.applied(index).wait().unwrap();
    assert_eq!(workers.members().unwrap()[0].member, "web-1");
}
