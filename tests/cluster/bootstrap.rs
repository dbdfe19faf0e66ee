//! Bootstrap: initial members with empty directories, that are opened together, late, with other options, or
//! after a disk loss.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::support::addresses::initial_members;
use crate::support::member_builders::MemberBuilders;
use crate::support::{directory, wait_until, with_small_sizes};
use spinney::cluster::{ClusterId, Identity, MemberId, Term};
use spinney::internals::entry::{HardState, LogAppend};
use spinney::internals::member::founded_by_quorum;
use spinney::internals::wal::{FileDisk, Recovery, Wal, WalConfig};
use spinney::testing::internals::Proxy;
use spinney::{Builder, Error, Store};

type Peers = [(String, String)];

/// Initial members with small logs, not started yet.
fn prepare(count: usize) -> MemberBuilders {
    MemberBuilders::new(count, |builder| with_small_sizes(builder).request_timeout(Duration::from_secs(1)))
}

/// Like [`prepare`], for the members that `--initial-cluster-state new` starts.
fn prepare_for_quorum(count: usize) -> MemberBuilders {
    MemberBuilders::new(count, |builder| {
        founded_by_quorum(with_small_sizes(builder)).request_timeout(Duration::from_secs(1))
    })
}

/// Options of the `n`th initial member of `peers`, with its directory at `path`.
fn initial_member(path: &Path, peers: &Peers, n: usize) -> Builder {
    let (name, address) = peers[n].clone();
    let builder =
        crate::support::small_builder().dir(path).member(name).listen(address).peers(peers.to_vec());
    builder.request_timeout(Duration::from_secs(1))
}

fn cluster_of(store: &Store) -> ClusterId {
    store.cluster().unwrap().id()
}

/// Opens and closes one initial member without the others. Returns the id of the cluster that it waits for.
fn open_alone(path: &Path, peers: &Peers, n: usize) -> ClusterId {
    let store = initial_member(path, peers, n).open().unwrap();
    assert_eq!(store.cluster().unwrap().bootstrap_waiting_for().len(), peers.len() - 1);
    cluster_of(&store)
}

fn refused(builder: Builder) -> &'static str {
    match builder.open() {
        Err(Error::InvalidSetting { setting, .. }) => setting,
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_initial_member_may_start_another_cluster_before_the_first_has_started() {
    let (directory, peers) = (directory(), initial_members(3));
    let first = open_alone(directory.path(), &peers, 0);
    assert_eq!(open_alone(directory.path(), &peers, 0), first, "the options are the same");

    let with_token = || initial_member(directory.path(), &peers, 0).cluster_token("another");
    let second = cluster_of(&with_token().open().unwrap());
    assert_ne!(second, first);
    assert_eq!(open_alone(directory.path(), &peers[..2], 0), {
        let other = crate::support::directory();
        open_alone(other.path(), &peers[..2], 0)
    });

    // Without other initial members, the cluster gets an id of its own.
    let second = open_alone(directory.path(), &peers, 0);
    let (name, address) = peers[0].clone();
    let alone = || crate::support::small_builder().dir(directory.path()).member(&name).listen(&address);
    let store = alone().open().unwrap();
    store.set("/a", "1").unwrap();
    let third = cluster_of(&store);
    assert_ne!(third, second);
    drop(store);
    // From now on the directory has entries, so the options do not matter any more, not even an address
    // without a port, which the first version accepted.
    let mut peers = peers;
    peers[2].1 = "localhost".to_owned();
    let store = initial_member(directory.path(), &peers, 0).open().unwrap();
    assert_eq!((cluster_of(&store), store.get("/a").unwrap().text()), (third, Some("1")));
}

#[test]
fn an_address_of_another_member_needs_a_port() {
    let (directory, mut peers) = (directory(), initial_members(3));
    peers[2].1 = "localhost".to_owned();
    assert_eq!(refused(initial_member(directory.path(), &peers, 0)), "peers");
    let joining = crate::support::small_builder().dir(directory.path()).member("n4").listen("127.0.0.1:0");
    assert_eq!(refused(joining.join("http://localhost/")), "join");
    peers[2].1 = "http://[::1]:2380/".to_owned();
    open_alone(directory.path(), &peers, 0);
}

#[test]
fn without_a_listen_address_only_the_first_initial_member_opens_as_a_store_of_its_own() {
    let (directories, peers) = ([directory(), directory()], initial_members(3));
    let together = open_alone(directories[0].path(), &peers, 0);
    open_alone(directories[1].path(), &peers, 1);
    let store = crate::support::small_builder().dir(directories[0].path()).open().unwrap();
    store.set("/a", "1").unwrap();
    assert_ne!(store.status().cluster, together);
    assert_eq!(refused(crate::support::small_builder().dir(directories[1].path())), "listen");
}

#[test]
fn an_interrupted_creation_of_a_store_does_not_prevent_a_bootstrap() {
    let (directory, peers) = (directory(), initial_members(3));
    let identity = Identity { cluster: ClusterId::new(7), member: MemberId::new(1) };
    let begin = || {
        let disk = Arc::new(FileDisk::open(directory.path(), true).unwrap());
        let options = WalConfig { segment_bytes: 64 << 10, salt_seed: 1 };
        Wal::create(disk, options, identity, None).unwrap().close().unwrap();
    };
    begin();
    let cluster = open_alone(directory.path(), &peers, 0);
    assert_ne!(cluster, identity.cluster);
    assert_eq!(open_alone(directory.path(), &peers, 0), cluster);
}

/// Adds a vote to the directory, as if the cluster had started and the member had received no entry.
fn vote(path: &Path) {
    let recovery = Recovery::scan(Arc::new(FileDisk::open(path, false).unwrap())).unwrap();
    let me = recovery.identity().unwrap().member;
    let hard_state = HardState { term: Term::new(2), vote: Some(me), ..recovery.hard_state().unwrap() };
    let mut wal = recovery.into_wal(WalConfig { segment_bytes: 64 << 10, salt_seed: 1 }).unwrap();
    wal.append(&LogAppend { hard_state: Some(hard_state), ..LogAppend::default() }).unwrap();
    wal.close().unwrap();
}

#[test]
fn an_initial_member_refuses_other_options_after_its_cluster_has_started() {
    let (directories, peers) = ([directory(), directory()], initial_members(3));
    let (first, second) = (directories[0].path(), directories[1].path());
    let cluster = open_alone(first, &peers, 0);
    open_alone(second, &peers, 1);
    vote(first);
    vote(second);
    let store = initial_member(first, &peers, 0).open().unwrap();
    assert_eq!(cluster_of(&store), cluster);
    assert!(store.cluster().unwrap().bootstrap_waiting_for().is_empty(), "the cluster has started");
    drop(store);
    // With two initial members, the member would be in a quorum that the cluster does not know.
    assert_eq!(refused(initial_member(first, &peers[..2], 0)), "dir");
    assert_eq!(refused(crate::support::small_builder().dir(second)), "listen");
    let (name, address) = peers[0].clone();
    let listening = || crate::support::small_builder().dir(first).member(&name).listen(&address);
    assert_eq!(refused(listening().join(&peers[1].1)), "dir");
    let alone = listening().open().unwrap();
    alone.set("/a", "1").unwrap();
    assert_ne!(cluster_of(&alone), cluster);
}

#[test]
fn an_initial_member_stays_in_the_cluster_that_it_has_learned_of() {
    let members = prepare_for_quorum(5);
    let stores: Vec<_> = (1..4).map(|n| members.open(n)).collect();
    wait_until("three of five start the cluster", || stores[0].set("/a", "1").is_ok());

    // The first member is new, and learns from the others that the cluster has started. The fifth one never
    // starts.
    let late = members.open(0);
    let waits_for = || late.cluster().unwrap().bootstrap_waiting_for();
    wait_until("the other members have replied", || waits_for() == ["n5"]);
    assert!(late.set("/a", "2").is_err());
    drop(late);

    let (name, address) = members.peers[0].clone();
    let alone = crate::support::small_builder().dir(members.path(0)).member(name).listen(address);
    assert_eq!(refused(alone), "dir");
    assert_eq!(refused(members.builder(0).cluster_token("another")), "dir");
    assert_eq!(refused(crate::support::small_builder().dir(members.path(0))), "listen");
    // With the first options, it waits as before.
    let late = members.open(0);
    wait_until("the other members have replied again", || {
        late.cluster().unwrap().bootstrap_waiting_for() == ["n5"]
    });
}

#[test]
#[ignore = "long"]
fn a_wiped_member_is_accepted_by_peers_that_knew_its_earlier_boots() {
    let members = prepare_for_quorum(3);
    let (first, second) = (members.open(0), members.open(1));
    wait_until("two of three start the cluster", || first.set("/a", "1").is_ok());
    drop(first);
    let reaches_third = || {
        let members = second.cluster().unwrap().members();
        members.iter().any(|member| member.name == "n3" && member.is_reachable)
    };
    for _ in 0..6 {
        let third = members.open(2);
        wait_until("the second member is connected to the third", reaches_third);
        drop(third);
        wait_until("the third member is disconnected", || !reaches_third());
        members.lose_disk(2);
    }
    let third = members.open(2);
    let first = members.open(0);
    wait_until("the third member takes part", || third.cluster().unwrap().bootstrap_waiting_for().is_empty());
    drop(first);
    wait_until("two of three are a majority", || second.set("/a", "2").is_ok());
}

#[test]
fn initial_members_with_different_secrets_report_the_reason() {
    let members = prepare(3);
    let open = |n: usize, secret: &str| members.builder(n).secret(secret).open().unwrap();
    let stores = [
        open(0, "a secret of them all"),
        open(1, "a secret of them all"),
        open(2, "another one, by mistake"),
    ];
    let reports = |n: usize, peer: usize| {
        let error = format!("member n{peer} is running, but not connected: refused");
        let problems = stores[n].status().problems;
        problems.iter().any(|problem| problem.starts_with(&error) && problem.ends_with("the secrets differ"))
    };
    wait_until("all members report the peer and the reason", || {
        reports(0, 3) && reports(1, 3) && reports(2, 1) && reports(2, 2)
    });
    assert!(!reports(0, 2) && !reports(1, 1), "these have the same secret");
}

#[test]
#[ignore = "long"]
fn bootstrap_waits_a_while_for_a_member_that_was_running() {
    let members = prepare_for_quorum(3);
    let third = members.builder(2).secret("another one, by mistake").open().unwrap();
    let first = members.open(0);
    let waits_for = || first.cluster().unwrap().bootstrap_waiting_for();
    drop(third);
    let second = members.open(1);
    wait_until("the second member has replied", || waits_for() == ["n3"]);
    assert!(second.set("/a", "1").is_err(), "the third member may be restarting");
    wait_until("the first member stops waiting", || second.set("/a", "1").is_ok());
}

#[test]
fn a_member_that_is_mistaken_for_another_does_not_respond_for_it() {
    let (directories, mut peers) = ([(); 3].map(|()| directory()), initial_members(3));
    let places: Vec<SocketAddr> = peers.iter().map(|(_, address)| address.parse().unwrap()).collect();
    let proxy = Proxy::start(places[2]);
    peers[2].1 = proxy.address().to_string();
    let open = |n: usize| {
        founded_by_quorum(initial_member(directories[n].path(), &peers, n))
            .listen(places[n].to_string())
            .open()
            .unwrap()
    };
    let (second, third) = (open(1), open(2));
    wait_until("two of three start the cluster", || second.set("/a", "1").is_ok());
    drop(third);

    // Connections to the third member reach the second one now.
    proxy.retarget(places[1]);
    let first = open(0);
    let waits_for = || first.cluster().unwrap().bootstrap_waiting_for();
    wait_until("the second member has replied", || waits_for() == ["n3"]);
    assert!(second.set("/a", "2").is_err(), "the third member may have acknowledgements of the first");
    proxy.retarget(places[2]);
    let _third = open(2);
    wait_until("the third member has replied", || waits_for().is_empty());
    wait_until("all members take part", || second.set("/a", "2").is_ok());
}

#[test]
fn bootstrap_probes_a_member_at_its_new_address() {
    let members = prepare_for_quorum(3);
    let (first, second) = (members.open(0), members.open(1));
    wait_until("two of three start the cluster", || first.set("/a", "1").is_ok());
    drop(second);
    let elsewhere = crate::support::addresses::initial_members(1).remove(0).1;
    let second = members.builder(1).listen(&elsewhere).advertise(&elsewhere).open().unwrap();
    let knows = |store: &Store| {
        let members = store.cluster().unwrap().members();
        members.iter().any(|member| member.peer_addresses == [elsewhere.as_str()])
    };
    wait_until("the first member knows the new address", || knows(&first));

    let third = members.open(2);
    wait_until("both members have replied", || third.cluster().unwrap().bootstrap_waiting_for().is_empty());
    drop(first);
    wait_until("two of three are a majority", || second.set("/a", "2").is_ok());
}

#[test]
fn an_emptied_majority_founds_no_second_cluster_and_names_the_missing_member() {
    let members = prepare(3);
    let stores = [0, 1, 2].map(|n| members.open(n));
    wait_until("a write", || stores[0].set("/a", "1").is_ok());
    drop(stores);

    let emptied = [0, 1].map(|n| {
        members.lose_disk(n);
        members.open(n)
    });
    wait_until("the two have met", || emptied[0].cluster().unwrap().bootstrap_waiting_for() == ["n3"]);
    assert!(emptied[0].set("/b", "1").is_err());
    let error = emptied[0].get_as::<u32>("/a").unwrap_err();
    assert!(format!("{error:#}").contains("n3"), "{error:#}");
    assert!(emptied[0].table::<u32>("/table").unwrap().iter().is_err());
    assert!(emptied[0].backup_stale(Vec::new()).is_err());
}

#[test]
#[ignore = "long"]
fn an_emptied_first_member_founds_no_second_cluster() {
    let (directories, peers) = ([(); 3].map(|()| directory()), initial_members(3));
    let builder = |n: usize| {
        crate::support::small_builder().dir(directories[n].path()).member(&peers[n].0).listen(&peers[n].1)
    };
    let first = builder(0).open().unwrap();
    let others = [1, 2].map(|n| builder(n).join(&peers[0].1).open().unwrap());
    wait_until("all vote", || {
        first.cluster().unwrap().members().iter().filter(|it| it.is_voter).count() == 3
    });
    drop(first);
    wait_until("the others go on", || others[0].set("/a", "1").is_ok());

    let emptied = directory();
    let again = builder(0).dir(emptied.path()).open().and_then(|store| store.get_as::<u32>("/a"));
    assert!(format!("{:#}", again.unwrap_err()).contains("the cluster already exists"));
}
