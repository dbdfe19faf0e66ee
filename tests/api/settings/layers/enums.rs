//! Variants of an enum in different layers. The variants share the field `token`, which must not pass between them.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::Error;
use spinney::settings::Live;

use super::assert_contains;
use super::files::Files;
use crate::any_store;
use crate::settings::variables::has_variables;
use crate::support::wait_until;

macro_rules! backend {
    ($name:ident, $($attribute:tt)*) => {
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[serde($($attribute)*)]
        enum $name {
            Disk { #[serde(alias = "bytes")] size: u32, token: Option<String> },
            Remote { url: String, token: Option<String> },
        }

        impl Backend for $name {
            fn disk(token: Option<&str>) -> Self {
                Self::Disk { size: 1, token: token.map(Into::into) }
            }

            fn remote(token: Option<&str>) -> Self {
                Self::Remote { url: "far".into(), token: token.map(Into::into) }
            }
        }
    };
}

backend!(External,);
backend!(Internal, tag = "kind");
backend!(Strict, tag = "kind", deny_unknown_fields, expecting = "a backend");
backend!(Adjacent, tag = "kind", content = "with");
backend!(ContentFirst, tag = "t", content = "c");
backend!(Untagged, untagged);

trait Settings: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> Settings for T {}

trait Backend: Settings {
    fn disk(token: Option<&str>) -> Self;
    fn remote(token: Option<&str>) -> Self;
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pair<T> {
    first: T,
    second: T,
}

/// A value between two other flattened structs, whose fields must survive a change of its variant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flat<T> {
    #[serde(flatten)]
    before: Log,
    #[serde(flatten)]
    inner: T,
    #[serde(flatten)]
    after: Pool,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Log {
    level: Level,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Level {
    Info,
    Debug,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Pool {
    workers: u32,
}

fn pair<T: Clone>(value: T) -> Pair<T> {
    Pair { first: value.clone(), second: value }
}

fn flat<T>(inner: T) -> Flat<T> {
    Flat { before: Log { level: Level::Info }, inner, after: Pool { workers: 4 } }
}

/// Returns `value` as a person would write it: without the fields that are `None`.
fn text_of(value: impl Serialize) -> Value {
    match serde_json::to_value(value).unwrap() {
        Value::Object(fields) => fields
            .into_iter()
            .filter(|(_, field)| !field.is_null())
            .map(|(name, field)| (name, text_of(field)))
            .collect(),
        value => value,
    }
}

/// Names a lower layer, and then a higher one.
#[derive(Clone, Copy, Debug)]
enum Places {
    DefaultsAndFile,
    DefaultsAndStore,
    TwoFiles,
    FileAndStore,
}
use Places::{DefaultsAndFile, DefaultsAndStore, FileAndStore, TwoFiles};

const ALL: &[Places] = &[DefaultsAndFile, DefaultsAndStore, TwoFiles, FileAndStore];

/// In an untagged enum, a stored key edits the variant of a file.
const FOR_UNTAGGED: &[Places] = &[DefaultsAndFile, DefaultsAndStore, TwoFiles];

fn start<T: Settings>(places: Places, lower: &T, upper: Value) -> Result<(Live<T>, Files), Error> {
    let store = any_store();
    let mut settings = store.settings::<T>("/app");
    let mut files = Vec::new();
    match places {
        DefaultsAndFile | DefaultsAndStore => settings = settings.defaults(lower),
        TwoFiles | FileAndStore => files.push(text_of(lower)),
    }
    match places {
        DefaultsAndFile | TwoFiles => files.push(upper),
        DefaultsAndStore | FileAndStore => drop(store.txn().write("/app", &upper).commit()?),
    }
    let files = Files::new(&files);
    Ok((files.add_to(settings).start().wait()?, files))
}

#[track_caller]
fn assert_merged<T: Settings>(all: &[Places], lower: T, upper: impl Serialize, expected: T) {
    for &places in all {
        let result = start(places, &lower, text_of(&upper)).map(|(live, _)| T::clone(&live.load()));
        assert_eq!(result.as_ref().ok(), Some(&expected), "{places:?}, {}: {result:?}", text_of(&upper));
    }
}

/// Returns a variant with a token and another variant without, in both orders.
fn changes<B: Backend>() -> [(B, B); 2] {
    [(B::disk(Some("t")), B::remote(None)), (B::remote(Some("t")), B::disk(None))]
}

#[test]
fn another_variant_replaces_the_value() {
    fn check<B: Backend>(places: &[Places]) {
        for (old, new) in changes::<B>() {
            assert_merged(places, old.clone(), &new, new.clone());
            assert_merged(places, flat(pair(old)), pair(&new), flat(pair(new.clone())));
        }
    }
    check::<External>(ALL);
    check::<Internal>(ALL);
    check::<Strict>(ALL);
    check::<Adjacent>(ALL);
    check::<ContentFirst>(ALL);
    check::<Untagged>(FOR_UNTAGGED);
}

#[test]
fn the_same_variant_is_merged() {
    fn check<B: Backend>(places: &[Places]) {
        assert_merged(places, B::disk(Some("t")), B::disk(None), B::disk(Some("t")));
        assert_merged(places, flat(B::disk(Some("t"))), B::disk(None), flat(B::disk(Some("t"))));
    }
    check::<External>(ALL);
    check::<Adjacent>(ALL);
    check::<Internal>(&[TwoFiles, FileAndStore]);
    check::<Untagged>(&[FileAndStore]);

    let larger = Internal::Disk { size: 2, token: Some("t".into()) };
    assert_merged(&[TwoFiles, FileAndStore], Internal::disk(Some("t")), json!({"bytes": 2}), larger);
}

#[test]
fn the_default_of_an_enum_is_dropped_if_a_part_may_be_meant_for_another_variant() {
    let error = start(DefaultsAndFile, &Internal::disk(None), json!({"url": "far"})).err().unwrap();
    assert_contains(&error, "/app/kind: the key is missing");
    assert_contains(&error, "0.json replaces the value from the defaults as a whole");
    assert!(start(DefaultsAndFile, &Untagged::disk(None), json!({"token": "t"})).is_err());
}

#[test]
fn fields_without_a_tag_go_to_the_variant_that_replaces_the_default() {
    let (store, scratch) = (any_store(), tempfile::tempdir().unwrap());
    let file = scratch.path().join("app.json");
    std::fs::write(&file, r#"{"url": "far"}"#).unwrap();
    let settings = store.settings::<Internal>("/app").defaults(Internal::disk(Some("of-the-disk")));
    let live = settings
        .file(&file, str::parse::<Value>)
        .override_value("kind", Some("Remote"))
        .start()
        .wait()
        .unwrap();
    assert_eq!(*live.load(), Internal::remote(None));

    let edit = store.set("/app/token", "t").unwrap();
    live.applied(edit.index()).wait().unwrap();
    assert_eq!(*live.load(), Internal::remote(Some("t")));
}

#[test]
fn stored_fields_keep_their_variant_when_its_tag_moves_to_a_higher_layer() {
    let store = any_store();
    let settings = |default| store.settings::<Internal>("/app").defaults(default);
    store.set("/app/token", "t").unwrap();
    drop(settings(Internal::remote(None)).start().wait().unwrap());

    let moved = settings(Internal::disk(None))
        .override_value("kind", Some("Remote"))
        .override_value("url", Some("far"));
    assert_eq!(*moved.start().wait().unwrap().load(), Internal::remote(Some("t")));
}

#[test]
fn stored_fields_of_the_default_variant_do_not_go_to_another() {
    let store = any_store();
    let settings = || store.settings::<Internal>("/app").defaults(Internal::disk(None));
    store.set("/app/token", "of-the-disk").unwrap();
    assert_eq!(*settings().start().wait().unwrap().load(), Internal::disk(Some("of-the-disk")));

    for _ in 0..3 {
        let remote = settings().override_value("kind", Some("Remote")).override_value("url", Some("far"));
        let live = remote.start().wait().unwrap();
        live.applied(store.set("/app/size", 1).unwrap().index()).wait().unwrap();
        assert_eq!(*live.load(), Internal::remote(None));
    }
}

/// An update rotates the token of a file's variant, and the file then names another variant.
#[test]
#[ignore = "long"]
fn a_stored_field_stays_with_its_variant_wherever_the_enum_stands() {
    fn check_at<B: Backend, T: Settings>(place: fn(B) -> T) {
        for (old, new) in [(B::disk as fn(_) -> B, B::remote as fn(_) -> B), (B::remote, B::disk)] {
            let (store, files) = (any_store(), Files::new(&[text_of(place(old(Some("first"))))]));
            let start = || files.add_to(store.settings::<T>("/app")).start().wait();
            let rotated = place(old(Some("rotated")));
            let edited = rotated.clone();
            start().unwrap().update(move |settings| settings.clone_from(&edited)).wait().unwrap();
            assert_eq!(*start().unwrap().load(), rotated);

            files.write(0, text_of(place(new(Some("second")))));
            match start() {
                Ok(live) => assert_eq!(*live.load(), rotated, "{}", std::any::type_name::<T>()),
                Err(error) => assert!(matches!(error, Error::Unreadable { .. }), "{error}"),
            }
        }
    }
    fn map<T>(value: T) -> BTreeMap<String, T> {
        BTreeMap::from([("main".to_owned(), value)])
    }
    fn check<B: Backend>() {
        check_at(|backend: B| backend);
        check_at(map::<B>);
        check_at(flat::<B>);
        check_at(|backend: B| pair(Some(Box::new(backend))));
        check_at(|backend: B| map(flat(backend)));
        check_at(|backend: B| flat(pair(map(backend))));
        check_at(|backend: B| map(vec![backend]));
        check_at(|backend: B| map(Ok::<B, ()>(backend)));
        check_at(|backend: B| map(Outer::Only(backend)));
        check_at(|backend: B| Beside { outer: Outer::Only(Pool { workers: 1 }), backend });
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    #[serde(tag = "api")]
    enum Outer<T> {
        Only(T),
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Beside<T> {
        #[serde(flatten)]
        outer: Outer<Pool>,
        #[serde(flatten)]
        backend: T,
    }
    check::<Internal>();
    check::<Adjacent>();
    check::<Untagged>();
    check_at(map::<External>);
    check_at(map::<ContentFirst>);
}

#[test]
fn a_running_replica_refuses_a_file_with_another_variant_under_a_stored_field() {
    fn check<B: Backend>() {
        let map = |backend: B| BTreeMap::from([("main".to_owned(), backend)]);
        let (live, files) = start(FileAndStore, &map(B::disk(Some("first"))), json!({})).unwrap();
        live.update(move |all| *all = map(B::disk(Some("rotated")))).wait().unwrap();

        files.write(0, text_of(map(B::remote(Some("second")))));
        wait_until("the file is refused", || live.problem().is_some());
        assert_contains(live.problem().unwrap(), "/app/main: the stored keys were meant for another variant");
        assert_eq!(*live.load(), map(B::disk(Some("rotated"))));
    }
    check::<Internal>();
    check::<Adjacent>();
    check::<Untagged>();
}

#[test]
fn a_stored_field_of_a_named_item_stays_with_its_variant() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Item<B> {
        name: String,
        backend: B,
    }
    fn check<B: Backend>(token: &str) {
        let list = |backend: B| {
            [("a", B::disk(None)), ("b", backend)].map(|(name, backend)| Item { name: name.into(), backend })
        };
        let file = |backend: B| json!({"items": list(backend).map(text_of)});
        let (store, files) = (any_store(), Files::new(&[file(B::disk(None))]));
        let start = || files.add_to(store.settings::<BTreeMap<String, Vec<Item<B>>>>("/app")).start().wait();
        let edit = store.set(format!("/app/items/1/backend/{token}"), "t").unwrap();
        let live = start().unwrap();
        live.applied(edit.index()).wait().unwrap();
        assert_eq!(live.load()["items"], list(B::disk(Some("t"))));
        drop(live);

        files.write(0, file(B::remote(None)));
        assert_contains(start().unwrap_err(), "meant for another variant");
    }
    check::<Internal>("token");
    check::<Adjacent>("with/token");
    check::<Untagged>("token");
}

#[test]
fn a_file_can_change_the_fields_of_an_untagged_variant_under_a_stored_field() {
    fn check<T: Settings>(place: fn(Untagged) -> T) {
        let disk = |size, token: Option<&str>| place(Untagged::Disk { size, token: token.map(Into::into) });
        let (live, files) = start(FileAndStore, &disk(1, None), json!({"size": 9})).unwrap();
        for (size, token) in [(2, Some("t")), (3, None)] {
            files.write(0, text_of(disk(size, token)));
            wait_until("the file is applied", || *live.load() == disk(9, token));
        }
    }
    check(|backend| backend);
    check(flat);
}

#[test]
fn a_new_variant_does_not_get_the_unknown_keys_of_the_old_one() {
    fn check<B: Backend>(unknown: &str) {
        let store = any_store();
        store.txn().write("/app", &B::disk(None)).set(unknown, "of the disk").commit().unwrap();
        let live = store.settings::<B>("/app").start().wait().unwrap();
        live.update(|backend| *backend = B::disk(Some("t"))).wait().unwrap();
        assert!(store.get(unknown).is_ok());
        live.update(|backend| *backend = B::remote(Some("t"))).wait().unwrap();
        assert!(store.get(unknown).is_err(), "{unknown}");
    }
    check::<External>("/app/Disk/password");
    check::<Internal>("/app/password");
    check::<Adjacent>("/app/with/password");
}

#[test]
fn a_new_variant_copies_no_variable_to_the_store() {
    fn check<B: Backend>(dir: &str, variable: &str) {
        let store = any_store();
        store.txn().write("/app", &B::disk(None)).set(format!("{dir}/comment"), "old").commit().unwrap();
        let settings = store.settings::<B>("/app").environment("APP").variables([(variable, "hunter2")]);
        let live = settings.start().wait().unwrap();
        live.update(|backend| *backend = B::remote(Some("hunter2"))).wait().unwrap();
        assert_eq!(B::clone(&live.load()), B::remote(Some("hunter2")));
        assert!(store.get(format!("{dir}/token")).is_err());
    }
    check::<Internal>("/app", "APP__TOKEN");
    check::<Adjacent>("/app/with", "APP__WITH__TOKEN");
}

#[test]
fn another_variant_of_a_flattened_enum_leaves_its_neighbors_alone() {
    fn check<B: Backend>(places: &[Places]) {
        for (old, new) in changes::<B>() {
            assert_merged(places, flat(old), &new, flat(new.clone()));
        }
    }
    check::<External>(ALL);
    check::<Adjacent>(ALL);
    check::<Untagged>(FOR_UNTAGGED);
    assert_merged(ALL, flat(Internal::disk(None)), Internal::remote(None), flat(Internal::remote(None)));
}

#[test]
fn a_flattened_tag_fails_clearly_if_its_variant_would_inherit_a_value() {
    let old = flat(Internal::disk(Some("t")));
    for &places in ALL {
        let error = start(places, &old, text_of(Internal::remote(None))).err().unwrap();
        assert_contains(&error, "cannot read /app/token: ");
        assert_contains(&error, "changes `kind`");
    }
    assert_merged(ALL, old, Internal::remote(Some("u")), flat(Internal::remote(Some("u"))));
}

#[test]
fn each_entry_of_a_map_has_its_own_variant() {
    let map = |a: Strict, b: Strict| pair(BTreeMap::from([("a".to_owned(), a), ("b".to_owned(), b)]));
    let lower = map(Strict::disk(Some("t")), Strict::disk(Some("t")));
    let upper = map(Strict::disk(None), Strict::remote(None));
    let expected = map(Strict::disk(Some("t")), Strict::remote(None));
    assert_merged(&[TwoFiles, FileAndStore], lower.clone(), &upper, expected.clone());
    assert_merged(&[TwoFiles, FileAndStore], flat(lower), &upper, flat(expected));
}

#[test]
fn a_placeholder_is_no_other_variant() {
    let files = Files::new(&[json!({"kind": "", "size": 1}), json!({"kind": "Disk"})]);
    let backend = files.add_to(any_store().settings::<Internal>("/app")).start().wait().unwrap();
    assert_eq!(*backend.load(), Internal::disk(None));
}

#[test]
fn an_ordinary_enum_field_is_no_tag() {
    let lower = flat(Adjacent::disk(Some("t")));
    let expected = Flat { before: Log { level: Level::Debug }, ..lower.clone() };
    assert_merged(ALL, lower.clone(), json!({"level": "Debug"}), expected);

    let error = start(TwoFiles, &lower, json!({"level": "Loud"})).err().unwrap();
    assert_contains(&error, "/app/level: the variant must be one of");
    assert_contains(&error, "1.json)");
}

#[test]
fn an_update_can_edit_or_switch_the_variant_of_a_lower_layer() {
    fn check<T: Settings>(places: &[Places], values: [T; 4]) {
        for (&places, first) in places.iter().flat_map(|places| [(places, 1), (places, 2)]) {
            let (live, _files) = start(places, &values[0], json!({})).unwrap();
            for value in &values[first..] {
                let edited = value.clone();
                live.update(move |settings| settings.clone_from(&edited)).wait().unwrap();
                assert_eq!(*live.load(), *value);
            }
        }
    }
    fn values<B: Backend>() -> [B; 4] {
        [B::disk(Some("t")), B::disk(Some("u")), B::remote(Some("t")), B::disk(Some("t"))]
    }
    let both = &[DefaultsAndStore, FileAndStore];
    check(both, values::<Internal>());
    check(both, values::<Internal>().map(flat));
    check(both, values::<Internal>().map(pair).map(flat));
    check(both, values::<Adjacent>().map(flat));
    check(both, values::<External>().map(flat));
    check(&[DefaultsAndStore], values::<Untagged>().map(pair).map(flat));
}

#[test]
fn variables_and_overrides_switch_the_variant_of_the_store() {
    if !has_variables(&[("SWITCH_KIND", "Remote"), ("SWITCH_URL", "far")]) {
        return;
    }
    let store = any_store();
    store.txn().write("/app", &Internal::disk(Some("t"))).commit().unwrap();
    let settings = || store.settings::<Internal>("/app");
    let overridden = settings().override_value("kind", Some("Remote")).override_value("url", Some("far"));
    let tag_last = settings().override_value("url", Some("far")).override_value("kind", Some("Remote"));
    for settings in [settings().environment("SWITCH_"), overridden, tag_last] {
        assert_eq!(*settings.start().wait().unwrap().load(), Internal::remote(None));
    }
}

#[test]
fn an_update_of_a_list_from_variables_loses_no_unknown_key() {
    fn check<T: Settings>(list: fn(&mut T) -> &mut Vec<Internal>) {
        let store = any_store();
        let live = store.settings::<T>("/app").environment_defaults("LIST_").start().wait().unwrap();

        // An item that stays must keep all its variables, even if another variant takes its position.
        let error = live.update(move |app| list(app).insert(0, Internal::remote(None))).wait().unwrap_err();
        assert!(
            matches!(&error, Error::Refused { key, .. } if key.as_str() == "/app/first/1/unknown"),
            "{error}"
        );

        // The unknown key may be meant to stay with a replaced item, but not with a removed one.
        assert!(live.update(move |app| list(app)[1] = Internal::remote(None)).wait().is_err());
        live.update(move |app| drop(list(app).remove(1))).wait().unwrap();
        live.update(move |app| list(app).push(Internal::remote(None))).wait().unwrap();
        assert_eq!(*list(&mut T::clone(&live.load())), vec![Internal::remote(None); 3]);
    }
    if has_variables(&[
        ("LIST_FIRST__0__KIND", "Remote"),
        ("LIST_FIRST__0__URL", "far"),
        ("LIST_FIRST__1__KIND", "Disk"),
        ("LIST_FIRST__1__SIZE", "1"),
        ("LIST_FIRST__1__UNKNOWN", "1"),
        ("LIST_FIRST__2__KIND", "Remote"),
        ("LIST_FIRST__2__URL", "far"),
        ("LIST_SECOND", "[]"),
        ("LIST_LEVEL", "Info"),
        ("LIST_WORKERS", "1"),
    ]) {
        check::<Pair<_>>(|app| &mut app.first);
        check::<Flat<Pair<_>>>(|app| &mut app.inner.first);
    }
}

#[test]
fn the_work_for_a_flattened_map_is_linear() {
    static READS: AtomicUsize = AtomicUsize::new(0);
    fn counted<'de, D: serde::Deserializer<'de>>(input: D) -> Result<String, D::Error> {
        READS.fetch_add(1, Ordering::Relaxed);
        String::deserialize(input)
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Entry {
        #[serde(deserialize_with = "counted")]
        host: String,
    }
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Table {
        #[serde(flatten)]
        entries: BTreeMap<String, Entry>,
    }

    let [few, many] = [10, 40].map(|count| {
        let table = |host: &str| Table {
            entries: (0..count).map(|n| (format!("e{n}"), Entry { host: host.into() })).collect(),
        };
        assert_merged(&[FileAndStore], table("file"), table("stored"), table("stored"));
        READS.swap(0, Ordering::Relaxed)
    });
    assert!(many <= 5 * few, "{few} reads became {many} for four times the entries");
}
