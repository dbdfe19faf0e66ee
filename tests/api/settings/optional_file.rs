//! A file that may be missing.

use std::collections::BTreeMap;
use std::fs;

use spinney::Error;
use spinney::settings::Origin;

use crate::any_store;
use crate::support::{directory, wait_until};

type Limits = BTreeMap<String, u32>;

fn parse(text: &str) -> serde_json::Result<serde_json::Value> {
    serde_json::from_str(text)
}

#[test]
fn an_optional_file_can_appear_and_disappear() {
    let scratch = directory();
    let path = scratch.path().join("conf/app.json");
    let store = any_store();
    let limits = store.settings::<Limits>("/app").optional_file(&path, parse).start().wait().unwrap();
    assert!(limits.load().is_empty());
    limits.update(|limits| _ = limits.insert("free".to_owned(), 1)).wait().unwrap();

    fs::create_dir(path.parent().unwrap()).unwrap();
    fs::write(&path, r#"{"free": 5, "paid": 6}"#).unwrap();
    wait_until("the file is read", || limits.load().contains_key("paid"));
    assert_eq!(limits.load()["free"], 1);
    assert_eq!(limits.origin("paid"), Origin::File(path.clone()));

    fs::remove_file(&path).unwrap();
    wait_until("its values are dropped", || !limits.load().contains_key("paid"));
    assert_eq!(limits.problem(), None);
}

#[test]
fn the_values_of_a_deleted_file_stay_while_the_settings_need_them() {
    let scratch = directory();
    let path = scratch.path().join("workers.json");
    fs::write(&path, "4").unwrap();
    let store = any_store();
    let workers = store.settings::<u32>("/workers").optional_file(&path, parse).start().wait().unwrap();

    fs::remove_file(&path).unwrap();
    wait_until("the deletion is refused", || workers.problem().is_some());
    assert_eq!(*workers.load(), 4);

    store.set("/workers", 8).unwrap();
    wait_until("the store provides the value", || *workers.load() == 8 && workers.problem().is_none());
}

#[test]
fn an_optional_file_that_is_invalid_or_unreadable_stops_the_start() {
    let scratch = directory();
    let invalid = scratch.path().join("app.json");
    fs::write(&invalid, "{").unwrap();
    for path in [&invalid, scratch.path()] {
        let result = any_store().settings::<Limits>("/app").optional_file(path, parse).start().wait();
        assert!(matches!(result, Err(Error::InvalidSetting { setting: "file", .. })), "{result:?}");
    }
}
