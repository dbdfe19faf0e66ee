//! `import` of a list over a stored list.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use spinney::Store;

use crate::history::serve;
use crate::own::{Outcome, good, run};
use crate::servers::{LONG_TIMEOUTS, Server, spinney};

fn import(server: &Server, key: &str, format: &str, text: &str) -> Outcome {
    let mut command = spinney();
    command.args(LONG_TIMEOUTS).args(["--endpoints", &server.url]);
    run(command, &["import", "--yes", "--format", format, key, "-"], text)
}

fn stored(server: &Server, key: &str) -> Value {
    serde_json::from_str(&good(server, &["export", key])).unwrap()
}

#[test]
fn an_item_inherits_nothing_from_the_stored_item_at_its_position() {
    let server = Server::spinney(&[]);
    for (format, text) in [
        ("yaml", "users: [{name: guest}]\n"),
        ("json", r#"{"users": [{"name": "guest"}]}"#),
        ("toml", "[[users]]\nname = 'guest'\n"),
    ] {
        import(&server, "/site", "yaml", "shell: sh\nusers: [{name: deploy, sudo: true}, {name: guest}]\n");
        let (_, plan, err) = import(&server, "/site", format, text);
        assert!(
            plan.contains("- /site/users/0/sudo = ") && plan.contains("- /site/users/1/\n"),
            "{plan}{err}"
        );
        assert_eq!(stored(&server, "/site"), json!({"shell": "sh", "users": [{"name": "guest"}]}));
    }
}

#[test]
fn only_a_list_replaces_and_only_items_are_replaced() {
    let server = Server::spinney(&[]);
    for (key, old, new, expected) in [
        ("/empty", "l: [a]\n", "l: []\n", json!({"l": []})),
        ("/types", "l: [a, [b]]\n", "l: [[c], d]\n", json!({"l": [["c"], "d"]})),
        ("/path", "m: {/l: [a, b]}\n", "m/%2Fl: [c]\n", json!({"m": {"/l": ["c"]}})),
        ("/top", "[a, b]\n", "[c]\n", json!(["c"])),
        ("/patch", "l: [a, b]\n", "l: {0: c}\n", json!({"l": ["c", "b"]})),
        ("/map", "l: {name: a}\n", "l: []\n", json!({"l": {"name": "a"}})),
    ] {
        for text in [old, new] {
            let (code, _, err) = import(&server, key, "yaml", text);
            assert_eq!(code, 0, "{text}: {err}");
        }
        assert_eq!(stored(&server, key), expected, "{key}");
    }
}

#[test]
fn a_file_without_a_last_line_break_shortens_a_list() {
    let server = Server::spinney(&[]);
    import(&server, "/site", "yaml", "l:\n- a\n- b\n");
    let (code, _, err) = import(&server, "/site", "yaml", "l:\n- a");
    assert_eq!((code, stored(&server, "/site")), (0, json!({"l": ["a"]})), "{err}");
}

#[test]
fn an_item_that_is_removed_from_an_export_is_removed_by_its_import() {
    let server = Server::spinney(&[]);
    import(&server, "/site", "yaml", "admins: [deploy, intern]\n");
    let mut exported = stored(&server, "/site");
    exported["admins"].as_array_mut().unwrap().pop();
    assert_eq!(import(&server, "/site", "json", &exported.to_string()).0, 0);
    assert_eq!(stored(&server, "/site"), json!({"admins": ["deploy"]}));
}

#[test]
fn a_list_of_settings_stays_whole_or_stays_an_edit_of_items() {
    type Lists = BTreeMap<String, Vec<String>>;
    let store = Store::in_memory();
    let (_server, url) = serve(&store);
    let defaults = Lists::from([("hosts".to_owned(), ["a", "b", "c"].map(str::to_owned).into())]);
    let live = store.settings::<Lists>("/app").defaults(defaults).guard().start().wait().unwrap();
    let command = |words: &[&str], input: &str| {
        let mut command = spinney();
        command.args(LONG_TIMEOUTS).args(["--endpoints", &url]).env("VISUAL", "sed -i /\\\"y/d");
        let (code, out, err) = run(command, words, input);
        assert_eq!(code, 0, "{words:?}: {out}{err}");
        out
    };
    let import = |text: &str| command(&["import", "--yes", "--prune", "/app", "-"], text);
    let hosts = || live.load()["hosts"].join(" ");

    // The export of an edit of one item is no list of one item.
    command(&["set", "/app/hosts/1", "x"], "");
    crate::support::wait_until("the edit is bound", || store.get("/app/hosts/_binding").is_ok());
    assert!(import(&command(&["export", "/app"], "")).contains("already matches"));
    assert_eq!(hosts(), "a x c");

    import(r#"{"hosts": ["x"]}"#);
    assert_eq!(hosts(), "x");
    let exported = command(&["export", "/app"], "");
    assert_eq!(serde_json::from_str::<Value>(&exported).unwrap(), json!({"hosts": ["x"]}));
    assert!(import(&exported).contains("already matches"));

    // The mark goes with its list.
    import("{}");
    assert_eq!(hosts(), "a b c");

    import(r#"{"hosts": ["x", "y"]}"#);
    command(&["edit", "/app"], "");
    assert_eq!(hosts(), "x");
}
