//! Membership changes through `Cluster`: their results, and the reasons of refusals.

use std::net::SocketAddr;
use std::time::Duration;

use crate::support::addresses::{free_addresses, is_free};
use crate::support::cluster::{start_cluster, wait_for_leader};
use crate::support::{directory, wait_until, with_quick_sizes};
use crate::{refusal, with_steady_leader};
use spinney::cluster::MemberId;
use spinney::cluster::StopKind;
use spinney::error::{LeaderError, NetError};
use spinney::{Builder, Error, Store};
use tempfile::TempDir;

/// A member with its directory.
struct Member {
    store: Store,
    _directory: TempDir,
}

impl Member {
    /// Creates a cluster, or joins the cluster of another member as a learner.
    fn open(name: &str, join: Option<&Member>) -> Self {
        Self::open_with(Store::builder(), name, join)
    }

    fn open_with(builder: Builder, name: &str, join: Option<&Member>) -> Self {
        let directory = directory();
        let builder = with_quick_sizes(builder).dir(directory.path()).member(name).listen("127.0.0.1:0");
        let builder = match join {
            None => builder,
            Some(other) => builder.join(other.address()).learner(),
        };
        Self { store: builder.open().unwrap(), _directory: directory }
    }

    fn cluster(&self) -> spinney::cluster::Cluster {
        self.store.cluster().unwrap()
    }

    fn address(&self) -> String {
        self.cluster().address().to_string()
    }

    fn id(&self) -> MemberId {
        self.cluster().member_id()
    }

    /// Whether this member is a voter, as `at` knows it.
    fn is_voter(&self, at: &Member) -> bool {
        let id = self.id();
        at.cluster().members().into_iter().any(|member| member.id == id && member.is_voter)
    }
}

fn denied<T: std::fmt::Debug>(outcome: Result<T, Error>) -> LeaderError {
    match outcome {
        Err(Error::Denied { reason }) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn members_are_promoted_demoted_and_removed_and_the_leadership_is_transferred() {
    let first = Member::open_with(with_steady_leader(Store::builder()), "n1", None);
    let second = Member::open_with(with_steady_leader(Store::builder()), "n2", Some(&first));
    first.store.set("/a", "1").unwrap();
    assert!(!second.is_voter(&first), "it was opened as a learner");
    assert_eq!(denied(first.cluster().transfer(Some(second.id()))), LeaderError::NoSuchMember);
    assert_eq!(denied(first.cluster().transfer(None)), LeaderError::NoSuchMember);

    // Any member forwards the change to the leader.
    second.cluster().promote(second.id()).unwrap();
    assert!(second.is_voter(&second) && second.is_voter(&first));
    assert_eq!(denied(second.cluster().promote(second.id())), LeaderError::Exists);
    assert_eq!(denied(first.cluster().transfer(Some(first.id()))), LeaderError::Pointless);
    first.cluster().transfer(Some(second.id())).unwrap();
    assert_eq!(first.cluster().leader(), Some(second.id()));
    wait_until("the second member leads", || second.cluster().is_leader());
    first.store.set("/a", "2").unwrap();
    second.cluster().transfer(None).unwrap();
    wait_until("the first member leads", || first.cluster().is_leader());

    first.cluster().demote(second.id()).unwrap();
    assert!(!second.is_voter(&first));
    assert_eq!(denied(first.cluster().demote(second.id())), LeaderError::NoSuchMember);
    assert_eq!(denied(first.cluster().demote(first.id())), LeaderError::Pointless);
    assert_eq!(second.store.get_latest("/a").unwrap().text(), Some("2"));
    second.store.set("/a", "3").unwrap();
    first.cluster().remove(second.id()).unwrap();
    wait_until("the member learns of its removal", || {
        second.cluster().stop_reason().is_some_and(|reason| reason.kind() == StopKind::Removed)
    });
    assert_eq!(first.cluster().members().len(), 1);
}

#[test]
fn a_demotion_is_refused_if_the_leader_chooses_the_voters() {
    let first = Member::open_with(Store::builder().voters(3), "n1", None);
    let error = first.cluster().demote(first.id()).unwrap_err();
    assert!(matches!(error, Error::InvalidSetting { setting: "voters", .. }), "{error}");
}

/// A member may learn of its own election before the old leader's response arrives.
#[test]
fn each_member_takes_over_the_leadership_without_an_error() {
    let cluster = start_cluster(3, with_steady_leader);
    let stores = [0, 1, 2].map(|member| cluster.store(member));
    let first = cluster.leader().unwrap() + 1;
    for n in (first..first + 60).map(|n| n % 3) {
        stores[n].set("/a", n).unwrap();
        let cluster = stores[n].cluster().unwrap();
        cluster.transfer(Some(cluster.member_id())).unwrap();
        assert!(cluster.is_leader());
    }
}

#[test]
fn impossible_changes_are_refused_with_the_reason() {
    let first = Member::open("n1", None);
    let second = Member::open("n2", Some(&first));
    let (cluster, unknown) = (first.cluster(), MemberId::new(99));
    for outcome in [cluster.promote(unknown), cluster.demote(unknown), cluster.remove(unknown)] {
        assert_eq!(denied(outcome), LeaderError::NoSuchMember);
    }
    assert_eq!(denied(cluster.set_addresses(unknown, ["127.0.0.1:1"])), LeaderError::NoSuchMember);
    assert_eq!(denied(cluster.set_addresses(second.id(), [first.address()])), LeaderError::Exists);
    assert_eq!(denied(cluster.set_addresses(second.id(), [second.address()])), LeaderError::Pointless);
    assert_eq!(denied(cluster.add("n3", [second.address()])), LeaderError::Exists);
    assert_eq!(denied(cluster.remove(first.id())), LeaderError::Pointless, "one member must remain");
}

/// The call retries the request until its timeout, because the member might still catch up.
#[test]
#[ignore = "long"]
fn a_member_that_was_added_but_never_started_cannot_become_a_voter() {
    let first = Member::open("n1", None);
    let _second = Member::open("n2", Some(&first));
    let cluster = first.cluster();
    let absent = cluster.add("n3", ["127.0.0.1:1"]).unwrap();
    assert_eq!(denied(cluster.promote(absent)), LeaderError::NotCaughtUp);
    cluster.remove(absent).unwrap();
    assert_eq!(cluster.members().len(), 2);
}

#[test]
#[ignore = "long"]
fn a_change_that_would_lose_the_quorum_is_refused() {
    // The last three requests wait for their timeout.
    let first = Member::open_with(Store::builder().request_timeout(Duration::from_secs(3)), "n1", None);
    let (second, third) = (Member::open("n2", Some(&first)), Member::open("n3", Some(&first)));
    for member in [&second, &third] {
        first.cluster().promote(member.id()).unwrap();
    }
    let (gone, needed) = (third.id(), second.id());
    drop(third);
    wait_until("the third member is unreachable", || {
        first.cluster().members().iter().any(|member| !member.is_reachable)
    });
    // Without the second member, one of two voters would be reachable.
    for cluster in [first.cluster(), second.cluster()] {
        assert_eq!(denied(cluster.remove(needed)), LeaderError::WouldLoseQuorum);
        assert_eq!(denied(cluster.demote(needed)), LeaderError::WouldLoseQuorum);
    }
    first.store.set("/a", "1").unwrap();

    first.cluster().remove(gone).unwrap();
    drop(second);
    wait_until("there is no leader", || first.cluster().leader().is_none());
    for outcome in [first.cluster().remove(needed), first.cluster().transfer(None)] {
        assert!(matches!(outcome, Err(Error::NoLeader)), "{outcome:?}");
    }
    assert!(first.cluster().add("n4", ["127.0.0.1:1"]).is_err());
}

#[test]
fn a_server_that_may_not_listen_is_not_added() {
    let first = Member::open("n1", None);
    let directory = directory();
    let is_unused = |place: &SocketAddr| is_free(([0, 0, 0, 0], place.port()).into());
    let place = std::iter::repeat_with(|| free_addresses(1)[0]).find(is_unused).unwrap();
    let builder = with_quick_sizes(Store::builder())
        .dir(directory.path())
        .member("n2")
        .listen(format!("0.0.0.0:{}", place.port()));
    let builder = builder.advertise(place.to_string()).join(first.address());
    assert!(matches!(builder.clone().open(), Err(Error::Net(NetError::Insecure { .. }))));
    assert_eq!(first.cluster().members().len(), 1, "no join request was sent");
    let second = builder.allow_insecure_peers().open().unwrap();
    assert!(second.cluster().unwrap().address().ip().is_unspecified());
}

/// Enables authentication, as `spinney auth enable` does.
fn enable_auth(store: &Store) {
    store.set("/_spinney/auth/enabled", "true").unwrap();
}

#[test]
fn a_cluster_with_authentication_takes_only_members_that_were_added() {
    let first = Member::open("n1", None);
    let second = Member::open("n2", Some(&first));
    enable_auth(&first.store);
    let (directory, address) = (directory(), free_addresses(1)[0].to_string());
    let joining = |name: &str, folder: &str, contacted: &Member| {
        let builder = with_quick_sizes(Store::builder())
            .dir(directory.path().join(folder))
            .member(name)
            .listen(&address);
        builder.join(contacted.address()).learner()
    };
    for contacted in [&second, &first] {
        let why = refusal(&joining("n3", "new", contacted));
        assert!(why.contains(&format!("`spinney -u root member add n3 http://{address}`")), "{why}");
        let ids = || first.cluster().members().iter().map(|member| member.id).collect::<Vec<_>>();
        let before = ids();
        let name = if contacted.id() == first.id() { "n2" } else { "n1" };
        let why = refusal(&joining(name, "new", contacted));
        assert!(why.contains("member remove"), "{why}");
        assert_eq!(ids(), before, "the new server does not replace a member");
    }

    first.cluster().add("", [address.clone()]).unwrap();
    let third = joining("n3", "new", &second).open().unwrap();
    assert_eq!(third.get("/_spinney/auth/enabled").unwrap().text(), Some("true"));
    third.set("/a", "1").unwrap();
    drop(third);
    let why = refusal(&joining("n3", "another", &first));
    assert!(why.contains("member remove"), "its place is taken: {why}");
    // A member needs no permission to start again.
    assert_eq!(joining("n3", "new", &first).open().unwrap().get("/a").unwrap().text(), Some("1"));
}

#[test]
fn a_cluster_with_authentication_takes_members_that_know_the_secret() {
    let directories = [directory(), directory()];
    let builder = |n: usize| {
        let builder = with_quick_sizes(Store::builder()).dir(directories[n].path()).member(format!("n{n}"));
        builder.listen("127.0.0.1:0").secret("a secret of many words")
    };
    let first = builder(0).open().unwrap();
    enable_auth(&first);
    let second = builder(1).join(first.cluster().unwrap().address().to_string()).open().unwrap();
    assert!(second.get("/_spinney/auth/enabled").is_ok());
}

fn is_unknown<T>(outcome: &Result<T, Error>) -> bool {
    matches!(outcome, Err(Error::Unavailable { may_have_applied: true, .. }))
}

/// The leader makes the change, but the member that has requested it gets no response.
#[test]
#[ignore = "long"]
fn a_change_without_a_response_from_the_leader_may_have_been_made() {
    // The result is unknown because the response is lost, not because of a timeout.
    // The election timeout is long, so that a blocked leader is not replaced before the change is requested.
    let cluster =
        start_cluster(3, |builder| with_steady_leader(builder).request_timeout(Duration::from_secs(60)));
    let leader = wait_for_leader(&cluster);
    let (contacted, third) = ((leader + 1) % 3, (leader + 2) % 3);
    let absent = cluster.store(leader).cluster().unwrap().add("n4", ["127.0.0.1:1"]).unwrap();
    wait_until("all members have the change", || {
        (0..3).all(|n| cluster.store(n).cluster().unwrap().members().len() == 4)
    });

    cluster.links().link(leader, contacted).freeze();
    let outcome = std::thread::scope(|scope| {
        let requester = scope.spawn(|| cluster.store(contacted).cluster().unwrap().remove(absent));
        wait_until("the member is removed", || cluster.store(third).cluster().unwrap().members().len() == 3);
        wait_until("the leader is lost", || cluster.store(contacted).cluster().unwrap().leader().is_none());
        cluster.heal();
        requester.join().unwrap()
    });
    assert!(is_unknown(&outcome) || outcome.is_ok(), "{outcome:?}");
    wait_until("the change arrives", || cluster.store(contacted).cluster().unwrap().members().len() == 3);
}
