//! Settings that follow the store: bad edits, records of the members, and a new start.

mod edits;
mod read_back;
mod refused_reports;
mod restarts;
mod updates;

use std::collections::BTreeMap;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::settings::{Live, Origin, Secret};
use spinney::{Error, Store};

use crate::any_store;
use crate::support::run::Run as _;
use crate::support::this_program;
use crate::support::{directory, retry_while_locked, wait_until};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct App {
    greeting: String,
    #[serde(default)]
    workers: u32,
    #[serde(default)]
    limits: BTreeMap<String, u32>,
    #[serde(default = "hosts")]
    hosts: Vec<String>,
    #[serde(default)]
    timeout: Duration,
    mode: Option<Mode>,
    password: Option<Secret<String>>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Mode {
    Off,
    Rate(u32),
    Window { size: u8 },
}

fn hosts() -> Vec<String> {
    vec!["localhost".to_owned()]
}

fn check(app: &App) -> Result<(), String> {
    assert!(app.greeting != "panic", "on purpose");
    let has_zero = app.limits.values().any(|&limit| limit == 0);
    if has_zero { Err("a limit of 0 stops all clients".to_owned()) } else { Ok(()) }
}

fn start(store: &Store) -> Result<Live<App>, Error> {
    store.settings::<App>("/app").check(check).start().wait()
}

#[test]
fn a_bad_edit_leaves_the_old_value_in_force() {
    let store = any_store();
    store.set("/app/greeting", "hello").unwrap();
    let app = start(&store).unwrap();
    for (key, value, problem, reason) in [
        ("/app/workers", "many", "/app/workers", "\"many\" is not a whole number from 0 to 4294967295"),
        ("/app/limits/free", "0", "/app", "a limit of 0 stops all clients"),
        ("/app/greeting", "panic", "/app", "the check panicked: on purpose"),
    ] {
        let before = store.get(key).ok();
        let index = store.set(key, value).unwrap().index();
        wait_until("the problem is found", || app.problem().is_some());
        let found = app.problem().unwrap();
        assert_eq!((found.key.as_str(), found.reason.as_str()), (problem, reason));
        assert!(found.index >= index && app.load().index() < index);
        assert_eq!((app.load().greeting.as_str(), app.load().workers), ("hello", 0));
        match before {
            Some(node) => store.set(key, node.value()).unwrap(),
            None => store.delete(key).unwrap(),
        };
        wait_until("the problem is over", || app.problem().is_none());
    }
    store.remove("/app").recursive().send().unwrap();
    wait_until("the missing directory is noticed", || app.problem().is_some());
    assert_eq!(app.problem().unwrap().key, "/app/greeting");
}

#[test]
fn a_type_that_does_not_fit_is_an_error_at_the_start() {
    let store = any_store();
    let error = start(&store).unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot read /app/greeting: the key is missing, and has no default; correct /app/greeting and start again"
    );
    assert!(matches!(store.settings::<u8>("//").start().wait(), Err(Error::InvalidKey { .. })));
}

/// The thread that follows the settings must not keep the directory locked.
#[test]
fn a_store_can_be_opened_again_while_a_check_still_runs() {
    let data = directory();
    let store = Store::open(data.path()).unwrap();
    store.set("/n", 1).unwrap();
    let (entered, is_running) = mpsc::channel();
    let (finish, may_finish) = mpsc::channel::<()>();
    let may_finish = Mutex::new(may_finish);
    let check = move |n: &u32| {
        if *n == 2 {
            entered.send(()).unwrap();
            may_finish.lock().unwrap().recv().map_err(|_| "the test has failed")?;
        }
        Ok::<_, &str>(())
    };
    let n = store.settings::<u32>("/n").check(check).start().wait().unwrap();
    store.set("/n", 2).unwrap();
    is_running.recv().unwrap();
    store.close();
    let store = retry_while_locked(|| Store::open(data.path())).unwrap();
    assert_eq!(store.get("/n").unwrap().text(), Some("2"));
    finish.send(()).unwrap();
    let mut updates = n.updates();
    while updates.recv().is_some() {}
    assert!(matches!(n.update(|n| *n += 1).wait(), Err(Error::Closed)));
}

/// The settings record of a member contains no secret, and yet the old secret is active after a restart.
#[test]
fn secrets_are_not_recorded() {
    #[derive(Deserialize)]
    struct App {
        workers: u32,
        #[serde(rename = "db-password")]
        password: Secret<String>,
        keys: Secret<BTreeMap<String, String>>,
    }
    #[derive(Deserialize)]
    struct Flat {
        #[serde(flatten)]
        app: App,
    }
    fn check<T: serde::de::DeserializeOwned + Send + Sync + 'static>(app: impl Fn(&T) -> &App) {
        let data = directory();
        let store = Store::open(data.path()).unwrap();
        let txn = store.txn().set("/app/workers", 4).set("/app/db-password", "hunter2");
        txn.set("/app/keys/api", "hunter3").commit().unwrap();
        let settings = store.settings::<T>("/app").start().wait().unwrap();
        assert_eq!(app(&settings.load()).password.expose(), "hunter2");
        let record = store.list("/_spinney/settings/%2Fapp").unwrap()[0].value().to_vec();
        let record = String::from_utf8_lossy(&record);
        assert!(record.contains("db-password") && !record.contains("hunter"), "{record:?}");

        store.txn().set("/app/workers", "many").delete("/app/db-password").commit().unwrap();
        store.close();
        let store = retry_while_locked(|| Store::open(data.path())).unwrap();
        let settings = store.settings::<T>("/app").start().wait().unwrap();
        let current = settings.load();
        let App { workers, password, keys } = app(&current);
        assert_eq!(
            (*workers, password.expose().as_str(), keys.expose()["api"].as_str()),
            (4, "hunter2", "hunter3")
        );
    }
    check::<App>(|app| app);
    check::<Flat>(|flat| &flat.app);
}

/// During an upgrade, a newer version of the type reads a secret where this one knows nothing.
#[test]
fn values_that_the_type_does_not_know_are_neither_recorded_nor_reported() {
    #[derive(Deserialize)]
    struct Old {
        workers: u32,
        #[serde(default)]
        #[expect(dead_code, reason = "only its errors are read")]
        login: Login,
    }
    #[derive(Default, Deserialize)]
    enum Login {
        #[default]
        Open,
        Token,
    }
    #[derive(Deserialize)]
    struct Flat {
        #[serde(flatten)]
        old: Old,
    }
    #[derive(Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Old(Old),
    }
    fn check<T: serde::de::DeserializeOwned + Send + Sync + 'static>(old: impl Fn(&T) -> &Old) {
        let store = Store::in_memory();
        let txn = store.txn().set("/app/workers", 4).set("/app/kind", "Old").set("/app/password", "hunter2");
        txn.set("/app/keys/api", "hunter3").set("/app/list", "[\"hunter4\"]").commit().unwrap();
        let settings = store.settings::<T>("/app").start().wait().unwrap();
        assert_eq!(old(&settings.load()).workers, 4);
        let record = || {
            let record = store.list("/_spinney/settings/%2Fapp").unwrap()[0].value().to_vec();
            String::from_utf8_lossy(&record).into_owned()
        };
        assert!(record().contains("/app/password") && !record().contains("hunter"), "{:?}", record());
        for (key, value) in [("/app/login/Token", "hunter5"), ("/app/login", "hunter6")] {
            store.set(key, value).unwrap();
            wait_until("the problem is found", || settings.problem().is_some());
            let problem = format!("{:?}", settings.problem());
            assert!(!problem.contains("hunter") && !record().contains("hunter"), "{problem}");
            store.remove("/app/login").recursive().send().unwrap();
            wait_until("the problem is over", || settings.problem().is_none());
        }
    }
    check::<Old>(|old| old);
    check::<Flat>(|flat| &flat.old);
    check::<Tagged>(|Tagged::Old(old)| old);
    let store = Store::in_memory();
    store.txn().set("/pair/0", "a").set("/pair/1", "b").set("/pair/2", "hunter2").commit().unwrap();
    let _pair = store.settings::<(String, String)>("/pair").start().wait().unwrap();
    let record = store.list("/_spinney/settings/%2Fpair").unwrap()[0].value().to_vec();
    assert!(!String::from_utf8_lossy(&record).contains("hunter"));
}

/// The store still has the bad value when the application restarts.
#[test]
fn the_last_good_value_is_in_force_after_a_restart() {
    let data = directory();
    let open = || retry_while_locked(|| Store::open(data.path())).unwrap();
    for (n, bad) in ["first", "second"].into_iter().enumerate() {
        let store = open();
        if n == 0 {
            store.set("/app/greeting", "hello").unwrap();
            store.set("/app/limits/free", 7).unwrap();
            assert_eq!(start(&store).unwrap().load().limits["free"], 7);
        }
        let app = start(&store).unwrap();
        let index = store.set("/app/workers", bad).unwrap().index();
        wait_until("the problem is found", || app.problem().is_some_and(|problem| problem.index >= index));
        assert_eq!(app.load().greeting, "hello");
    }
    let store = open();
    let app = start(&store).unwrap();
    assert_eq!((app.load().greeting.as_str(), app.load().limits["free"]), ("hello", 7));
    assert_eq!(app.problem().unwrap().key, "/app/workers");
    store.set("/app/workers", 3).unwrap();
    wait_until("the repaired value is active", || app.load().workers == 3);
    assert_eq!(app.problem(), None);
}

/// Each type has its own settings record, and the member's state combines both.
#[test]
fn settings_of_two_types_can_follow_one_directory() {
    #[derive(Debug, Deserialize)]
    struct Web {
        port: u16,
    }
    #[derive(Debug, Deserialize)]
    struct Jobs {
        pause: Duration,
    }
    let data = directory();
    let store = Store::open(data.path()).unwrap();
    store.txn().set("/app/port", 80).set("/app/pause", "5s").commit().unwrap();
    let start = |store: &Store| {
        let web = store.settings::<Web>("/app").start().wait();
        (web.unwrap(), store.settings::<Jobs>("/app").start().wait().unwrap())
    };
    let (web, jobs) = start(&store);
    let bad = store.set("/app/pause", "often").unwrap().index();
    let last = store.set("/app/port", 81).unwrap().index();
    wait_until("both have read the edits", || web.load().port == 81 && jobs.problem().is_some());
    let state = || web.members().unwrap();
    wait_until("the state is that of both", || {
        state().len() == 1
            && state()[0].index < bad
            && state()[0].problem.as_ref().is_some_and(|problem| problem.key == "/app/pause")
    });
    let refused = web.applied(last).wait_timeout(Duration::from_secs(30)).unwrap_err();
    assert!(matches!(&refused, Error::Refused { key, .. } if key == "/app/pause"), "{refused}");

    // The history does not reach back to the good value.
    (0..1_100).for_each(|n| drop(store.put("/other").value(n).submit()));
    store.set("/other", "last").unwrap();
    drop((web, jobs, store));
    let store = retry_while_locked(|| Store::open(data.path())).unwrap();
    let (web, jobs) = start(&store);
    assert_eq!((web.load().port, jobs.load().pause), (81, Duration::from_secs(5)));
    assert!(web.members().unwrap()[0].problem.is_some());
    drop(jobs);
    web.applied(last).wait_timeout(Duration::from_secs(30)).unwrap().expect("the other one is dropped");
    assert_eq!(web.members().unwrap()[0].problem, None);
}

#[test]
fn the_origin_of_a_value_is_known() {
    let store = Store::in_memory();
    let index = store.set("/app/greeting", "hello").unwrap().index();
    let app = start(&store).unwrap();
    assert_eq!(app.origin("greeting"), Origin::Store(index));
    assert_eq!(app.origin("workers"), Origin::Default);
    let members = app.members().unwrap();
    assert!(members.len() == 1 && members[0].is_reachable && !members[0].has_guard, "{members:?}");
    app.applied(index).wait().unwrap();
    let bad = store.set("/app/workers", "x").unwrap().index();
    let error = app.applied(bad).wait().unwrap_err();
    assert!(matches!(&error, Error::Refused { key, .. } if key == "/app/workers"), "{error}");
    app.applied(index).wait().expect("the change before the bad one is active");
}

/// A member does not read its settings again after such a change.
#[test]
fn settings_are_applied_up_to_a_change_of_another_key() {
    let store = any_store();
    store.set("/app/greeting", "hello").unwrap();
    let app = start(&store).unwrap();
    let index = store.set("/app/workers", 2).unwrap().index();
    app.applied(index).wait().unwrap();
    store.set("/other", 1).unwrap();
    let unchanged = app.update(|_| ()).wait().unwrap();
    for index in [store.index(), unchanged] {
        assert_eq!(app.applied(index).wait_timeout(Duration::from_secs(30)).unwrap(), Some(()));
    }
    assert_eq!(app.load().workers, 2);
}

#[test]
fn values_that_are_too_large_for_a_record_still_count_for_the_floor() {
    let store = Store::builder().value_bytes(1_000).open().unwrap();
    store.set("/app/greeting", "hello").unwrap();
    let app = start(&store).unwrap();
    assert_eq!(app.members().unwrap().len(), 1);
    let txn = (0..100).fold(store.txn(), |txn, n| txn.set(format!("/app/limits/{n}"), 1));
    let index = txn.commit().unwrap()[99].index();
    assert_eq!(app.applied(index).wait_timeout(Duration::from_secs(30)).unwrap(), Some(()));
    assert!(app.members().unwrap()[0].index >= index);

    drop(app);
    let check =
        |app: &App| if app.limits.is_empty() { Ok(()) } else { Err("limits are no longer supported") };
    assert!(store.settings("/app").check(check).start().wait().is_err());
    store.set("/app/limits/0", "many").unwrap();
    assert_eq!(start(&store).unwrap().load().limits.len(), 100);
}

/// Runs in its own process, which has the environment variables.
#[test]
fn a_variable_replaces_a_value_of_the_store_on_this_member() {
    if std::env::var("APP__WORKERS").is_err() {
        let name = "settings::live::a_variable_replaces_a_value_of_the_store_on_this_member";
        let mut alone = this_program::command();
        let variables = [
            ("APP__WORKERS", "7"),
            ("APP__GREETING", ""),
            ("APP__LIMITS__FREE", "1"),
            ("APP__HOSTS__0", "a"),
            ("APP__MODE__RATE", "5"),
        ];
        let output = alone.args(["--exact", name]).envs(variables).run();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains("test result: ok. 1 passed"), "{printed}");
        return;
    }
    let store = any_store();
    store.txn().set("/app/greeting", "hello").set("/app/workers", 2).commit().unwrap();
    let settings = store.settings::<App>("/app").check(check).environment("APP").guard();
    let app = settings.start().wait().unwrap();
    assert_eq!((app.load().greeting.as_str(), app.load().workers), ("hello", 7));
    assert_eq!(app.origin("workers"), Origin::Environment("APP__WORKERS".to_owned()));
    let refused = app.update(|app| app.workers = 3).wait().unwrap_err();
    let reason = "the environment variable APP__WORKERS replaces this value on this member";
    assert_eq!(refused.to_string(), format!("refused: /app/workers: {reason}"));
    // The store has no directory for the limits yet.
    for limits in [BTreeMap::new(), BTreeMap::from([("free".to_owned(), 2)])] {
        let refused = app.update(move |app| app.limits.clone_from(&limits)).wait().unwrap_err();
        assert!(
            refused.to_string().starts_with("refused: /app/limits/free: the environment variable"),
            "{refused}"
        );
    }
    let refused = app.update(|app| app.hosts.push("b".to_owned())).wait().unwrap_err().to_string();
    assert!(refused.starts_with("refused: /app/hosts: the environment variable APP__HOSTS__0"), "{refused}");
    let refused = app.update(|app| app.mode = Some(Mode::Off)).wait().unwrap_err().to_string();
    assert!(refused.starts_with("refused: /app/mode: the environment variable APP__MODE__RATE"), "{refused}");
    app.update(|app| app.greeting = "bye".to_owned()).wait().unwrap();
    assert_eq!(store.get("/app/workers").unwrap().text(), Some("2"));
    // A variable can be a secret, which other members must not see.
    app.update(|app| app.limits.extend([("paid".to_owned(), 5)])).wait().unwrap();
    assert_eq!(app.load().limits, BTreeMap::from([("free".to_owned(), 1), ("paid".to_owned(), 5)]));
    let limits = store.list("/app/limits").unwrap();
    assert_eq!(limits.iter().map(|limit| limit.name()).collect::<Vec<_>>(), ["paid"]);

    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only the error is read")]
    struct Limits {
        free: u32,
        paid: u32,
    }
    #[derive(Deserialize)]
    #[expect(dead_code, reason = "only the error is read")]
    struct Strict {
        limits: Option<Limits>,
    }
    let limits = store.settings::<Strict>("/none").environment("APP").start();
    let missing = "cannot read /none/limits/paid: the key is missing, and has no default \
                   (environment variable APP__LIMITS__FREE needs it); correct /none/limits/paid and start again";
    assert_eq!(limits.wait().unwrap_err().to_string(), missing);
}
