//! A file as a layer below the store's values.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use spinney::settings::{Live, Origin, Secret};
use spinney::{Error, Store};
use tempfile::TempDir;

use crate::any_store;
use crate::support::run::Run as _;
use crate::support::this_program;
use crate::support::{directory, wait_until};

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
struct App {
    greeting: String,
    limits: BTreeMap<String, u32>,
    hosts: Vec<String>,
}

fn start(store: &Store, path: &Path) -> Result<Live<App>, Error> {
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
    store.settings::<App>("/app").file(path, parse).start().wait()
}

fn json(greeting: &str) -> String {
    format!(r#"{{"greeting": "{greeting}", "limits": {{"free": 1, "paid": 2}}, "hosts": ["a", "b"]}}"#)
}

/// Starts settings with a file in a new directory.
fn started(greeting: &str) -> (TempDir, PathBuf, Store, Live<App>) {
    let data = directory();
    let path = data.path().join("app.json");
    fs::write(&path, json(greeting)).unwrap();
    let store = Store::in_memory();
    let app = start(&store, &path).unwrap();
    (data, path, store, app)
}

#[test]
fn the_store_replaces_lists_and_merges_maps_of_the_file() {
    let data = directory();
    let path = data.path().join("app.json");
    fs::write(&path, json("hello")).unwrap();
    let store = any_store();
    let index = store.set("/app/limits/free", 10).unwrap().index();
    let app = start(&store, &path).unwrap();
    let limits = |free, paid| BTreeMap::from([("free".to_owned(), free), ("paid".to_owned(), paid)]);
    let hosts = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect();
    let expected = App { greeting: "hello".to_owned(), limits: limits(10, 2), hosts: hosts(&["a", "b"]) };
    assert_eq!(*app.load(), expected);
    assert_eq!(app.origin("limits/free"), Origin::Store(index));
    assert_eq!(app.origin("limits/paid"), Origin::File(path.clone()));
    assert_eq!(app.origin("limits/none"), Origin::Default);
    assert_eq!(app.origin("hosts/1"), Origin::File(path.clone()));
    store.txn().write("/app/hosts", &["c"]).commit().unwrap();
    wait_until("the list is replaced", || app.load().hosts == ["c"]);
    assert_eq!(app.origin("hosts/1"), Origin::Default, "the list in the store replaces the one in the file");
}

#[test]
fn null_in_a_file_is_no_value() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct App {
        port: Option<u16>,
        name: Option<String>,
    }
    let data = directory();
    let path = data.path().join("app.json");
    fs::write(&path, r#"{"port": null, "name": null}"#).unwrap();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
    let app = any_store().settings::<App>("/app").file(&path, parse).start().wait().unwrap();
    assert_eq!(*app.load(), App { port: None, name: None });
}

#[test]
fn each_replacement_of_the_file_is_one_update() {
    let (data, path, store, app) = started("0");
    let mut updates = app.updates();
    assert_eq!(updates.recv().unwrap().greeting, "0");

    // In place, in several writes.
    fs::write(&path, "{").unwrap();
    fs::write(&path, json("1")).unwrap();
    assert_eq!(updates.recv().unwrap().greeting, "1");
    // By a rename, as editors do it.
    fs::write(data.path().join("new"), json("2")).unwrap();
    fs::rename(data.path().join("new"), &path).unwrap();
    assert_eq!(updates.recv().unwrap().greeting, "2");

    fs::write(&path, "no JSON").unwrap();
    wait_until("the problem is found", || app.problem().is_some());
    assert!(
        app.problem().unwrap().reason.contains("app.json: the file cannot be parsed"),
        "{:?}",
        app.problem()
    );
    wait_until("all members can see it", || app.members().unwrap()[0].problem == app.problem());
    assert_eq!(app.load().greeting, "2");
    // An edit of the store does not hide the file's problem.
    store.set("/app/limits/free", 9).unwrap();
    assert_eq!(updates.recv().unwrap().limits["free"], 9);
    assert!(app.problem().is_some());
    fs::write(&path, json("3")).unwrap();
    assert_eq!(updates.recv().unwrap().greeting, "3");
    assert_eq!(app.problem(), None);
}

#[test]
fn the_values_of_a_deleted_file_stay_in_force() {
    let (_data, path, store, app) = started("hello");
    fs::remove_file(&path).unwrap();
    wait_until("the problem is found", || app.problem().is_some());
    let reason = app.problem().unwrap().reason;
    assert!(reason.starts_with(&format!("{}: No such file", path.display())), "{reason}");
    assert!(reason.ends_with("put it back, or restart the program without it"), "{reason}");
    // The file still counts below an edit of the store.
    store.set("/app/limits/free", 9).unwrap();
    wait_until("the edit is active", || app.load().limits["free"] == 9);
    assert!(app.load().greeting == "hello" && app.problem().is_some());
    fs::write(&path, json("hello")).unwrap();
    wait_until("the problem is over", || app.problem().is_none());
}

/// Kubernetes replaces the link `..data` to a directory with all files.
#[test]
fn a_file_behind_a_replaced_link_is_followed() {
    let data = directory();
    let link = |version: &str| {
        fs::create_dir(data.path().join(version)).unwrap();
        fs::write(data.path().join(version).join("app.json"), json(version)).unwrap();
        symlink(version, data.path().join("..new")).unwrap();
        fs::rename(data.path().join("..new"), data.path().join("..data")).unwrap();
    };
    link("v1");
    let path = data.path().join("app.json");
    symlink("..data/app.json", &path).unwrap();
    let store = any_store();
    let app = start(&store, &path).unwrap();
    let mut updates = app.updates();
    assert_eq!(updates.recv().unwrap().greeting, "v1");
    link("v2");
    fs::remove_dir_all(data.path().join("v1")).unwrap();
    assert_eq!(updates.recv().unwrap().greeting, "v2");
}

/// Releases are often directories, and a link names the current one.
#[test]
fn the_targets_of_links_are_followed() {
    let data = directory();
    let [current, new] = ["current", "new"].map(|name| data.path().join(name));
    let files = ["v1", "v2"].map(|name| data.path().join("releases").join(name).join("app.json"));
    for file in &files {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, json("first")).unwrap();
    }
    symlink("releases/v1", &current).unwrap();
    let store = any_store();
    let app = start(&store, &current.join("app.json")).unwrap();
    let mut updates = app.updates();
    assert_eq!(updates.recv().unwrap().greeting, "first");
    fs::write(&files[1], json("second")).unwrap();
    symlink("releases/v2", &new).unwrap();
    fs::rename(&new, &current).unwrap();
    assert_eq!(updates.recv().unwrap().greeting, "second");
    // With the byte order mark of an editor.
    fs::write(&files[1], "\u{feff}".to_owned() + &json("third")).unwrap();
    assert_eq!(updates.recv().unwrap().greeting, "third");
}

#[test]
fn a_missing_or_invalid_file_is_an_error_at_the_start() {
    let data = directory();
    let path = data.path().join("app.json");
    let store = any_store();
    let missing = start(&store, &path).unwrap_err();
    assert!(missing.to_string().contains("app.json: No such file"), "{missing}");
    fs::write(&path, "[").unwrap();
    let invalid = start(&store, &path).unwrap_err();
    assert!(matches!(invalid, Error::InvalidSetting { setting: "file", .. }), "{invalid}");
    // Parsers of TOML show the line, which can contain a secret.
    let parse =
        |_: &str| Err::<(), _>("error at line 1, column 12\n1 | password = hunter2\n  |  ^".to_owned());
    let quoted = store.settings::<App>("/app").file(&path, parse).start().wait().unwrap_err();
    assert!(quoted.to_string().ends_with("app.json: the file cannot be parsed at line 1"), "{quoted}");
}

#[test]
fn an_error_names_the_file_that_has_the_value() {
    let data = directory();
    let path = data.path().join("app.json");
    fs::write(&path, r#"{"greeting": "hello", "limits": {"free": "many", "paid": 2}, "hosts": []}"#).unwrap();
    let store = any_store();
    let reason = r#"cannot read /app/limits/free: "many" is not a whole number from 0 to 4294967295"#;
    let in_file = start(&store, &path).unwrap_err().to_string();
    let way_out = "; correct the value at its source and start again";
    let without_value = reason.replace(r#""many""#, "the value");
    assert_eq!(in_file, format!("{without_value} (file {}){way_out}", path.display()));
    store.set("/app/limits/free", "many").unwrap();
    let way_out = "; correct /app/limits/free and start again";
    assert_eq!(start(&store, &path).unwrap_err().to_string(), format!("{reason}{way_out}"));

    store.set("/app/limits/free", 10).unwrap();
    let app = start(&store, &path).unwrap();
    assert_eq!(app.origin("greeting").to_string(), format!("file {}", path.display()));
    let edit = store.set("/app/limits/free", "").unwrap();
    wait_until("the edit is refused", || app.problem().is_some());
    let problem = app.problem().unwrap();
    assert_eq!(problem.to_string().split_once(": ").unwrap().0, "/app/limits/free");
    // A mirror's member writes reports meanwhile, so the problem may be found at a later index.
    assert!((edit.index()..=store.index()).contains(&problem.index), "{problem:?}");
}

#[test]
fn an_edit_cannot_delete_a_value_of_the_file() {
    let (_data, path, store, app) = started("hello");
    let delete = |app: &mut App| app.limits.retain(|name, _| name != "free");
    let index = store.index();
    let refused = app.update(delete).wait().unwrap_err();
    let reason = format!("refused: /app/limits/free: delete this value in the file {}", path.display());
    assert_eq!((refused.to_string(), store.index()), (reason, index));

    app.update(|app| app.hosts.clear()).wait().unwrap();
    app.update(|app| app.limits.extend([("free".to_owned(), 10)])).wait().unwrap();
    assert_eq!((app.load().hosts.len(), app.load().limits["free"]), (0, 10));
    assert!(
        store.get("/app/limits/paid").is_err(),
        "the file still decides about values that did not change"
    );
    assert!(app.update(delete).wait().is_err(), "the value of the file would return");
}

/// Runs in its own process, because it changes the working directory.
#[test]
fn a_relative_file_is_followed_after_the_working_directory_has_changed() {
    let Ok(data) = std::env::var("DIRECTORY_WITH_SETTINGS") else {
        let data = directory();
        let name = "settings::files::a_relative_file_is_followed_after_the_working_directory_has_changed";
        let mut alone = this_program::command();
        let output = alone.args(["--exact", name]).env("DIRECTORY_WITH_SETTINGS", data.path()).run();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(printed.contains("test result: ok. 1 passed"), "{printed}");
        return;
    };
    let path = Path::new(&data).join("app.json");
    fs::write(&path, json("hello")).unwrap();
    std::env::set_current_dir(&data).unwrap();
    let store = any_store();
    let app = start(&store, Path::new("app.json")).unwrap();
    std::env::set_current_dir("/").unwrap();
    fs::write(&path, json("bye")).unwrap();
    wait_until("the file is read again", || app.load().greeting == "bye");
}

#[test]
fn a_bad_edit_of_the_file_does_not_stop_those_of_the_store() {
    let (_data, path, store, app) = started("hello");
    fs::write(&path, r#"{"greeting": "hello", "limits": {"free": "many", "paid": 7}, "hosts": []}"#).unwrap();
    wait_until("the edit is refused", || {
        app.problem().is_some_and(|problem| problem.key == "/app/limits/free")
    });
    store.set("/app/greeting", "bye").unwrap();
    wait_until("the store's value is active", || app.load().greeting == "bye");
    assert!(
        app.load().limits["paid"] == 2 && app.load().hosts.len() == 2,
        "the file's last values stay active"
    );
    assert!(app.problem().unwrap().reason.ends_with("app.json)"));

    store.set("/app/limits/free", 10).unwrap();
    wait_until("the file is good now", || app.load().limits["paid"] == 7 && app.load().hosts.is_empty());
    assert_eq!((app.load().limits["free"], app.problem()), (10, None));
}

#[test]
fn a_check_that_refuses_the_file_names_it() {
    let data = directory();
    let path = data.path().join("workers.json");
    fs::write(&path, r#"{"workers": 4}"#).unwrap();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
    let check =
        |app: &BTreeMap<String, u32>| if app["workers"] > 0 { Ok(()) } else { Err("0 workers do no work") };
    let store = any_store();
    let app = store.settings::<BTreeMap<String, u32>>("/app").file(&path, parse).check(check);
    let app = app.start().wait().unwrap();
    fs::write(&path, r#"{"workers": 0}"#).unwrap();
    wait_until("the edit is refused", || app.problem().is_some());
    let expected = format!("/app: 0 workers do no work (file {})", path.display());
    assert_eq!((app.problem().unwrap().to_string(), app.load()["workers"]), (expected, 4));
}

/// Starts settings of any type with this file.
fn with_file<T>(store: &Store, text: &str) -> (TempDir, Result<Live<T>, Error>)
where
    T: serde::de::DeserializeOwned + Send + Sync + 'static,
{
    let data = directory();
    let path = data.path().join("app.json");
    fs::write(&path, text).unwrap();
    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text);
    (data, store.settings("/app").file(&path, parse).guard().start().wait())
}

#[test]
fn an_edit_does_not_copy_a_secret_of_the_file() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct Backend {
        host: String,
        password: Secret<String>,
    }
    let store = any_store();
    let (_data, app) = with_file::<Vec<Backend>>(&store, r#"[{"host": "a", "password": "hunter2"}]"#);
    let app = app.unwrap();
    let refused = app.update(|backends| backends[0].host = "b".to_owned()).wait().unwrap_err().to_string();
    assert!(
        refused.starts_with("refused: /app/0/password: the edit would copy this secret from the file"),
        "{refused}"
    );
    assert!(store.get("/app").is_err());
    app.update(|backends| backends[0].password = Secret::new("new".to_owned())).wait().unwrap();
    app.update(|backends| backends[0].host = "b".to_owned()).wait().unwrap();
}

#[test]
fn single_items_in_the_store_keep_the_others_of_the_file() {
    let store = any_store();
    let (_data, app) = with_file::<BTreeMap<String, Vec<String>>>(&store, r#"{"origins": ["a", "b"]}"#);
    let app = app.unwrap();
    for (key, value, expected) in [("1", "c", &["a", "c"][..]), ("2", "d", &["a", "c", "d"])] {
        app.applied(store.set(format!("/app/origins/{key}"), value).unwrap().index()).wait().unwrap();
        assert_eq!(app.load()["origins"], expected);
    }
    app.update(|app| app.get_mut("origins").unwrap().truncate(1)).wait().unwrap();
    assert_eq!(app.load()["origins"], ["a"]);
}

#[test]
fn the_store_can_choose_another_variant_than_the_file() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Storage {
        Disk { path: String },
        Remote { name: String },
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct App {
        direct: Storage,
        #[serde(flatten)]
        flattened: Storage,
        #[serde(flatten)]
        buffered: Buffered,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Buffered {
        backup: Storage,
    }
    let store = any_store();
    let disk = r#""Disk": {"path": "data"}"#;
    let (_data, app) =
        with_file::<App>(&store, &format!(r#"{{"direct": {{{disk}}}, {disk}, "backup": {{{disk}}}}}"#));
    let app = app.unwrap();
    let remote = || Storage::Remote { name: "assets".to_owned() };
    let all = move || App { direct: remote(), flattened: remote(), buffered: Buffered { backup: remote() } };
    app.update(move |app| *app = all()).wait().unwrap();
    assert_eq!(*app.load(), all());
    assert!(store.get("/app/direct/Remote/name").is_ok() && store.get("/app/direct/Disk").is_err());
}

#[test]
fn null_and_surplus_items_in_a_list_of_the_file_are_errors() {
    let store = any_store();
    let (_data, null) =
        with_file::<BTreeMap<String, Vec<Option<String>>>>(&store, r#"{"hosts": ["a", null]}"#);
    let null = null.unwrap_err().to_string();
    assert!(null.ends_with("app.json: hosts: a list cannot contain `null`"), "{null}");
    let surplus = with_file::<[u8; 2]>(&store, "[1, 2, 3]").1.unwrap_err().to_string();
    assert!(
        surplus.starts_with("cannot read /app/2: the list has 3 items, but 2 are needed (file"),
        "{surplus}"
    );
}

#[test]
fn an_edit_that_the_file_prevents_names_the_way_out() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct User {
        name: String,
        #[serde(skip_serializing, default)]
        password: String,
    }
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "t", content = "c")]
    enum Retry {
        Never,
        Times(u32),
    }
    let store = any_store();
    let (_data, users) = with_file::<Vec<User>>(&store, r#"[{"name": "ann", "password": "pa"}]"#);
    let users = users.unwrap();
    let refused = users.update(|users| users.push(users[0].clone())).wait().unwrap_err().to_string();
    assert!(
        refused.starts_with("refused: /app/0/password: ") && refused.ends_with("in the file"),
        "{refused}"
    );
    assert_eq!(users.load()[0].password, "pa");

    let store = any_store();
    let (_data, retry) = with_file::<Retry>(&store, r#"{"t": "Times", "c": 1}"#);
    let retry = retry.unwrap();
    retry.update(|retry| *retry = Retry::Never).wait().unwrap();
    assert!(matches!(*retry.load(), Retry::Never), "the content of another variant is not in the way");
}
