//! A store that restarts long after a bad edit gets one whole good state, or fails with the reason.

use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use spinney::settings::{Live, Secret};
use spinney::{Error, Store};

use crate::support::{directory, retry_while_locked, wait_until};

const HOUR: Duration = Duration::from_secs(3600);

/// The length of a history that [`write_other_keys`] overruns.
const SHORT: usize = 20;

fn write_other_keys(store: &Store) {
    (0..2 * SHORT).for_each(|n| drop(store.set("/other", n).unwrap()));
}

fn start<T: DeserializeOwned + Send + Sync + 'static>(store: &Store) -> Result<Live<T>, Error> {
    store.settings("/app").start().wait()
}

/// Stops `running` once it has reported that it refuses the current values.
fn stop_after_refusal<T: Send + Sync + 'static>(store: &Store, running: Live<T>) {
    running.applied(store.index()).wait().unwrap_err();
}

#[test]
fn a_start_after_a_typo_keeps_the_keys_with_a_ttl() {
    #[derive(Deserialize)]
    struct App {
        workers: u32,
        #[serde(default)]
        read_only: bool,
    }
    for is_gone_by_now in [false, true] {
        let store = Store::builder().history(SHORT).open().unwrap();
        store.set("/app/workers", 4).unwrap();
        store.put("/app/read_only").value("true").ttl(HOUR).send().unwrap();
        let running = start::<App>(&store).unwrap();

        store.set("/app/workers", "4O").unwrap();
        stop_after_refusal(&store, running);
        if is_gone_by_now {
            store.delete("/app/read_only").unwrap();
        }
        write_other_keys(&store);
        let app = start::<App>(&store).unwrap().load();
        assert_eq!((app.workers, app.read_only), (4, true));
    }
}

fn forgetful_store() -> Store {
    Store::builder().history(SHORT).edits(SHORT).open().unwrap()
}

#[test]
fn a_flattened_field_survives_a_typo_that_outlasts_the_edits() {
    #[derive(Deserialize)]
    struct App {
        #[serde(flatten)]
        pool: Pool,
    }
    #[derive(Deserialize)]
    struct Pool {
        workers: u32,
    }
    let store = forgetful_store();
    store.set("/app/workers", 4).unwrap();
    let running = start::<App>(&store).unwrap();

    store.set("/app/workers", "4O").unwrap();
    stop_after_refusal(&store, running);
    write_other_keys(&store);
    assert_eq!(start::<App>(&store).unwrap().load().pool.workers, 4);
}

#[derive(Debug, Deserialize)]
struct Database {
    host: String,
    password: Secret<String>,
    pool: u32,
}

fn set_database(store: &Store, host: &str, pool: &str) {
    let password = format!("for-{host}");
    store
        .txn()
        .set("/app/host", host)
        .set("/app/password", password)
        .set("/app/pool", pool)
        .commit()
        .unwrap();
}

#[track_caller]
fn start_with_old_database(store: &Store) -> Live<Database> {
    let live = start::<Database>(store).unwrap();
    let db = live.load();
    assert_eq!((db.host.as_str(), db.password.expose().as_str(), db.pool), ("old", "for-old", 4));
    live
}

/// Whether a permanent key below `dir` contains the old password.
fn keeps_old_password(store: &Store, dir: &str) -> bool {
    let dir = store.get(dir).unwrap();
    let mut permanent = dir.descendants().filter(|node| node.deadline().is_none());
    permanent.any(|node| String::from_utf8_lossy(node.value()).contains("for-old"))
}

#[test]
fn a_restart_takes_no_part_of_a_refused_edit() {
    let data = directory();
    let builder = || Store::builder().history(SHORT).edits(SHORT).dir(data.path());
    let store = builder().open().unwrap();
    set_database(&store, "old", "4");
    let running = start_with_old_database(&store);
    assert!(!keeps_old_password(&store, "/_spinney"));

    set_database(&store, "new", "4O");
    stop_after_refusal(&store, running);
    write_other_keys(&store);
    drop(store);
    let store = retry_while_locked(|| builder().open()).unwrap();
    let _running = start_with_old_database(&store);
    assert!(!keeps_old_password(&store, "/_spinney/settings"));

    store.set("/app/pool", 40).unwrap();
    wait_until("the copy is discarded", || !keeps_old_password(&store, "/_spinney"));
}

#[test]
fn a_start_saves_the_state_before_an_edit_that_was_made_while_it_was_stopped() {
    let store = forgetful_store();
    set_database(&store, "old", "4");
    drop(start_with_old_database(&store));

    set_database(&store, "new", "4O");
    drop(start_with_old_database(&store));
    write_other_keys(&store);
    start_with_old_database(&store);
}

#[test]
fn without_edits_no_secret_is_copied_and_a_restart_needs_it_unchanged() {
    let store = Store::builder().history(SHORT).edits(0).open().unwrap();
    set_database(&store, "old", "4");
    drop(start_with_old_database(&store));

    store.set("/app/pool", "4O").unwrap();
    write_other_keys(&store);
    drop(start_with_old_database(&store));
    assert!(!keeps_old_password(&store, "/_spinney"));

    set_database(&store, "new", "4O");
    write_other_keys(&store);
    start::<Database>(&store).unwrap_err();
}

#[test]
fn a_start_fails_with_the_reason_if_no_whole_state_is_left() {
    let store = forgetful_store();
    set_database(&store, "old", "4");
    drop(start_with_old_database(&store));

    set_database(&store, "new", "4O");
    write_other_keys(&store);
    assert_eq!(
        start::<Database>(&store).unwrap_err().to_string(),
        "cannot read /app/pool: \"4O\" is not a whole number from 0 to 4294967295; \
         some of the last good values are no longer stored; correct /app/pool and start again"
    );
}

#[cfg(feature = "settings-file")]
#[test]
fn a_single_process_with_a_bad_file_reads_nothing_about_replicas() {
    let (store, data) = (forgetful_store(), directory());
    let path = data.path().join("app.json");
    let start_with = |text: &str| {
        std::fs::write(&path, text).unwrap();
        let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
        store.settings::<Database>("/app").file(&path, parse).start().wait()
    };
    store.txn().set("/app/host", "old").set("/app/password", "for-old").commit().unwrap();
    drop(start_with(r#"{"pool": 4}"#).unwrap());

    write_other_keys(&store);
    let reason = r#"cannot read /app/pool: the value is not a whole number from 0 to 4294967295"#;
    assert_eq!(
        start_with(r#"{"pool": "4O"}"#).unwrap_err().to_string(),
        format!("{reason} (file {}); correct the value at its source and start again", path.display())
    );
}
