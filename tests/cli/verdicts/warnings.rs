//! The warnings about an edit that stays in the store.

use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Arc, Mutex};

use super::{App, Fleet, with_long_timeouts};
use crate::own::run;
use crate::servers::{clear_variables, installed};
use crate::skipped;
use crate::support::transcripts::transcript;
use crate::support::wait_until;
use crate::terminal::on_terminal;

#[test]
fn the_transcripts_of_the_manual_are_correct() {
    let fleet = Fleet::new();
    let _replicas = [fleet.guarded::<App>(), fleet.guarded::<App>()];
    // Reports are writes, too, so the index in the undo command differs between runs.
    let without_index = |text: &str| text.split("spinney undo ").next().unwrap().to_owned();
    for title in ["Read the verdict", "Keep a refused edit"] {
        for (command, printed) in transcript("docs/operations/editing-settings.md", title) {
            let words: Vec<_> = command.split(' ').skip(1).collect();
            let Some((shown, _)) = on_terminal(&fleet.program(), &with_long_timeouts(&words), ("", ""))
            else {
                return skipped("script");
            };
            assert_eq!(without_index(&shown), without_index(&printed), "{command}");
        }
    }
}

#[test]
fn a_script_gets_the_output_and_exit_code_of_etcdctl() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    assert_eq!(fleet.run(&["set", "/app/pool", "30"]), (0, "30\n".to_owned(), String::new()));

    let (code, out, err) = fleet.run(&["--no-verify", "set", "/app/pool", "2O"]);
    assert_eq!((code, out.as_str()), (0, "2O\n"));
    assert!(err.contains("refused by 1 of 1 replica\n  /app/pool: "), "{err}");
    assert_eq!(fleet.value("/app/pool"), "2O");
}

#[test]
fn a_command_outside_settings_sends_no_further_request() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let (code, _, err) = fleet.run(&["--debug", "--no-sync", "--verify", "set", "/application", "1"]);
    assert!(code == 0 && err.matches("cURL").count() == 1 && !err.contains("warning"), "{err}");
}

#[test]
fn the_undo_command_can_be_pasted_into_a_shell() {
    let Some(bash) = installed("bash") else { return skipped("bash") };
    for directory in ["/app", "/it's $HOME; `a` *", "/line\nbreak\u{1b}1'"] {
        let fleet = Fleet::new();
        let key = format!("{directory}/pool");
        fleet.store.set(&key, 20).unwrap();
        let _replica = fleet.replica::<App>(|mirror| mirror.settings(directory));
        let words = with_long_timeouts(&["--endpoints", &fleet.url, "--no-verify", "set", &key, "2O"]);
        let (_, _, err) = run(crate::servers::spinney(), &words, "");
        assert!(!err.contains('\u{1b}'), "{err:?}");

        let (_, arguments) = err.split_once("\nto undo the edit: spinney ").expect(&err);
        assert!(arguments.starts_with(&format!("--endpoints {} undo ", fleet.url)), "{err}");
        let script = format!("\"$0\" {} {arguments}", with_long_timeouts(&[]).join(" "));
        let mut shell = Command::new(&bash);
        clear_variables(&mut shell);
        let (code, _, err) = run(shell, &["-c", &script, env!("CARGO_BIN_EXE_spinney")], "");
        assert_eq!((code, err.as_str()), (0, ""));
        assert_eq!(fleet.value(&key), "20");
    }
}

#[test]
fn no_message_shows_a_secret_or_a_password() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let (code, out, err) = fleet.run(&["--verify", "set", "/app/pin", "hunter2"]);
    assert!(code == 4 && out.is_empty() && err.contains("/app/pin") && !err.contains("hunter2"), "{err}");

    let url = fleet.url.replace("://", "://ann:hunter2@");
    for flags in [["--username", "ann:hunter2"], ["--endpoints", &url]] {
        let (_, _, err) = fleet.run(&[&flags[..], &["--no-verify", "set", "/app/pin", "hunter2"]].concat());
        assert!(err.contains("--username ann undo") && !err.contains("hunter2"), "{err}");
        fleet.run(&["rm", "/app/pin"]);
    }
}

#[test]
fn a_misspelt_key_is_named_with_the_nearest_known_one() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let (code, _, err) = fleet.run(&["--verify", "set", "/app/greting", "Hi"]);
    let expected = "warning: no replica knows /app/greting: did you mean /app/greeting?\nto undo the edit: ";
    assert!(code == 0 && err.starts_with(expected), "{err}");
}

#[test]
fn an_edit_while_no_replica_runs_is_called_unchecked() {
    let fleet = Fleet::new();
    drop(fleet.guarded::<App>());
    wait_until("the replica has left", || fleet.replicas() == 0);
    let (code, _, err) = fleet.run(&["set", "/app/pool", "2O"]);
    assert!(code == 0 && err.contains("nothing has checked the edit"), "{err}");
}

#[test]
fn a_replica_that_hangs_is_called_silent() {
    let fleet = Fleet::new();
    let gate = Arc::new(Mutex::new(()));
    let check = {
        let gate = Arc::clone(&gate);
        move |_: &App| gate.lock().map(drop).map_err(|_| "the test has failed")
    };
    let _replica = fleet.replica(|mirror| mirror.settings("/app").check(check));
    let _closed = gate.lock().unwrap();
    // With 0, responses have no timeout, and the verdict is requested once.
    let (code, _, err) = fleet.run(&["--timeout", "0s", "--verify", "set", "/app/pool", "30"]);
    assert!(code == 4 && err.contains("no answer from 1 of 1 replica\nto undo the edit: "), "{err}");
}

#[test]
fn an_import_has_a_verdict_for_each_directory() {
    let fleet = Fleet::new();
    fleet.store.set("/limits/free", 1).unwrap();
    let _app = fleet.guarded::<App>();
    let _limits = fleet.replica::<BTreeMap<String, u32>>(|mirror| mirror.settings("/limits").guard());
    let json = r#"{"app": {"pool": "x"}, "limits": {"free": "x"}}"#;
    let (code, _, err) = fleet.import("/", json, &["--verify"]);
    assert!(code == 4 && err.contains("the edit was taken back"), "{err}");
    assert_eq!([fleet.value("/app/pool"), fleet.value("/limits/free")], ["20", "1"]);

    let (code, _, err) = fleet.import("/", json, &["--no-verify"]);
    assert!(code == 0 && err.contains("warning: /app: ") && err.contains("warning: /limits: "), "{err}");
}

#[cfg(feature = "settings-file")]
#[test]
fn removing_an_item_lets_no_item_of_the_file_into_the_list() {
    let fleet = Fleet::new();
    fleet.store.txn().set("/db/hosts/0", "db1").set("/db/hosts/1", "db2").commit().unwrap();
    let directory = crate::support::directory();
    let file = directory.path().join("db.json");
    std::fs::write(&file, r#"{"hosts": ["localhost"]}"#).unwrap();
    let replica = fleet.replica::<BTreeMap<String, Vec<String>>>(|mirror| {
        mirror.settings("/db").file(&file, |text| serde_json::from_str::<serde_json::Value>(text))
    });
    let (code, _, err) = fleet.run(&["rm", "/db/hosts/0"]);
    assert_eq!((code, &*err), (0, ""));
    assert_eq!(replica.settings.load()["hosts"], ["db2"]);
}

/// The test runs again in a process of its own, which has the variable.
#[test]
fn an_edit_that_a_variable_overrides_is_not_called_applied() {
    if std::env::var_os("PINNED__POOL").is_none() {
        let mut test = crate::support::this_program::command();
        test.env("PINNED__POOL", "10");
        let (code, out, _) = run(test, &["an_edit_that_a_variable_overrides_is_not_called_applied"], "");
        return assert!(code == 0 && out.contains("1 passed"), "{out}");
    }
    let fleet = Fleet::new();
    let _plain = fleet.guarded::<App>();
    let _pinned = fleet.replica::<App>(|mirror| mirror.settings("/app").environment("PINNED"));
    let (_, _, err) = fleet.run(&["set", "/app/pool", "30"]);
    assert_eq!(err, "warning: a flag or an environment variable overrides /app/pool on 1 of 2 replicas\n");
    assert_eq!(fleet.run(&["set", "/app/workers", "3"]).2, "");
}

#[test]
fn an_edit_that_another_writer_replaces_at_once_is_not_called_applied() {
    let fleet = Fleet::new();
    let other_writer = fleet.store.clone();
    // The check runs between the command's write and its verdict.
    let check =
        move |app: &App| if app.pool == 30 { other_writer.set("/app/pool", 40).map(drop) } else { Ok(()) };
    let _replica = fleet.replica(|mirror| mirror.settings("/app").check(check));
    let (code, _, err) = fleet.run(&["set", "/app/pool", "30"]);
    assert!(code == 0 && err.contains("another edit has followed at once"), "{err}");
}

#[test]
fn a_repair_that_fails_a_check_is_not_blamed_on_the_typo() {
    let fleet = Fleet::new();
    let check = |app: &App| if app.pool < 100 { Ok(()) } else { Err("too large") };
    let _replica = fleet.replica(|mirror| mirror.settings("/app").check(check));
    fleet.run(&["set", "/app/pool", "2O"]);
    let (_, _, err) = fleet.run(&["set", "/app/pool", "200"]);
    assert!(err.contains("/app: too large; the content before this edit was not active either"), "{err}");
}

#[test]
fn after_a_second_typo_a_command_leads_back_to_the_last_good_values() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    assert!(!fleet.run(&["--no-verify", "set", "/app/pool", "2O"]).2.contains("all edits"));
    let (_, _, err) = fleet.run(&["--no-verify", "set", "/app/pool", "3O"]);
    let (_, command) = err.split_once("to undo all edits that are not active: spinney ").expect(&err);
    assert_eq!(fleet.run(&Vec::from_iter(command.split_whitespace())).2, "");
    assert_eq!(fleet.value("/app/pool"), "20");
}

#[test]
fn the_suggested_undo_leaves_later_edits_alone() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let (_, _, err) = fleet.import("/app", r#"{"pool": "2O", "pin": "4711"}"#, &["--no-verify"]);
    let (_, command) = err.split_once("to undo the edit: spinney ").expect(&err);
    let undo = Vec::from_iter(command.split_whitespace());
    fleet.store.set("/app/greeting", "theirs").unwrap();

    let (code, out, err) = fleet.run(&undo);
    assert!(code == 0 && out.contains("2 changes made") && !out.contains("4711"), "{out}{err}");
    assert_eq!([fleet.value("/app/pool"), fleet.value("/app/greeting")], ["20", "theirs"]);

    let (code, _, err) = fleet.run(&undo);
    assert!(code == 4 && err.contains("101"), "{err}");
}
