//! Guards of an application refuse an import or an edit before anything is written.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use serde::Deserialize;
use spinney::{Node, Store};

use crate::history::serve;
use crate::own::run;
use crate::servers::patient_client;
use crate::skipped;
use crate::support::{directory, wait_until};
use crate::terminal::on_terminal;

/// Refuses a port that is no number.
fn check(app: Option<&Node>) -> Result<(), String> {
    let port = app.and_then(|app| app.children().find(|node| node.name() == "port"));
    let is_good = port.is_none_or(|port| port.parse::<u16>().is_some());
    if is_good { Ok(()) } else { Err("the port must be a number".to_owned()) }
}

/// The bad value is in the second transaction.
#[test]
#[ignore = "long"]
fn a_guard_refuses_a_large_import_before_the_first_change() {
    let store = Store::in_memory();
    let _guard = store.guard("/app", check).wait().unwrap();
    let (_server, url) = serve(&store);
    let directory = directory();
    let file = directory.path().join("app.json");
    let import = |port: &str, flags: &[&str]| {
        let large = "x".repeat(800 << 10);
        let large: String = (1..8).map(|n| format!(r#""{n}": "{large}", "#)).collect();
        fs::write(&file, format!(r#"{{{large}"port": "{port}"}}"#)).unwrap();
        let words = ["--endpoints", &url, "import", "/app", file.to_str().unwrap()];
        run(patient_client(), &[&words, flags].concat(), "")
    };
    for flags in [&[][..], &["--yes"], &["--dry-run"], &["--yes", "--one-by-one"]] {
        let (code, out, err) = import("http", flags);
        assert!(out.contains("+ /app/port = \"http\""), "the changes are shown");
        assert!(err.starts_with("nothing was changed: "), "{flags:?}: {err}");
        assert!(code == 4 && err.contains("refused: /app: the port must be a number"), "{err}");
        assert!(store.get("/app").is_err());
    }
    let (code, out, err) = import("80", &["--yes"]);
    assert!(code == 0 && out.contains("the changes take 2 transactions"), "{out}{err}");
    assert_eq!(store.get("/app/port").unwrap().text(), Some("80"));
}

/// The store's error for a value that is too large lacks the key. A guard's error names its own key.
#[test]
fn an_import_adds_the_key_only_to_errors_about_the_size_of_a_value() {
    let store = Store::builder().value_bytes(100).open().unwrap();
    let refuse = |app: Option<&Node>| match app {
        Some(_) => Err("the value of the port is bad".to_owned()),
        None => Ok(()),
    };
    let _guard = store.guard("/app", refuse).wait().unwrap();
    let (_server, url) = serve(&store);
    let import = |directory: &str, name: &str| {
        let json = format!(r#"{{"port": "80", "name": "{name}"}}"#);
        run(
            patient_client(),
            &["--endpoints", &url, "import", directory, "-", "--format", "json", "--yes"],
            &json,
        )
        .2
    };
    let refused = import("/app", "web");
    assert!(refused.starts_with("nothing was changed: Error:  209: "), "{refused}");
    assert!(refused.contains("(refused: /app: the value of the port is bad)"), "{refused}");
    let too_large = import("/other", &"x".repeat(101));
    assert!(too_large.starts_with("nothing was changed: /other/name: Error:  210: "), "{too_large}");
}

#[test]
fn the_editor_opens_again_after_a_guard_has_refused_the_value() {
    let store = Store::in_memory();
    store.set("/app/port", 80).unwrap();
    let _guard = store.guard("/app", check).wait().unwrap();
    let (_server, url) = serve(&store);
    let directory = directory();
    let editor = directory.path().join("editor");
    // The first text is bad, the second one good.
    let script = "#!/bin/sh\nif [ -e \"$0.used\" ]; then echo 8080 > \"$1\"; else echo http > \"$1\"; fi\ntouch \"$0.used\"\n";
    fs::write(&editor, script).unwrap();
    fs::set_permissions(&editor, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = patient_client();
    command.env("VISUAL", &editor);
    let words = ["--endpoints", &url, "edit", "/app/port"];
    let Some((shown, code)) = on_terminal(&command, &words, ("[y/N] ", "y\n")) else {
        return skipped("script");
    };
    assert!(shown.contains("refused: /app: the port must be a number"), "{shown}");
    assert!(code == Some(0) && shown.contains("/app/port is changed"), "{shown}");
    assert_eq!(store.get("/app/port").unwrap().text(), Some("8080"));

    // Without a terminal, the text is kept.
    fs::remove_file(directory.path().join("editor.used")).unwrap();
    let mut command = patient_client();
    command.env("VISUAL", &editor).env("TMPDIR", directory.path());
    let (code, _, err) = run(command, &words, "");
    assert!(code == 4 && err.contains("The edited text is in "), "{err}");
    assert_eq!(store.get("/app/port").unwrap().text(), Some("8080"));
}

#[test]
fn set_names_edit_for_a_setting_of_several_keys_and_edit_changes_it() {
    #[derive(Debug, Deserialize, PartialEq)]
    struct App {
        port: u16,
        hosts: Vec<String>,
        tls: Option<Tls>,
        storage: Storage,
    }
    #[derive(Debug, Deserialize, PartialEq)]
    struct Tls {
        cert: String,
        key: String,
    }
    #[derive(Debug, Deserialize, PartialEq)]
    enum Storage {
        Memory,
        Disk { path: String },
    }

    let store = Store::in_memory();
    store.txn().set("/app/port", 80).set("/app/hosts/0", "a").set("/app/storage", "Memory").commit().unwrap();
    let app = store.settings::<App>("/app").guard().start().wait().unwrap();
    let (_server, url) = serve(&store);
    let names_edit = |key, value| {
        let (code, _, err) = run(patient_client(), &["--endpoints", &url, "set", key, value], "");
        assert_eq!(code, 4, "{key}: {err}");
        err.contains(&format!("spinney --endpoints {url} edit /app"))
    };
    wait_until("the store knows the settings", || names_edit("/app/hosts", "a,b"));
    for (key, value) in [("/app/tls/cert", "c"), ("/app/storage", "Disk"), ("/app/storage/Disk/path", "p")] {
        assert!(names_edit(key, value), "{key}");
    }
    assert!(!names_edit("/app/port", "8O"));

    let mut edit = patient_client();
    edit.env(
        "VISUAL",
        "echo '{port: 80, hosts: [b, a], tls: {cert: c, key: k}, storage: {Disk: {path: p}}}' >",
    );
    let (code, _, err) = run(edit, &["--endpoints", &url, "edit", "/app"], "");
    assert_eq!(code, 0, "{err}");
    let expected = App {
        port: 80,
        hosts: vec!["b".into(), "a".into()],
        tls: Some(Tls { cert: "c".into(), key: "k".into() }),
        storage: Storage::Disk { path: "p".into() },
    };
    wait_until("the edit is active", || *app.load() == expected);
}
