//! serde reads a flattened `Option` as `None` after any error. Settings allow that only if a key is missing.

use std::net::IpAddr;

use serde::Deserialize;
use spinney::settings::Secret;
use spinney::{Error, Store};

use crate::any_store;

#[derive(Debug, Deserialize)]
struct App {
    #[serde(flatten)]
    tls: Option<Tls>,
    #[serde(flatten)]
    mode: Option<Mode>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct Tls {
    address: IpAddr,
    codes: Vec<u8>,
    is_strict: bool,
    pin: Secret<u32>,
    port: u16,
    user: User,
}

/// Reading a name creates an error that is harmless.
#[derive(Debug, PartialEq, Deserialize)]
#[serde(untagged)]
enum User {
    Id(u32),
    Name(String),
}

#[derive(Debug, PartialEq, Deserialize)]
enum Mode {
    Only(Vec<User>),
}

fn store_with_tls() -> Store {
    let store = any_store();
    let txn = store.txn().set("/app/address", "::1").set("/app/codes/0", 1).set("/app/codes/1", 2);
    let txn = txn.set("/app/is_strict", "yes").set("/app/pin", 1234).set("/app/port", 443);
    txn.set("/app/user", "web").set("/app/unused", "x").commit().unwrap();
    store
}

#[test]
fn a_typo_is_refused_and_names_its_key() {
    let store = store_with_tls();
    let _app = store.settings::<App>("/app").guard().start().wait().unwrap();
    for (bad_key, typo) in [
        ("/app/port", "8443x"),
        ("/app/port", "70000"),
        ("/app/port", ""),
        ("/app/address", "::1::"),
        ("/app/codes/0", "300"),
        ("/app/codes/1", "300"),
        ("/app/is_strict", "ture"),
        ("/app/pin", "hunter2"),
    ] {
        let result = store.set(bad_key, typo);
        assert!(
            matches!(&result, Err(Error::Refused { key, .. }) if key == bad_key),
            "{bad_key}={typo}: {result:?}"
        );
        assert!(!result.unwrap_err().to_string().contains("hunter2"));
    }
}

#[test]
fn good_values_are_some_and_a_missing_key_is_none() {
    let store = store_with_tls();
    let read = || store.get("/app").unwrap().deserialize::<App>().unwrap();
    assert!(read().tls.unwrap().is_strict && read().mode.is_none());

    for (n, user) in ["7", "a", "b", "c"].into_iter().enumerate() {
        store.set(format!("/app/Only/{n}"), user).unwrap();
        assert!(read().tls.is_some() && read().mode.is_some());
    }
    store.delete("/app/port").unwrap();
    assert_eq!(read().tls, None);
}
