//! The keys that replicas report: origins, unknown keys and secrets.

#![allow(dead_code, reason = "the types are only read")]

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use spinney::http::{Running, Server};
use spinney::internals::codec;
use spinney::settings::{Live, Problem, Secret};
use spinney::{Index, Store};

use crate::support::http_client::Client;
use crate::support::wait_until;

/// Server of a store.
pub(super) struct Api(Running);

impl Api {
    pub(super) fn start(store: &Store) -> Self {
        Self(Server::new(store.clone()).listen(TcpListener::bind("127.0.0.1:0").unwrap()).start().unwrap())
    }

    pub(super) fn get(&self, target: &str) -> Value {
        let mut connection = Client::new(self.0.addresses()[0]).unwrap();
        let response = connection.call("GET", &format!("/spinney/v1/settings{target}"), None).unwrap();
        serde_json::from_str(&response.text()).unwrap()
    }

    #[cfg(feature = "settings-file")]
    pub(super) fn metrics(&self) -> String {
        Client::new(self.0.addresses()[0]).unwrap().call("GET", "/metrics", None).unwrap().text()
    }

    /// Returns each key below `/app` with its origins, as `path=origin`.
    fn origins(&self) -> Vec<String> {
        let line = |(key, origins): (&String, &Value)| {
            let origins: Vec<_> = origins.as_object().unwrap().keys().cloned().collect();
            format!("{}={}", &key["/app/".len()..], origins.join(","))
        };
        self.get("/app")["keys"].as_object().unwrap().iter().map(line).collect()
    }

    fn secrets(&self, key: &str) -> Value {
        self.get(&format!("{key}?outline=true"))["secrets"].clone()
    }

    #[track_caller]
    fn expect(&self, field: &str, expected: Value) {
        let has_come = crate::support::becomes_true(|| self.get("/app")[field] == expected);
        assert!(has_come, "{field} is not {expected}: {:#}", self.get("/app"));
    }

    #[cfg(feature = "connect")]
    pub(super) fn mirror(&self) -> Store {
        let connector = Store::connector([format!("http://{}", self.0.addresses()[0])]);
        connector.request_timeout(Duration::from_secs(60)).connect().unwrap()
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct App {
    db: Db,
    users: BTreeMap<String, User>,
    auth: Option<Auth>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Db {
    #[serde(alias = "address")]
    url: String,
    timeout: Duration,
    password: Option<Secret<String>>,
}

#[derive(Deserialize)]
struct User {
    #[serde(rename = "e-mail")]
    mail: String,
    token: Option<Secret<String>>,
}

#[derive(Deserialize)]
enum Auth {
    Open,
    Basic { user: String, password: Secret<String> },
    Keys(Vec<Secret<String>>),
}

#[derive(Deserialize)]
struct Newer {
    cache: Option<Db>,
}

fn app_secrets() -> Value {
    json!(["/app/auth/Basic/password", "/app/auth/Keys/*", "/app/db/password", "/app/users/*/token"])
}

fn served(values: &[(&str, &str)]) -> (Store, Api) {
    let store = Store::in_memory();
    values.iter().for_each(|(path, value)| drop(store.set(format!("/app/{path}"), value).unwrap()));
    let api = Api::start(&store);
    (store, api)
}

fn start<T: DeserializeOwned + Send + Sync + 'static>(store: &Store, dir: &str) -> Live<T> {
    store.settings(dir).start().wait().unwrap()
}

#[test]
fn keys_have_their_origins_and_a_typo_its_nearest_name() {
    let values = [("db/address", "a"), ("db/timout", "1s"), ("users/amy/e-mail", "b"), ("zzz/deep", "c")];
    let (store, api) = served(&values);
    let _app = start::<App>(&store, "/app");
    let expected = [
        "auth=default",
        "db/address=store",
        "db/password=default",
        "db/timeout=default",
        "users/amy/e-mail=store",
        "users/amy/token=default",
    ];
    assert_eq!(api.origins(), expected);
    api.expect("unknown", json!({"/app/db/timout": "/app/db/timeout", "/app/zzz": null}));
    store.remove("/app/db/timout").send().unwrap();
    api.expect("unknown", json!({"/app/zzz": null}));
}

#[test]
fn the_typo_in_a_refused_edit_is_named_and_the_origins_stay_those_of_the_active_value() {
    let (store, api) = served(&[]);
    let app = start::<App>(&store, "/app");
    let before = api.origins();
    store.set("/app/users/amy/email", "a").unwrap();
    api.expect("unknown", json!({"/app/users/amy/email": "/app/users/amy/e-mail"}));
    assert!(app.problem().is_some() && api.origins() == before);
}

#[test]
fn a_key_that_one_type_knows_is_not_unknown() {
    let (store, api) = served(&[("cache/url", "a"), ("cache/ulr", "b"), ("db/url", "c"), ("inner/url", "d")]);
    let _app = start::<App>(&store, "/app");
    api.expect("unknown", json!({"/app/cache": null, "/app/inner": null}));
    let newer = start::<Newer>(&store, "/app");
    api.expect("unknown", json!({"/app/cache/ulr": "/app/cache/url", "/app/inner": null}));
    let _inner = start::<Db>(&store, "/app/inner");
    drop(newer);
    api.expect("unknown", json!({"/app/cache": null}));
}

#[test]
fn secrets_are_known_without_a_value_and_after_the_replica_has_stopped() {
    let (store, api) = served(&[]);
    drop(start::<App>(&store, "/app"));
    api.expect("members", json!([]));
    assert_eq!(api.get("/?outline=true"), json!({"directories": ["/app"], "secrets": app_secrets()}));
    assert_eq!(api.secrets("/app/users/bob"), json!(["/app/users/*/token"]));
    assert_eq!(api.get("/apple?outline=true"), json!({"directories": [], "secrets": []}));
}

#[test]
fn secrets_are_found_in_buffers_tuples_and_embedded_text() {
    #[derive(Deserialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Token { token: Secret<String> },
    }
    fn embedded<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Db, D::Error> {
        serde_json::from_str(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
    #[derive(Deserialize)]
    struct Odd {
        tagged: Tagged,
        pair: (String, Secret<String>),
        #[serde(deserialize_with = "embedded")]
        text: Db,
        whole: Secret<BTreeMap<String, String>>,
        plain: String,
    }
    let (store, api) = served(&[
        ("tagged/kind", "Token"),
        ("tagged/token", "a"),
        ("pair/0", "b"),
        ("pair/1", "c"),
        ("text", r#"{"password": "d"}"#),
        ("whole/name", "e"),
        ("plain", "f"),
    ]);
    let _odd = start::<Odd>(&store, "/app");
    assert_eq!(api.secrets("/"), json!(["/app/pair/1", "/app/tagged", "/app/text", "/app/whole"]));
    assert!(!api.get("/app").to_string().contains("whole/name"));
}

#[test]
fn the_trace_ends_for_recursive_types_and_for_those_that_ignore_errors() {
    struct Lenient(u32);
    impl<'de> Deserialize<'de> for Lenient {
        fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            Ok(Self(u32::deserialize(deserializer).unwrap_or_default()))
        }
    }
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Rule {
        all: Vec<Rule>,
        not: Option<Box<Rule>>,
        limits: BTreeMap<String, Lenient>,
        steps: Vec<Lenient>,
    }
    let (store, api) = served(&[("limits/a", "1"), ("steps/0", "2")]);
    let _rule = start::<Rule>(&store, "/app");
    assert_eq!(api.origins(), ["all=default", "limits/a=store", "not=default", "steps/0=store"]);
    api.expect("is_truncated", json!(false));
}

#[test]
fn a_long_list_is_cut_without_a_loss_of_secrets_or_typos() {
    let (store, api) = served(&[("auth/Basic/user", "a"), ("auth/Basic/password", "b"), ("userz", "c")]);
    let users = (0..1_000).fold(store.txn(), |txn, n| txn.set(format!("/app/users/{n}/e-mail"), "a"));
    users.commit().unwrap();
    let _app = start::<App>(&store, "/app");
    api.expect("is_truncated", json!(true));
    api.expect("unknown", json!({"/app/userz": "/app/users"}));
    assert!((100..1_000).contains(&api.origins().len()));
    assert_eq!(api.secrets("/"), app_secrets());
}

#[test]
fn a_secret_that_only_its_value_reveals_is_found_behind_a_long_list() {
    #[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
    enum Region {
        North,
    }
    #[derive(Deserialize)]
    struct Flagged {
        flags: BTreeMap<String, bool>,
        tokens: BTreeMap<Region, Secret<String>>,
    }
    let (store, api) = served(&[("tokens/North", "a")]);
    (0..1_500).fold(store.txn(), |txn, n| txn.set(format!("/app/flags/{n}"), true)).commit().unwrap();
    let _flagged = start::<Flagged>(&store, "/app");
    api.expect("is_truncated", json!(true));
    assert_eq!(api.secrets("/"), json!(["/app/tokens/*"]));
}

#[test]
fn a_record_without_space_for_its_report_has_the_secrets() {
    let store = Store::builder().value_bytes(180).open().unwrap();
    let (api, _app) = (Api::start(&store), start::<App>(&store, "/app"));
    assert_eq!((api.origins(), api.secrets("/")), (Vec::new(), app_secrets()));
}

#[test]
fn a_key_that_the_type_denies_is_unknown() {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Strict {
        timeout: Option<Duration>,
    }
    let (store, api) = served(&[]);
    let _strict = start::<Strict>(&store, "/app");
    store.set("/app/timout", "1s").unwrap();
    api.expect("unknown", json!({"/app/timout": "/app/timeout"}));
}

/// A record as version 0.2 decodes it: format, index, problem, guard and values.
type OldRecord = (u8, Index, Option<Problem>, bool, Vec<(String, Option<Vec<u8>>)>);

#[test]
fn records_keep_the_format_of_the_second_version_whose_replicas_may_know_any_key() {
    let (store, api) = served(&[("db/url", "a"), ("db/timout", "1s")]);
    let _app = start::<App>(&store, "/app");
    api.expect("unknown", json!({"/app/db/timout": "/app/db/timeout"}));
    let node = store.list("/_spinney/settings/%2Fapp").unwrap().remove(0);
    let mut record: OldRecord = codec::decode(node.value()).unwrap();
    let (key, report) = record.4.pop().unwrap();
    assert_eq!((record.0, key.as_str(), report.unwrap()[0]), (1, "/_spinney/keys", 3));

    store.put(node.key()).value(codec::encode(&record)).send().unwrap();
    api.expect("unreported", json!([{"member": api.get("/app")["members"][0]["member"]}]));
    api.expect("unknown", json!({}));
}

#[test]
fn the_report_is_no_value_of_settings_at_the_root() {
    let store = Store::in_memory();
    store.set("/a", 1).unwrap();
    drop(start::<BTreeMap<String, u32>>(&store, "/"));
    store.set("/a", "many").unwrap();
    assert_eq!(*start::<BTreeMap<String, u32>>(&store, "/").load(), BTreeMap::from([("a".to_owned(), 1)]));
}

#[cfg(feature = "connect")]
#[test]
fn equal_reports_of_mirrors_are_summed_up_and_their_secrets_outlast_them() {
    let (store, api) = served(&[("db/url", "a"), ("db/timout", "1s"), ("cache/url", "b")]);
    let mirrors = [api.mirror(), api.mirror(), api.mirror()];
    let apps = [start::<App>(&mirrors[0], "/app"), start::<App>(&mirrors[1], "/app")];
    let newer = [start::<Newer>(&mirrors[1], "/app"), start::<Newer>(&mirrors[2], "/app")];
    let are_counted = |key: &str, origin: &str| api.get("/app")["keys"][key][origin][0]["mirrors"] == 2;
    wait_until("all report", || {
        are_counted("/app/db/url", "store") && are_counted("/app/cache/url", "store")
    });
    api.expect("unknown", json!({"/app/db/timout": "/app/db/timeout"}));

    // The report about this edit has no keys, since they are the same.
    apps[0].applied(store.set("/app/db/url", "c").unwrap().index()).wait().unwrap();
    assert!(are_counted("/app/db/url", "store"));
    store.remove("/app/db/url").send().unwrap();
    wait_until("the default is reported", || are_counted("/app/db/url", "default"));

    drop((apps, newer));
    api.expect("members", json!([]));
    assert_eq!(api.secrets("/app/db"), json!(["/app/db/password"]));

    drop(store.remove("/app/db").recursive().send().unwrap());
    let other = start::<Db>(&mirrors[0], "/app");
    wait_until("the other type reports", || api.secrets("/app/password") != json!([]));
    drop(other);
    api.expect("members", json!([]));
    assert_eq!(api.secrets("/app").as_array().unwrap().len(), 6, "the secrets of all three types are kept");
}
