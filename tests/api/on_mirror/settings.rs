//! Settings on mirrors: their reports, their start after a bad edit, and edits through a mirror.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::settings::Live;
use spinney::{Error, Index, Store};

use super::{Member, TIMEOUT, assert_not_mirrored};
use crate::support::{directory, edited, now, register, wait_until};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct App {
    port: u16,
    workers: u32,
}

fn start(store: &Store) -> Live<App> {
    store.settings("/app").start().wait().unwrap()
}

/// Writes both values, at a later time than the previous write.
fn edit(store: &Store, port: &str, workers: u32) -> Index {
    let before = store.now();
    wait_until("the time has advanced", || store.now() > before);
    store.txn().set("/app/workers", workers).set("/app/port", port).commit().unwrap()[1].index()
}

fn mirrors(app: &Live<App>) -> u64 {
    app.members().unwrap().iter().map(|row| row.mirrors).sum()
}

#[test]
fn settings_outside_the_prefixes_are_never_the_defaults() {
    let member = Member::start();
    edit(&member.store, "80", 4);
    let mirror = member.mirror("/app/port");
    for dir in ["/app", "/other"] {
        assert_not_mirrored(mirror.settings::<App>(dir).start().wait(), dir);
        assert_not_mirrored(mirror.guard(dir, |_| Ok(())).wait(), dir);
        assert_not_mirrored(mirror.txn().write(dir, &App::default()).commit(), dir);
    }
    assert_not_mirrored(mirror.txn().set("/app/workers", 8).dry_run().wait(), "/app/workers");
    assert_eq!(*mirror.settings::<u16>("/app/port").start().wait().unwrap().load(), 80);
}

/// The member counts the nodes of `/_spinney`, which no mirror has.
#[test]
fn a_mirror_refuses_conditions_on_the_whole_root() {
    let member = Member::start();
    let mirror = member.mirror("/");
    let app = mirror.settings::<App>("/").start().wait().unwrap();
    for error in [
        app.update(|app| app.port = 80).wait().unwrap_err(),
        mirror.guard("/", |_| Ok(())).wait().unwrap_err(),
    ] {
        assert!(error.to_string().contains("a directory below `/`"), "{error}");
    }
}

#[test]
fn applied_waits_for_each_mirror_and_members_sums_them_up() {
    let member = Member::start();
    let (fast, (slow, proxy)) = (member.mirror("/app"), member.mirror_behind_proxy("/app"));
    let (on_member, on_fast, on_slow) = (start(&member.store), start(&fast), start(&slow));
    wait_until("both are counted", || mirrors(&on_member) == 2);

    proxy.downstream().freeze();
    let index = edit(&member.store, "80", 4);
    for app in [&on_member, &on_fast] {
        assert_eq!(app.applied(index).wait_timeout(Duration::from_millis(300)).unwrap(), None);
    }
    proxy.heal();
    on_fast.applied(index).wait().unwrap();
    assert_eq!([&on_member, &on_fast, &on_slow].map(|app| app.load().port), [80; 3]);
    let rows = on_slow.members().unwrap();
    assert_eq!(
        rows.iter().map(|row| (row.mirrors, row.index >= index)).collect::<Vec<_>>(),
        [(0, true), (2, true)]
    );

    drop(on_fast);
    wait_until("settings that have ended do not count", || mirrors(&on_member) == 1);
    drop((on_slow, slow));
    wait_until("the summary is deleted", || on_member.members().unwrap().len() == 1);
}

#[test]
fn applied_names_the_mirror_that_refuses_an_edit() {
    let member = Member::start();
    let strict = member.connector().mirror("/app").name("web-7").connect().unwrap();
    let check = |app: &App| if app.workers < 100 { Ok(()) } else { Err("too many workers") };
    let on_strict = strict.settings::<App>("/app").check(check).start().wait().unwrap();
    let on_member = start(&member.store);
    wait_until("it is counted", || mirrors(&on_member) == 1);
    let good = edit(&member.store, "80", 4);
    on_member.applied(good).wait().unwrap();
    let bad = edit(&member.store, "80", 500);
    for app in [&on_member, &on_strict] {
        let error = app.applied(bad).wait().unwrap_err();
        assert_eq!(error.to_string(), "refused: /app: mirror web-7: too many workers");
        app.applied(good).wait().unwrap();
    }
    assert_eq!(
        on_member.members().unwrap()[1].problem.as_ref().unwrap().reason,
        "mirror web-7: too many workers"
    );
}

#[test]
fn a_mirror_has_its_own_value_when_applied_returns() {
    let member = Member::start();
    // A new mirror is not in the summary at once.
    for port in 1..5 {
        let mirror = member.mirror("/app");
        let app = start(&mirror);
        app.applied(mirror.set("/app/port", port).unwrap().index()).wait().unwrap();
        assert_eq!(app.load().port, port);
    }
}

#[test]
fn reports_cause_few_writes_and_leave_no_summary_behind() {
    let (member, started) = (Member::start(), now());
    let before = member.store.index();
    let stores: Vec<_> = (0..10).map(|_| member.mirror("/app")).collect();
    let apps: Vec<_> = stores.iter().map(start).collect();
    let last = (0..100).map(|port| member.store.set("/app/port", port).unwrap().index()).max().unwrap();
    wait_until("all are counted", || mirrors(&apps[0]) == 10);
    apps[0].applied(last).wait().unwrap();
    // Each round writes the summary, the counts and the mark, and the names while mirrors join.
    let writes = member.store.index().get() - before.get() - 100;
    assert!(u128::from(writes) <= 4 * (1 + (now() - started).as_millis() / 200), "{writes} writes");

    stores.iter().for_each(Store::close);
    wait_until("nothing is left", || member.store.list("/_spinney/settings").unwrap().is_empty());
}

#[test]
#[ignore = "long"]
fn applied_leaves_out_a_mirror_that_stays_silent() {
    let member = Member::start();
    let mirror = member.mirror("/app");
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = std::sync::Mutex::new(released);
    let check = move |app: &App| {
        if app.port != 0 {
            released.lock().unwrap().recv().ok();
        }
        Ok::<_, &str>(())
    };
    let _stalled = mirror.settings::<App>("/app").check(check).start().wait().unwrap();
    let (on_member, _release) = (start(&member.store), release);
    wait_until("it is counted", || mirrors(&on_member) == 1);
    let started = now();
    on_member.applied(edit(&member.store, "80", 4)).wait_timeout(2 * TIMEOUT).unwrap().unwrap();
    assert!(now() - started >= Duration::from_secs(29));
}

#[test]
fn a_new_mirror_starts_with_the_last_good_edit_of_the_history() {
    let member = Member::start();
    edit(&member.store, "70", 2);
    let good = edit(&member.store, "80", 4);
    // Its first half is good, but was never the value.
    edit(&member.store, "http", 8);
    member.store.set("/other", 1).unwrap();
    edit(&member.store, "https", 16);
    member.store.set("/jobs/nightly/holder", 1).unwrap();
    member.store.remove("/jobs/nightly").recursive().send().unwrap();
    let mirror = member.mirror("/");
    let app = start(&mirror);
    assert_eq!((&*app.load(), app.load().index()), (&App { port: 80, workers: 4 }, good));
    assert_eq!(app.problem().unwrap().key, "/app/port");

    let repair = mirror.set("/app/port", 443).unwrap().index();
    app.applied(repair).wait().unwrap();
    assert_eq!((app.load().port, app.problem()), (443, None));
}

#[test]
fn a_new_mirror_does_not_start_with_the_defaults_if_no_edit_was_good() {
    let member = Member::start();
    edit(&member.store, "http", 8);
    let started = member.mirror("/app").settings::<App>("/app").start().wait();
    assert!(matches!(started, Err(Error::Unreadable { key, .. }) if key == "/app/port"));
}

#[test]
fn the_cache_keeps_the_last_good_value_when_the_history_has_lost_it() {
    let (member, directory) =
        (Member::serve(Store::builder().edits(0).history(3).open().unwrap()), directory());
    let connect =
        || member.connector().mirror("/app").cache(directory.path().join("cache")).connect().unwrap();
    edit(&member.store, "80", 4);
    let first = connect();
    drop((start(&first), first));

    edit(&member.store, "http", 8);
    (0..5).for_each(|n| drop(member.store.set("/other", n).unwrap()));
    assert!(member.mirror("/app").settings::<App>("/app").start().wait().is_err(), "it needs the cache");
    for _ in 0..2 {
        let mirror = connect();
        let app = start(&mirror);
        assert!(*app.load() == App { port: 80, workers: 4 } && app.problem().is_some());
    }
}

#[test]
fn a_new_mirror_does_not_undo_the_rest_of_a_transaction_that_the_history_has_cut() {
    let member = Member::serve(Store::builder().edits(0).history(3).open().unwrap());
    edit(&member.store, "80", 4);
    edit(&member.store, "http", 8);
    (0..2).for_each(|n| drop(member.store.set("/other", n).unwrap()));
    assert!(matches!(
        member.mirror("/app").settings::<App>("/app").start().wait(),
        Err(Error::Unreadable { .. })
    ));
}

#[test]
fn a_cache_without_the_directory_is_no_last_good_value() {
    let (member, directory) = (Member::start(), directory());
    let connect = || member.connector().cache(directory.path().join("cache")).connect().unwrap();
    let first = connect();
    let app = start(&first);
    wait_until("it is counted", || mirrors(&app) == 1);
    drop((app, first));
    // A mirror that still runs with the defaults could be joined.
    wait_until("it has left", || member.store.list("/_spinney/settings").unwrap_or_default().is_empty());
    edit(&member.store, "http", 8);
    assert!(matches!(connect().settings::<App>("/app").start().wait(), Err(Error::Unreadable { .. })));
}

#[test]
fn a_renewal_that_a_mirror_has_not_seen_fails_no_guarded_write() {
    let member = Member::start();
    member.store.put("/app/web-1").ttl(10 * TIMEOUT).send().unwrap();
    let renew = || member.store.put("/app/web-1").refresh().ttl(10 * TIMEOUT).send().unwrap();
    let mirror = member.mirror("/app");
    let _guard = mirror.guard("/app", |_| Ok(())).wait().unwrap();
    renew();
    mirror.set("/app/port", 80).unwrap();
    let view = mirror.view();
    renew();
    let late = mirror.txn().check_unchanged("/app", &view).set("/app/port", 81).commit();
    assert!(matches!(late, Err(Error::CompareFailed { .. })), "{late:?}");
}

#[test]
fn the_summaries_of_many_directories_take_turns() {
    let (member, started) = (Member::start(), now());
    let (mirror, before) = (member.mirror("/app"), member.store.index());
    let start = |n| mirror.settings::<App>(format!("/app/{n}")).start().wait().unwrap();
    let _apps: Vec<_> = (0..30).map(start).collect();
    wait_until("each has a summary", || {
        member.store.list("/_spinney/settings").is_ok_and(|dirs| dirs.len() == 30)
    });
    let writes = member.store.index().get() - before.get();
    // Each round writes the summaries, the counts and the names of five directories.
    assert!(u128::from(writes) <= 3 * 5 * (1 + (now() - started).as_millis() / 200), "{writes} writes");
}

#[test]
fn a_newer_good_edit_is_preferred_to_the_cache() {
    let (member, directory) = (Member::start(), directory());
    let connect =
        || member.connector().mirror("/app").cache(directory.path().join("cache")).connect().unwrap();
    edit(&member.store, "70", 2);
    let first = connect();
    drop((start(&first), first));
    edit(&member.store, "80", 4);
    edit(&member.store, "http", 8);
    assert_eq!(start(&connect()).load().port, 80);
}

#[test]
fn settings_start_from_the_cache_without_a_member_and_follow_when_it_is_back() {
    let (member, directory) = (Member::start(), directory());
    let (_, proxy) = member.mirror_behind_proxy("/app");
    let connector = Store::connector([format!("http://{}", proxy.address())]);
    let connector = connector.mirror("/app").cache(directory.path().join("cache"));
    edit(&member.store, "80", 4);
    let first = connector.clone().request_timeout(TIMEOUT).connect().unwrap();
    drop((start(&first), first));

    proxy.cut();
    edit(&member.store, "81", 4);
    let mirror = connector.request_timeout(Duration::from_millis(200)).connect().unwrap();
    let app = start(&mirror);
    assert_eq!(app.load().port, 80);
    proxy.heal();
    wait_until("the edit arrives", || app.load().port == 81);
    let on_member = start(&member.store);
    wait_until("it is counted", || mirrors(&on_member) == 1);
}

#[test]
fn updates_through_several_mirrors_are_all_applied() {
    let member = Member::start();
    std::thread::scope(|scope| {
        for mirror in (0..3).map(|_| member.mirror("/app")) {
            scope.spawn(move || {
                let app = mirror.settings::<App>("/app").guard().start().wait().unwrap();
                (0..10).for_each(|_| _ = app.update(|app| app.workers += 1).wait().unwrap());
                assert!(matches!(mirror.set("/app/port", "http"), Err(Error::Refused { .. })));
                assert!(matches!(
                    mirror.txn().set("/app/port", -1).dry_run().wait(),
                    Err(Error::Refused { .. })
                ));
            });
        }
    });
    assert_eq!(member.store.get("/app/workers").unwrap().parse(), Some(30));
}

#[test]
fn writes_and_reverts_through_a_mirror_spare_the_registrations_of_others() {
    let member = Member::start();
    let mirror = member.mirror("/app");
    let good = edit(&member.store, "80", 4);
    let _here = register(&member.store, "/app/web-1", "up", 10 * TIMEOUT);
    mirror.latest().wait().unwrap();
    mirror.txn().set("/edited", "by me").write("/app", &BTreeMap::from([("port", 81)])).commit().unwrap();
    let names = || mirror.list("/app").unwrap().iter().map(|node| node.name().to_owned()).collect::<Vec<_>>();
    assert_eq!(names(), ["port", "web-1"]);
    assert_eq!(mirror.get_at("/app/workers", good).unwrap().unwrap().parse(), Some(4));
    assert_eq!(edited(&mirror, "/app/port").len(), 2);

    assert_eq!(mirror.revert("/app", good).wait().unwrap().len(), 2);
    assert_eq!(names(), ["port", "web-1", "workers"]);
}
