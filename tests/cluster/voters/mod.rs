//! Clusters that choose their voters by themselves, and the warning of those that do not.

mod addresses;
mod reports;

use std::time::Duration;

use spinney::cluster::MemberId;
use spinney::cluster::StopKind;
use spinney::error::LeaderError;
use spinney::testing::Cluster;
use spinney::{Error, Event, Store};

use crate::start_cluster;
use crate::support::{directory, make_leader, small_builder, wait_until, with_small_sizes};

/// Shortest `forget_after` with the default election timeout.
const FORGET_AFTER: Duration = Duration::from_secs(3);

fn start(members: usize, voters: usize) -> Cluster {
    start_cluster(members, move |builder| builder.voters(voters))
}

fn names(store: &Store, is_voter: bool) -> Vec<String> {
    let members = store.cluster().unwrap().members().into_iter();
    members.filter(|member| member.is_voter == is_voter).map(|member| member.name).collect()
}

/// Waits until `store` has these voters and standbys, by age, and no change is in progress.
#[track_caller]
fn wait_for_roles(store: &Store, voters: &[&str], standbys: &[&str]) {
    let has_roles = || {
        names(store, true) == voters && names(store, false) == standbys && !has_problem(store, "in progress")
    };
    assert!(
        crate::support::becomes_true(has_roles),
        "{:#?} {:?}",
        store.cluster().unwrap().members(),
        store.status().problems
    );
}

fn has_problem(store: &Store, words: &str) -> bool {
    store.status().problems.iter().any(|problem| problem.contains(words))
}

fn id(store: &Store) -> MemberId {
    store.cluster().unwrap().member_id()
}

fn write(store: &Store, key: &str) {
    wait_until("a write", || store.set(key, "1").is_ok());
}

/// Removes a member, also if an attempt has an unknown outcome.
fn remove(store: &Store, member: MemberId) {
    let cluster = store.cluster().unwrap();
    wait_until("the removal", || {
        matches!(cluster.remove(member), Ok(()) | Err(Error::Denied { reason: LeaderError::NoSuchMember }))
    });
}

fn leave(store: &Store) {
    wait_until("the member has left", || store.cluster().unwrap().leave().is_ok());
}

#[test]
fn members_leave_for_good_until_one_is_left_and_join_anew_when_they_are_opened() {
    let cluster = start(3, 3);
    let last = cluster.store(cluster.add().unwrap());
    let leave = |member| cluster.store(member).cluster().unwrap().leave();
    make_leader(&cluster.store(0));
    wait_until("the leader has left", || leave(0).is_ok());
    wait_for_roles(&last, &["n2", "n3", "n4"], &[]);
    wait_until("it stays out", || {
        cluster
            .store(0)
            .cluster()
            .unwrap()
            .stop_reason()
            .is_some_and(|reason| reason.kind() == StopKind::Removed)
    });
    // The voter that is killed does not keep the other two from becoming one.
    cluster.kill(1);
    wait_until("the member has left", || leave(2).is_ok());
    wait_for_roles(&last, &["n4"], &["n2"]);
    assert!(matches!(leave(3), Err(Error::Denied { reason: LeaderError::Pointless })));
    write(&last, "/a");
    let returned = cluster.restart(2, false).unwrap();
    cluster.restart(1, false).unwrap();
    wait_for_roles(&last, &["n2", "n4", "n3"], &[]);
    wait_until("the data", || returned.get("/a").is_ok());
}

#[test]
fn a_voter_that_has_closed_is_replaced_as_soon_as_there_is_a_standby() {
    // A voter that is merely absent would keep its vote for longer than the test waits.
    let cluster = start_cluster(1, |builder| {
        builder.voters(3).election_timeout(Duration::from_secs(20), Duration::from_secs(30))
    });
    let [closing, _] = [cluster.add().unwrap(), cluster.add().unwrap()];
    cluster.stop(closing);
    std::thread::scope(|scope| {
        scope.spawn(|| cluster.add().unwrap());
        wait_for_roles(&cluster.store(0), &["n1", "n3", "n4"], &["n2"]);
    });
}

#[test]
#[ignore = "long"]
fn a_forgotten_member_joins_anew_while_it_runs_and_its_watches_go_on() {
    let cluster = start_cluster(3, |builder| builder.voters(3).forget_after(FORGET_AFTER));
    let (away, other) = (cluster.store(0), cluster.store(1));
    write(&away, "/before");
    let (old_id, watch) = (id(&away), away.watch("/meanwhile").start().unwrap());
    cluster.add().unwrap();
    cluster.isolate(&[0]);
    wait_for_roles(&other, &["n2", "n3", "n4"], &[]);
    write(&other, "/meanwhile");
    cluster.heal();
    wait_for_roles(&away, &["n2", "n3", "n4"], &["n1"]);
    assert!(
        id(&away) > old_id
            && !away
                .cluster()
                .unwrap()
                .stop_reason()
                .is_some_and(|reason| reason.kind() == StopKind::Removed)
    );
    assert!(matches!(watch.recv_timeout(Duration::from_secs(60)), Ok(Event::Change(_))));
    write(&away, "/after");
    wait_until("no problem", || away.status().problems.is_empty());
    let restarted = cluster.restart(0, false).unwrap();
    assert_eq!(id(&restarted), id(&away));
    wait_until("all data", || {
        ["/before", "/meanwhile", "/after"].iter().all(|key| restarted.get(key).is_ok())
    });
}

#[test]
#[ignore = "long"]
fn absence_outlasts_the_members_that_have_seen_it_begin() {
    let cluster = start_cluster(1, |builder| builder.voters(1).forget_after(FORGET_AFTER));
    cluster.kill(cluster.add().unwrap());
    let mut current = 0;
    // Each member lives for less than the time to forget. It leaves, so that n2 is not forgotten for lack of space.
    let is_forgotten = (0..100).any(|_| {
        let old = std::mem::replace(&mut current, cluster.add().unwrap());
        leave(&cluster.store(old));
        cluster.stop(old);
        std::thread::sleep(FORGET_AFTER / 6);
        !names(&cluster.store(current), false).contains(&"n2".to_owned())
    });
    assert!(is_forgotten);
}

#[test]
#[ignore = "long"]
fn absent_members_do_not_hold_back_the_log() {
    let cluster = start_cluster(1, |builder| with_small_sizes(builder).log_bytes(1 << 20).voters(1));
    cluster.kill(cluster.add().unwrap());
    let new = cluster.store(cluster.add().unwrap());
    cluster.stop(0);
    write(&new, "/app/a");
    wait_until("a snapshot", || {
        new.set("/big", "x".repeat(30_000)).is_ok() && new.status().log.unwrap().saved.get() > 0
    });
    wait_until("a short log", || new.status().log.unwrap().bytes < 1 << 20);
}

#[test]
fn absent_voters_that_leave_no_failure_to_tolerate_are_a_problem_with_a_remedy() {
    let cluster = start_cluster(3, |builder| builder);
    let (store, gone) = (cluster.store(0), id(&cluster.store(2)));
    cluster.kill(2);
    let warning = format!(
        "only 2 of 3 voters are reachable, so one more failure stops the cluster: start n3 again, or another member \
         after `spinney member remove {gone}`; if members come and go, use option `voters`"
    );
    wait_until("the warning", || store.status().problems.contains(&warning));
    // Without the setting, a new member is one more voter, and that does not help.
    wait_until("a write", || store.set("/a", "1").is_ok());
    cluster.add().unwrap();
    wait_until("the warning", || has_problem(&store, "only 3 of 4 voters are reachable"));
    remove(&store, gone);
    wait_until("no problem", || store.status().problems.is_empty());
}

#[test]
fn invalid_options_are_refused_with_a_remedy() {
    let root = directory();
    let member = || small_builder().dir(root.path()).listen("127.0.0.1:0");
    for (builder, expected) in [
        (member().voters(0), "option `voters` is 0, but must be an odd number from 1 to 9"),
        (member().voters(2), "option `voters` is 2, but must be an odd number"),
        (member().voters(11), "option `voters` is 11"),
        (member().forget_after(FORGET_AFTER), "option `forget_after` needs option `voters`"),
        (member().voters(3).forget_after(Duration::ZERO), "must be at least 3 s"),
        (small_builder().dir(root.path()).voters(3), "option `listen` is missing"),
    ] {
        let error = builder.open().unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    member().voters(1).forget_after(Duration::MAX).open().unwrap();
}
