//! The edits that a command takes back, and those that it leaves in the store.

use std::collections::BTreeMap;
use std::fs;

use super::{App, Fleet, with_long_timeouts};
use crate::own::run;
use crate::skipped;
use crate::support::directory;
use crate::support::http_client::Client;
use crate::terminal::on_terminal;

const REVERTED: &str = "the edit was taken back";

#[test]
fn each_command_takes_its_refused_edit_back() {
    let fleet = Fleet::new();
    let bad = fleet.store.set("/app/pool", "many").unwrap().index().to_string();
    fleet.store.set("/app/pool", 20).unwrap();
    let _replica = fleet.guarded::<App>();
    for words in [
        &["set", "/app/pool", "2O"][..],
        &["set", "app//pool", "2O"],
        &["set", "--ttl", "1000", "/app/pool", "2O"],
        &["update", "/app/pool", "2O"],
        &["mk", "/app/workers", "many"],
        &["mk", "--in-order", "/app/workers", "1"],
        &["rm", "/app/pool"],
        &["rmdir", "/app/pool"],
        &["setdir", "/app/workers"],
        &["mkdir", "/app/workers/below"],
        &["revert", "/app", "--to", &bad],
        &["rm", "--recursive", "/app"],
    ] {
        let (code, out, err) = fleet.run(words);
        assert!(code == 4 && out.is_empty() && err.contains(REVERTED), "{words:?}: {out}{err}");
        assert_eq!(fleet.value("/app/pool"), "20", "{words:?}");
        assert_eq!(fleet.store.get("/app").unwrap().children().count(), 1, "{words:?}");
    }
    let last = fleet.store.edits("/app").wait().unwrap().pop().unwrap();
    assert!(last.note.unwrap().starts_with("Take back edit "));
}

#[test]
fn the_error_is_that_of_a_guard_on_the_server() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let (code, out, err) = fleet.run(&["--verify", "set", "/app/pool", "2O"]);
    let first_line = err.split_inclusive('\n').next().unwrap().to_owned();

    let _on_server = fleet.store.settings::<App>("/app").guard().start().wait().unwrap();
    assert_eq!(fleet.run(&["set", "/app/pool", "2O"]), (code, out, first_line));
}

#[test]
fn a_flag_overrides_the_variable_and_an_earlier_flag() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    for (variable, flags, expected) in [
        ("", &[][..], 4),
        ("", &["--no-verify"], 0),
        ("", &["--verify", "--no-verify"], 0),
        ("", &["--no-verify", "--verify"], 4),
        ("true", &[], 4),
        ("true", &["--no-verify"], 0),
        ("true", &["--verify=false"], 0),
        ("false", &[], 0),
        ("false", &["--verify"], 4),
    ] {
        let mut program = fleet.program();
        program.env("SPINNEY_VERIFY", variable);
        let words = [flags, &["set", "/app/pool", "2O"]].concat();
        assert_eq!(run(program, &with_long_timeouts(&words), "").0, expected, "{variable} {flags:?}");
        assert_eq!(fleet.run(&["set", "/app/pool", "30"]).0, 0);
    }
}

#[test]
fn an_edit_that_another_guard_applies_stays() {
    let fleet = Fleet::new();
    let _old = fleet.guarded::<App>();
    let _new = fleet.guarded::<BTreeMap<String, String>>();
    let (code, _, err) = fleet.run(&["--verify", "set", "/app/pool", "auto"]);
    assert!(code == 4 && err.contains("refused by 1 of 2 replicas; applied by 1"), "{err}");
    assert_eq!(fleet.value("/app/pool"), "auto");
}

#[test]
fn an_edit_that_only_replicas_without_a_guard_refuse_stays() {
    let fleet = Fleet::new();
    let _replica = fleet.replica::<App>(|mirror| mirror.settings("/app"));
    let (code, _, err) = fleet.run(&["--verify", "set", "/app/pool", "2O"]);
    assert!(code == 4 && err.contains("stored, but refused") && err.contains("--no-verify"), "{err}");
}

#[test]
fn a_ttl_is_taken_back_only_under_a_guard() {
    let fleet = Fleet::new();
    let _unguarded = fleet.replica::<App>(|mirror| mirror.settings("/app"));
    assert_eq!(fleet.run(&["set", "--ttl", "1000", "/app/greeting", "Hi"]).0, 0);

    let _guarded = fleet.guarded::<App>();
    for words in [&["set", "--ttl", "1000", "/app/pool", "30"][..], &["updatedir", "--ttl", "1000", "/app"]] {
        let (code, _, err) = fleet.run(words);
        assert!(code == 4 && err.contains("cannot have a TTL") && err.contains(REVERTED), "{words:?}: {err}");
        assert_eq!(["/app", "/app/pool"].map(|key| fleet.store.get(key).unwrap().deadline()), [None, None]);
    }
}

#[test]
fn an_import_is_reverted_only_if_it_is_one_transaction() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let json = r#"{"greeting": "Hi", "pool": "2O"}"#;
    let (code, out, err) = fleet.import("/app", json, &["--verify"]);
    assert!(code == 4 && !out.contains("made") && err.contains(REVERTED), "{out}{err}");
    assert!(fleet.store.get("/app/greeting").is_err());

    let with_other_key = r#"{"app": {"pool": "2O"}, "other": "1"}"#;
    let (code, _, err) = fleet.import("/", with_other_key, &["--verify"]);
    assert!(code == 4 && err.contains(REVERTED), "{err}");
    assert!(fleet.value("/app/pool") == "20" && fleet.store.get("/other").is_err());

    let flags = &["--verify", "--one-by-one"];
    for (key, json) in [("/app", json), ("/", with_other_key)] {
        let before = fleet.store.index().to_string();
        let (code, _, err) = fleet.import(key, json, flags);
        assert!(code == 4 && err.contains("stored, but refused"), "{json} {flags:?}: {err}");
        assert_eq!(fleet.value("/app/pool"), "2O");

        // Several writes are several edits, of which `undo` would take back only one.
        assert!(err.contains("to see the edits: "), "{err}");
        assert_eq!(fleet.run(&["revert", "/", "--to", &before]).0, 0);
        assert!(fleet.store.get("/app/greeting").is_err());
    }
}

#[test]
fn an_import_that_ends_the_history_fails_without_an_undo_command() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let (_, export, _) = fleet.run(&["export", "--all", "/app"]);
    let (code, _, err) = fleet.import("/app", &export.replace("\"20\"", "\"2O\""), &["--verify"]);
    assert!(code == 4 && err.contains("/app/pool: ") && !err.contains("to undo"), "{err}");

    // Above the directory, the server may no longer know what the import has changed. That must not pass silently.
    let (_, export, _) = fleet.run(&["export", "--all", "/"]);
    let (code, _, err) = fleet.import("/", &export.replace("2O", "3O"), &[]);
    assert!(code == 4 && err.starts_with("warning: ") && !err.contains("to undo"), "{err}");
}

#[test]
fn the_text_of_the_editor_is_kept_and_can_be_corrected() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let directory = directory();
    // The editor makes a typo, and corrects it if it gets that text again.
    let editor = directory.path().join("editor");
    fs::write(
        &editor,
        "if grep -q 3O \"$1\"; then echo 30; else echo 3O; fi > \"$0.new\"; cp \"$0.new\" \"$1\"",
    )
    .unwrap();
    let program = || {
        let mut program = fleet.program();
        program.env("VISUAL", format!("sh {}", editor.display())).env("TMPDIR", directory.path());
        program
    };
    let words = with_long_timeouts(&["--verify", "edit", "/app/pool"]);

    let (code, _, err) = run(program(), &words, "");
    let (_, kept) = err.trim_end().split_once("The edited text is in ").expect(&err);
    assert_eq!((code, fs::read_to_string(kept).unwrap().as_str()), (4, "3O\n"));
    assert_eq!(fleet.value("/app/pool"), "20");

    // A user who declines has already seen the error, so it is not repeated.
    let Some((shown, code)) = on_terminal(&program(), &words, ("[y/N] ", "n\n")) else {
        return skipped("script");
    };
    assert!(code == Some(4) && shown.contains("The edited text is in "), "{shown}");
    assert_eq!(shown.matches("/app/pool: ").count(), 1, "{shown}");

    let Some((shown, code)) = on_terminal(&program(), &words, ("[y/N] ", "y\n")) else {
        return skipped("script");
    };
    assert!(code == Some(0) && shown.ends_with("applied by 1 of 1 replica\n"), "{shown}");
    assert_eq!(fleet.value("/app/pool"), "30");

    fs::write(&editor, "if grep -q 4O \"$1\"; then n=40; else n=4O; fi; echo pool: $n > \"$1\"").unwrap();
    let (shown, _) =
        on_terminal(&program(), &with_long_timeouts(&["--verify", "edit", "/app"]), ("[y/N] ", "y\n"))
            .unwrap();
    assert_eq!(fleet.value("/app/pool"), "40", "{shown}");
}

/// Returns a fleet whose replica is a guest, and whose user `ann:secret` has these permissions.
fn with_user(read: &str, write: &str) -> Fleet {
    let fleet = Fleet::new();
    let role = serde_json::json!({"role": "ann", "permissions": {"kv": {"read": [read], "write": [write]}}});
    for (path, body) in [
        ("users/root", r#"{"user": "root", "password": "root"}"#),
        ("roles/guest", r#"{"role": "guest", "permissions": {"kv": {"read": ["/*"], "write": ["/*"]}}}"#),
        ("roles/ann", &role.to_string()),
        ("users/ann", r#"{"user": "ann", "password": "secret", "roles": ["ann"]}"#),
        ("enable", ""),
    ] {
        let mut client = Client::new(fleet.address).unwrap();
        let response = client.call("PUT", &format!("/v2/auth/{path}"), Some(body)).unwrap();
        assert!(response.head.status < 300, "{path}: {}", response.text());
    }
    fleet
}

#[test]
fn verifying_requires_the_permission_to_read_the_whole_directory() {
    for (read, write, flag, expected_code, message) in [
        ("/app/*", "/app/*", "--verify", 4, REVERTED),
        ("/app/*", "/app/pool", "--verify", 4, REVERTED),
        ("/app/pool", "/app/*", "--verify", 4, "could not be verified: this user may not read"),
        ("/app/pool", "/app/*", "--verify=false", 0, ""),
    ] {
        let fleet = with_user(read, write);
        let _replica = fleet.guarded::<App>();
        let (code, _, err) = fleet.run(&["--username", "ann:secret", flag, "set", "/app/pool", "2O"]);
        assert!(code == expected_code && err.contains(message), "{read} {write}: {err}");
        assert_eq!(err.is_empty(), message.is_empty(), "{err}");
    }
}
