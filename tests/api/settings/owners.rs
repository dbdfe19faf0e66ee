//! An unknown key or a TTL stays with its item or entry, or the update is refused. `invariants/owners.rs` has random edits.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::{Error, Store};

use crate::any_store;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Hook {
    url: String,
    color: String,
    weight: u32,
}

type Hooks = BTreeMap<String, Hook>;

/// Returns a hook as a newer version stores it, with the key `owner`.
fn stored_hook(number: u32) -> Value {
    let [url, color] = ["url", "color"].map(|field| format!("{field}{number}"));
    json!({"url": url, "color": color, "weight": number, "owner": format!("owner{number}")})
}

fn new_hook() -> Hook {
    Hook { url: "new".into(), color: "grey".into(), weight: 9 }
}

fn two_hooks() -> Store {
    store_with(&json!([stored_hook(0), stored_hook(1)]))
}

fn active_and_standby() -> Store {
    store_with(&json!({"active": stored_hook(0), "standby": stored_hook(1)}))
}

fn store_with(content: &Value) -> Store {
    let store = any_store();
    store.txn().write("/app", content).commit().unwrap();
    store
}

trait Settings: PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<T: PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> Settings for T {}

fn update<T: Settings>(store: &Store, edit: fn(&mut T)) -> Result<(), Error> {
    store.settings::<T>("/app").start().wait().unwrap().update(edit).wait().map(drop)
}

#[track_caller]
fn assert_refused<T: Settings>(store: &Store, edit: fn(&mut T)) {
    let stored = store.get("/app").unwrap();
    let error = update(store, edit).unwrap_err();
    assert!(error.to_string().contains("a TTL or a key that the type does not know"), "{error}");
    assert_eq!(store.get("/app").unwrap(), stored);
}

/// Checks that `edit` is accepted, and that the items or entries then have these `owners`.
#[track_caller]
fn assert_owners<T: Settings>(store: &Store, edit: fn(&mut T), owners: &[&str]) {
    update(store, edit).unwrap();
    let items = store.list("/app").unwrap();
    let found =
        items.iter().map(|item| store.get_as(format!("{}/owner", item.key())).unwrap().unwrap_or_default());
    assert_eq!(Vec::<String>::from_iter(found), owners);
}

#[test]
fn items_that_exchange_fields_do_not_exchange_their_unknown_keys() {
    fn exchange(hooks: &mut [Hook]) {
        let [first, second] = hooks else { panic!("there are two hooks") };
        std::mem::swap(&mut first.color, &mut second.color);
        std::mem::swap(&mut first.weight, &mut second.weight);
    }
    assert_refused::<Vec<Hook>>(&two_hooks(), |hooks| exchange(hooks));
    assert_refused::<Vec<Hook>>(&two_hooks(), |hooks| {
        exchange(hooks);
        hooks.push(new_hook());
    });
}

#[test]
fn one_field_of_one_item_or_entry_can_change() {
    let owners = ["owner0", "owner1"];
    assert_owners::<Vec<Hook>>(&two_hooks(), |hooks| hooks[0].color = "grey".into(), &owners);
    assert_owners::<Vec<Hook>>(&two_hooks(), |hooks| hooks[0].color = "color1".into(), &owners);
    assert_owners::<Vec<Hook>>(&two_hooks(), |hooks| hooks[0].weight = 1, &owners);

    let edits: [fn(&mut Hooks); 3] = [
        |hooks| hooks.get_mut("active").unwrap().url = "new".into(),
        |hooks| hooks.get_mut("active").unwrap().color = "color1".into(),
        |hooks| hooks.get_mut("active").unwrap().weight = 1,
    ];
    for edit in edits {
        assert_owners(&active_and_standby(), edit, &owners);
    }
}

#[test]
fn a_text_in_which_all_items_differ_identifies_them_unless_they_exchange_fields() {
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Swatch {
        color: String,
        weight: u32,
    }
    let raise_and_reverse = |swatches: &mut Vec<Swatch>| {
        swatches.iter_mut().for_each(|swatch| swatch.weight += 10);
        swatches.reverse();
    };
    assert_owners(&two_hooks(), raise_and_reverse, &["owner1", "owner0"]);
    assert_refused::<Vec<Swatch>>(&two_hooks(), |swatches| {
        swatches[0].color = "color1".into();
        swatches[1].color = "color0".into();
    });
}

#[test]
fn an_item_with_another_address_may_be_another_item() {
    assert_refused::<Vec<Hook>>(&two_hooks(), |hooks| hooks[0].url = "new".into());
}

#[test]
fn equal_items_do_not_exchange_their_unknown_keys() {
    let without_owner = json!({"url": "url0", "color": "color0", "weight": 0});
    let twins = || store_with(&json!([stored_hook(0), without_owner, stored_hook(1)]));
    assert_refused::<Vec<Hook>>(&twins(), |hooks| drop(hooks.remove(0)));
    assert_refused::<Vec<Hook>>(&twins(), |hooks| hooks.rotate_right(1));
    assert_owners::<Vec<Hook>>(&twins(), |hooks| hooks[1].weight = 5, &["owner0", "", "owner1"]);
    assert_owners::<Vec<Hook>>(&twins(), |hooks| hooks.insert(0, new_hook()), &["", "owner0", "", "owner1"]);
}

#[test]
fn an_entry_does_not_get_the_value_of_another() {
    let edits: [fn(&mut Hooks); 4] = [
        |hooks| *hooks.get_mut("active").unwrap() = hooks.remove("standby").unwrap(),
        |hooks| *hooks.get_mut("active").unwrap() = hooks["standby"].clone(),
        |hooks| *hooks.get_mut("active").unwrap() = Hook { weight: 7, ..hooks.remove("standby").unwrap() },
        |hooks| {
            let former = hooks.insert("active".into(), new_hook()).unwrap();
            hooks.insert("former".into(), former);
        },
    ];
    for edit in edits {
        assert_refused(&active_and_standby(), edit);
    }
}

#[test]
fn entries_can_be_modified_added_and_removed() {
    let owners = ["owner0", "owner1"];
    assert_owners::<Hooks>(
        &active_and_standby(),
        |hooks| hooks.values_mut().for_each(|hook| hook.weight += 1),
        &owners,
    );
    assert_owners::<Hooks>(
        &active_and_standby(),
        |hooks| *hooks.get_mut("active").unwrap() = new_hook(),
        &owners,
    );
    assert_owners::<Hooks>(&active_and_standby(), |hooks| drop(hooks.remove("active")), &["owner1"]);
    let copy = |hooks: &mut Hooks| drop(hooks.insert("third".into(), hooks["active"].clone()));
    assert_owners(&active_and_standby(), copy, &["owner0", "owner1", ""]);
}

#[test]
fn a_value_does_not_leave_its_unknown_keys_for_another_field_or_list() {
    #[derive(PartialEq, Serialize, Deserialize)]
    struct App {
        active: Hook,
        standby: Hook,
        spares: Vec<Hook>,
        retired: Vec<Hook>,
    }
    let app = || {
        store_with(
            &json!({"active": stored_hook(0), "standby": stored_hook(1), "spares": [stored_hook(2)], "retired": []}),
        )
    };
    assert_refused::<App>(&app(), |app| std::mem::swap(&mut app.active, &mut app.standby));
    assert_refused::<App>(&app(), |app| app.active = app.spares[0].clone());
    assert_refused::<App>(&app(), |app| app.retired.push(app.spares.remove(0)));
}

#[test]
fn an_entry_does_not_get_the_unknown_keys_of_a_lower_layer_with_the_value_of_another() {
    let defaults = json!({"active": stored_hook(0), "standby": stored_hook(1)});
    let live = any_store().settings::<Hooks>("/app").defaults(defaults).start().wait().unwrap();
    let result = live.update(|hooks| *hooks.get_mut("active").unwrap() = hooks["standby"].clone()).wait();
    assert!(matches!(&result, Err(Error::Refused { key, .. }) if key == "/app/active"), "{result:?}");
}

#[test]
fn a_value_does_not_leave_its_ttl_for_another_entry() {
    let store = store_with(&json!({"admin": "ann"}));
    store.put("/app/guest").value("bob").ttl(Duration::from_secs(3600)).send().unwrap();
    assert_refused::<BTreeMap<String, String>>(&store, |users| {
        *users.get_mut("admin").unwrap() = users.remove("guest").unwrap();
    });
}

#[test]
fn a_hidden_key_does_not_pass_to_the_next_item() {
    let store = two_hooks();
    store.set("/app/0/_note", "of the first").unwrap();
    assert_refused::<Vec<Hook>>(&store, |hooks| drop(hooks.remove(0)));
}
