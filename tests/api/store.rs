//! The public handle: valid calls, and the errors of invalid ones.

use std::time::Duration;

use crate::support::NEW_STORE_INDEX;
use spinney::error::KeyError;
use spinney::{Action, Difference, Error, Event, Pending, Store};

use crate::any_store;

fn text(store: &Store, key: &str) -> Option<String> {
    store.get(key).ok().and_then(|node| node.parse())
}

#[test]
fn every_call_refuses_invalid_keys() {
    let store = any_store();
    for (key, reason) in [
        ("", KeyError::Empty),
        ("/a//b", KeyError::EmptyPart),
        ("/a/./b", KeyError::DotPart),
        ("/..", KeyError::DotPart),
        ("/a\0", KeyError::Nul),
    ] {
        let errors = [
            store.get(key).unwrap_err(),
            store.list(key).unwrap_err(),
            store.set(key, "1").unwrap_err(),
            store.delete(key).unwrap_err(),
            store.watch(key).start().unwrap_err(),
            store.view().get(key).unwrap_err(),
            store.put(key).submit().wait().unwrap_err(),
            store.txn().set(key, "1").commit().unwrap_err(),
            store.txn().check(key).exists().commit().unwrap_err(),
        ];
        for error in errors {
            let Error::InvalidKey { text, reason: found } = &error else { panic!("{error:?}") };
            assert_eq!((text.as_str(), *found), (key, reason));
            assert!(error.to_string().contains("key"), "{error}");
        }
    }
    assert_eq!(store.index().get(), NEW_STORE_INDEX);
}

#[test]
fn limit_errors_name_data_size_and_setting() {
    let store = Store::builder().key_bytes(10).value_bytes(4).transaction_bytes(64).open().unwrap();
    let too_large = |error: Error| match error {
        Error::TooLarge { what, actual, limit, setting } => (what, actual, limit, setting),
        other => panic!("{other:?}"),
    };
    assert_eq!(too_large(store.set("/0123456789", "1").unwrap_err()), ("key", 11, 10, "key_bytes"));
    assert_eq!(too_large(store.set("/a", "12345").unwrap_err()), ("value", 5, 4, "value_bytes"));
    // The generated name of an in-order key counts, too.
    assert_eq!(too_large(store.create_in_order("/q", "1").unwrap_err()), ("key", 23, 10, "key_bytes"));
    let many = (0..20).fold(store.txn(), |txn, n| txn.set(format!("/{n}"), "1"));
    let (what, actual, limit, setting) = too_large(many.commit().unwrap_err());
    assert_eq!((what, limit, setting), ("transaction", 64, "transaction_bytes"));
    assert!(actual > 64);
    assert_eq!(store.index().get(), NEW_STORE_INDEX, "a refused write changes nothing");
    assert!(store.set("/012345678", "1234").is_ok(), "data of the maximum size is accepted");
}

#[test]
fn invalid_options_are_refused() {
    let setting = |error: Error| match error {
        Error::InvalidSetting { setting, .. } => setting,
        other => panic!("{other:?}"),
    };
    let builder = Store::builder;
    assert_eq!(setting(builder().key_bytes(0).open().unwrap_err()), "key_bytes");
    assert_eq!(setting(builder().segment_bytes(1000).open().unwrap_err()), "segment_bytes");
    assert_eq!(setting(builder().value_bytes(100 << 20).open().unwrap_err()), "value_bytes");
    assert_eq!(setting(builder().transaction_bytes(100 << 20).open().unwrap_err()), "transaction_bytes");
    assert_eq!(setting(builder().log_bytes(1).open().unwrap_err()), "log_bytes");
}

#[test]
fn contradictory_requests_are_refused() {
    let store = any_store();
    let ttl = Duration::from_secs(5);
    let puts = [
        store.put("/a").refresh(),
        store.put("/a").refresh().ttl(ttl).value("1"),
        store.put("/a").refresh().ttl(ttl).if_absent(),
        store.put("/a").dir().value("1"),
        store.put("/a").dir().if_value("1"),
        store.put("/a").if_absent().if_index(3),
        store.put("/a").in_order().if_exists(),
    ];
    for put in puts {
        let request = format!("{put:?}");
        assert!(matches!(put.send(), Err(Error::InvalidRequest { .. })), "{request}");
    }
    let delete = store.remove("/a").recursive().if_value("1").send();
    assert!(matches!(delete, Err(Error::InvalidRequest { .. })));
}

#[test]
fn files_and_directories_are_not_interchangeable() {
    let store = any_store();
    store.set("/dir/file", "1").unwrap();
    assert!(matches!(store.set("/dir", "1"), Err(Error::NotAFile { .. })));
    assert!(matches!(store.delete("/dir"), Err(Error::NotAFile { .. })));
    assert!(matches!(store.set("/dir/file/x", "1"), Err(Error::NotADirectory { .. })));
    assert!(matches!(store.list("/dir/file"), Err(Error::NotADirectory { .. })));
    assert!(matches!(store.mkdir("/dir"), Err(Error::KeyExists { .. })));
    assert!(matches!(store.remove("/dir").dir().send(), Err(Error::DirectoryNotEmpty { .. })));
    assert!(matches!(store.set("/", "1"), Err(Error::RootReadOnly { .. })));
    assert_eq!(store.index().get(), NEW_STORE_INDEX + 1);
}

#[test]
fn errors_have_the_codes_messages_and_causes_of_etcd() {
    let store = any_store();
    store.set("/a", "one").unwrap();
    store.set("/d/x", "1").unwrap();
    let of = |error: Error| (error.code().unwrap(), error.message().unwrap(), error.cause().to_owned());
    let cas = store.put("/a").value("2").if_value("two").if_index(9).send();
    for (error, code, message, cause) in [
        (store.get("/x/y").unwrap_err(), 100, "Key not found", "/x"),
        (cas.unwrap_err(), 101, "Compare failed", "[two != one] [9 != 4]"),
        (store.set("/d", "1").unwrap_err(), 102, "Not a file", "/d"),
        (store.set("/a/b", "1").unwrap_err(), 104, "Not a directory", "/a"),
        (store.put("/a").if_absent().send().unwrap_err(), 105, "Key already exists", "/a"),
        (store.set("/", "1").unwrap_err(), 107, "Root is read only", "/"),
        (store.remove("/d").dir().send().unwrap_err(), 108, "Directory not empty", "/d"),
    ] {
        assert_eq!(error.index(), Some(store.index()));
        assert!(!error.is_retryable());
        assert_eq!(of(error), (code, message, cause.to_owned()));
    }
}

#[test]
fn a_failed_comparison_returns_the_present_node() {
    let store = any_store();
    store.set("/a", "1").unwrap();
    let Err(Error::CompareFailed { current, .. }) = store.put("/a").value("3").if_value("2").send() else {
        panic!()
    };
    let current = current.unwrap();
    store.put("/a").value("3").if_index(current.modified()).send().unwrap();
    assert_eq!(text(&store, "/a").as_deref(), Some("3"));
}

#[test]
fn submitted_writes_are_applied_in_order() {
    let store = any_store();
    let writes: Vec<Pending<_>> = (0..500).map(|n| store.put("/counter").value(n).submit()).collect();
    let indexes: Vec<_> = writes.into_iter().map(|write| write.wait().unwrap().index()).collect();
    assert!(indexes.is_sorted_by(|a, b| a < b));
    assert_eq!(text(&store, "/counter").as_deref(), Some("499"));
    let refused = store.put("/counter").value(1).if_absent().submit().wait();
    assert!(matches!(refused, Err(Error::KeyExists { .. })));
}

#[test]
fn callbacks_can_use_the_store_and_block() {
    let store = any_store();
    let (sender, receiver) = crossbeam_channel::bounded(1);
    let inner = store.clone();
    store.put("/first").value("1").submit().on_done(move |outcome| {
        outcome.unwrap();
        inner.set("/second", "2").unwrap();
        let third = inner.put("/third").value("3").submit();
        third.wait().unwrap();
        sender.send(()).unwrap();
    });
    receiver.recv_timeout(Duration::from_secs(10)).expect("the callback ends");
    assert_eq!(text(&store, "/third").as_deref(), Some("3"));
}

#[test]
fn callbacks_run_one_at_a_time_on_one_thread() {
    let store = any_store();
    let (sender, receiver) = crossbeam_channel::unbounded();
    let done = store.put("/a").submit();
    while !done.is_done() {
        std::thread::yield_now();
    }
    for write in [done, store.put("/b").submit(), store.put("/c").submit()] {
        let sender = sender.clone();
        write.on_done(move |_| sender.send(std::thread::current().id()).unwrap());
    }
    let threads: Vec<_> = receiver.iter().take(3).collect();
    assert!(threads.iter().all(|&thread| thread == threads[0] && thread != std::thread::current().id()));
}

#[test]
fn a_panic_in_a_callback_is_contained() {
    let store = any_store();
    store.put("/a").submit().on_done(|_| panic!("in a callback"));
    store.put("/b").value("1").submit().wait().unwrap();
    store.set("/c", "1").unwrap();
}

#[test]
fn a_callback_can_drop_the_last_handle() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(directory.path()).unwrap();
    let (sender, receiver) = crossbeam_channel::bounded::<()>(0);
    let last = std::sync::Mutex::new(Some(store.clone()));
    store.put("/first").submit().on_done(move |_| {
        let _ = receiver.recv_timeout(Duration::from_secs(10));
        drop(last.lock().unwrap().take());
    });
    // These writes wait during the callback and are still completed.
    let writes: Vec<_> = (0..100).map(|n| store.put(format!("/n/{n}")).value(n).submit()).collect();
    drop(store);
    drop(sender);
    for write in writes {
        write.wait().unwrap();
    }
    // The directory is closed when the callback has returned.
    let store = (0..1000).find_map(|_| {
        std::thread::sleep(Duration::from_millis(10));
        Store::open(directory.path()).ok()
    });
    assert_eq!(store.unwrap().list("/n").unwrap().len(), 100);
}

#[test]
fn a_slow_callback_does_not_delay_writes() {
    let store = any_store();
    let (sender, receiver) = crossbeam_channel::bounded::<()>(0);
    store.put("/a").submit().on_done(move |_| {
        let _ = receiver.recv();
    });
    for _ in 0..10 {
        store.put("/b").submit().wait_timeout(Duration::from_secs(60)).unwrap().unwrap();
        store.set("/c", "1").unwrap();
    }
    drop(sender);
}

#[test]
fn a_timeout_does_not_cancel_the_write() {
    let store = any_store();
    for _ in 0..100 {
        // In both cases, the write is applied once, with one result.
        match store.put("/a").submit().wait_timeout(Duration::ZERO) {
            Ok(outcome) => drop(outcome.unwrap()),
            Err(write) => drop(write.wait().unwrap()),
        }
    }
    assert_eq!(store.index().get(), NEW_STORE_INDEX + 100);
}

#[test]
fn watchers_get_all_submitted_writes_before_the_end() {
    let store = any_store();
    let watch = store.watch("/").recursive().buffer(5000).start().unwrap();
    let writes: Vec<_> = (0..5000).map(|n| store.put(format!("/{n}")).submit()).collect();
    drop(store);
    assert!(writes.into_iter().all(|write| write.wait().is_ok()));
    assert_eq!(watch.iter().count(), 5000);
}

#[test]
fn a_refresh_keeps_the_value_and_the_created_index() {
    let store = any_store();
    let ttl = Duration::from_secs(60);
    store.put("/file").value("v").ttl(ttl).send().unwrap();
    store.put("/dir").dir().ttl(ttl).send().unwrap();
    for key in ["/file", "/dir"] {
        let before = store.get(key).unwrap();
        store.put(key).ttl(ttl * 2).refresh().send().unwrap();
        let after = store.get_latest(key).unwrap();
        assert_eq!((after.created(), after.value()), (before.created(), before.value()));
        assert!(after.deadline() > before.deadline());
    }
    let missing = store.put("/missing").ttl(ttl).refresh().send();
    assert!(matches!(missing, Err(Error::KeyNotFound { .. })));
}

#[test]
fn buffers_and_comparisons_have_limits() {
    let store = Store::builder().value_bytes(4).open().unwrap();
    let watch = store.watch("/a").buffer(usize::MAX).start().unwrap();
    store.set("/a", "1").unwrap();
    assert!(watch.try_recv().is_ok());
    for error in [
        store.put("/a").if_value("12345").send().unwrap_err(),
        store.remove("/a").if_value("12345").send().unwrap_err(),
    ] {
        assert!(matches!(error, Error::TooLarge { setting: "value_bytes", .. }), "{error:?}");
    }
}

/// A key to delete may exceed the present limit, since limits can change. But the request must fit into a log
/// record.
#[test]
fn a_key_to_delete_must_fit_a_record() {
    let directory = tempfile::tempdir().unwrap();
    let options = Store::builder().segment_bytes(64 << 10).value_bytes(4096).transaction_bytes(4096);
    let store = options.dir(directory.path()).open().unwrap();
    let long = |bytes: usize| format!("/{}", "x".repeat(bytes));
    assert!(matches!(store.delete(long(10_000)), Err(Error::KeyNotFound { .. })));
    for error in [
        store.delete(long(70_000)).unwrap_err(),
        store.remove(long(70_000)).recursive().submit().wait().unwrap_err(),
        store.remove(long(47_000)).if_value([0; 4000]).send().unwrap_err(),
        store.txn().delete(long(70_000)).commit().unwrap_err(),
        store.txn().check(long(70_000)).exists().commit().unwrap_err(),
    ] {
        assert!(matches!(error, Error::TooLarge { .. }) && !error.is_retryable(), "{error:?}");
    }
    assert!(store.status().problems.is_empty(), "{:?}", store.status().problems);
}

#[test]
fn writes_beyond_the_queue_limit_are_refused() {
    let directory = crate::support::directory();
    let store = Store::builder().dir(directory.path()).queue_bytes(1000).open().unwrap();
    let writes: Vec<_> = (0..20_000).map(|n| store.put("/n").value(n).submit()).collect();
    let outcomes: Vec<_> = writes.into_iter().map(Pending::wait).collect();
    let done = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
    assert!(
        outcomes
            .iter()
            .flat_map(|outcome| outcome.as_ref().err())
            .all(|error| { matches!(error, Error::Busy) && error.is_retryable() })
    );
    assert!(0 < done && done < outcomes.len(), "{done} done");
    assert_eq!(store.index().get(), NEW_STORE_INDEX + done as u64);
    store.put("/n").value("again").submit().wait().unwrap();
    store.set("/n", "written after the queue is empty").unwrap();
}

#[test]
fn transactions_are_all_or_nothing() {
    let store = any_store();
    store.set("/from", 10).unwrap();
    store.set("/to", 1).unwrap();
    let watch = store.watch("/").recursive().start().unwrap();
    let changes = store
        .txn()
        .check("/from")
        .is(10)
        .check("/to")
        .exists()
        .set("/from", 7)
        .set("/to", 4)
        .commit()
        .unwrap();
    assert_eq!(changes[1].index(), changes[0].index().next());
    let refused = store.txn().set("/from", 0).put("/to", |put| put.value(9).if_absent()).commit();
    assert!(matches!(refused, Err(Error::KeyExists { .. })));
    assert_eq!((text(&store, "/from").unwrap(), text(&store, "/to").unwrap()), ("7".into(), "4".into()));
    let seen: Vec<_> = watch.try_iter().map(|event| event.index()).collect();
    assert_eq!(seen, [changes[0].index(), changes[1].index()]);
    assert!(store.txn().check("/from").absent().commit().is_err());
    assert!(store.txn().check("/gone").absent().commit().unwrap().is_empty());
    store.txn().remove("/to", |delete| delete.if_value(4)).submit().wait().unwrap();
}

#[test]
fn views_do_not_change_and_can_be_compared() {
    let store = any_store();
    for n in 0..1000 {
        store.set(format!("/n/{n:04}"), n).unwrap();
    }
    store.set("/dir/x", "1").unwrap();
    let before = store.view();
    store.set("/n/0500", "changed").unwrap();
    store.delete("/n/0501").unwrap();
    store.remove("/dir").recursive().send().unwrap();
    store.set("/new/_hidden", "1").unwrap();
    let after = store.view();
    let differences: Vec<_> = before
        .diff(&after)
        .iter()
        .map(|difference| match difference {
            Difference::Added(node) => format!("+{}", node.key()),
            Difference::Removed(node) => format!("-{}", node.key()),
            Difference::Changed { before, after } => {
                format!("{} {:?}->{:?}", after.key(), before.text().unwrap(), after.text().unwrap())
            }
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(
        differences,
        ["-/dir", "-/dir/x", "/n/0500 \"500\"->\"changed\"", "-/n/0501", "+/new", "+/new/_hidden"]
    );
    assert!(before.diff(&before).is_empty());
    assert_eq!(before.get("/n/0501").unwrap().text(), Some("501"));
    assert_eq!(before.list("/dir").unwrap().len(), 1);
    assert_eq!(before.index().get() + 4, after.index().get());
}

#[test]
fn the_tree_respects_its_size_limit() {
    let store = Store::builder().tree_bytes(100_000).open().unwrap();
    let full = (0..10_000).find_map(|n| store.set(format!("/{n}"), [0; 64]).err()).unwrap();
    assert!(matches!(full, Error::NoSpace { .. }) && full.is_retryable(), "{full:?}");
    assert!(full.to_string().contains("tree_bytes"), "{full}");
    assert!(store.status().problems.iter().any(|problem| problem.contains("tree_bytes")));
    store.txn().delete("/0").delete("/1").commit().unwrap();
    while store.status().tree_bytes >= 100_000 {
        store.delete(store.list("/").unwrap()[0].key()).unwrap();
    }
    store.set("/0", "new").unwrap();
}

#[test]
fn a_watch_resumes_from_the_last_index() {
    let store = Store::builder().history(5).open().unwrap();
    let seen = store.set("/app/a", 1).unwrap().index();
    for n in 2..5 {
        store.set("/app/a", n).unwrap();
    }
    let watch = store.watch("/app").recursive().since(seen.next()).start().unwrap();
    let values: Vec<_> = watch.try_iter().map(|event| event.change().unwrap().node.parse::<u32>()).collect();
    assert_eq!(values, [Some(2), Some(3), Some(4)]);
    for n in 5..20 {
        store.set("/app/a", n).unwrap();
    }
    // The index is no longer in the history: the watch gets a resync, then later changes.
    let watch = store.watch("/app").recursive().since(seen).start().unwrap();
    let Ok(Event::Resync(resync)) = watch.recv_timeout(Duration::from_secs(10)) else { panic!() };
    assert_eq!(resync.node.as_ref().unwrap().children().next().unwrap().parse::<u32>(), Some(19));
    assert_eq!((resync.missed_from, resync.index), (seen, store.index()));
    store.set("/app/a", 20).unwrap();
    let next = watch.recv_timeout(Duration::from_secs(10)).unwrap();
    assert_eq!(next.index(), store.index());
}

#[test]
fn watchers_of_another_store_can_continue() {
    let store = Store::in_memory();
    let watch = |since: u64| store.watch("/app").recursive().since(since).start().unwrap();
    let own = store.watch("/app").recursive().start().unwrap();
    // One watcher has seen all changes of the other store, one has not.
    let (current, behind) = (watch(1_001), watch(998));
    store.txn().set("/app/a", 1).advance_index(1_000).commit().unwrap();
    let late = watch(999);
    store.set("/app/a", 2).unwrap();

    let next = |watch: &spinney::Watch| watch.recv_timeout(Duration::from_secs(10)).unwrap();
    assert_eq!(next(&current).change().unwrap().index().get(), 1_001);
    let indexes = [next(&own), next(&own)].map(|event| event.change().unwrap().index().get());
    assert_eq!(indexes, [NEW_STORE_INDEX + 1, 1_001], "a watcher of this store misses no change");
    for watch in [behind, late] {
        let Event::Resync(resync) = next(&watch) else { panic!("expected a resync") };
        assert_eq!(resync.history_from.get(), 1_001);
    }
    let refused = store.txn().advance_index(u64::MAX).commit();
    assert!(matches!(refused, Err(Error::InvalidRequest { .. })), "{refused:?}");
}

#[test]
fn watches_work_in_select() {
    let store = any_store();
    let (a, b) = (store.watch("/a").start().unwrap(), store.watch("/b").start().unwrap());
    store.set("/b", "1").unwrap();
    crossbeam_channel::select! {
        recv(a.receiver()) -> event => panic!("{event:?}"),
        recv(b.receiver()) -> event => assert_eq!(event.unwrap().change().unwrap().action, Action::Set),
    }
}

#[test]
fn dropping_the_store_ends_its_watches_at_once() {
    let store = any_store();
    let watches: Vec<_> = (0..1000).map(|n| store.watch(format!("/{n}")).start().unwrap()).collect();
    store.set("/7", "1").unwrap();
    drop(store);
    assert!(watches[7].recv().is_ok(), "events that were sent can still be received");
    assert!(watches.iter().all(|watch| watch.recv().is_err()));
}

#[test]
fn a_status_is_serialized() {
    let store = Store::in_memory();
    let status = store.status();
    let json = serde_json::to_value(&status).unwrap();
    assert_eq!((&json["index"], &json["watches"]["watchers"]), (&status.index.get().into(), &0.into()));
    assert_eq!(json["cluster"], status.cluster.to_string());
    let backup = serde_json::to_value(store.backup(std::io::sink()).unwrap()).unwrap();
    assert_eq!((&backup["cluster"], &backup["files"]), (&json["cluster"], &0.into()));
}

/// An application needs no dependency on the crate of the channel.
#[test]
fn the_end_of_a_watch_is_an_error_of_the_store() {
    fn next(watch: &spinney::Watch) -> Result<spinney::Event, Error> {
        Ok(watch.recv()?)
    }
    let store = any_store();
    let watch = store.watch("/a").start().unwrap();
    drop(store);
    assert_eq!(watch.try_recv().unwrap_err(), spinney::error::TryRecvError::Disconnected);
    assert!(matches!(next(&watch), Err(Error::Closed)));
}

#[test]
fn a_typed_read_is_none_only_for_a_missing_key() {
    let store = any_store();
    store.txn().set("/app/port", 80).set("/app/typo", "8o").set("/app/empty", "").commit().unwrap();
    let view = store.view();
    let both = |key: &str| [store.get_as::<u16>(key), view.get_as(key)];

    for (key, expected) in [("/app/port", Some(80)), ("/app/none", None), ("/none/port", None)] {
        assert_eq!(both(key).map(Result::unwrap), [expected; 2], "{key}");
    }
    for key in ["/app/typo", "/app/empty", "/app"] {
        assert!(both(key).iter().all(|read| matches!(read, Err(Error::Unreadable { .. }))), "{key}");
    }
    assert!(both("/app/port/a").iter().all(|read| matches!(read, Err(Error::NotADirectory { .. }))));
    assert!(both("/a//b").iter().all(|read| matches!(read, Err(Error::InvalidKey { .. }))));

    store.set("/delays/0", "2s").unwrap();
    assert_eq!(store.get_as("/delays").unwrap(), Some(vec![Duration::from_secs(2)]));
    assert_eq!(view.get_as::<Vec<Duration>>("/delays").unwrap(), None);
}

#[test]
fn a_put_without_a_value_erases_none() {
    let store = any_store();
    let ttl = Duration::from_secs(600);
    let index = store.set("/session", "basket").unwrap().index();
    let put = || store.put("/session").ttl(ttl);
    let errors = [
        put().send().unwrap_err(),
        put().if_exists().send().unwrap_err(),
        put().dir().if_exists().send().unwrap_err(),
        put().if_value("basket").send().unwrap_err(),
        put().if_index(index).send().unwrap_err(),
        store.put("/session").submit().wait().unwrap_err(),
        store.txn().set("/other", 1).put("/session", |put| put.ttl(ttl)).commit().unwrap_err(),
    ];
    for error in errors {
        assert!(matches!(&error, Error::Refused { key, .. } if key.as_str() == "/session"), "{error}");
        assert!(error.to_string().contains("`refresh`"), "{error}");
    }
    assert!(matches!(put().if_value("other").send(), Err(Error::CompareFailed { .. })));
    assert!(matches!(put().if_absent().send(), Err(Error::KeyExists { .. })));
    assert_eq!((store.index(), text(&store, "/session")), (index, Some("basket".to_owned())));

    put().value("").send().unwrap();
    for key in ["/session", "/heartbeat", "/heartbeat"] {
        assert!(store.put(key).ttl(ttl).send().unwrap().node.deadline().is_some());
    }
}
