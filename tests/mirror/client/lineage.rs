//! Servers with the data of another store, or with data from before a restore.

use std::time::Duration;

use spinney::{Error, Store};

use super::{LONG_TIMEOUT, Member, text, wait_for_problem, wait_for_text};
use crate::support::jobs::LONG_TTL;
use crate::support::{backup_of, directory, register, retry_while_locked, wait_until};

/// Starts a member of a new store that has written `value` to `/a` so many `times`.
fn member_with(value: &str, times: usize) -> Member {
    let member = Member::start();
    for _ in 0..times {
        member.store.set("/a", value).unwrap();
    }
    member
}

#[test]
fn a_stray_server_is_skipped_whether_it_is_behind_or_ahead() {
    for writes in [1, 50] {
        let own = member_with("own", 10);
        let stray = member_with("stray", writes);
        stray.link.cut();
        let mirror =
            Store::connector([own.url(), stray.url()]).request_timeout(LONG_TIMEOUT).connect().unwrap();

        stray.link.heal();
        own.link.cut();
        wait_for_problem(&mirror, &format!("{}: it has the data of another store", stray.url()));
        assert_eq!(text(&mirror, "/a").unwrap(), "own");

        let write = mirror.put("/b").value(1).submit();
        own.link.heal();
        write.wait().unwrap();
        assert!(own.store.get("/b").is_ok() && stray.store.get("/b").is_err());
    }
}

#[test]
fn a_mirror_of_a_wiped_store_continues_when_a_backup_is_restored() {
    let mut member = member_with("old", 1);
    let original = member.store.clone();
    let mirror = member.mirror("/");
    member.link.cut();
    original.set("/a", "saved").unwrap();
    let backup = backup_of(&original);

    member.replace("n1", member_with("wiped", 50).store);
    member.link.heal();
    wait_for_problem(&mirror, "the cluster has lost data");
    assert!(matches!(mirror.set("/a", 1), Err(Error::Stopped { .. })));

    let directory = directory();
    Store::restore(&backup[..], directory.path()).unwrap();
    member.replace("n1", retry_while_locked(|| Store::open(directory.path())).unwrap());
    wait_for_text(&mirror, "/a", "saved");
    wait_until("the mirror writes again", || mirror.set("/a", "restored").is_ok());

    member.replace("n1", original);
    wait_for_problem(&mirror, "from before the last restore");
    assert_eq!(text(&mirror, "/a").unwrap(), "restored");
}

#[test]
fn registrations_and_releases_continue_when_a_wiped_store_is_restored() {
    let mut member = member_with("old", 1);
    let mirror = member.mirror("/");
    let lease = mirror.lease(LONG_TTL).wait().unwrap();
    lease.put("/released", "").wait().unwrap();
    let backup = backup_of(&member.store);
    let here = register(&mirror, "/here", "up", LONG_TTL);

    member.replace("n1", member_with("wiped", 50).store);
    wait_for_problem(&mirror, "the cluster has lost data");
    let late = mirror.announce("/late", "up", LONG_TTL).unwrap();
    assert!(matches!(lease.revoke().wait(), Err(Error::Stopped { .. })));

    let directory = directory();
    Store::restore(&backup[..], directory.path()).unwrap();
    let restored = retry_while_locked(|| Store::open(directory.path())).unwrap();
    assert!(restored.get("/released").is_ok() && restored.get("/here").is_err());
    member.replace("n1", restored);
    wait_until("the release is repeated", || member.store.get("/released").is_err());
    wait_until("both keys are registered", || late.problem().is_none() && here.problem().is_none());
    assert_eq!(text(&member.store, "/here").unwrap(), "up");
}

#[test]
fn an_announcement_after_a_start_from_the_cache_waits_for_the_lost_data() {
    let mut member = member_with("own", 1);
    let original = member.store.clone();
    let directory = directory();
    let cache = directory.path().join("cache");
    drop(member.connector().cache(&cache).connect().unwrap());

    member.replace("n1", member_with("wiped", 50).store);
    let mirror =
        member.connector().cache(&cache).request_timeout(Duration::from_millis(500)).connect().unwrap();
    wait_for_problem(&mirror, "the cluster has lost data");
    let here = mirror.announce("/here", "up", LONG_TTL).unwrap();
    // This put waits behind the first write, so that one has failed too.
    assert!(matches!(here.set("up").wait(), Err(Error::Unavailable { .. })));
    assert!(here.problem().is_some());

    member.replace("n1", original);
    wait_until("the key is registered", || here.problem().is_none());
    assert_eq!(text(&member.store, "/here").unwrap(), "up");
}

#[test]
fn the_cache_remembers_whose_data_it_has() {
    let own = member_with("own", 1);
    let stray = member_with("stray", 50);
    let directory = directory();
    let start = |members: &[&Member], timeout| {
        let connector = Store::connector(members.iter().map(|member| member.url()));
        connector.cache(directory.path().join("cache")).request_timeout(timeout).connect().unwrap()
    };
    drop(start(&[&own], LONG_TIMEOUT));

    // The order of the addresses is random.
    for _ in 0..5 {
        let mirror = start(&[&own, &stray], LONG_TIMEOUT);
        assert!(text(&mirror, "/a").unwrap() == "own" && mirror.status().warnings.is_empty());
    }

    stray.link.cut();
    let from_cache = start(&[&stray], Duration::from_millis(50));
    stray.link.heal();
    wait_for_problem(&from_cache, "the data of another store");
    drop(from_cache);

    let restarted = start(&[&stray], LONG_TIMEOUT);
    assert_eq!(text(&restarted, "/a").unwrap(), "own");
    wait_for_problem(&restarted, "delete the mirror's cache file");
    drop(restarted);

    std::fs::remove_file(directory.path().join("cache")).unwrap();
    assert_eq!(text(&start(&[&stray], LONG_TIMEOUT), "/a").unwrap(), "stray");
}
