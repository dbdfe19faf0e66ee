//! Environment variables below the store. `invariants` covers their combinations with the other layers.

use serde::{Deserialize, Serialize};
use spinney::settings::{Live, Origin, Secret};
use spinney::{Error, Store};

use super::variables::has_variables;
use crate::any_store;
use crate::support::wait_until;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
struct App {
    pool_size: u32,
    banner: Option<String>,
    hosts: Vec<String>,
    tokens: Vec<Secret<String>>,
    users: Vec<User>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
struct User {
    name: String,
    #[serde(skip_serializing)]
    is_admin: bool,
}

fn start(store: &Store) -> Result<Live<App>, Error> {
    store.settings("/app").environment_defaults("POD").start().wait()
}

#[test]
fn a_variable_counts_while_the_store_lacks_its_key() {
    if !has_variables(&[("POD__POOLSIZE", "4"), ("POD__BANNER", "hello")]) {
        return;
    }
    let store = any_store();
    let app = start(&store).unwrap();
    assert_eq!(app.origin("poolSize"), Origin::Environment("POD__POOLSIZE".to_owned()));

    app.update(|app| app.pool_size *= 2).wait().unwrap();
    assert_eq!(app.load().pool_size, 8);
    assert!(matches!(app.origin("poolSize"), Origin::Store(_)));
    assert_eq!(store.list("/app").unwrap().len(), 1, "other variables are not copied");

    store.delete("/app/poolSize").unwrap();
    wait_until("the variable counts again", || app.load().pool_size == 4);
}

#[test]
fn a_list_in_the_store_never_gets_items_from_variables() {
    if !has_variables(&[("POD__HOSTS__0", "a"), ("POD__HOSTS__1", "b"), ("POD__HOSTS__2", "c")]) {
        return;
    }
    let store = any_store();
    let app = start(&store).unwrap();
    app.update(|app| app.hosts.truncate(2)).wait().unwrap();
    assert_eq!(app.load().hosts, ["a", "b"]);
    assert_eq!(app.origin("hosts/2"), Origin::Default);

    store.delete("/app/hosts/0").unwrap();
    wait_until("one item is left", || app.load().hosts == ["b"]);
    store.delete("/app/hosts/1").unwrap();
    wait_until("the list is empty", || app.load().hosts.is_empty());
    store.remove("/app/hosts").recursive().send().unwrap();
    wait_until("the variables count again", || app.load().hosts == ["a", "b", "c"]);
}

#[test]
fn an_update_does_not_remove_leak_or_lose_the_value_of_a_variable() {
    let variables =
        [("POD__BANNER", "hello"), ("POD__TOKENS", r#"["hunter2"]"#), ("POD__USERS__0__IS_ADMIN", "yes")];
    if !has_variables(&variables) {
        return;
    }
    let store = any_store();
    let app = start(&store).unwrap();
    let assert_refused = |edit: fn(&mut App), reason: &str| {
        let error = app.update(edit).wait().unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    };
    assert_refused(|app| app.banner = None, "while the environment variable POD__BANNER is set");
    assert_refused(|app| app.tokens.push("new".to_owned().into()), "copy this secret from the environment");
    assert_refused(|app| app.users.push(User::default()), "/app/users/0/is_admin: the list would replace");
    assert!(app.load().users[0].is_admin);
    assert!(store.get("/app").is_err());
}

#[test]
fn a_bad_variable_is_named_unless_the_store_hides_it() {
    if !has_variables(&[("POD__POOLSIZE", "many")]) {
        return;
    }
    let store = any_store();
    let error = start(&store).unwrap_err().to_string();
    assert!(error.contains("(environment variable POD__POOLSIZE)"), "{error}");
    store.set("/app/poolSize", 2).unwrap();
    assert_eq!(start(&store).unwrap().load().pool_size, 2);
}

#[test]
fn a_key_in_the_wrong_case_does_not_switch_a_variable_off() {
    if !has_variables(&[("POD__POOLSIZE", "4")]) {
        return;
    }
    let store = any_store();
    store.set("/app/PoolSize", 9).unwrap();
    let below = start(&store).unwrap();
    let above = store.settings::<App>("/app").environment("POD").start().wait().unwrap();
    for app in [below, above] {
        assert_eq!(app.load().pool_size, 4);
        assert_eq!(app.origin("poolSize"), Origin::Environment("POD__POOLSIZE".to_owned()));
        assert_eq!(app.unknown(), ["/app/PoolSize"]);
    }
}
