//! Registrations that write their key in the background.

use std::time::Duration;

use spinney::{Error, Store};

use super::TIMEOUT;
use crate::any_store;
use crate::support::{register, wait_until};

#[test]
fn bad_input_fails_at_once() {
    let store = Store::builder().transaction_bytes(1_000).open().unwrap();
    assert!(matches!(store.announce("/\0", "", TIMEOUT), Err(Error::InvalidKey { .. })));
    assert!(matches!(store.announce("/", "", TIMEOUT), Err(Error::RootReadOnly { .. })));
    assert!(matches!(store.announce("/web/1", "", Duration::ZERO), Err(Error::InvalidLock { .. })));
    assert!(matches!(store.announce("/web/1", [0; 900], TIMEOUT), Err(Error::TooLarge { .. })));

    store.close();
    assert!(matches!(store.announce("/web/1", "", TIMEOUT), Err(Error::Closed)));
}

#[test]
fn a_refusal_is_visible_until_its_cause_is_fixed() {
    let store = any_store();
    let here = store.announce("/web/1", "starting", TIMEOUT).unwrap();
    assert!(store.get("/web/1").is_ok());
    store.txn().remove("/web", |web| web.recursive()).set("/web", "a file is in the way").commit().unwrap();
    assert!(store.announce("/web/2", "", TIMEOUT).is_err());
    wait_until("the refusal is known", || here.problem().is_some() && !store.status().warnings.is_empty());
    assert_eq!(here.problem().as_ref(), store.status().warnings.first());
    assert!(store.status().warnings[0].starts_with("/web/1 cannot be registered: "));

    store.delete("/web").unwrap();
    wait_until("the refusal is over", || here.problem().is_none());
    assert_eq!(store.get("/web/1").unwrap().text(), Some("starting"));
    assert!(store.status().warnings.is_empty());

    drop(here);
    wait_until("the key is deleted", || store.get("/web/1").is_err());
}

#[test]
fn a_registration_yields_to_its_successor_and_returns_when_that_gives_up() {
    let store = any_store();
    let old = store.announce("/web/1", "old", TIMEOUT).unwrap();
    wait_until("the key is written", || old.problem().is_none());
    let new = register(&store, "/web/1", "new", TIMEOUT);
    assert!(old.problem().unwrap().starts_with("another client has written /web/1"));
    assert_eq!((new.problem(), store.status().warnings.len()), (None, 1));

    drop(new);
    wait_until("the old key is back", || store.get("/web/1").is_ok_and(|node| node.value() == b"old"));
    old.set("still here").wait().unwrap();
    assert_eq!((old.problem(), old.lost().wait_timeout(Duration::ZERO).unwrap()), (None, None));

    store.close();
    assert!(old.problem().unwrap().contains("the store is closed"));
}

#[test]
fn the_directories_of_a_leased_key_go_with_it() {
    let store = any_store();
    store.put("/pool/made").dir().send().unwrap();
    let here = ["/pool/first/net/address", "/pool/made/address"]
        .map(|key| store.announce(key, "", TIMEOUT).unwrap());
    let lease = store.lease(TIMEOUT).wait().unwrap();
    ["/pool/second/a", "/pool/second/b"].into_iter().for_each(|key| drop(lease.put(key, "").wait().unwrap()));

    drop(here);
    lease.revoke().wait().unwrap();
    wait_until("only the explicit directory is left", || {
        store.get("/pool").unwrap().descendants().count() == 1
    });
    assert!(store.get("/pool/made").is_ok());
}

#[test]
fn the_directory_of_an_expired_lease_goes_with_it() {
    let store = Store::in_memory();
    let ttl = Duration::from_millis(20);
    let renewed = store.txn().put("/pool/first/address", |put| put.ttl(ttl));
    renewed.put("/pool/first/address", |put| put.if_exists().ttl(ttl).refresh()).commit().unwrap();
    wait_until("the instance is gone", || store.list("/pool").unwrap().is_empty());
}
