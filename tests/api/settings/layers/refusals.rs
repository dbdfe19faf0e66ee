//! Inputs that could be misread: each gives the right value, or a refusal that names its cause.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::Origin;
use spinney::{Error, Store};

use super::assert_contains;
use super::program::{Program, Shop, three_servers};
use crate::support::wait_until;

fn read<T>(file: Value, variables: &[(&str, &str)]) -> Result<T, Error>
where
    T: Clone + DeserializeOwned + Send + Sync + 'static,
{
    let program = Program::new(file);
    let settings = program.settings::<T>().environment("APP_").list_separator(",");
    Ok(T::clone(&settings.variables(variables.to_vec()).start().wait()?.load()))
}

fn hosts(shop: &Shop) -> Vec<&str> {
    shop.servers.iter().map(|server| &*server.host).collect()
}

#[test]
fn an_unclear_variable_fails_the_start_by_its_name() {
    let file = json!({"regions": {"euWest": {}, "useast": {}, "apSouth": {}, "ap-south": {}}});
    for (variables, cause) in [
        (&[("APP_DB_HOST", "a")][..], "APP_DB_HOST may mean db_host or db/host"),
        (
            &[("APP_SERVERS_1_HOST", "a")],
            "APP_SERVERS_1_HOST sets an item, but no layer has the item before it",
        ),
        (
            &[("APP_SERVERS", "[{}]"), ("APP_SERVERS_0_HOST", "a")],
            "APP_SERVERS_0_HOST sets an item of a list",
        ),
        (&[("APP_REGIONS_EUWEST_HOST", "a"), ("APP_REGIONS_EU_WEST_PASSWORD", "b")], "use one spelling"),
        (&[("APP_REGIONS_US_EAST_HOST", "a")], "spell that key as USEAST"),
        (&[("APP_REGIONS_AP_SOUTH_HOST", "a")], "APP_REGIONS_AP_SOUTH_HOST matches several keys"),
        (&[("APP_SERVERS", "[a,b]")], "APP_SERVERS is in quotes or brackets"),
        (&[("APP_SERVERS", "\"a,b\"")], "APP_SERVERS is in quotes or brackets"),
    ] {
        assert_contains(read::<Shop>(file.clone(), variables).unwrap_err(), cause);
    }

    let shop: Shop = read(file, &[("APP__DB_HOST", "a"), ("APP_REGIONS_EUWEST_HOST", "b")]).unwrap();
    assert_eq!((&*shop.db_host, &*shop.regions["euWest"].host), ("a", "b"));
}

#[test]
fn a_variable_sets_a_key_in_camel_case() {
    let program = Program::new(json!({"regions": {"euWest": {"maxSize": 7}}}));
    let settings = program.settings::<Shop>().environment("APP_");
    let live = settings.variables([("APP_REGIONS_EU_WEST_HOST", "a")]).start().wait().unwrap();

    let regions = Vec::from_iter(
        live.load().regions.iter().map(|(name, it)| format!("{name} {} {}", it.host, it.max_size)),
    );
    assert_eq!(regions, ["euWest a 7"]);
    assert_eq!(live.origin("regions/euWest/host"), Origin::Environment("APP_REGIONS_EU_WEST_HOST".into()));
}

#[test]
fn a_variable_does_not_pass_to_another_item() {
    let with_hosts = |hosts: &[&str]| Vec::from_iter(hosts.iter().map(|host| json!({"host": host})));
    let program = Program::new(json!({"servers": with_hosts(&["a", "b"])}));
    let settings = program.settings::<Shop>().environment("APP_");
    let live = settings.variables([("APP_SERVERS_0_PASSWORD", "of a")]).start().wait().unwrap();

    for moved in [&["b", "a"][..], &["b"], &["new", "a", "b"], &[]] {
        program.files.write(0, json!({"servers": with_hosts(moved)}));
        wait_until("the refusal", || live.problem().is_some());
        assert_contains(live.problem().unwrap(), "APP_SERVERS_0_PASSWORD would now edit another item");
        assert_eq!(hosts(&live.load())[0], "a");

        program.files.write(0, json!({"servers": with_hosts(&["a", "b"])}));
        wait_until("the repair", || live.problem().is_none());
    }

    // The item itself may change, and so may the items after it.
    program.files.write(0, json!({"servers": with_hosts(&["a2", "c", "b"])}));
    wait_until("the edit", || hosts(&live.load()) == ["a2", "c", "b"]);
    assert_eq!(live.load().servers[0].password.as_deref(), Some("of a"));
}

#[test]
fn a_variable_edits_neither_a_successor_nor_an_item_where_it_has_appended_one() {
    for (variable, later) in
        [("APP_SERVERS_0_HOST", json!([{"name": "b"}])), ("APP_SERVERS_1_HOST", json!([{"name": "a"}, {}]))]
    {
        let program = Program::new(json!({"servers": [{"name": "a"}]}));
        let live = program
            .settings::<Shop>()
            .environment("APP_")
            .variables([(variable, "x")])
            .start()
            .wait()
            .unwrap();
        program.files.write(0, json!({"servers": later}));
        wait_until("the refusal", || live.problem().is_some());
        assert_contains(live.problem().unwrap(), "would now edit another item");
    }
}

#[test]
fn ordinary_edits_beside_an_indexed_variable_apply() {
    let first = json!({"name": "a", "id": 1, "host": "a"});
    let program = Program::new(json!({"servers": [first]}));
    let settings = program.settings::<Shop>().environment("APP_");
    let live = settings.variables([("APP_SERVERS_0_PASSWORD", "x")]).start().wait().unwrap();
    program.files.write(0, json!({"servers": [first, {"id": 2, "host": "b"}]}));
    wait_until("an item without a name", || hosts(&live.load()) == ["a", "b"]);

    let program = Program::new(json!({"servers": [first]}));
    let settings = program.settings::<Shop>().environment("APP_");
    let live = settings.variables([("APP_SERVERS_1_HOST", "b")]).start().wait().unwrap();
    program.set(&live, "servers/1/maxSize", "7").unwrap();
    assert_eq!((&*live.load().servers[1].host, live.load().servers[1].max_size), ("b", 7));
}

#[test]
fn a_float_does_not_become_another_text() {
    let error = read::<BTreeMap<String, String>>(json!({"version": 1.10}), &[]).unwrap_err();
    assert_contains(error, "/app/version");
}

#[test]
fn a_bare_name_stays_in_its_map() {
    let file = json!({"search": null});
    assert_eq!(read::<BTreeMap<String, Option<u32>>>(file.clone(), &[]).unwrap()["search"], None);
    assert_eq!(read::<BTreeMap<String, Value>>(file.clone(), &[]).unwrap()["search"], Value::Null);
    assert_eq!(read::<BTreeMap<String, ()>>(file, &[]).unwrap().len(), 1);
}

#[test]
fn a_stored_field_edits_its_item_and_refuses_a_file_that_moves_the_item() {
    let program = Program::new(three_servers());
    let live = program.settings::<Shop>().guard().start().wait().unwrap();
    program.set(&live, "servers/0/host", "z").unwrap();
    assert_eq!(hosts(&live.load()), ["z", "b", "c"]);
    assert!(live.load().servers[0].password.is_some());

    program.files.write(0, json!({"servers": [{"host": "new"}, {"host": "a"}]}));
    wait_until("the file is refused", || live.problem().is_some());
    assert_eq!(hosts(&live.load()), ["z", "b", "c"]);
    drop(live);
    assert_contains(program.settings::<Shop>().start().wait().unwrap_err(), "made for another item");
}

#[test]
fn a_list_of_one_item_is_whole_only_if_it_was_written_as_a_list() {
    let program = Program::new(json!({"hosts": ["a", "b"]}));
    let live = program.settings::<BTreeMap<String, Vec<String>>>().guard().start().wait().unwrap();
    assert_contains(program.store.set("/app/hosts/0", "z").unwrap_err(), "set this key to the whole list");

    program.store.txn().write("/app/hosts", &["y"]).commit().unwrap();
    live.applied(program.store.index()).wait().unwrap();
    assert_eq!(live.load()["hosts"], ["y"]);
}

#[test]
fn a_list_that_was_stored_without_a_binding_stays_whole() {
    let program = Program::new(json!({"hosts": ["a", "b"]}));
    program.store.set("/app/hosts/0", "z").unwrap();
    let live = program.settings::<BTreeMap<String, Vec<String>>>().start().wait().unwrap();
    assert_eq!(live.load()["hosts"], ["z"]);
}

#[test]
fn a_variant_keeps_the_defaults_of_its_other_fields() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "kind")]
    enum Storage {
        #[serde(alias = "Aws")]
        S3 {
            url: String,
            #[serde(default)]
            encrypt: bool,
        },
    }
    let s3 =
        |url: &str| BTreeMap::from([("storage".to_owned(), Storage::S3 { url: url.into(), encrypt: true })]);
    for kind in ["S3", "Aws"] {
        let program = Program::new(json!({"storage": {"kind": kind, "url": "mine"}}));
        let live =
            program.settings::<BTreeMap<String, Storage>>().defaults(s3("default")).start().wait().unwrap();
        assert_eq!(*live.load(), s3("mine"));
    }
}

#[test]
fn a_blank_file_fails_the_start_unless_it_is_optional() {
    let program = Program::new(json!({}));
    program.files.write(0, "\n");
    let settings = || program.store.settings::<Shop>("/app");
    let (path, parse) = (program.files.path(0), str::parse::<toml::Table>);
    assert_contains(settings().file(&path, parse).start().wait().unwrap_err(), "is blank");
    assert_eq!(*settings().optional_file(&path, parse).start().wait().unwrap().load(), Shop::default());
}

#[test]
fn a_file_that_is_emptied_in_place_keeps_its_values() {
    let program = Program::new(json!({}));
    program.files.write(0, "workers = 3");
    let settings = program.store.settings::<Shop>("/app");
    let live =
        settings.optional_file(program.files.path(0), str::parse::<toml::Table>).start().wait().unwrap();
    std::fs::write(program.files.path(0), "").unwrap();
    wait_until("the file is refused", || live.problem().is_some());
    assert_eq!(live.load().workers, 3);
}

#[test]
fn no_text_of_a_file_or_of_an_unknown_variable_is_stored_or_shown() {
    let program = Program::new(json!({}));
    let parse = |text: &str| text.parse::<Value>().map_err(|_| format!("cannot parse {text} at line 1"));
    let settings = program.store.settings::<Shop>("/app").file(program.files.path(0), parse);
    let live = settings.environment("APP_").variables([("APP_TOKENS__HUNTER", "a")]).start().wait().unwrap();

    program.files.write(0, "password: hunter");
    wait_until("the file is refused", || live.problem().is_some());
    assert_contains(live.problem().unwrap(), "cannot be parsed at line 1");
    let stored = || {
        String::from_iter(
            program
                .store
                .view()
                .root()
                .descendants_with_hidden()
                .map(|node| String::from_utf8_lossy(node.value())),
        )
    };
    wait_until("the problem is reported", || stored().contains("cannot be parsed"));
    assert!(!(stored() + &program.warnings()).to_lowercase().contains("hunter"));
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    rank: u32,
}

#[test]
fn an_update_does_not_guess_the_owner_of_an_unknown_key() {
    let store = Store::in_memory();
    let ann = json!({"name": "ann", "rank": 1, "team": "a"});
    store
        .txn()
        .write("/list", &[&ann, &json!({"name": "bob", "rank": 2})])
        .write("/map/old", &ann)
        .commit()
        .unwrap();

    let list = store.settings::<Vec<User>>("/list").start().wait().unwrap();
    let replaced = list.update(|users| users[0] = User { name: "eve".into(), rank: 3 }).wait();
    assert_contains(replaced.unwrap_err(), "a key that the type does not know");

    let map = store.settings::<BTreeMap<String, User>>("/map").start().wait().unwrap();
    let renamed = map.update(|users| *users = [("new".into(), users["old"].clone())].into()).wait();
    assert_contains(renamed.unwrap_err(), "a key that the type does not know");
}

#[test]
fn an_update_does_not_move_an_item_away_from_its_ttl() {
    let store = Store::in_memory();
    store.txn().write("/names", &["ann", "guest", "bob"]).commit().unwrap();
    store.put("/names/1").value("guest").ttl(Duration::from_secs(3600)).send().unwrap();
    let live = store.settings::<Vec<String>>("/names").start().wait().unwrap();
    assert_contains(live.update(|names| drop(names.remove(0))).wait().unwrap_err(), "TTL");
}

#[test]
fn an_update_that_repairs_a_key_undoes_no_other_edit() {
    let program = Program::new(json!({}));
    program.store.set("/app/regions/gone/host", "a").unwrap();
    let live = program.settings::<Shop>().start().wait().unwrap();
    program.set(&live, "workers", "many").unwrap_err();
    program.store.remove("/app/regions/gone").recursive().send().unwrap();

    live.update(|shop| shop.workers = 8).wait().unwrap();
    assert_eq!((live.load().workers, live.load().regions.len()), (8, 0));
}
