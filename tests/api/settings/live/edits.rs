//! Edits of settings as Rust values: `Live::update`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::settings::Secret;

use super::{App, Mode, start};
use crate::any_store;
use crate::support::quick_and_long;

#[test]
fn an_update_writes_only_what_has_changed() {
    let store = any_store();
    store.txn().set("/app/greeting", "hello").set("/app/unknown", "x").commit().unwrap();
    let app = start(&store).unwrap();
    let keys = || {
        let files = store.get("/app").unwrap();
        let files = files.descendants().filter(|node| !node.is_dir());
        files
            .map(|node| format!("{}={}", &node.key()["/app/".len()..], node.text().unwrap()))
            .collect::<Vec<_>>()
    };
    let update = |edit: fn(&mut App)| {
        app.update(edit).wait().unwrap();
        let mut expected = app.load().clone();
        edit(&mut expected);
        assert_eq!(*app.load(), expected, "the value is active when `update` returns");
        keys()
    };
    assert_eq!(update(|_| ()), ["greeting=hello", "unknown=x"]);
    assert_eq!(update(|app| app.workers = 2), ["greeting=hello", "unknown=x", "workers=2"]);
    update(|app| app.limits = BTreeMap::from([("a/b".to_owned(), 1), ("_x".to_owned(), 2)]));
    update(|app| {
        app.limits.remove("_x");
    });
    update(|app| app.mode = Some(Mode::Rate(5)));
    update(|app| app.timeout = Duration::from_millis(1500));
    update(|app| app.password = Some(Secret::new("hunter2".to_owned())));
    let expected = [
        "greeting=hello",
        "limits/a%2Fb=1",
        "mode/Rate=5",
        "password=hunter2",
        "timeout=1500ms",
        "unknown=x",
        "workers=2",
    ];
    assert_eq!(keys(), expected);
    update(|app| app.mode = Some(Mode::Window { size: 3 }));
    assert!(keys().contains(&"mode/Window/size=3".to_owned()) && !keys().contains(&"mode/Rate=5".to_owned()));
    update(|app| app.mode = Some(Mode::Off));
    update(|app| (app.mode, app.password) = (None, None));
    update(|app| app.hosts = (0..11).map(|n| n.to_string()).collect());
    update(|app| app.hosts = Vec::new());
    assert!(store.get("/app/hosts").unwrap().is_dir());
    assert_eq!(app.unknown(), ["/app/unknown"]);
}

#[test]
fn settings_can_start_without_a_key() {
    let store = any_store();
    let hosts = store.settings::<Vec<String>>("/hosts").start().wait().unwrap();
    hosts.update(|hosts| hosts.push("a".to_owned())).wait().unwrap();
    assert_eq!(store.get("/hosts/0").unwrap().text(), Some("a"));
    let limit = store.settings::<Option<u32>>("/limit").start().wait().unwrap();
    assert_eq!(*limit.load(), None);
    limit.update(|limit| *limit = Some(5)).wait().unwrap();
    assert_eq!(store.get("/limit").unwrap().text(), Some("5"));
    let missing = store.settings::<u32>("/workers").start().wait().unwrap_err();
    assert_eq!(
        missing.to_string(),
        "cannot read /workers: the key is missing, and has no default; correct /workers and start again"
    );
}

#[test]
fn an_update_that_does_not_pass_the_check_writes_nothing() {
    let store = any_store();
    store.set("/app/greeting", "hello").unwrap();
    let app = start(&store).unwrap();
    let refused = app
        .update(|app| {
            app.limits.insert("free".to_owned(), 0);
        })
        .wait()
        .unwrap_err();
    assert_eq!(refused.to_string(), "refused: /app: a limit of 0 stops all clients");
    assert!(store.get("/app/limits").is_err());
}

quick_and_long!(updates_at_the_same_time_are_all_applied, 3, 10);

fn updates_at_the_same_time_are_all_applied(updates: u32) {
    let store = any_store();
    store.set("/n", 0).unwrap();
    let n = store.settings::<u32>("/n").start().wait().unwrap();
    thread::scope(|scope| {
        for _ in 0..32 {
            scope.spawn(|| {
                for _ in 0..updates {
                    n.update(|n| *n += 1).wait().unwrap();
                }
            });
        }
    });
    assert_eq!(store.get("/n").unwrap().parse(), Some(32 * updates));
}

/// A new version of the application reads the old key by `alias`, until an update writes the new one.
#[test]
fn an_update_replaces_the_key_of_a_renamed_field() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct Limits {
        #[serde(alias = "speed")]
        rate: u32,
        burst: u32,
    }
    let store = any_store();
    store
        .txn()
        .set("/app/free/speed", 1)
        .set("/app/free/burst", 2)
        .set("/app/free/note", "x")
        .commit()
        .unwrap();
    let app = store.settings::<BTreeMap<String, Limits>>("/app").start().wait().unwrap();
    let update = |edit: fn(&mut Limits)| {
        app.update(move |app| app.values_mut().for_each(edit)).wait().unwrap();
        store.list("/app/free").unwrap().iter().map(|node| node.name().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(update(|limits| limits.burst = 3), ["burst", "note", "speed"]);
    assert_eq!(update(|limits| limits.rate = 4), ["burst", "note", "rate"]);
    assert_eq!(app.load()["free"].rate, 4);

    let error = store
        .set("/app/free/speed", 5)
        .and_then(|_| store.get("/app")?.deserialize::<BTreeMap<String, Limits>>());
    let message = "cannot read /app/free/rate: the field is set twice: delete the key with its former name";
    assert_eq!(error.err().unwrap().to_string(), message);
}

#[test]
#[ignore = "long"]
fn an_update_succeeds_while_others_write_all_the_time() {
    for has_guard in [false, true] {
        let store = any_store();
        let settings = store.settings::<BTreeMap<String, u32>>("/app");
        let app = if has_guard { settings.guard() } else { settings }.start().wait().unwrap();
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            for writer in 0..4 {
                let (store, is_done) = (&store, &is_done);
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        store.set(format!("/app/{writer}"), writer).unwrap();
                    }
                });
            }
            let updates: Result<Vec<_>, _> = (0..20)
                .map(|_| app.update(|app| *app.entry("n".to_owned()).or_default() += 1).wait())
                .collect();
            is_done.store(true, Ordering::Relaxed);
            updates.unwrap();
        });
        assert_eq!(store.get("/app/n").unwrap().text(), Some("20"));
        let ttl = Duration::from_secs(60);
        assert_eq!(store.put("/app/5").value(5).ttl(ttl).send().is_err(), has_guard, "the turns are over");
    }
}
