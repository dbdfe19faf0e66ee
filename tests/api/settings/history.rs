//! Earlier content: `history`, `get_at` and `revert`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use spinney::{Error, Store, View};

use super::types::change;
use crate::any_store;
use crate::support::{Random, directory, edited, quick_and_long};

/// Asserts that `get_at` returns what the views have shown.
#[track_caller]
fn assert_readable(store: &Store, views: &[View]) {
    for view in views {
        let earlier = store.get_at("/app", view.index()).unwrap();
        assert_eq!(earlier, view.get("/app").ok(), "at {} of {}", view.index(), store.index());
    }
}

fn earlier_content_is_the_one_that_views_have_shown(stores: usize) {
    let mut random = Random::new(3);
    for _ in 0..stores {
        let store = any_store();
        let mut views = vec![store.view()];
        for n in 0..40 {
            match n % 10 {
                8 => drop(store.put("/app/d").dir().if_exists().ttl(Duration::from_secs(900)).send()),
                9 => {
                    drop(store.txn().set("/app/t", n).remove("/app/d", |delete| delete.recursive()).commit())
                }
                _ => change(&store, &mut random),
            }
            views.push(store.view());
        }
        assert_readable(&store, &views);
        let view = &views[random.below(views.len() as u64) as usize];
        store.revert("/app", view.index()).wait().unwrap();
        let content = |view: &View| {
            let nodes = view.get("/app").into_iter().flat_map(|app| {
                let nodes = std::iter::once(&app).chain(app.descendants_with_hidden());
                nodes
                    .map(|node| (node.key().clone(), node.is_dir(), node.value().to_vec()))
                    .collect::<Vec<_>>()
            });
            nodes.collect::<Vec<_>>()
        };
        assert_eq!(content(&store.view()), content(view));
        assert!(store.revert("/app", store.index()).wait().unwrap().is_empty());
    }
}

quick_and_long!(earlier_content_is_the_one_that_views_have_shown, 8, 50);

#[test]
fn the_history_ends_with_its_limit_and_keeps_deleted_directories() {
    let store = Store::builder().history(2).edits(3).open().unwrap();
    let indexes: Vec<_> = (0..5).map(|n| store.set("/a", n).unwrap().index()).collect();
    let at = |index| store.get_at("/a", index).map(|node| node.and_then(|node| node.parse::<u32>()));
    assert_eq!(at(indexes[1]).unwrap(), Some(1));
    assert!(matches!(at(indexes[0]), Err(Error::HistoryGone { oldest }) if oldest == indexes[1]));
    assert!(matches!(at(store.index().next()), Err(Error::InvalidRequest { .. })));
    let values: Vec<_> = edited(&store, "/a").iter().map(|change| change.node.parse::<u32>()).collect();
    assert_eq!(values, [Some(2), Some(3), Some(4)]);

    let data = directory();
    let store = Store::open(data.path()).unwrap();
    let before = store.set("/d/a", 1).unwrap().index();
    let deleted = store.remove("/d").recursive().send().unwrap().index();
    assert!(store.get_at("/d/a", before).unwrap().is_some());
    store.snapshot().unwrap();
    drop(store);
    let store = Store::open(data.path()).unwrap();
    assert!(store.get_at("/d/a", before).unwrap().is_some());
    assert_eq!(store.get_at("/d/a", deleted).unwrap(), None);
}

/// Otherwise, a key that has got a TTL by mistake would expire after the revert.
#[test]
fn a_revert_of_the_deepest_key_fits_on_a_small_stack() {
    let (store, key) = (any_store(), "/a".repeat(1_000));
    let good = store.set(&key, "good").unwrap().index();
    store.set(&key, "bad").unwrap();
    let revert = move || store.revert("/a", good).wait().unwrap()[0].node.text().map(str::to_owned);
    let reverted = thread::Builder::new().stack_size(1 << 20).spawn(revert).unwrap().join().unwrap();
    assert_eq!(reverted.as_deref(), Some("good"));
}

#[test]
fn a_revert_restores_ttls() {
    let store = any_store();
    let (long, short) = (Duration::from_secs(900), Duration::from_secs(60));
    store.put("/app/session").value("a").ttl(long).send().unwrap();
    let good = store.set("/app/port", 80).unwrap().index();
    store.put("/app/session").value("a").ttl(short).send().unwrap();
    store.put("/app/port").value(80).ttl(short).send().unwrap();
    store.put("/app").dir().if_exists().ttl(short).send().unwrap();

    assert_eq!(store.revert("/app", good).wait().unwrap().len(), 3);
    let ttl = |key| store.get(key).unwrap().ttl_at(store.now());
    assert_eq!((ttl("/app"), ttl("/app/port")), (None, None));
    assert!(ttl("/app/session") > Some(short));
    assert!(store.revert("/app", good).wait().unwrap().is_empty());
}

#[test]
#[ignore = "long"]
fn a_revert_succeeds_while_others_write() {
    let store = Store::builder().history(100_000).open().unwrap();
    let good = store.txn().set("/app/name", "web").set("/app/n/0", 0).commit().unwrap()[1].index();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for n in 0..8 {
            let (store, is_over) = (&store, &is_over);
            scope.spawn(move || {
                // Bounded, so that the history reaches back to the start.
                for value in (0..10_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    store.set(format!("/app/n/{n}"), value).unwrap();
                }
            });
        }
        let reverts: Vec<_> = (0..5).map(|_| store.revert("/app", good).wait().map(drop)).collect();
        is_over.store(true, Ordering::Relaxed);
        assert!(reverts.iter().all(Result::is_ok), "{reverts:?}");
    });
    store.revert("/app", good).wait().unwrap();
    assert_eq!(store.get("/app/n").unwrap().children().count(), 1);
}

#[test]
fn a_guard_checks_a_revert() {
    let store = any_store();
    let bad = store.set("/port", "http").unwrap().index();
    store.set("/port", 80).unwrap();
    let check = |port: Option<&spinney::Node>| {
        let is_number = port.is_none_or(|port| port.parse::<u16>().is_some());
        if is_number { Ok(()) } else { Err("not a number".to_owned()) }
    };
    let _guard = store.guard("/port", check).wait().unwrap();
    assert!(matches!(store.revert("/port", bad).wait(), Err(Error::Refused { .. })));
    assert_eq!(store.get("/port").unwrap().text(), Some("80"));
}

#[test]
fn renewals_do_no_harm_to_earlier_content() {
    let store = any_store();
    let start = store.index();
    let ttl = Duration::from_secs(900);
    store.set("/a/b", 1).unwrap();
    store.remove("/a").recursive().send().unwrap();
    store.put("/a").value(1).ttl(ttl).send().unwrap();
    store.put("/a").ttl(ttl).refresh().send().unwrap();
    store.delete("/a").unwrap();
    store.set("/a/c", 1).unwrap();
    for index in start.get()..=store.index().get() {
        assert!(store.get_at("/a", index).is_ok());
    }
    assert_eq!(store.get_at("/a", start).unwrap(), None);
    assert_eq!(store.get_at("/a/b", start.next()).unwrap().and_then(|node| node.parse()), Some(1));
}
