//! Edits, earlier content and reverts, with the writes and leases of v3.

use spinney::internals::submit_v3;
use spinney::internals::tree::v3::{self, Action};
use spinney::{Author, Error, Node, Store};

use crate::support::v3::{
    delete, grant, open, put, put_with_lease, revision, revoke, run, txn_of, value_and_lease, write,
};
use crate::support::{Random, quick_and_long, seeds, wait_until};

#[test]
fn a_write_is_an_edit_with_its_author_and_the_use_of_a_lease_is_none() {
    let store = open(Store::builder());
    let author = Some(Author::User("ann".to_owned()));
    submit_v3(&store, txn_of([put("/app/a", "1"), put("/app/b", "2")]), author.clone())
        .wait()
        .unwrap()
        .unwrap();
    run(&store, grant(1));
    write(&store, put_with_lease("/app/locks/job/1", "me", 1));
    write(&store, delete("/app/locks/job/1"));
    write(&store, put_with_lease("/app/locks/job/1", "me", 1));
    run(&store, Action::Renew { id: 1 });
    run(&store, revoke(1));
    let edits = store.edits("/").wait().unwrap();
    assert_eq!(Vec::from_iter(edits.iter().map(|edit| (&edit.author, edit.changes.len()))), [(&author, 2)]);
    let replay = store.watch("/app/locks").recursive().since(1).start().unwrap();
    assert!(replay.try_iter().count() >= 4, "the history has all changes");
}

#[test]
fn a_put_or_a_delete_is_undone_although_directories_come_and_go_with_it() {
    let keys = ["/a", "/a/b", "/x/y/z"];
    let store = open(Store::builder());
    let values = || keys.map(|key| value_and_lease(&store, key));
    for operation in keys.map(|key| put(key, key)).into_iter().chain([delete("/x/y/z"), delete("/a/b")]) {
        let before = values();
        write(&store, operation.clone());
        let edit = store.edits("/").wait().unwrap().pop().unwrap();
        store.undo(&edit).wait().unwrap();
        assert_eq!(values(), before, "{operation:?}");
        write(&store, operation);
    }
}

#[test]
fn a_file_that_moves_back_when_a_lease_expires_stays_in_the_edits() {
    let store = open(Store::builder().history(1));
    write(&store, put("/a", "1"));
    let first = store.index();
    // The lease may expire before the put.
    wait_until("a key has a short lease", || {
        let _ = submit_v3(&store, Action::Grant { id: 1, ttl_s: 1 }, None).wait();
        submit_v3(&store, txn_of([put_with_lease("/a/b", "me", 1)]), None).wait().unwrap().is_ok()
    });
    wait_until("the lease expires", || store.get("/a").is_ok_and(|node| !node.is_dir()));
    store.txn().set("/other", 1).set("/other", 2).commit().unwrap();
    let edits = store.edits("/a").wait().unwrap();
    assert_eq!(edits.last().unwrap().changes.last().unwrap().node, store.get("/a").unwrap());
    assert_eq!(store.get_at("/a", first).unwrap().unwrap().text(), Some("1"));
}

#[test]
fn a_revert_leaves_leased_keys_alone() {
    let store = open(Store::builder());
    run(&store, grant(1));
    run(&store, grant(2));
    run(&store, txn_of([put("/app/port", "80"), put("/app/taken", "old"), put("/app/moved", "old")]));
    run(&store, txn_of([put_with_lease("/app/gone", "first", 1), put_with_lease("/app/held", "first", 2)]));
    let good = store.index();
    run(&store, revoke(1));
    run(&store, txn_of([put("/app/port", "81"), put("/app/moved", "new")]));
    let taken = ["/app/taken", "/app/held", "/app/new", "/app/moved/below"];
    run(&store, txn_of(taken.map(|key| put_with_lease(key, "second", 2))));

    let before = revision(&store);
    store.revert("/app", good).wait().unwrap();
    assert_eq!(revision(&store), before + 1);
    assert_eq!(value_and_lease(&store, "/app/gone"), None);
    for (key, value) in [("/app/port", "80"), ("/app/moved", "old")] {
        assert_eq!(value_and_lease(&store, key), Some((value.to_owned(), 0)), "{key}");
    }
    for key in taken {
        assert_eq!(value_and_lease(&store, key), Some(("second".to_owned(), 2)), "{key}");
    }
}

#[test]
fn the_library_can_delete_the_file_of_a_lease() {
    let store = open(Store::builder());
    run(&store, grant(1));
    write(&store, put_with_lease("/a", "1", 1));
    let path = format!("{}/{:016x}", v3::LEASES_DIR, 1);
    assert_eq!(store.delete(&path).unwrap().key().as_str(), path);
    assert_eq!(value_and_lease(&store, "/a"), None);
}

/// Returns path and value of the files at and below `top`, with or without those that have a lease.
fn files(top: Option<&Node>, with_leased: bool) -> Vec<(String, Vec<u8>)> {
    let nodes = top.into_iter().flat_map(|top| std::iter::once(top).chain(top.descendants_with_hidden()));
    let files = nodes.filter(|node| !node.is_dir() && (with_leased || v3::metadata(node).lease == 0));
    files.map(|file| (file.key().to_string(), file.value().to_vec())).collect()
}

/// Makes forty random writes. The keys lie below each other, so files move, and directories come and go.
fn write_randomly(store: &Store, seed: u64) -> Vec<spinney::View> {
    const KEYS: &[&str] = &["/t/a", "/t/a/b", "/t/a/b/c", "/t/a/", "/t/d", "/t/d/e", "/t"];
    let mut random = Random::new(seed);
    run(store, grant(1));
    let step = |step: u32| {
        let (key, value) = (KEYS[random.below(KEYS.len() as u64) as usize], step.to_string());
        let actions = match random.below(8) {
            0 => vec![revoke(1), grant(1)],
            1 | 2 => vec![txn_of([put_with_lease(key, value, 1)])],
            3 | 4 => vec![txn_of([delete(key)])],
            _ => vec![txn_of([put(key, value)])],
        };
        actions.into_iter().for_each(|action| drop(run(store, action)));
        store.view()
    };
    (0..40).map(step).collect()
}

quick_and_long!(earlier_content_is_exact_from_the_history_and_has_the_permanent_keys_from_the_edits, 4, 20);

fn earlier_content_is_exact_from_the_history_and_has_the_permanent_keys_from_the_edits(count: u64) {
    for (seed, history) in seeds(0..count).flat_map(|seed| [(seed, 1), (seed, 10_000)]) {
        let store = open(Store::builder().history(history));
        let views = write_randomly(&store, seed);
        store.txn().set("/other", 1).set("/other", 2).commit().unwrap();
        for view in views {
            let (found, expected) = (store.get_at("/t", view.index()).unwrap(), view.get("/t").ok());
            let expected = files(expected.as_ref(), history > 1);
            assert_eq!(files(found.as_ref(), true), expected, "seed {seed}, at {}", view.index());
        }
    }
}

quick_and_long!(a_revert_restores_all_permanent_keys_and_no_leased_one_or_names_the_obstacle, 10, 60);

fn a_revert_restores_all_permanent_keys_and_no_leased_one_or_names_the_obstacle(count: u64) {
    for (seed, history) in seeds(0..count).flat_map(|seed| [(seed, 1), (seed, 10_000)]) {
        let store = open(Store::builder().history(history));
        let earlier = write_randomly(&store, seed).swap_remove(seed as usize % 40);
        let before = store.view();
        if let Err(error) = store.revert("/t", earlier.index()).wait() {
            let Error::NotADirectory { key, .. } = error else { panic!("seed {seed}: {error}") };
            assert_ne!(v3::metadata(&store.get(key).unwrap()).lease, 0, "seed {seed}");
            assert_eq!(store.index(), before.index());
            continue;
        }
        let views = [&earlier, &before, &store.view()].map(|view| view.root().clone());
        for key in
            views.iter().flat_map(Node::descendants_with_hidden).filter_map(|node| v3::key_of(node.key()))
        {
            let [earlier, before, after] = [0, 1, 2]
                .map(|at| v3::get(&views[at], &key).map(|file| (file.value(), v3::metadata(file).lease)));
            let is_leased = |found: &(_, i64)| found.1 != 0;
            let expected = before.filter(is_leased).or(earlier.filter(|found| !is_leased(found)));
            assert_eq!(after, expected, "seed {seed}, {key:?}: first {earlier:?}, then {before:?}");
        }
    }
}
