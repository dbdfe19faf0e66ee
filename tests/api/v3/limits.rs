//! Enabling v3, and the limits of sizes and of the tree for its writes.

use spinney::internals::submit_v3;
use spinney::internals::tree::v3::{self, Action, Op, Put};
use spinney::{Error, Store};

use crate::support::v3::{delete, grant, open, put, put_with_lease, revoke, run, try_run, txn_of, write};

#[test]
fn enabling_takes_no_index_and_is_idempotent() {
    let store = Store::in_memory();
    let index = store.set("/a", 1).unwrap().index();
    assert!(!store.is_v3_enabled());
    assert_eq!(submit_v3(&store, txn_of([put("/a", "2")]), None).wait().unwrap(), Err(v3::Error::NotEnabled));
    store.enable_v3().unwrap();
    assert!(store.is_v3_enabled() && store.index() == index);
    assert_eq!(write(&store, put("/a", "2")), 2);
    store.enable_v3().unwrap();
    run(&store, Action::Enable);
    assert_eq!(write(&store, put("/a", "3")), 3);
}

#[test]
fn each_size_limit_names_its_setting() {
    let store = open(Store::builder().key_bytes(20).value_bytes(400).transaction_bytes(300));
    let huge = "k".repeat(9 << 20);
    for (action, expected) in [
        (txn_of([put("/a/key/that/is/too/long", "")]), "key_bytes"),
        // The key's path has three bytes for each slash.
        (txn_of([put("////////", "")]), "key_bytes"),
        (txn_of([put("/a", [0; 401])]), "value_bytes"),
        (txn_of([put("/a", [0; 200]), put("/b", [0; 200])]), "transaction_bytes"),
        (txn_of([delete(&huge)]), "segment_bytes"),
    ] {
        let error = try_run(&store, action).unwrap_err();
        assert!(
            matches!(error, Error::TooLarge { setting, .. } if setting == expected),
            "{expected}: {error}"
        );
    }
    assert_eq!(write(&store, put("/a", [0; 400])), 2);
}

#[test]
fn a_full_tree_still_renews_revokes_and_deletes() {
    let store = open(Store::builder().tree_bytes(64 << 10));
    run(&store, grant(1));
    write(&store, put_with_lease("/lock", "me", 1));
    let full = (0..200).find_map(|n| try_run(&store, txn_of([put(format!("/n/{n}"), [0; 1_000])])).err());
    assert!(matches!(full, Some(Error::NoSpace { .. })), "{full:?}");
    let attach = Op::Put(Put { key: b"/n/9".into(), value: None, lease: Some(1) });
    run(&store, txn_of([attach]));
    for action in [grant(2), txn_of([put("/n/0", [0; 1_001])])] {
        assert!(matches!(try_run(&store, action), Err(Error::NoSpace { .. })));
    }
    assert_ne!(run(&store, Action::Renew { id: 1 }).ttl_s, 0);
    run(&store, Action::Compact { revision: 2 });
    run(&store, revoke(1));
    run(&store, txn_of((0..5).map(|n| delete(&format!("/n/{n}")))));
    write(&store, put("/again", "1"));
}

/// Each directory counts with its whole path.
#[test]
fn a_short_key_with_many_parts_cannot_overfill_the_tree() {
    let store = open(Store::builder().tree_bytes(256 << 10));
    let refused = try_run(&store, txn_of([put("/".repeat(900), "")]));
    assert!(matches!(refused, Err(Error::NoSpace { .. })), "{refused:?}");
    write(&store, put("/".repeat(100), ""));
}
