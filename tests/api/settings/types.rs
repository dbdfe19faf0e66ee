//! Values of any type are read from a directory, and an error names the key.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use spinney::settings::Secret;
use spinney::{Difference, Error, Store, View};

use crate::support::{Random, quick_and_long};

/// Reads the directory `/app` with these files.
fn read<T: DeserializeOwned>(files: &[(&str, &str)]) -> Result<T, Error> {
    let store = Store::in_memory();
    store.mkdir("/app").unwrap();
    for (key, value) in files {
        match key.strip_suffix('/') {
            Some(directory) => store.mkdir(format!("/app/{directory}")).unwrap(),
            None => store.set(format!("/app/{key}"), value).unwrap(),
        };
    }
    store.get("/app").unwrap().deserialize()
}

/// Asserts that the directory cannot be read as `T`, and that the message is this one.
#[track_caller]
fn refused<T: DeserializeOwned + Debug>(files: &[(&str, &str)], message: &str) {
    let error = read::<T>(files).unwrap_err();
    assert!(matches!(error, Error::Unreadable { .. }), "{error:?}");
    assert_eq!(error.to_string(), format!("cannot read /app{message}"));
}

#[derive(Debug, PartialEq, Deserialize)]
struct Limits {
    rate: u64,
    code: String,
    is_on: bool,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    Off,
    Rate(u32),
    Window { size: u8, step: Duration },
}

#[test]
fn values_are_read_as_the_type_needs() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct App {
        port: u16,
        name: String,
        factor: f32,
        initial: char,
        address: IpAddr,
        timeout: Duration,
        missing: Option<String>,
        empty: Option<String>,
        #[serde(default)]
        retries: u8,
        token: Secret<u128>,
        bytes: (i8, String),
    }
    let app: App = read(&[
        ("port", " 8080\n"),
        ("name", " web\n"),
        ("factor", "-1.5"),
        ("initial", "ä"),
        ("address", "::1"),
        ("timeout", "1h30m\n"),
        ("empty", ""),
        ("token", "7"),
        ("bytes", "[-1, \"x\"]"),
        ("unknown/key", "ignored"),
        ("_hidden", "ignored"),
    ])
    .unwrap();
    let expected = App {
        port: 8080,
        name: " web\n".to_owned(),
        factor: -1.5,
        initial: 'ä',
        address: "::1".parse().unwrap(),
        timeout: Duration::from_secs(5400),
        missing: None,
        empty: Some(String::new()),
        retries: 0,
        token: Secret::new(7),
        bytes: (-1, "x".to_owned()),
    };
    assert_eq!(app, expected);
}

#[test]
fn text_can_be_borrowed_from_the_node() {
    #[derive(Deserialize)]
    struct Borrowed<'a> {
        name: &'a str,
        raw: &'a [u8],
    }
    let store = Store::in_memory();
    store.txn().set("/app/name", "web").set("/app/raw", [0xFF]).commit().unwrap();
    let node = store.get("/app").unwrap();
    let borrowed: Borrowed<'_> = node.deserialize().unwrap();
    assert_eq!((borrowed.name, borrowed.raw), ("web", &[0xFF][..]));
}

/// serde does not tell which type such a field has.
#[test]
fn numbers_and_text_are_told_apart_in_flattened_fields() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct App {
        port: u16,
        #[serde(flatten)]
        limits: Limits,
        #[serde(flatten)]
        more: More,
        #[serde(flatten)]
        rest: HashMap<String, String>,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct More {
        timeout: Duration,
        hosts: Vec<String>,
        weights: Vec<f64>,
        ports: BTreeMap<u16, String>,
        mode: Mode,
    }
    let app: App = read(&[
        ("port", "80"),
        ("rate", "42"),
        ("code", "42"),
        ("is_on", "true"),
        ("timeout", "30s"),
        ("hosts/1", "a"),
        ("hosts/0", "b"),
        ("weights", "[1, 0.5]"),
        ("ports/80", "8080"),
        ("mode/rate", "5"),
        ("other", "17"),
    ])
    .unwrap();
    assert_eq!(app.limits, Limits { rate: 42, code: "42".to_owned(), is_on: true });
    assert_eq!(app.more.timeout, Duration::from_secs(30));
    assert_eq!((app.more.hosts, app.more.weights), (vec!["b".to_owned(), "a".to_owned()], vec![1.0, 0.5]));
    assert_eq!((app.more.ports, app.more.mode), (BTreeMap::from([(80, "8080".to_owned())]), Mode::Rate(5)));
    assert_eq!(app.rest, HashMap::from([("other".to_owned(), "17".to_owned())]));
}

#[test]
fn tagged_and_untagged_enums_are_read() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "kind", rename_all = "lowercase")]
    enum Backend {
        File { size: u64 },
        Http { port: u16, path: String },
    }
    let http: Backend = read(&[("kind", "http"), ("port", "80"), ("path", "123")]).unwrap();
    assert_eq!(http, Backend::Http { port: 80, path: "123".to_owned() });
    assert_eq!(read::<Backend>(&[("kind", "file"), ("size", "1")]).unwrap(), Backend::File { size: 1 });

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Size {
        Number(u64),
        Text(String),
    }
    let sizes: Vec<Size> = read(&[("0", "42"), ("1", "all"), ("2", "7")]).unwrap();
    assert_eq!(sizes, [Size::Number(42), Size::Text("all".to_owned()), Size::Number(7)]);

    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Shape {
        Circle { radius: u64 },
        Box { width: u64, height: u64 },
    }
    let files: Vec<_> = (0..50).map(|n| (format!("{n}/width"), format!("{n}/height"))).collect();
    let files: Vec<_> =
        files.iter().flat_map(|(width, height)| [(&**width, "1"), (&**height, "2")]).collect();
    assert!(
        read::<Vec<Shape>>(&files).unwrap().iter().all(|shape| *shape == Shape::Box { width: 1, height: 2 })
    );
}

#[test]
fn the_variant_of_an_untagged_value_does_not_depend_on_other_keys() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Port {
        Number(u16),
        Name(String),
    }
    #[derive(Deserialize)]
    struct Flat {
        #[serde(flatten)]
        ports: BTreeMap<String, Port>,
    }
    for other in ["[::1]:81", "70000", "1.5", "true", "30s"] {
        let files = [("admin", other), ("public", "80"), ("status", other)];
        let expected = [Port::Name(other.to_owned()), Port::Number(80), Port::Name(other.to_owned())];
        for ports in [read(&files).unwrap(), read::<Flat>(&files).unwrap().ports] {
            assert!(ports.values().eq(&expected), "{ports:?}");
        }
    }
}

#[test]
fn numbers_and_items_that_do_not_fit_are_errors() {
    #[derive(Debug, Deserialize)]
    struct Flat {
        #[serde(flatten)]
        _rest: BTreeMap<String, f32>,
    }
    refused::<Vec<f32>>(&[("0", "1e99")], "/0: \"1e99\" is not a number from -3.4028235e38 to 3.4028235e38");
    refused::<Flat>(&[("a", "1e99")], "/a: text was found, but f32 is needed");
    assert!(read::<Vec<f64>>(&[("0", "1e999")]).is_err());
    assert_eq!(read::<Vec<f32>>(&[("0", "inf")]).unwrap(), [f32::INFINITY]);
    refused::<[u8; 2]>(&[("0", "1"), ("1", "2"), ("2", "3")], "/2: the list has 3 items, but 2 are needed");
}

/// The type says only by errors that it needs numbers. Such an error must not lead to another pass over all entries.
#[test]
fn the_time_to_read_tagged_entries_is_linear() {
    static READS: AtomicUsize = AtomicUsize::new(0);
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "kind")]
    enum Job {
        Copy { speed: u64, tries: u8 },
    }
    struct Counted(Job);
    impl<'de> Deserialize<'de> for Counted {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            READS.fetch_add(1, Ordering::Relaxed);
            Job::deserialize(deserializer).map(Self)
        }
    }
    let store = Store::in_memory();
    let jobs =
        (0..100).flat_map(|n| [("kind", "Copy"), ("speed", "42"), ("tries", "3")].map(|file| (n, file)));
    let txn = jobs.fold(store.txn(), |txn, (n, (name, value))| txn.set(format!("/jobs/{n}/{name}"), value));
    txn.commit().unwrap();
    let jobs: HashMap<String, Counted> = store.get("/jobs").unwrap().deserialize().unwrap();
    assert!(jobs.len() == 100 && jobs.values().all(|job| job.0 == Job::Copy { speed: 42, tries: 3 }));
    assert_eq!(READS.load(Ordering::Relaxed), 300, "each entry is read once, and once more for each number");
}

/// serde reads the fields of these types from a buffer, without type hints.
#[test]
fn flattened_lists_maps_and_variants_are_told_apart() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct App {
        #[serde(flatten)]
        mode: Mode,
        #[serde(flatten)]
        lists: Lists,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    struct Lists {
        hosts: Vec<String>,
        ports: Vec<u16>,
        labels: BTreeMap<String, String>,
        codes: BTreeMap<String, String>,
        name: String,
    }
    let files =
        [("off", ""), ("name", ""), ("hosts/0", "a"), ("ports/", ""), ("labels/", ""), ("codes/0", "ok")];
    let app: App = read(&files).unwrap();
    let lists = Lists {
        hosts: vec!["a".to_owned()],
        ports: Vec::new(),
        labels: BTreeMap::new(),
        codes: BTreeMap::from([("0".to_owned(), "ok".to_owned())]),
        name: String::new(),
    };
    assert_eq!(app, App { mode: Mode::Off, lists });
}

#[test]
fn enums_are_a_value_or_a_directory_with_one_child() {
    let modes: BTreeMap<String, Mode> =
        read(&[("a", "off\n"), ("b/rate", "3"), ("c/window/size", "4"), ("c/window/step", "5ms")]).unwrap();
    let window = Mode::Window { size: 4, step: Duration::from_millis(5) };
    assert_eq!(modes.into_values().collect::<Vec<_>>(), [Mode::Off, Mode::Rate(3), window]);

    let both = [("m/rate", "3"), ("m/window/size", "4")];
    refused::<BTreeMap<String, Mode>>(&both, "/m: expected only one variant, but found `rate` and `window`");
    let empty = "/m: the directory is empty, but must contain a variant";
    refused::<BTreeMap<String, Mode>>(&[("m/", "")], empty);
}

#[test]
fn lists_are_sorted_by_number() {
    let names: Vec<String> = (0..12).map(|n| n.to_string()).collect();
    let files: Vec<_> = names.iter().map(|name| (name.as_str(), name.as_str())).collect();
    assert_eq!(read::<Vec<u32>>(&files).unwrap(), (0..12).collect::<Vec<_>>());
    assert_eq!(read::<Vec<String>>(&[("b", "1"), ("a", "2"), ("10", "3")]).unwrap(), ["3", "2", "1"]);
    assert_eq!(read::<Vec<String>>(&[]).unwrap(), [""; 0]);
}

#[test]
fn map_keys_can_be_any_text() {
    let files = [("a%2Fb", "1"), ("%5Fx", "2"), ("%", "3"), ("100%25", "4"), ("%2E", "5"), ("plain", "6")];
    let map: BTreeMap<String, u8> = read(&files).unwrap();
    assert_eq!(map.keys().collect::<Vec<_>>(), ["", ".", "100%", "_x", "a/b", "plain"]);
    assert_eq!(read::<BTreeMap<i32, bool>>(&[("-5", "true")]).unwrap(), BTreeMap::from([(-5, true)]));
}

#[test]
fn errors_name_key_and_reason() {
    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "only errors are read")]
    struct App {
        port: u16,
        #[serde(default)]
        hosts: Vec<String>,
        #[serde(default)]
        limits: BTreeMap<String, u8>,
        #[serde(default)]
        pin: Option<Secret<u32>>,
        #[serde(default)]
        is_on: bool,
        #[serde(default)]
        timeout: Duration,
    }
    let port = ("port", "80");
    refused::<App>(&[], "/port: the key is missing, and has no default");
    refused::<App>(&[("port", "x")], "/port: \"x\" is not a whole number from 0 to 65535");
    refused::<App>(&[("port", "")], "/port: the value is empty, not a whole number from 0 to 65535");
    refused::<App>(&[("port/a", "1")], "/port: expected a value, but found a directory");
    refused::<App>(&[port, ("limits", "1")], "/limits: expected a directory, but found a value");
    refused::<App>(&[port, ("limits/a", "256")], "/limits/a: \"256\" is not a whole number from 0 to 255");
    refused::<App>(
        &[port, ("hosts", "a,b")],
        "/hosts: the value is not a list: use a directory, or JSON such as [\"a\", \"b\"]",
    );
    refused::<App>(
        &[port, ("hosts", "[\"a\"")],
        "/hosts: the value starts with [, but is not valid JSON at byte 4",
    );
    refused::<App>(&[port, ("pin", "hunter2")], "/pin: the secret has another type, or is redacted");
    refused::<App>(&[port, ("is_on", "maybe")], "/is_on: \"maybe\" is not true or false");
    refused::<App>(
        &[port, ("timeout", "30")],
        "/timeout: \"30\" is not a duration such as 30s, 250ms or 1h30m",
    );
    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "only errors are read")]
    enum Backend {
        S3 { bucket: String },
    }
    let text = "/backend: a variant without content was found, but struct variant is needed";
    refused::<BTreeMap<String, Backend>>(&[("backend", "S3")], text);
    let shown = "/0: [secret] stands for a value that was hidden: write the value itself";
    refused::<Vec<String>>(&[("0", "[secret]")], shown);
}

#[test]
fn errors_in_flattened_fields_name_the_key() {
    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "only errors are read")]
    struct App {
        #[serde(flatten)]
        sizes: Sizes,
    }
    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "only errors are read")]
    struct Sizes {
        small: u8,
        large: u64,
    }
    let text = "/large: text was found, but u64 is needed";
    refused::<App>(&[("small", "1"), ("large", "many")], text);
    let number = "/small: a number was found, but u8 is needed";
    refused::<App>(&[("small", "300"), ("large", "1")], number);
    refused::<App>(&[("small", "1")], "/large: the key is missing, and has no default");
    refused::<App>(&[("small", ""), ("large", "1")], "/small: text was found, but u8 is needed");
}

/// A store can contain 1000 nested directories, which would overflow the stack.
#[test]
fn deep_directories_are_refused() {
    let deep = format!("{}x", "a/".repeat(500));
    let error = read::<serde_json::Value>(&[(&deep, "1")]).unwrap_err();
    assert!(error.to_string().ends_with("more than 100 directories are nested"), "{error}");
}

#[test]
fn secrets_are_not_printed() {
    #[derive(serde::Serialize)]
    struct App {
        password: Secret<String>,
    }
    let app = App { password: "hunter2".to_owned().into() };
    assert_eq!(format!("{:?} {}", app.password, app.password.expose()), "[secret] hunter2");
    assert_eq!(serde_json::to_string(&app).unwrap(), r#"{"password":"[secret]"}"#);
}

#[test]
fn nodes_and_changes_are_serialized() {
    let store = Store::in_memory();
    store.txn().set("/a/b", "1").set("/a/c", [0xFF]).set("/a/_hidden", "2").commit().unwrap();
    let ttl = Duration::from_secs(60);
    let change = store.put("/a/b").value("3").ttl(ttl).send().unwrap();
    let (created, modified, time) = (change.node.created().get(), change.index().get(), change.time.get());
    let b = serde_json::json!({
        "key": "/a/b", "value": "3", "created": created, "modified": modified, "deadline": time + 60_000,
    });
    let json = serde_json::to_value(&*change).unwrap();
    assert_eq!((&json["action"], &json["node"], &json["index"]), (&"set".into(), &b, &modified.into()));
    assert_eq!(json["prev_node"]["value"], "1");
    let children = &serde_json::to_value(store.get("/a").unwrap()).unwrap()["children"];
    assert_eq!(
        (&children[0], &children[1]["value"], &children[2]),
        (&b, &serde_json::json!([255]), &().into())
    );
    store.set("/b".repeat(spinney::KEY_PARTS_MAX), "1").unwrap();
    let error = serde_json::to_string(store.view().root()).unwrap_err();
    assert_eq!(error.to_string(), "more than 100 directories are nested");
}

/// Makes a random change at or near `/app`.
pub(super) fn change(store: &Store, random: &mut Random) {
    const KEYS: [&str; 7] = ["/app/a", "/app/b", "/app/d/x", "/app/d/y", "/app/d/_h", "/app/e/f/g", "/other"];
    const DIRECTORIES: [&str; 3] = ["/app/d", "/app/e", "/app"];
    let key = KEYS[random.below(7) as usize];
    let _ = match random.below(8) {
        0..=2 => store.set(key, random.below(3)),
        3 | 4 => store.delete(key),
        5 => store.remove(DIRECTORIES[random.below(3) as usize]).recursive().send(),
        6 => store.mkdir(key),
        _ => store.create_in_order("/app/q", "job"),
    };
}

/// The condition `check_unchanged` holds if and only if the two views have no difference there.
fn a_transaction_notices_any_change_of_a_directory(stores: usize) {
    let mut random = Random::new(7);
    let (mut unchanged, mut changed) = (0, 0);
    for _ in 0..stores {
        let store = Store::in_memory();
        let mut views = vec![store.view()];
        for _ in 0..40 {
            change(&store, &mut random);
            let now = store.view();
            let is_below_app = |difference: &Difference| difference.key().starts_with("/app");
            for view in &views {
                let result = store.txn().check_unchanged("/app", view).dry_run().wait();
                if view.diff(&now).iter().any(is_below_app) {
                    let Err(Error::CompareFailed { key, .. }) = result else { panic!("{result:?}") };
                    assert_eq!(key, "/app");
                    changed += 1;
                } else {
                    result.unwrap();
                    unchanged += 1;
                }
            }
            views.push(now);
        }
    }
    assert!(unchanged > 25 * stores && changed > 25 * stores, "{unchanged} {changed}");
}

quick_and_long!(a_transaction_notices_any_change_of_a_directory, 5, 40);

#[test]
fn a_dry_run_gives_the_error_of_the_commit_and_changes_nothing() {
    let store = Store::in_memory();
    store.set("/a", "1").unwrap();
    let before: View = store.view();
    for refused in [
        store.txn().check("/a").is("2").set("/b", "1"),
        store.txn().set("/b", "1").delete("/c"),
        store.txn().set("/a/b", "1"),
        store.txn().set("//", "1"),
    ] {
        assert!(refused.dry_run().wait().is_err());
    }
    store.txn().check("/a").is("1").set("/b", "1").delete("/a").dry_run().wait().unwrap();
    assert_eq!(store.index(), before.index());
    assert!(before.diff(&store.view()).is_empty());
    store.txn().delete("/a").set("/a/b", "1").commit().unwrap();
}

#[test]
fn a_missing_secret_is_named_like_any_other_key() {
    #[derive(Debug, Deserialize)]
    struct App {
        #[expect(dead_code, reason = "only serde reads it")]
        password: Secret<String>,
    }
    refused::<App>(&[("port", "80")], "/password: the key is missing, and has no default");
}
