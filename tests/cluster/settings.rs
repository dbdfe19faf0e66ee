//! Conditions that all members must understand, settings on several members, and guards.

use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use spinney::settings::Live;
use spinney::{Error, Node, Store};

use crate::support::cluster::{grow_to_three, restart_without_the_last, start_cluster};
use crate::support::{Random, quick_and_long, wait_until};

#[test]
fn a_directory_is_compared_while_a_member_has_never_been_reached() {
    let cluster = grow_to_three();
    restart_without_the_last(&cluster);
    let store = cluster.store(0);
    store.set("/app/a", 1).unwrap();

    // Each write conflicts with a key that it does not write.
    let view = store.view();
    let checked = store.txn().check_unchanged("/app", &view).set("/app/a", 2);
    let typed = store.txn().write("/app", &[1, 2]);
    store.set("/app/new", 1).unwrap();
    for late in [checked, typed] {
        assert!(matches!(late.commit(), Err(Error::CompareFailed { key, .. }) if key == "/app"));
    }
    store.txn().check_unchanged("/app", &store.view()).set("/app/a", 2).commit().unwrap();
}

fn workers(store: &Store) -> Result<Live<u32>, Error> {
    store.settings::<u32>("/workers").start().wait()
}

/// A member without data of its own continues with the values of the others.
#[test]
fn a_bad_value_changes_no_member_even_if_all_restart_and_one_is_wiped() {
    let cluster = &start_cluster(3, |builder| builder);
    let index = cluster.store(0).set("/workers", 4).unwrap().index();
    let live: Vec<_> = (0..3).map(|member| workers(&cluster.store(member)).unwrap()).collect();
    live[0].applied(index).wait().unwrap();
    let bad = cluster.store(1).set("/workers", "many").unwrap().index();
    let error = live[2].applied(bad).wait().unwrap_err();
    assert!(matches!(&error, Error::Refused { key, .. } if key == "/workers"), "{error}");
    wait_until("all members report the problem", || {
        live[0].members().unwrap().iter().filter(|member| member.problem.is_some()).count() == 3
    });

    drop(live);
    (0..3).for_each(|member| cluster.kill(member));
    thread::scope(|scope| {
        let restarted = [0, 1].map(|member| scope.spawn(move || cluster.restart(member, false).map(drop)));
        restarted.into_iter().for_each(|member| member.join().unwrap().unwrap());
    });
    // The third member has lost its disk, and joins as a new one.
    cluster.restart(2, true).unwrap();
    for member in 0..3 {
        let workers = workers(&cluster.store(member)).unwrap();
        assert_eq!(*workers.load(), 4);
        assert_eq!(workers.problem().unwrap().key, "/workers");
    }
    // The settings record of the member that was removed is deleted once it is of no use.
    let records = || cluster.store(1).list("/_spinney/settings/%2Fworkers").unwrap().len();
    wait_until("this member has all records", || records() == 4);
    cluster.store(0).set("/workers", 5).unwrap();
    assert_eq!(*workers(&cluster.store(0)).unwrap().load(), 5);
    wait_until("the old record is deleted", || records() == 3);
}

#[test]
fn a_member_that_returns_does_not_start_with_its_own_stale_values() {
    let cluster = start_cluster(3, |builder| builder);
    cluster.store(0).set("/workers", 4).unwrap();
    let [live, killed] = [0, 2].map(|member| workers(&cluster.store(member)).unwrap());
    cluster.kill(2);
    drop(killed);
    wait_until("there is a leader", || cluster.store(0).set("/workers", 400).is_ok());
    wait_until("the edit is active", || *live.load() == 400);
    let edit = live.load().index();
    wait_until("it is recorded", || live.members().unwrap().iter().any(|member| member.index >= edit));

    // A new version cannot read what the others run with, but could read the member's own record.
    let returned = cluster.restart(2, false).unwrap();
    wait_until("it has caught up", || returned.latest().wait().is_ok());
    assert!(matches!(returned.settings::<u8>("/workers").start().wait(), Err(Error::Unreadable { .. })));

    wait_until("the typo is written", || returned.set("/workers", "4OO").is_ok());
    assert_eq!(*workers(&returned).unwrap().load(), 400);
}

/// The member's settings record stays for the next start, but is no state of the settings.
#[test]
fn a_member_that_has_dropped_its_settings_is_not_awaited() {
    let cluster = start_cluster(3, |builder| builder);
    let live = workers(&cluster.store(0)).unwrap_err();
    assert!(matches!(live, Error::Unreadable { .. }), "{live}");
    cluster.store(0).set("/workers", 4).unwrap();
    let live = workers(&cluster.store(0)).unwrap();
    let dropped = workers(&cluster.store(1)).unwrap();
    wait_until("both members are known", || live.members().unwrap().len() == 2);
    drop(dropped);
    let index = cluster.store(2).set("/workers", 5).unwrap().index();
    assert_eq!(live.applied(index).wait_timeout(Duration::from_secs(20)).unwrap(), Some(()));
    assert_eq!((*live.load(), live.members().unwrap().len()), (5, 1));
}

/// The record of the lost member expires after 30 s, and would end the wait, too.
#[test]
fn a_member_is_awaited_only_until_it_is_unreachable() {
    let cluster = start_cluster(3, |builder| builder);
    cluster.store(0).set("/workers", 4).unwrap();
    let live = workers(&cluster.store(0)).unwrap();
    let (release, released) = crossbeam_channel::bounded::<()>(0);
    let check = move |workers: &u32| {
        if *workers == 5 {
            let _ = released.recv();
        }
        Ok::<(), &str>(())
    };
    let _stuck = cluster.store(2).settings::<u32>("/workers").check(check).start().wait().unwrap();
    // If the test fails, `release` is dropped before the settings, which would otherwise wait for their check.
    let _release = release;
    wait_until("both members are known", || live.members().unwrap().len() == 2);

    let index = cluster.store(0).set("/workers", 5).unwrap().index();
    let records = || cluster.store(0).list("/_spinney/settings/%2Fworkers").unwrap();
    let expiring = || records().iter().filter(|record| record.deadline().is_some()).count();
    thread::scope(|scope| {
        let applied = scope.spawn(|| live.applied(index).wait());
        wait_until("the member is awaited", || expiring() == 1);
        cluster.links().each(&[0, 1], &[2]).for_each(|link| link.cut());
        applied.join().unwrap().unwrap();
    });
    assert_eq!(expiring(), 1);
}

/// The member's settings record is from its previous process.
#[test]
#[ignore = "long"]
fn a_member_whose_new_version_has_no_such_settings_is_awaited_for_a_limited_time() {
    let cluster = start_cluster(3, |builder| builder);
    cluster.store(0).set("/workers", 4).unwrap();
    let [live, _other, killed] = [0, 1, 2].map(|member| workers(&cluster.store(member)).unwrap());
    wait_until("all members are known", || live.members().unwrap().len() == 3);
    cluster.kill(2);
    drop(killed);
    cluster.restart(2, false).unwrap();
    wait_until("the member is back", || live.members().unwrap().iter().all(|member| member.is_reachable));
    for workers in [5, 6] {
        let index = cluster.store(2).set("/workers", workers).unwrap().index();
        assert_eq!(live.applied(index).wait_timeout(Duration::from_secs(90)).unwrap(), Some(()));
    }
    assert_eq!(live.members().unwrap().len(), 2);
    let records = || cluster.store(1).list("/_spinney/settings/%2Fworkers").unwrap();
    wait_until("the records of the others do not expire", || {
        records().len() == 2 && records().iter().all(|record| record.deadline().is_none())
    });
}

#[test]
#[ignore = "long"]
fn a_member_without_a_quorum_reads_its_own_data_and_reports_later() {
    let timeout = Duration::from_secs(1);
    let cluster = start_cluster(3, move |builder| builder.request_timeout(timeout));
    let index = cluster.store(0).set("/workers", 4).unwrap().index();
    let other = workers(&cluster.store(1)).unwrap();
    wait_until("the member has the value", || cluster.store(0).index() >= index);
    cluster.isolate(&[0]);
    let isolated = workers(&cluster.store(0)).unwrap();
    assert_eq!(*isolated.load(), 4);
    // By then, the member has failed to write its settings record.
    thread::sleep(2 * timeout);
    assert_eq!(other.members().unwrap().len(), 1);
    cluster.heal();
    wait_until("the others know its state", || other.members().unwrap().len() == 2);
}

/// Each member checks its own writes only, but the condition covers those of the others.
#[test]
fn edits_at_several_members_cannot_store_a_bad_combination() {
    let cluster = start_cluster(3, |builder| builder);
    let check = |dir: Option<&Node>| {
        let sum: u32 = dir.into_iter().flat_map(Node::children).filter_map(|node| node.parse::<u32>()).sum();
        if sum > 100 { Err(format!("the sum is {sum}")) } else { Ok(()) }
    };
    let _guards: Vec<_> =
        cluster.running().map(|store| store.guard("/quota", check).wait().unwrap()).collect();
    let watch = cluster.store(0).watch("/quota").recursive().start().unwrap();
    wait_until("all members know each other", || {
        cluster.running().all(|store| {
            let view = store.view();
            store.txn().check_unchanged("/none", &view).commit().is_ok()
        })
    });
    std::thread::scope(|scope| {
        for (n, store) in cluster.running().enumerate() {
            scope.spawn(move || {
                let mut random = Random::new(n as u64 + 1);
                for _ in 0..30 {
                    match store.set(format!("/quota/{}", random.below(4)), random.below(60)) {
                        Ok(_) | Err(Error::Refused { .. }) => {}
                        Err(error) => panic!("{error}"),
                    }
                }
            });
        }
    });
    let last = cluster.store(0).get_latest("/quota").unwrap();
    let mut values = std::collections::BTreeMap::new();
    for event in watch.try_iter() {
        let change = event.change().unwrap();
        values.insert(change.key().clone(), change.node.parse::<u32>().unwrap());
        assert!(values.values().sum::<u32>() <= 100, "{values:?}");
    }
    assert!(last.children().count() > 1);
}

fn edits_at_several_members_are_all_applied(edits: u32) {
    let cluster = start_cluster(3, |builder| builder);
    cluster.store(0).set("/workers", 1).unwrap();
    thread::scope(|scope| {
        for store in cluster.running() {
            scope.spawn(move || {
                let workers = workers(&store).unwrap();
                for _ in 0..edits {
                    workers.update(|workers| *workers += 1).wait().unwrap();
                }
            });
        }
    });
    assert_eq!(cluster.store(0).get_latest("/workers").unwrap().parse(), Some(1 + 3 * edits));
}

quick_and_long!(edits_at_several_members_are_all_applied, 8, 40);

/// The member has not seen the other write, so the edit changes nothing in its own data.
#[test]
fn an_update_at_a_member_that_is_behind_is_not_lost() {
    let cluster = start_cluster(3, |builder| builder.request_timeout(Duration::from_secs(1)));
    let behind = (cluster.leader().unwrap_or_default() + 1) % 3;
    let other = cluster.store((behind + 1) % 3);
    wait_until("the value is written", || cluster.store(behind).set("/workers", 4).is_ok());
    let workers = workers(&cluster.store(behind)).unwrap();
    cluster.isolate(&[behind]);
    wait_until("another value is written", || other.set("/workers", 8).is_ok());
    let update = || workers.update(|workers| *workers = 4).wait();
    assert!(update().is_err(), "the member cannot know whether there is something to change");

    cluster.heal();
    wait_until("the update succeeds", || update().is_ok());
    wait_until("the other member has it", || other.get("/workers").unwrap().parse() == Some(4));
}

#[test]
fn without_a_quorum_only_the_first_start_waits_and_new_fields_have_their_defaults() {
    #[derive(serde::Serialize, serde::Deserialize)]
    struct App {
        workers: u32,
        retries: u32,
    }

    let cluster = start_cluster(3, |builder| builder.request_timeout(Duration::from_secs(2)));
    let store = cluster.store(0);
    wait_until("the write succeeds", || store.set("/app/workers", 8).is_ok());
    cluster.kill(1);
    cluster.kill(2);
    wait_until("the leader is gone", || store.cluster().unwrap().leader().is_none());

    let start = || store.settings::<App>("/app").defaults(App { workers: 4, retries: 3 }).start();
    let first = start().wait().unwrap();
    assert_eq!((first.load().workers, first.load().retries), (8, 3));
    let second = std::pin::pin!(start().into_future()).poll(&mut Context::from_waker(Waker::noop()));
    assert!(matches!(second, Poll::Ready(Ok(_))), "the second start waits");
}
