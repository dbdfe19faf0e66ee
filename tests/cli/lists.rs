//! `import` of a list over a stored list.

use serde_json::{Value, json};

use crate::own::{Outcome, good, run};
use crate::servers::{LONG_TIMEOUTS, Server, spinney};

fn import(server: &Server, key: &str, format: &str, text: &str) -> Outcome {
    let mut command = spinney();
    command.args(LONG_TIMEOUTS).args(["--endpoints", &server.url]);
    run(command, &["import", "--yes", "--format", format, key, "-"], text)
}

fn stored(server: &Server, key: &str) -> Value {
    serde_json::from_str(&good(server, &["export", "--lists", key])).unwrap()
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
        ("/empty", "l: [a]\n", "l: []\n", json!({"l": {}})),
        ("/types", "l: [a, [b]]\n", "l: [[c], d]\n", json!({"l": [["c"], "d"]})),
        ("/path", "m: {/l: [a, b]}\n", "m/%2Fl: [c]\n", json!({"m": {"%2Fl": ["c"]}})),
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
fn a_file_that_looks_truncated_shortens_no_list() {
    let server = Server::spinney(&[]);
    import(&server, "/site", "yaml", "l:\n- a\n- b\n");
    let (code, _, err) = import(&server, "/site", "yaml", "l:\n- a");
    assert!(code == 1 && err.contains("replacing the lists would remove 1 key"), "{err}");
}
