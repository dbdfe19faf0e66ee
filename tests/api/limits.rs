//! Limits of the tree and of the queues, how they treat renewals, and settings without a limit.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use spinney::{Error, KEY_PARTS_MAX, Store, Transaction};

use crate::support::directory;

const HOUR: Duration = Duration::from_secs(3600);

/// Size of the tree below [`deep_key`], approximately.
const DEEP_BYTES: usize = 2_200_000;

fn deep_key(n: usize) -> String {
    format!("/k{n}{}", "/abc".repeat(KEY_PARTS_MAX - 1))
}

fn set_deep_keys(store: &Store, count: usize) -> Transaction<'_> {
    (0..count).fold(store.txn(), |transaction, n| transaction.set(deep_key(n), ""))
}

#[track_caller]
fn assert_no_space<T>(result: Result<T, Error>) {
    let error = result.err().unwrap();
    assert!(matches!(&error, Error::NoSpace { what } if what.contains("tree_bytes")), "{error}");
}

#[test]
fn the_directories_of_deep_keys_count_before_the_write() {
    let store = Store::builder().tree_bytes(3 * DEEP_BYTES).open().unwrap();
    let index = store.index();
    assert_no_space(set_deep_keys(&store, 4).commit());
    assert_no_space(set_deep_keys(&store, 4).submit().wait());
    assert_no_space(set_deep_keys(&store, 4).dry_run().wait());
    let guard = store.guard("/", |_| Ok(())).wait().unwrap();
    assert_no_space(set_deep_keys(&store, 4).commit());
    drop(guard);
    assert_eq!(store.index(), index);
    assert!(store.status().problems.is_empty(), "a refused write leaves the store healthy");

    set_deep_keys(&store, 2).commit().unwrap();
    // Directories that exist do not count again.
    set_deep_keys(&store, 2).dry_run().wait().unwrap();
    set_deep_keys(&store, 2).commit().unwrap();
}

#[test]
fn a_transaction_counts_with_all_that_its_events_keep() {
    let store = Store::builder().tree_bytes(3 * DEEP_BYTES).open().unwrap();
    let create_and_delete = (0..4).fold(store.txn(), |transaction, _| {
        transaction.set(deep_key(0), "").remove("/k0", |delete| delete.recursive())
    });
    assert_no_space(create_and_delete.commit());
    store.set("/large", vec![0; 1 << 20]).unwrap();
    let copies =
        (0..10).fold(store.txn(), |transaction, _| transaction.put("/large", |put| put.ttl(HOUR).refresh()));
    assert_no_space(copies.commit());
}

#[test]
fn writes_in_progress_share_the_tree_size_limit() {
    let store = Store::builder().tree_bytes(1 << 20).open().unwrap();
    let writes: Vec<_> =
        (0..100).map(|n| store.put(format!("/{n}")).value(vec![0; 300_000]).submit()).collect();
    let written = writes.into_iter().filter_map(|write| write.wait().ok()).count();
    assert!((2..=3).contains(&written), "{written}");
}

#[test]
fn overwrites_in_progress_need_no_space() {
    let store = Store::builder().tree_bytes(1 << 20).open().unwrap();
    let submit = || store.put("/a/b").value(vec![0; 300_000]).submit();
    submit().wait().unwrap();
    let writes: Vec<_> = (0..100).map(|_| submit()).collect();
    writes.into_iter().for_each(|write| drop(write.wait().unwrap()));
}

#[test]
fn a_full_tree_accepts_renewals() {
    let store = Store::builder().tree_bytes(1 << 20).open().unwrap();
    store.put("/session").value("me").ttl(HOUR).send().unwrap();
    let _ = (0..100).try_for_each(|n| store.set(format!("/data/{n}"), vec![0; 100_000]).map(drop));
    assert_no_space(store.set("/small", ""));
    store.put("/session").ttl(HOUR).refresh().send().unwrap();
    let renewal = store.txn().put("/session", |put| put.ttl(HOUR).refresh().if_value("me"));
    renewal.put("/data", |put| put.ttl(HOUR).refresh()).submit().wait().unwrap();
}

#[test]
fn guards_let_renewals_pass_but_no_new_ttl() {
    let store = Store::in_memory();
    store.put("/app/session").ttl(HOUR).send().unwrap();
    store.set("/app/port", 80).unwrap();
    let _guard = store.guard("/app", |_| Ok(())).wait().unwrap();
    let renew = |key| store.txn().put(key, |put| put.ttl(HOUR).refresh());
    renew("/app/session").commit().unwrap();
    renew("/app/session").set("/app/port", 81).commit().unwrap();
    assert!(matches!(renew("/app/missing").commit(), Err(Error::KeyNotFound { .. })));
    for key in ["/app/port", "/app"] {
        assert!(matches!(renew(key).commit(), Err(Error::Refused { .. })), "{key}");
    }
}

#[test]
fn a_slow_guard_delays_no_renewal_and_its_queue_is_limited() {
    let store = Store::builder().queue_bytes(1_000).open().unwrap();
    store.put("/app/session").ttl(HOUR).send().unwrap();
    // The gate stays open: after the renewal, the check may run again.
    let gate = Arc::new(OnceLock::<()>::new());
    let in_check = Arc::clone(&gate);
    let check = move |_: Option<&spinney::Node>| {
        in_check.wait();
        Ok(())
    };
    let _guard = store.guard("/app", check).wait().unwrap();
    let slow = store.put("/app/a").value([0; 1_000]).submit();
    let refused = store.put("/app/b").submit().wait_timeout(Duration::ZERO);
    let renewed =
        store.put("/app/session").ttl(HOUR).refresh().submit().wait_timeout(Duration::from_secs(60));
    gate.set(()).unwrap();
    assert!(matches!((refused, renewed), (Ok(Err(Error::Busy)), Ok(Ok(_)))));
    slow.wait().unwrap();
}

#[test]
fn a_panic_in_a_contended_edit_ends_only_that_update() {
    let store = Store::in_memory();
    let app =
        store.settings::<std::collections::BTreeMap<String, u32>>("/app").guard().start().wait().unwrap();
    let (other, runs) = (store.clone(), AtomicU32::new(0));
    let update = app.update(move |app| {
        // By now, the edit has the turn and holds its keys.
        assert!(runs.fetch_add(1, Ordering::Relaxed) < 3, "a bug in the edit");
        // Another writer is faster each time.
        other.set("/app/other", other.index().get()).unwrap();
        app.insert("mine".to_owned(), 1);
    });
    let result = std::thread::spawn(|| update.wait_timeout(Duration::from_secs(60))).join();
    assert!(result.is_err(), "{result:?}");
    store.put("/app/other").value(0).submit().wait().unwrap();
    app.update(|app| *app.entry("other".to_owned()).or_default() += 1).wait().unwrap();
    assert_eq!(app.load()["other"], 1);
    assert!(store.get("/app/mine").is_err());
}

#[test]
fn sizes_and_ttls_without_end_are_no_limit() {
    let directory = directory();
    let open = || {
        let builder = crate::support::small_builder().dir(directory.path()).log_bytes(u64::MAX);
        builder
            .tree_bytes(usize::MAX)
            .queue_bytes(usize::MAX)
            .history(usize::MAX)
            .history_bytes(usize::MAX)
            .open()
    };
    let ttls = [Duration::MAX, Duration::from_millis(u64::MAX - 1), Duration::from_millis(u64::MAX / 2)];
    let store = open().unwrap();
    for (n, ttl) in ttls.into_iter().enumerate() {
        let write = store.put(format!("/{n}")).ttl(ttl).submit();
        write.wait_timeout(Duration::MAX).unwrap().unwrap();
        store.put(format!("/{n}")).ttl(ttl).refresh().send().unwrap();
        store.watch("/").recursive().since(1).start().unwrap().recv_timeout(Duration::MAX).unwrap();
        store.snapshot().unwrap();
    }
    drop(store);
    assert_eq!(open().unwrap().list("/").unwrap().len(), ttls.len());
}
