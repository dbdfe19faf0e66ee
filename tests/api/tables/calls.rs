//! The rules of single calls: refusals, limits, TTLs, guards and other writers.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::thread;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::Secret;
use spinney::{Error, KEY_PARTS_MAX, Node, Store};

use super::{Counter, DIR, Format, counter, increment};
use crate::any_store;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Login {
    #[serde(default, skip_serializing)]
    password: String,
}

/// Checks that `insert` and `update` refuse `value` and write nothing, and that the error has `key` and `advice`.
#[track_caller]
fn assert_refused<T>(format: Format, value: T, key: &str, advice: &str)
where
    T: Clone + PartialEq + Send + Serialize + DeserializeOwned + 'static,
{
    let store = any_store();
    let table = format.open(&store, DIR);
    for write in [table.insert("a", &value), table.update("a", move |entry| *entry = Some(value.clone()))] {
        let message = write.wait().unwrap_err().to_string();
        assert!(message.starts_with(&format!("refused: {key}: ")) && message.contains(advice), "{message}");
    }
    assert!(store.get(DIR).is_err());
}

#[track_caller]
fn assert_stored<T: Debug + PartialEq + Serialize + DeserializeOwned + 'static>(format: Format, value: T) {
    let table = format.open(&any_store(), DIR);
    table.insert("a", &value).wait().unwrap();
    assert_eq!(table.get("a").unwrap(), Some(value));
}

#[test]
fn a_refusal_names_the_key_and_the_way_out() {
    assert_refused(Format::Fields, json!({"port": 80}), "/routes/a/port", "`Store::table_with`");
    assert_refused(Format::Fields, vec![Some(1), None], "/routes/a", "`Store::table_with`");
    assert_refused(Format::Fields, "[secret]".to_owned(), "/routes/a", "`Store::table_with`");
    assert_refused(Format::Fields, None::<u8>, "/routes/a", "`Table::remove`");
    assert_refused(Format::Fields, f64::NAN, "/routes/a", "NaN");
    assert_refused(Format::Json, f64::INFINITY, "/routes/a", "a format that preserves it");
    assert_refused(Format::Json, BTreeMap::from([((1, 2), 3)]), "/routes/a", "a format that preserves it");
    for format in Format::ALL {
        assert_refused(format, Login { password: "lost".into() }, "/routes/a", "fields that serde skips");
    }
}

#[test]
fn secrets_empty_values_and_free_form_json_are_stored() {
    for format in Format::ALL {
        assert_stored(format, Secret::new("kept".to_owned()));
        assert_stored(format, ());
        assert_stored(format, Vec::<u8>::new());
    }
    assert_stored(Format::Json, json!({"ports": [80, null], "text": "[secret]"}));
}

#[test]
fn a_write_beyond_a_limit_names_the_option_and_keeps_the_old_entry() {
    let store = Store::builder().key_bytes(32).value_bytes(64).transaction_bytes(512).open().unwrap();
    let table = store.table::<Value>(DIR).unwrap();
    let longest = &"n".repeat(32 - "/routes/".len());
    table.insert(longest, &json!("old")).wait().unwrap();
    table.insert("a", &json!({"field": "old"})).wait().unwrap();
    let index = store.index();

    for (name, value, option) in [
        (format!("{longest}n"), json!("new"), "key_bytes"),
        // Each slash takes three bytes.
        ("/".repeat(9), json!("new"), "key_bytes"),
        (longest.clone(), json!({"field": "new"}), "key_bytes"),
        ("a".to_owned(), json!({"field": "v".repeat(65)}), "value_bytes"),
        (
            "a".to_owned(),
            Value::from_iter((0..100).map(|field| (field.to_string(), "new"))),
            "transaction_bytes",
        ),
    ] {
        for write in
            [table.insert(&name, &value), table.update(&name, move |entry| *entry = Some(value.clone()))]
        {
            let error = write.wait().unwrap_err();
            assert!(matches!(error, Error::TooLarge { setting, .. } if setting == option), "{name}: {error}");
        }
    }

    let too_long = &longest.repeat(2);
    assert!(table.get(too_long).unwrap().is_none() && !table.remove(too_long).wait().unwrap());
    assert_eq!(store.index(), index);
}

#[test]
fn an_entry_cannot_be_deeper_than_a_key() {
    let store = Store::in_memory();
    let index = store.index();
    let deepest = store.table::<u32>("/d".repeat(KEY_PARTS_MAX)).unwrap();
    assert!(matches!(deepest.insert("a", &1).wait(), Err(Error::InvalidKey { .. })));

    let without_room_for_fields = store.table("/d".repeat(KEY_PARTS_MAX - 1)).unwrap();
    assert!(without_room_for_fields.insert("a", &counter(1)).wait().is_err());
    assert_eq!(store.index(), index);
}

#[test]
fn no_name_reaches_the_root_or_a_hidden_key() {
    let store = any_store();
    store.set("/_hidden", 1).unwrap();
    let table = store.table::<u32>("/").unwrap();
    for name in ["", "..", "_hidden", "_spinney"] {
        assert!(!table.remove(name).wait().unwrap());
        table.insert(name, &2).wait().unwrap();
    }
    assert_eq!(table.iter().unwrap().flatten().count(), 4);
    assert_eq!(store.get_as("/_hidden").unwrap(), Some(1));
}

#[test]
fn a_file_in_place_of_the_directory_is_an_error_and_stays() {
    let store = any_store();
    store.set(DIR, "file").unwrap();
    let table = store.table(DIR).unwrap();
    for error in [
        table.get("a").err(),
        table.iter().err(),
        table.insert("a", &counter(1)).wait().err(),
        table.update("a", increment).wait().err(),
        table.remove("a").wait().err(),
    ] {
        assert!(matches!(error, Some(Error::NotADirectory { .. })), "{error:?}");
    }
    assert_eq!(store.get(DIR).unwrap().text(), Some("file"));
}

#[test]
fn len_counts_the_visible_children_without_reading_them() {
    let store = Store::in_memory();
    let table = store.table::<u32>(DIR).unwrap();
    let size = || (table.len().unwrap(), table.is_empty().unwrap());
    assert_eq!(size(), (0, true));

    store.set(format!("{DIR}/_hidden"), 1).unwrap();
    assert_eq!(size(), (0, true));
    table.insert("_escaped", &1).wait().unwrap();
    store.set(format!("{DIR}/unreadable/field"), "many").unwrap();
    assert_eq!(size(), (2, false));
    table.remove("unreadable").wait().unwrap();
    assert_eq!(size(), (1, false));

    let file = store.table::<u32>(format!("{DIR}/_hidden")).unwrap();
    assert!(matches!(file.len(), Err(Error::NotADirectory { .. })));
    assert!(matches!(file.is_empty(), Err(Error::NotADirectory { .. })));
}

#[test]
fn a_transaction_depends_on_the_len_that_it_has_read() {
    let store = Store::in_memory();
    let table = store.table::<usize>(DIR).unwrap();
    let count = |txn: &mut spinney::TableTransaction| {
        let len = table.len()?;
        if len == 0 {
            thread::scope(|scope| scope.spawn(|| table.insert("other", &0).wait()).join().unwrap())?;
        }
        txn.insert(&table, "len", &len)
    };
    store.transact(count).wait().unwrap();
    assert_eq!(table.get("len").unwrap(), Some(1));
}

#[test]
fn bad_keys_of_other_writers_harm_no_entry() {
    let store = any_store();
    let table = store.table::<u32>(DIR).unwrap();
    table.insert("a b", &1).wait().unwrap();
    store.txn().set("/routes/a%20b", 2).set("/routes/bad/field", "x").commit().unwrap();

    let batch = table.watch().unwrap().recv().unwrap();
    assert_eq!(Vec::from_iter(batch.iter().map(|entry| entry.key.name())), ["a b", "bad"]);
    assert!(matches!(table.get("bad"), Err(Error::Unreadable { .. })));
    assert!(matches!(table.update("bad", Option::take).wait(), Err(Error::Unreadable { .. })));

    let earlier = table.iter().unwrap();
    table.insert("bad", &3).wait().unwrap();
    assert_eq!(table.get("bad").unwrap(), Some(3));
    assert_eq!(Vec::from_iter(earlier.map(Result::ok)), [Some(("a b".to_owned(), 1)), None, None]);
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Switches {
    is_on: bool,
    hosts: Vec<String>,
}

fn from_toml(node: &Node) -> Result<Switches, String> {
    toml::from_slice(node.value()).map_err(|error| error.to_string())
}

#[test]
fn a_directory_is_not_read_as_an_empty_value() {
    let store = any_store();
    let table = store.table_with(DIR, from_toml, toml::to_string).unwrap();
    store.txn().set("/routes/fields/is_on", true).put("/routes/empty", |put| put.dir()).commit().unwrap();

    for name in ["fields", "empty"] {
        let error = table.get(name).unwrap_err();
        assert!(
            matches!(error, Error::Unreadable { .. }) && error.to_string().contains("directory"),
            "{error}"
        );
        assert!(matches!(table.update(name, |_| ()).wait(), Err(Error::Unreadable { .. })));
    }
    assert_eq!(table.iter().unwrap().filter(Result::is_err).count(), 2);
    assert!(table.watch().unwrap().recv().unwrap().iter().all(|entry| entry.value.is_err()));

    table.insert("fields", &Switches::default()).wait().unwrap();
    assert_eq!(table.get("fields").unwrap(), Some(Switches::default()));
}

#[test]
fn a_reader_that_understands_directories_also_reads_those_with_its_defaults() {
    let store = any_store();
    let read = |node: &Node| {
        if node.is_dir() { node.deserialize().map_err(|error| error.to_string()) } else { from_toml(node) }
    };
    let table = store.table_with(DIR, read, toml::to_string).unwrap();
    for is_on in [false, true] {
        let switches = Switches { is_on, hosts: Vec::new() };
        store.table(DIR).unwrap().insert("a", &switches).wait().unwrap();
        assert_eq!(table.get("a").unwrap(), Some(switches));
    }

    let is_on = |node: &Node| Ok::<_, String>(node.children().any(|child| child.text() == Some("true")));
    let switches = store.table_with("/switches", is_on, |is_on| Ok::<_, String>(*is_on)).unwrap();
    store.set("/switches/a/is_on", false).unwrap();
    assert_eq!(switches.get("a").unwrap(), Some(false));

    let read = |node: &Node| match node.is_dir() {
        true => node.deserialize::<Vec<String>>(),
        false => Ok(node.text().unwrap_or_default().lines().map(str::to_owned).collect()),
    };
    let lists = store.table_with("/lists", read, |hosts| Ok::<_, String>(hosts.join("\n"))).unwrap();
    store.put("/lists/empty").dir().send().unwrap();
    assert_eq!(lists.get("empty").unwrap(), Some(Vec::new()));
}

#[test]
fn an_update_runs_again_after_a_concurrent_edit_of_one_field() {
    let store = any_store();
    let table = store.table(DIR).unwrap();
    table.insert("a", &counter(1)).wait().unwrap();

    let mut operator = Some(store);
    let update = table.update("a", move |entry| {
        if let Some(store) = operator.take() {
            store.set("/routes/a/note", "kept").unwrap();
        }
        increment(entry)
    });
    assert_eq!(update.wait().unwrap(), 2);
    assert_eq!(table.get("a").unwrap(), Some(Counter { count: 2, note: Some("kept".into()) }));
}

#[test]
fn an_update_that_always_conflicts_gives_up() {
    let store = Store::in_memory();
    let table = store.table::<u32>(DIR).unwrap();
    let update = table.update("a", move |entry| {
        store.set("/routes/a", 1).unwrap();
        *entry = Some(2);
    });
    let error = update.wait().unwrap_err();
    assert!(matches!(error, Error::Contended) && error.is_retryable());
    assert!(error.to_string().contains("other writers kept changing"), "{error}");
    assert_eq!(table.get("a").unwrap(), Some(1));
}

#[test]
fn an_update_writes_exactly_if_serialize_or_partial_eq_shows_a_change() {
    let store = any_store();
    let written = store.set("/logins/a/password", "by hand").unwrap().index();
    let logins = store.table::<Login>("/logins").unwrap();
    logins.update("a", |_| ()).wait().unwrap();
    assert_eq!(store.get("/logins/a/password").unwrap().modified(), written);
    logins.update("a", |login| *login = Some(Login::default())).wait().unwrap();
    assert_eq!(logins.get("a").unwrap(), Some(Login::default()));

    let numbers = Format::Json.open::<f64>(&store, "/numbers");
    numbers.insert("a", &0.0).wait().unwrap();
    numbers.update("a", |number| *number = Some(-0.0)).wait().unwrap();
    assert!(numbers.get("a").unwrap().unwrap().is_sign_negative());
}

#[test]
fn an_update_keeps_unknown_fields_or_is_refused() {
    #[derive(PartialEq, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Strict {
        count: u32,
    }
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Carrier {
        count: u32,
        #[serde(flatten)]
        unknown: serde_json::Map<String, Value>,
    }
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Newer {
        count: u32,
        limit: Option<u32>,
    }

    for format in Format::ALL {
        let store = any_store();
        let newer = format.open(&store, DIR);
        newer.insert("a", &Newer { count: 1, limit: Some(5) }).wait().unwrap();

        let strict = format.open(&store, DIR).update("a", |entry| *entry = Some(Strict { count: 2 }));
        assert!(matches!(strict.wait(), Err(Error::Unreadable { .. })));
        format
            .open::<Carrier>(&store, DIR)
            .update("a", |entry| entry.as_mut().unwrap().count = 3)
            .wait()
            .unwrap();
        assert_eq!(newer.get("a").unwrap(), Some(Newer { count: 3, limit: Some(5) }));
        let is_accepted = format.open(&store, DIR).update("a", increment).wait().is_ok();
        assert_eq!(is_accepted, !matches!(format, Format::Json));
        assert_eq!(
            newer.get("a").unwrap(),
            Some(Newer { count: 3 + u32::from(is_accepted), limit: Some(5) })
        );
    }
}

#[test]
fn insert_removes_a_ttl_and_update_refuses_to() {
    for expiring in ["/routes/a/count", "/routes/a/_hidden"] {
        let store = any_store();
        let table = store.table(DIR).unwrap();
        table.insert("a", &counter(1)).wait().unwrap();
        store.put(expiring).value(1).ttl(Duration::from_secs(3600)).send().unwrap();
        assert!(
            matches!(table.update("a", increment).wait(), Err(Error::Refused { key, .. }) if key == expiring)
        );

        table.insert("a", &counter(1)).wait().unwrap();
        assert_eq!(table.update("a", increment).wait().unwrap(), 2);
    }
}

#[test]
fn a_guard_checks_the_writes_of_a_table() {
    let store = any_store();
    let check = |all: &BTreeMap<String, Counter>| {
        if all.values().all(|counter| counter.count < 2) { Ok(()) } else { Err("too high") }
    };
    let _live = store.settings(DIR).check(check).guard().start().wait().unwrap();
    let table = store.table(DIR).unwrap();
    table.insert("_a", &counter(1)).wait().unwrap();

    assert!(matches!(table.insert("_a", &counter(2)).wait(), Err(Error::Refused { .. })));
    assert!(matches!(table.update("_a", increment).wait(), Err(Error::Refused { .. })));
    assert_eq!(table.get("_a").unwrap(), Some(counter(1)));
}

#[test]
fn a_write_starts_only_when_it_is_awaited() {
    let table = any_store().table(DIR).unwrap();
    table.insert("a", &counter(1)).wait().unwrap();
    drop((table.insert("a", &counter(5)), table.update("a", increment), table.remove("a")));
    assert_eq!(table.update("a", increment).wait().unwrap(), 2);
}

#[test]
fn contended_writes_all_succeed() {
    contend(&[any_store()]);
}

/// Lets eight threads write the same entries through `stores`. No call may fail, mix two values or lose an update.
pub(super) fn contend(stores: &[Store]) {
    let write = |writer: usize| {
        let store = &stores[writer % stores.len()];
        let lists = store.table::<Vec<usize>>("/lists").unwrap();
        let counters = store.table("/counters").unwrap();
        let mut counts = Vec::new();
        for round in 0..10 {
            lists.insert("hot", &vec![writer; writer + 1]).wait().unwrap();
            assert!(lists.get("hot").unwrap().is_none_or(|list| list == vec![list[0]; list[0] + 1]));
            if round % 3 == 0 {
                lists.remove("hot").wait().unwrap();
            }
            counts.push(counters.update("hot", increment).wait().unwrap());
        }
        counts
    };

    let mut counts = thread::scope(|scope| {
        let writers = Vec::from_iter((0..8).map(|writer| scope.spawn(move || write(writer))));
        Vec::from_iter(writers.into_iter().flat_map(|writer| writer.join().unwrap()))
    });
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=80));
}

#[test]
fn an_update_accepts_other_spellings_and_aliases() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Renamed {
        #[serde(alias = "count")]
        total: u32,
        #[serde(default)]
        added: bool,
    }
    for (format, key, text) in
        [(Format::Json, "/routes/a", "{ \"count\" : 1 }\n"), (Format::Fields, "/routes/a/count", "01")]
    {
        let store = any_store();
        store.set(key, text).unwrap();
        let table = format.open::<Renamed>(&store, DIR);
        table.update("a", |entry| entry.as_mut().unwrap().total += 1).wait().unwrap();
        assert_eq!(table.get("a").unwrap(), Some(Renamed { total: 2, added: false }));
    }
}

#[test]
fn an_unknown_field_of_an_item_stays_or_blocks_the_update() {
    let store = any_store();
    store
        .txn()
        .set("/routes/a/0/count", 1)
        .set("/routes/a/0/owner", "ann")
        .set("/routes/a/_note", "x")
        .commit()
        .unwrap();
    let table = store.table::<Vec<Counter>>(DIR).unwrap();
    table.update("a", |items| items.as_mut().unwrap().push(counter(2))).wait().unwrap();
    assert!(table.update("a", |items| items.as_mut().unwrap().reverse()).wait().is_err());
    assert!(store.get("/routes/a/0/owner").is_ok() && store.get("/routes/a/_note").is_ok());
}

#[test]
fn an_error_of_the_closure_cancels_its_edit() {
    let table = any_store().table::<i32>(DIR).unwrap();
    let withdraw = |balance: &mut Option<i32>| {
        *balance = Some(-1);
        Err::<(), _>("declined")
    };
    assert_eq!(table.update("a", withdraw).wait().unwrap(), Err("declined"));
    assert_eq!(table.get("a").unwrap(), None);
}

#[test]
fn an_oversized_entry_is_refused_before_its_keys_are_built() {
    let table = Store::in_memory().table::<Vec<u8>>(DIR).unwrap();
    let refused = table.insert(&"n".repeat(3_000), &vec![0; 100_000]).wait();
    assert!(matches!(refused, Err(Error::TooLarge { .. })), "{refused:?}");
}

#[test]
fn the_secrets_of_a_table_are_recorded_for_masking() {
    #[derive(PartialEq, Serialize, Deserialize)]
    struct Hook {
        host: String,
        token: spinney::settings::Secret<String>,
    }
    for (format, mark) in [(Format::Fields, "token"), (Format::Json, "*")] {
        let store = any_store();
        let table = format.open(&store, DIR);
        table
            .insert("a", &Hook { host: "billing".into(), token: "hunter".to_owned().into() })
            .wait()
            .unwrap();
        assert_eq!(store.list("/routes/_secrets").unwrap()[0].name(), mark);
        assert_eq!(table.iter().unwrap().count(), 1);
    }
}
