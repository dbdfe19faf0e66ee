//! Guards check the writes of v3 as they check the others.

use std::sync::atomic::{AtomicBool, Ordering};

use spinney::internals::submit_v3;
use spinney::internals::tree::v3::{self, Action, KeyRange, Op, Txn};
use spinney::{Author, Error, Node, Store};

use crate::support::v3::{
    delete, grant, has_value, open, put, put_with_lease, revoke, run, try_run, txn_of, write,
};

/// Requires a file `port` with a number.
fn check(app: Option<&Node>) -> Result<(), String> {
    let port = app.and_then(|app| app.children().find(|node| node.name() == "port"));
    port.and_then(Node::parse::<u16>).map(drop).ok_or_else(|| "the port must be a number".to_owned())
}

#[track_caller]
fn refusal(store: &Store, action: Action) -> String {
    let before = store.view();
    let Err(Error::Refused { reason, .. }) = try_run(store, action) else { panic!("it is not refused") };
    assert_eq!(before.diff(&store.view()), []);
    reason
}

#[test]
fn a_guard_refuses_puts_deletions_and_moves() {
    for (dir, prefix) in [("/app", "/app"), ("/~/app", "app")] {
        let store = open(Store::builder());
        let key = |rest: &str| format!("{prefix}{rest}");
        write(&store, put(key("/port"), "80"));
        let _guard = store.guard(dir, check).wait().unwrap();
        let everything = Op::Delete(KeyRange::new([0], [0]));
        // The last put would move the port to `port/_%value`.
        for op in [put(key("/port"), "http"), delete(&key("/port")), everything, put(key("/port/tls"), "443")]
        {
            assert_eq!(refusal(&store, txn_of([op])), "the port must be a number");
        }
        let action = txn_of([put(key("/port"), "81"), put(key("-other"), "x")]);
        let author = Some(Author::User("ann".to_owned()));
        assert_eq!(submit_v3(&store, action, author.clone()).wait().unwrap().unwrap().revision, 3);
        assert_eq!(store.edits(dir).wait().unwrap()[1].author, author);
    }
}

#[test]
fn only_the_branch_that_runs_is_checked() {
    let store = open(Store::builder());
    write(&store, put("/app/port", "80"));
    let _guard = store.guard("/app", check).wait().unwrap();
    let swap = |old| {
        let (success, failure) = (vec![put("/app/port", "81")], vec![put("/app/port", "http")]);
        Action::Txn(Txn { compares: vec![has_value("/app/port", old)], success, failure })
    };
    assert!(run(&store, swap("80")).succeeded);
    refusal(&store, swap("80"));
    let unknown_lease =
        submit_v3(&store, txn_of([put_with_lease("/app/port", "82", 7)]), None).wait().unwrap();
    assert_eq!(unknown_lease, Err(v3::Error::LeaseNotFound));
}

/// The compared key is outside of the guarded directory, which stays unchanged.
#[test]
fn a_branch_that_changes_after_the_check_is_checked_again() {
    static IS_ARMED: AtomicBool = AtomicBool::new(false);
    let store = open(Store::builder());
    write(&store, put("/app/port", "80"));
    let other = store.clone();
    let interfering = move |app: Option<&Node>| {
        if IS_ARMED.swap(false, Ordering::SeqCst) {
            other.set("/switch", "on").unwrap();
        }
        check(app)
    };
    let _guard = store.guard("/app", interfering).wait().unwrap();
    let (success, failure) = (vec![put("/app/port", "http")], vec![put("/app/port", "81")]);
    IS_ARMED.store(true, Ordering::SeqCst);
    let result =
        try_run(&store, Action::Txn(Txn { compares: vec![has_value("/switch", "on")], success, failure }));
    assert!(matches!(result, Err(Error::Refused { .. })), "{result:?}");
    assert_eq!(store.get("/app/port").unwrap().text(), Some("80"));
}

#[test]
fn a_guarded_key_gets_no_lease_and_no_guard_keeps_a_lease_alive() {
    let store = open(Store::builder());
    run(&store, grant(7));
    write(&store, put_with_lease("/app/port", "80", 7));
    let _guard = store.guard("/app", check).wait().unwrap();
    assert!(refusal(&store, txn_of([put_with_lease("/app/name", "web", 7)])).contains("cannot have a lease"));
    run(&store, txn_of([put("/app/name", "web"), put_with_lease("/outside", "1", 7)]));
    run(&store, revoke(7));
    assert!(store.get("/app/port").is_err());
}
