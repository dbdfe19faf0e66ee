//! `export` and `import` of tables with odd names.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use spinney::{Store, Table};

use crate::own::{Outcome, good, on, run};
use crate::servers::{LONG_TIMEOUTS, Server, spinney};

const NAMES: &[&str] = &[
    "", ".", "..", "/", "//", "/api/v1", "a/b", "a%2Fb", "_x", "%", "50%", "a b", " ", "a+b?c#d", "\0", "\n",
    "ä", "0", "~", "null", "<<", "node",
];

type Headers = BTreeMap<String, String>;

fn with_fields(store: &Store, dir: &str) -> Table<Headers> {
    store.table(dir).unwrap()
}

fn with_json(store: &Store, dir: &str) -> Table<Headers> {
    store.table_with(dir, |node| serde_json::from_slice(node.value()), serde_json::to_vec).unwrap()
}

#[test]
fn an_export_and_an_import_keep_each_name_and_value() {
    let server = Server::spinney(&[]);
    let store = Store::connector([&server.url]).request_timeout(Duration::from_secs(60)).connect().unwrap();
    let mut expected = BTreeMap::from([("empty".to_owned(), Headers::new())]);
    for &name in NAMES {
        expected.insert(name.to_owned(), Headers::from([(name.to_owned(), name.to_owned())]));
    }

    for (number, open) in [with_fields, with_json].into_iter().enumerate() {
        let original = open(&store, "/original");
        for (name, headers) in &expected {
            original.insert(name, headers).wait().unwrap();
        }

        for format in ["json", "yaml", "toml"] {
            let copy = &format!("/copy-{number}-{format}");
            let text = good(&server, &["export", "--format", format, "/original"]);
            let (code, _, err) = import(&server, &["--format", format, copy], &text);
            assert_eq!(code, 0, "{text}\n{err}");

            store.latest().wait().unwrap();
            let imported = BTreeMap::from_iter(open(&store, copy).iter().unwrap().map(Result::unwrap));
            assert_eq!(imported, expected, "{text}\n{err}");
        }
    }
}

#[test]
fn entries_keep_their_names_and_types_in_each_format() {
    let server = Server::spinney(&[]);
    let store = Store::connector([&server.url]).request_timeout(Duration::from_secs(60)).connect().unwrap();
    let open = |dir: &str| -> Table<Value> {
        store.table_with(dir, |node| serde_json::from_slice(node.value()), serde_json::to_vec).unwrap()
    };

    for format in ["json", "yaml", "toml"] {
        let mut values = vec![json!({"z": 1, "a/b": [true, "true", -1.5, {}], "": []}), json!("7"), json!(7)];
        if format != "toml" {
            values.extend([json!(null), json!([null, u64::MAX])]);
        }
        let names = NAMES.iter().chain(&["00000000000000999999"]).map(|name| (*name).to_owned());
        let expected = BTreeMap::from_iter(names.zip(values.into_iter().cycle()));
        let (original, copy) = (&format!("/original-{format}"), &format!("/copy-{format}"));
        let table = open(original);
        let fill = store
            .transact(|txn| expected.iter().try_for_each(|(name, value)| txn.insert(&table, name, value)));
        fill.wait().unwrap();

        let text = good(&server, &["export", "--entries", "--format", format, original]);
        let (code, _, err) = import(&server, &["--entries", "--format", format, copy], &text);
        assert_eq!(code, 0, "{text}\n{err}");
        assert!(store.latest().wait().unwrap().index().get() < 999_999, "a name is no index");
        assert_eq!(BTreeMap::from_iter(open(copy).iter().unwrap().map(Result::unwrap)), expected, "{text}");

        if format == "json" {
            assert_eq!(serde_json::from_str::<BTreeMap<String, Value>>(&text).unwrap(), expected);
            let (_, out, _) = import(&server, &["--entries", original], &text);
            assert!(out.contains("already matches"), "{out}");
        }
    }
}

#[test]
fn an_import_over_json_values_points_to_entries() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/flags/search", r#"{"percent":10}"#]);
    let file = r#"{"search": {"percent": 25}}"#;

    let (code, _, err) = import(&server, &["/flags"], file);
    assert!(code != 0 && err.contains("use --entries"), "{err}");
    let plain = r#"{"search": {"percent": 25}, "new": "text"}"#;
    let (code, _, err) = import(&server, &["--prune", "/flags"], plain);
    assert!(
        code == 1 && err.contains("(/flags/new, /flags/search): for a table of JSON values, use --entries"),
        "{err}"
    );
    let (code, _, err) = import(&server, &["--entries", "/flags"], &good(&server, &["export", "/flags"]));
    assert!(code == 1 && err.contains("would be encoded twice"), "{err}");
    assert_eq!(import(&server, &["--prune", "--no-entries", "/flags"], plain).0, 0);

    assert_eq!(import(&server, &["--entries", "--prune", "/flags"], file).0, 0);
    assert_eq!(good(&server, &["get", "/flags/search"]), "{\"percent\":25}\n");
}

#[test]
fn an_imported_entry_keeps_its_ttl() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "--ttl", "3600", "/logins/a", "1"]);
    let deadline = || {
        let shown = good(&server, &["-o", "json", "get", "/logins/a"]);
        serde_json::from_str::<serde_json::Value>(&shown).unwrap()["node"]["expiration"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let before = deadline();
    assert_eq!(import(&server, &["--entries", "/logins"], r#"{"a": 2, "b": 3}"#).0, 0);
    assert_eq!(deadline(), before);
    assert_eq!(good(&server, &["get", "/logins/a"]), "2\n");
    assert_eq!(on(&server, &["export", "--entries", "/logins"]).0, 1);
    let (_, out, err) = on(&server, &["export", "--entries", "--partial", "/logins"]);
    assert!(out == "{\n  \"b\": 3\n}\n" && err.starts_with("omitted 1 key with a TTL"), "{out}{err}");
}

fn import(server: &Server, words: &[&str], text: &str) -> Outcome {
    let mut command = spinney();
    command.args(LONG_TIMEOUTS).args(["--endpoints", &server.url, "import", "--yes"]);
    run(command, &[words, &["-"]].concat(), text)
}

#[test]
fn the_marks_of_secrets_mask_writes_and_are_no_entry() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/t/_secrets/*", ""]);
    assert_eq!(good(&server, &["set", "/t/a", r#"{"word":"hunter2"}"#]), "[secret]\n");

    let exported = good(&server, &["export", "--entries", "/t"]);
    assert!(exported.contains("hunter2") && !exported.contains("_secrets"), "{exported}");
    assert_eq!(import(&server, &["--entries", "--prune", "--hidden", "/t"], r#"{"b": {"word": "x"}}"#).0, 0);
    assert_eq!(good(&server, &["rm", "/t/b"]), "PrevNode.Value: [secret]\n");
}
