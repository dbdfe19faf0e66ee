//! The calls of a store, on a mirror.

use std::io::ErrorKind;
use std::net::TcpListener;
use std::time::Duration;

use spinney::http::Server;
use spinney::{Action, Error, Store};

use super::{LONG_TIMEOUT, Member, text, wait_for_text};
use crate::support::{directory, edited, wait_until};
#[cfg(target_os = "linux")]
use crate::support::{in_own_process, store_threads};

#[test]
fn a_mirror_starts_with_content_and_history_and_follows_changes() {
    let member = Member::start();
    let first = member.store.set("/app/port", 80).unwrap();
    member.store.txn().set("/other", 1).set("/app/port", 81).set("/app/_hidden", 2).commit().unwrap();
    let mirror = member.mirror("/app");
    assert_eq!(mirror.get("/app").unwrap(), member.store.get("/app").unwrap());
    assert_eq!(edited(&mirror, "/app"), edited(&member.store, "/app"));
    assert_eq!(mirror.get_at("/app/port", first.index()).unwrap().as_ref(), Some(&first.node));

    let watch = mirror.watch("/app/port").start().unwrap();
    let change = member.store.set("/app/port", 82).unwrap();
    assert_eq!(watch.recv_timeout(LONG_TIMEOUT).unwrap().change(), Some(&*change));
    assert_eq!(mirror.get("/app/port").unwrap(), change.node);

    let status = mirror.status();
    assert_eq!((status.cluster, &status.problems), (member.store.status().cluster, &Vec::new()));
    let status = status.mirror.unwrap();
    assert!(status.member.unwrap() == "n1" && status.prefixes == ["/app"] && status.age.is_some());
    assert!(member.store.status().mirror.is_none() && mirror.cluster().is_none());
}

#[test]
fn writes_keep_their_order_and_are_visible_when_they_return() {
    let member = Member::start();
    let mirror = member.mirror("/");
    let writes: Vec<_> = (0..2_500).map(|n| mirror.put("/n").value(n).submit()).collect();
    let indexes: Vec<_> = writes.into_iter().map(|write| write.wait().unwrap().index()).collect();
    assert!(indexes.is_sorted());
    assert_eq!(text(&mirror, "/n").unwrap(), "2499");

    let large = "x".repeat(900_000);
    assert_eq!(mirror.txn().set("/a", &large).set("/b", &large).commit().unwrap().len(), 2);
    assert!(text(&mirror, "/b") == Some(large));
    let Err(Error::CompareFailed { current, .. }) = mirror.put("/n").value(0).if_value("other").send() else {
        panic!("the condition does not hold")
    };
    assert_eq!(current, member.store.get("/n").ok());
}

/// The callers stop one after the other, so the mirror repeatedly waits for a request that never comes.
#[test]
fn concurrent_callers_read_their_own_writes_while_others_stop() {
    let cluster = spinney::testing::Cluster::start(1).unwrap();
    let mirror = cluster.mirror().unwrap();
    std::thread::scope(|scope| {
        for caller in 1..=8 {
            let store = mirror.store();
            scope.spawn(move || {
                let key = format!("/callers/{caller}");
                for value in 0..5 * caller {
                    store.set(&key, value).unwrap();
                    assert_eq!(text(&store, &key), Some(value.to_string()));
                }
            });
        }
    });
}

#[test]
fn a_key_outside_the_prefixes_is_never_reported_as_missing() {
    let member = Member::start();
    member.store.txn().set("/services/web/7", "a").set("/services/web/8", "b").commit().unwrap();
    let mirror = member.connector().mirror("/services/web/7").mirror("/jobs/a").connect().unwrap();
    let view = mirror.view();
    for key in ["/", "/services", "/services/web/8", "/services/web/70", "/_spinney"] {
        let mut results = vec![
            mirror.get(key).map(drop),
            mirror.list(key).map(drop),
            view.get(key).map(drop),
            mirror.watch(key).start().map(drop),
            mirror.get_at(key, view.index()).map(drop),
            mirror.txn().delete(key).dry_run().wait(),
        ];
        // No mirror accepts these for the root, whatever its prefixes are.
        if key != "/" {
            results.push(mirror.guard(key, |_| Ok(())).wait().map(drop));
            results.push(mirror.txn().check_unchanged(key, &view).commit().map(drop));
        }
        for result in results {
            assert!(
                matches!(&result, Err(Error::NotMirrored { key: named }) if named == key),
                "{key}: {result:?}"
            );
        }
    }
    assert!(matches!(mirror.get("/jobs/a/1"), Err(Error::KeyNotFound { .. })));
    assert!(matches!(member.mirror("/").get("/_spinney"), Err(Error::NotMirrored { .. })));
}

#[test]
fn a_mirror_of_nothing_writes_and_queries_the_member() {
    let member = Member::start();
    let mirror = member.connector().mirror_nothing().connect().unwrap();
    mirror.txn().set("/reports/a/b", 1).set("/reports/_c", 2).commit().unwrap();
    assert_eq!(mirror.get_latest("/reports").unwrap(), member.store.get("/reports").unwrap());
    assert!(matches!(mirror.get_latest("/none"), Err(Error::KeyNotFound { .. })));
    let index = member.store.set("/other", 1).unwrap().index();
    assert_eq!((mirror.latest().wait().unwrap().index(), mirror.status().files), (index, 0));
}

#[test]
fn only_the_member_lets_a_key_expire() {
    let member = Member::start();
    let mirror = member.mirror("/");
    let (second, hour) = (Duration::from_secs(1), Duration::from_secs(3600));
    let created =
        member.store.txn().put("/a", |put| put.ttl(second)).put("/a", |put| put.ttl(second).refresh());
    // A mirror receives only the first renewal.
    let changes = created.put("/a", |put| put.ttl(hour).refresh()).commit().unwrap();
    let [_, created, renewed] = &changes[..] else { panic!("there are three operations") };
    wait_until("the first TTL is over", || member.store.now() > created.time.after(second));
    mirror.set("/b", 1).unwrap();
    assert_eq!(mirror.get("/a").unwrap(), created.node);
    assert_eq!(mirror.get_latest("/a").unwrap(), renewed.node);
    assert_eq!(mirror.revert("/", renewed.index()).wait().unwrap().len(), 1, "only /b is deleted");

    let watch = mirror.watch("/a").start().unwrap();
    mirror.put("/a").ttl(Duration::from_millis(1)).refresh().send().unwrap();
    assert_eq!(watch.recv_timeout(LONG_TIMEOUT).unwrap().change().unwrap().action, Action::Expire);
}

#[test]
fn a_guard_checks_the_writes_of_its_mirror() {
    let member = Member::start();
    let mirror = member.mirror("/app");
    let is_small = |dir: Option<&spinney::Node>| dir.is_none_or(|dir| dir.children().count() < 2);
    let _guard =
        mirror.guard("/app", move |dir| is_small(dir).then_some(()).ok_or("too many".into())).wait().unwrap();
    member.store.set("/app/a", 1).unwrap();
    assert!(matches!(mirror.set("/app/b", 1), Err(Error::Refused { .. })));
    mirror.set("/app/a", 2).unwrap();

    // The member checks and writes the keys that the mirror lacks.
    member.store.set("/other", 1).unwrap();
    let commit = |other, key| mirror.txn().check("/other").is(other).set("/other", 2).set(key, 3).commit();
    assert!(matches!(commit(1, "/app/b"), Err(Error::Refused { .. })));
    commit(1, "/app/a").unwrap();
    assert!(matches!(commit(1, "/app/a"), Err(Error::CompareFailed { .. })));
}

#[test]
fn no_write_above_the_prefixes_gets_around_a_guard() {
    let member = Member::start();
    let mirror = member.mirror("/top/app");
    let _guard = mirror.guard("/top/app", |_| Ok(())).wait().unwrap();
    let in_top = || mirror.txn().set("/top/app/a", 1);
    let deletion = in_top().remove("/top", |delete| delete.recursive()).commit();
    assert!(matches!(deletion, Err(Error::NotMirrored { key }) if key == "/top"));
    let expiry = in_top().put("/top", |put| put.dir().if_exists().ttl(LONG_TIMEOUT)).commit();
    assert!(matches!(expiry, Err(Error::Refused { key, .. }) if key == "/top"));
}

#[test]
fn a_revert_that_a_guard_refuses_or_cannot_check_is_not_sent() {
    let member = Member::start();
    let bad =
        member.store.txn().set("/app/bad", 1).set("/app/large", vec![0; 50_000]).commit().unwrap()[1].index();
    let good = member.store.remove("/app").recursive().send().unwrap().index();
    let has_no_bad =
        |dir: Option<&spinney::Node>| dir.is_none_or(|dir| dir.children().all(|file| file.name() != "bad"));
    let revert = |mirror: &spinney::Store, dir| {
        let _guard = mirror
            .guard("/app", move |dir| has_no_bad(dir).then_some(()).ok_or("bad".into()))
            .wait()
            .unwrap();
        mirror.revert(dir, bad).wait().unwrap_err()
    };
    let (mirror, small) = (member.mirror("/app"), member.connector().value_bytes(4_000).connect().unwrap());
    assert!(matches!(revert(&mirror, "/app"), Error::Refused { .. }));
    assert!(matches!(revert(&mirror, "/"), Error::NotMirrored { .. }));
    assert!(matches!(revert(&small, "/app"), Error::TooLarge { .. }));
    let full = member.connector().tree_bytes(20_000).connect().unwrap();
    assert!(matches!(revert(&full, "/app"), Error::NoSpace { .. }));
    let _guard = mirror.guard("/app", |_| Ok(())).wait().unwrap();
    assert!(mirror.revert("/app", good).wait().unwrap().is_empty() && member.store.index() == good);
    // Without a guard, only the member's limits apply.
    small.revert("/app", bad).wait().unwrap();
}

#[test]
fn a_mirror_reports_that_the_writes_of_others_have_filled_its_tree() {
    let member = Member::start();
    let mirror = member.connector().tree_bytes(100_000).connect().unwrap();
    member.store.set("/large", vec![0; 200_000]).unwrap();
    super::wait_for_problem(&mirror, "the tree is full");
    assert!(matches!(mirror.set("/a", 1), Err(Error::NoSpace { .. })));
    mirror.remove("/large").send().unwrap();
    assert!(mirror.status().problems.is_empty());
}

#[test]
fn a_mirror_refuses_what_only_a_member_can_do() {
    let member = Member::start();
    let mirror = member.mirror("/");
    assert!(mirror.snapshot().unwrap_err().to_string().contains("on a member"));
    assert!(mirror.backup(Vec::new()).unwrap_err().to_string().contains("on a member"));
    let server = Server::new(mirror).listen(TcpListener::bind("127.0.0.1:0").unwrap()).start();
    assert_eq!(server.map(drop).unwrap_err().kind(), ErrorKind::InvalidInput);
}

#[test]
fn a_mirror_connects_to_a_unix_socket() {
    let (store, directory) = (Store::in_memory(), directory());
    let path = directory.path().join("socket");
    let _server = Server::new(store.clone()).listen_unix(&path).unwrap().start().unwrap();
    let mirror = Store::connector([format!("unix:{}", path.display())])
        .request_timeout(LONG_TIMEOUT)
        .connect()
        .unwrap();
    store.set("/a", 1).unwrap();
    wait_for_text(&mirror, "/a", "1");
}

#[cfg(target_os = "linux")]
#[test]
fn closing_completes_writes_and_ends_watches_and_both_threads() {
    if !in_own_process() {
        return;
    }
    let member = Member::start();
    let own = || {
        store_threads().iter().filter(|(_, name)| name == "spinney-mirror" || name == "spinney-send").count()
    };
    let mirror = member.mirror("/");
    wait_until("both threads have their names", || own() == 2);
    let (watch, write) = (mirror.watch("/b").start().unwrap(), mirror.put("/a").value(1).submit());
    mirror.close();
    assert!(write.is_done() && write.wait().is_ok() && watch.recv().is_err());
    assert!(matches!(mirror.set("/a", 2), Err(Error::Closed)));
    assert_eq!(text(&mirror, "/a").unwrap(), "1");
    wait_until("the threads have ended", || own() == 0);
}
