//! `export`, `import`, `edit` and `tree`.

use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use crate::history::Proxy;
use crate::own::{good, on, run, with_services};
use crate::servers::{LONG_TIMEOUTS, Server, etcdctl, patient_client, signal_process, spinney};
use crate::skipped;
use crate::support::quick_and_long;

#[test]
fn tree_draws_directories_and_values() {
    let server = with_services();
    let drawn = good(&server, &["tree", "/app"]);
    let expected = "/app/\n├── db/\n│   └── host = \"10.0.0.1\"\n├── empty/\n├── name = \"spinney\"\n└── port = \
                    \"8080\"\n\n2 directories, 3 values\n";
    assert_eq!(drawn, expected);
    let drawn = good(&server, &["tree", "--depth", "1", "--keys-only"]);
    assert_eq!(drawn, "/\n├── app/\n└── other\n\n3 directories, 4 values\n");
    assert_eq!(good(&server, &["tree", "/other"]), "/other = \"x\"\n");
    let (code, _, err) = on(&server, &["tree", "/none"]);
    assert!(code == 4 && err.starts_with("Error:  100: Key not found (/none) ["), "{err}");
}

#[test]
fn tree_shows_the_keys_of_v3() {
    let server = Server::spinney(&[]);
    for key in ["/a/_%", "/a/_%value", "/a/_hidden", "/a/b", "/~/dns/_tcp"] {
        good(&server, &["set", key, "1"]);
    }
    let expected = "/\n├── a/\n│   ├── _% (v3 key \"/a/\")\n│   ├── _%value (v3 key \"/a\")\n│   └── b\n└── ~/\n    └── dns/\n        \
                    └── _tcp (v3 key \"dns/_tcp\")\n\n3 directories, 4 values\n";
    assert_eq!(good(&server, &["tree", "--keys-only"]), expected);
}

#[test]
fn history_and_diff_show_the_hidden_keys_that_a_revert_undoes() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/dns/_tcp/x", "1"]);
    for words in [&["history", "/"][..], &["diff", "/", "--from", "3"], &["tree", "--all"]] {
        let shown = good(&server, words);
        assert!(shown.contains("_tcp") && !shown.contains("_spinney"), "{words:?}: {shown}");
    }
}

#[test]
fn exported_files_can_be_imported() {
    let server = with_services();
    let directory = server.scratch();
    for format in ["json", "toml", "yaml"] {
        let text = good(&server, &["export", "--format", format, "/app"]);
        let file = directory.join(format!("app.{format}"));
        fs::write(&file, &text).unwrap();
        let target = format!("/copy/{format}");
        let plan = good(&server, &["import", "--yes", &target, file.to_str().unwrap()]);
        assert!(plan.contains(&format!("+ {target}/db/host = \"10.0.0.1\"\n")), "{plan}");
        assert!(plan.contains("4 changes made; the index is "), "{plan}");
        assert_eq!(good(&server, &["export", "--format", format, &target]), text);
        let again = good(&server, &["import", "--yes", &target, file.to_str().unwrap()]);
        assert_eq!(again, format!("{target} already matches the file\n"));
    }
    let expected = "{\n  \"db\": {\n    \"host\": \"10.0.0.1\"\n  },\n  \"empty\": {},\n  \"name\": \"spinney\",\n  \
                    \"port\": \"8080\"\n}\n";
    assert_eq!(good(&server, &["export", "/app"]), expected);
}

#[test]
fn keys_that_are_not_utf8_are_omitted_only_on_request_and_not_removed() {
    let server = Server::spinney(&[]);
    for (key, value) in [("binary", "%FF"), ("Z%FCrich", "1"), ("Z%FDrich", "2"), ("plain", "%EF%BF%BD")] {
        server.request("PUT", &format!("/v2/keys/d/{key}"), &format!("value={value}"));
    }
    for flags in [&[][..], &["--all"], &["--format", "yaml"]] {
        let (code, out, err) = on(&server, &[&["export", "/d"], flags].concat());
        assert!(code == 1 && out.is_empty() && err.contains("use --partial"), "{flags:?}: {out}{err}");
    }
    let (code, out, err) = on(&server, &["export", "--partial", "/d"]);
    assert_eq!((code, out.as_str()), (0, "{\n  \"plain\": \"\u{fffd}\"\n}\n"));
    assert_eq!(err.matches("omitted /d/Z\u{fffd}rich: its name is not UTF-8").count(), 2, "{err}");
    assert!(err.contains("omitted /d/binary: its value is not UTF-8"), "{err}");
    // --prune does not remove keys that the file cannot represent.
    let words = ["--endpoints", &server.url, "import", "--prune", "--yes", "/d", "-"];
    let (code, out, err) = run(patient_client(), &words, "{}");
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert!(out.contains("kept /d/binary, which is not in the file") && out.contains("- /d/plain"), "{out}");

    let data = server.data();
    let data = data.to_str().unwrap();
    server.signal("TERM");
    let (_, _, _directory) = server.wait();
    let (code, yaml, err) =
        run(spinney(), &["export", "--partial", "--data-dir", data, "--format", "yaml", "/d"], "");
    assert_eq!((code, yaml.as_str()), (0, "binary: !!binary /w==\n"), "{err}");
    let words = ["import", "--data-dir", data, "--yes", "--format", "yaml", "/copy", "-"];
    assert_eq!(run(spinney(), &words, &yaml).0, 0);
    let (_, copy, _) = run(spinney(), &["export", "--data-dir", data, "--format", "yaml", "/copy"], "");
    assert_eq!(copy, yaml);
}

#[test]
fn the_advice_to_prune_names_all_the_flags_that_it_takes() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/app/db/_token", "1"]);
    let file = server.scratch().join("app.json");
    let file = file.to_str().unwrap();
    for document in [r#"{"port": 1}"#, r#"{"db": 1}"#] {
        fs::write(file, document).unwrap();
        let (_, out, err) = on(&server, &["import", "--dry-run", "/app", file]);
        assert!(format!("{out}{err}").contains("use --prune --hidden to"), "{out}{err}");
    }
    good(&server, &["import", "--yes", "--prune", "--hidden", "/app", file]);
}

#[test]
fn an_import_is_one_transaction() {
    let server = with_services();
    let index = server.index();
    let file = server.scratch().join("app.toml");
    fs::write(&file, "port = 9090\nname = 'oak'\n[cache]\nsize = 5\n").unwrap();
    let file = file.to_str().unwrap();

    let (code, out, err) = on(&server, &["import", "--dry-run", "/app", file]);
    let diff = "+ /app/cache/size = \"5\"\n- /app/name = \"spinney\"\n+ /app/name = \"oak\"\n- /app/port = \"8080\"\n+ \
                /app/port = \"9090\"\nkept 2 keys that are not in the file (/app/db, /app/empty): \
                use --prune to remove those without a TTL\n";
    assert_eq!((code, out.as_str(), err.as_str()), (1, diff, ""));
    let (code, _, err) = on(&server, &["import", "/app", file]);
    assert!(code == 1 && err.contains("there is no terminal to ask"), "{err}");
    assert_eq!(server.index(), index + 1, "no command has changed a key so far");

    let done = good(&server, &["import", "--yes", "/app", file]);
    assert_eq!(done, format!("{diff}3 changes made; the index is {}\n", index + 4));
    fs::write(file, "port = 9091\n").unwrap();
    let done = good(&server, &["import", "--yes", "/app", file]);
    assert!(done.ends_with(&format!("\n1 change made; the index is {}\n", index + 5)), "{done}");
    fs::write(file, "port = 9090\nname = 'oak'\n[cache]\nsize = 5\n").unwrap();
    assert_eq!(good(&server, &["ls", "--sort", "-r", "-p", "/app"]).lines().count(), 7);

    good(&server, &["set", "--ttl", "1000", "/app/lease", "me"]);
    let done = good(&server, &["import", "--yes", "--prune", "/app", file]);
    assert!(
        done.contains("- /app/db/host") && done.contains("- /app/empty/") && done.contains("they have a TTL"),
        "{done}"
    );
    assert_eq!(
        good(&server, &["ls", "--sort", "-r", "-p", "/app"]),
        "/app/cache/\n/app/cache/size\n/app/lease\n/app/name\n/app/port\n"
    );
    assert_eq!(on(&server, &["export", "/app"]).0, 1);
    let (code, out, err) = on(&server, &["export", "--partial", "/app"]);
    assert!(code == 0 && !out.contains("lease"), "{out}");
    assert_eq!(err, "omitted 1 key with a TTL; use --all to include such keys\n");
}

#[test]
fn the_status_of_a_dry_run_tells_a_difference_from_a_failure() {
    let server = with_services();
    for (file, status) in
        [(r#"{"port": 8080}"#, 0), (r#"{"port": 1}"#, 1), ("{", 2), ("", 2), (r#"{"db": 1}"#, 2)]
    {
        let words = ["--endpoints", &server.url, "import", "--dry-run", "/app", "-"];
        let (code, _, err) = run(patient_client(), &words, file);
        assert_eq!((code, err.is_empty()), (status, status < 2), "{file}: {err}");
    }
    assert_eq!(on(&server, &["import", "--dry-run", "/app", "missing.json"]).0, 2);
}

#[test]
fn an_import_into_a_full_store_gives_the_reason() {
    let server = Server::spinney(&["--tree-bytes", "1M"]);
    let value = "x".repeat(200 << 10);
    let file = String::from_iter((0..9).map(|number| format!("k{number}: {value}\n")));
    let import = |key: &str, flags: &[&str]| {
        let (code, _, err) = run(
            patient_client(),
            &[&["--endpoints", &server.url, "import", "--yes", "--format", "yaml", key, "-"], flags].concat(),
            &file,
        );
        assert!(code == 4 && err.contains("no space: ") && !err.contains("may have been made"), "{err}");
        err
    };
    let err = import("/first", &["--one-by-one"]);
    assert!(err.contains(" of 9 changes were made before") && err.contains("Once there is space"), "{err}");
    let err = import("/second", &[]);
    assert!(err.starts_with("nothing was changed: no space: ") && !err.contains("again"), "{err}");
}

#[test]
fn an_import_says_if_the_ttl_of_a_directory_splits_it() {
    let server = with_services();
    let file = r#"{"//": {"index": 1, "ttl": {"db": 1000}}, "db": {"host": "b"}}"#;
    let (code, out, err) =
        run(patient_client(), &["--endpoints", &server.url, "import", "--yes", "/app", "-"], file);
    assert!(code == 0 && out.contains("the TTL of a directory") && !out.contains("too large"), "{out}{err}");
}

#[test]
fn a_dry_run_of_an_import_needs_only_the_permission_to_read() {
    let server = with_services();
    let dry_run = |url: &str, flags: &[&str]| {
        // The hash of a password is slow by design.
        let long_timeouts = ["--no-sync", "--timeout", "30s", "--total-timeout", "30s"];
        let words = [&long_timeouts[..], &["--endpoints", url, "import", "--dry-run", "/app", "-"]].concat();
        run(spinney(), &[flags, &words].concat(), r#"{"port": 9090}"#)
    };
    let expected = dry_run(&server.url, &[]);
    assert!(expected.0 == 1 && expected.1.contains("+ /app/port = \"9090\""), "{expected:?}");
    assert_eq!(dry_run(&Proxy::start(&server, &["--readonly"]).url, &[]), expected);

    server.enable_authentication("reader", "/*");
    assert_eq!(dry_run(&server.url, &["-u", "reader:reader"]), expected);
}

#[test]
#[ignore = "long"]
fn a_large_import_takes_several_transactions() {
    let server = Server::spinney(&[]);
    let value = "x".repeat(1_400_000);
    let text = format!(r#"{{"1": "{value}", "2": "{value}", "3": "{value}"}}"#);
    let words = ["--endpoints", &server.url, "--total-timeout", "1m", "import", "--yes", "/big", "-"];
    let (code, out, err) = run(patient_client(), &words, &text);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert!(out.contains("\ntoo large for one transaction: the changes take 2 transactions\n"), "{out}");
    assert_eq!(good(&server, &["ls", "/big"]).lines().count(), 3);
}

/// Imports a value of `bytes` after many other changes. The server accepts less.
fn a_value_that_is_too_large_is_found_before_the_first_change(bytes: usize) {
    let server = Server::with_default_sizes(&["--value-bytes", "1M"]);
    let text = format!(r#"{{"a": "{}", "b": "{}"}}"#, "x".repeat(1 << 20), "x".repeat(bytes));
    let words = ["--endpoints", &server.url, "--total-timeout", "1m", "import", "--yes", "/big", "-"];
    let (code, _, err) = run(patient_client(), &words, &text);
    assert!(code == 4 && err.starts_with("nothing was changed: /big/b: "), "{err}");
    assert!(err.contains("--value-bytes"), "{err}");
}

quick_and_long!(a_value_that_is_too_large_is_found_before_the_first_change, 2 << 20, 13 << 20);

/// A server accepts larger values than a store does by default.
#[test]
#[ignore = "long"]
fn a_large_value_can_be_imported_to_a_directory() {
    let directory = tempfile::tempdir().unwrap();
    let data = directory.path().join("data");
    let text = format!(r#"{{"a": "{}", "b": "1"}}"#, "x".repeat(5 << 20));
    let (code, out, err) =
        run(spinney(), &["import", "--data-dir", data.to_str().unwrap(), "--yes", "/", "-"], &text);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert_eq!(spinney::Store::open(&data).unwrap().get("/a").unwrap().value().len(), 5 << 20);
}

#[test]
fn an_import_that_exceeds_the_servers_limit_takes_smaller_transactions() {
    let server = Server::spinney(&["--transaction-bytes", "100000"]);
    let value = "x".repeat(40_000);
    let text = format!(r#"{{"1": "{value}", "2": "{value}", "3": "{value}", "4": "{value}"}}"#);
    let words = ["--endpoints", &server.url, "import", "--yes", "/big", "-"];
    let (code, out, err) = run(patient_client(), &words, &text);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert_eq!(good(&server, &["ls", "/big"]).lines().count(), 4);
}

/// The server refuses such a request, and closes the connection, while the client is still sending it.
#[test]
fn an_import_that_exceeds_the_limit_for_bodies_takes_smaller_transactions() {
    let store = spinney::Store::in_memory();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let mut limits = spinney::http::Limits::default();
    limits.body_bytes = 1 << 20;
    let _server = spinney::http::Server::new(store.clone()).limits(limits).listen(listener).start().unwrap();

    let value = "x".repeat(600_000);
    let text = format!(r#"{{"1": "{value}", "2": "{value}", "3": "{value}", "4": "{value}"}}"#);
    let words = ["--endpoints", &url, "--total-timeout", "1m", "import", "--yes", "/big", "-"];
    let (code, out, err) = run(patient_client(), &words, &text);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert_eq!(store.list("/big").unwrap().len(), 4);
}

#[test]
fn an_import_names_the_keys_that_it_keeps_or_hides() {
    let server = Server::spinney(&[]);
    let words = ["--endpoints", &server.url, "import", "--yes", "/app", "-"];
    let import = |text: &str| run(patient_client(), &words, text).1;
    import(r#"{"hosts": ["a", "b", "c"]}"#);
    let kept =
        "kept 1 key that is not in the file (/app/hosts/2): use --prune to remove those without a TTL\n";
    let done = import(r#"{"hosts": {"0": "a", "1": "b"}}"#);
    assert_eq!(done, format!("{kept}/app already has all keys of the file\n"));
    good(&server, &["set", "--ttl", "1000", "/app/lease", "me"]);
    let done = import(r#"{"lease": "me"}"#);
    assert!(done.contains("\nkept the TTL of 1 key (/app/lease): use `spinney set`"), "{done}");
    let done = import(r#"{"/_JAVA_OPTIONS": "-Xmx1g"}"#);
    assert!(
        done.contains("\n1 new key is hidden (/app/_JAVA_OPTIONS): `ls` and `tree` omit names"),
        "{done}"
    );
}

#[test]
fn a_closed_pipe_does_not_prevent_changes() {
    let server = with_services();
    let index = server.index();
    let file = server.scratch().join("app.json");
    fs::write(&file, r#"{"port": 9090}"#).unwrap();
    let revert = ["revert", "/app", "--to", &index.to_string()];
    for (words, port) in
        [(&["import", "--yes", "/app", file.to_str().unwrap()][..], "9090\n"), (&revert, "8080\n")]
    {
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let ended =
            patient_client().args(["--endpoints", &server.url]).args(words).stdout(writer).status().unwrap();
        assert!(ended.success(), "{words:?}: {ended}");
        assert_eq!(good(&server, &["get", "/app/port"]), port);
    }
}

#[test]
fn wrong_arguments_of_imports_and_exports_are_explained() {
    let server = with_services();
    let file = server.scratch().join("app.json");
    fs::write(&file, "{}").unwrap();
    let (file, directory) = (file.to_str().unwrap(), server.scratch().to_str().unwrap());
    let elsewhere = crate::support::directory();
    let copy = elsewhere.path().join("copy");
    for (words, why) in [
        (&["import", file, "/app"][..], "; the key comes first, and then the file\n"),
        (&["import", "/app", directory], "is a directory; name a file\n"),
        (&["import", "--yes", "--prune", "", file], "the key is empty; use / for all keys\n"),
        (&["revert", "", "--to", "4"], "the key is empty; use / for all keys\n"),
        (&["export", "/app", "-o", "app.json"], "--output app.json is unknown; use --format"),
        (&["snapshot", "save", "-"], "a backup cannot be written to stdout"),
        (
            &["backup", "--data-dir", directory, "--backup-dir", copy.to_str().unwrap()],
            "is not a data directory: it contains",
        ),
        (&["recover", directory], "is not a data directory: it contains"),
        (&["export", "--data-dir", directory, "/"], "is not a data directory: it contains"),
    ] {
        let (code, out, err) = on(&server, words);
        assert!(code == 1 && out.is_empty() && err.contains(why), "{words:?}: {out}{err}");
    }
}

#[test]
fn invalid_imports_change_nothing() {
    let server = with_services();
    let index = server.index();
    for (text, why) in [
        ("3", "the file has a single value"),
        (r#"{"db": 1}"#, "/app/db is a directory, but a value in the file; use --prune"),
        (r#"{"name": {"a": 1}}"#, "/app/name is a value, but a directory in the file"),
        (r#"{"a//b": 1}"#, "/app/a: a name is empty"),
        ("{", "not JSON"),
    ] {
        let words = ["--endpoints", &server.url, "import", "--yes", "/app", "-"];
        let (code, _, err) = run(patient_client(), &words, text);
        assert!(code == 1 && err.contains(why), "{text}: {err}");
    }
    assert_eq!(server.index(), index + 1);
    let words = ["--endpoints", &server.url, "import", "--yes", "--prune", "/app", "-"];
    let (code, out, err) = run(patient_client(), &words, r#"{"db": 1, "name": {"a": 1}}"#);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert_eq!(
        good(&server, &["export", "/app"]),
        "{\n  \"db\": \"1\",\n  \"name\": {\n    \"a\": \"1\"\n  }\n}\n"
    );
}

#[test]
fn a_server_without_transactions_needs_one_by_one() {
    let Some(server) = Server::etcd() else { return skipped("etcd") };
    good(&server, &["set", "/app/a", "1"]);
    good(&server, &["set", "/app/gone", "1"]);
    let words = ["--endpoints", &server.url, "import", "--prune", "--yes", "/app", "-"];
    let text = r#"{"a": 2, "b": {"c": 3}, "d": {}}"#;
    let (code, _, err) = run(patient_client(), &words, text);
    assert!(code == 4 && err.starts_with("nothing was changed: this server has no transactions"), "{err}");
    assert_eq!(good(&server, &["ls", "--sort", "/app"]), "/app/a\n/app/gone\n");
    let (code, out, err) = run(patient_client(), &[&words[..], &["--one-by-one"]].concat(), text);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    let exported = "{\n  \"a\": \"2\",\n  \"b\": {\n    \"c\": \"3\"\n  },\n  \"d\": {}\n}\n";
    assert_eq!(good(&server, &["export", "/app"]), exported);
}

#[test]
fn a_data_directory_is_exported_and_imported_without_a_server() {
    let server = with_services();
    let text = good(&server, &["export", "/"]);
    let data = server.data();
    let data = data.to_str().unwrap();
    let (code, _, err) = run(spinney(), &["export", "--data-dir", data, "/"], "");
    assert!(code == 1 && err.contains("cannot open"), "a server has it: {err}");
    server.signal("TERM");
    let (_, _, directory) = server.wait();

    let (code, out, err) = run(spinney(), &["export", "--data-dir", data, "/"], "");
    assert_eq!((code, out.as_str(), err.as_str()), (0, text.as_str(), ""));
    let words = ["import", "--data-dir", data, "--yes", "--prune", "/app", "-"];
    let (code, out, err) = run(spinney(), &words, r#"{"port": 1}"#);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    let (_, out, _) = run(spinney(), &["export", "--data-dir", data, "/app"], "");
    assert_eq!(out, "{\n  \"port\": \"1\"\n}\n");

    let missing = directory.path().join("missing");
    let (code, _, err) = run(spinney(), &["export", "--data-dir", missing.to_str().unwrap(), "/"], "");
    assert!(code == 1 && err.contains("No such file or directory"), "{err}");
    assert!(!missing.exists());
}

/// Returns the words with which an editor's script calls `spinney` at `server`.
fn client_in_script(server: &Server) -> String {
    format!("{} {} --endpoints {}", env!("CARGO_BIN_EXE_spinney"), LONG_TIMEOUTS.join(" "), server.url)
}

/// Returns `spinney` with the shell script `script` as editor.
fn editor(server: &Server, script: &str) -> Command {
    let path = server.scratch().join("editor.sh");
    fs::write(&path, script).unwrap();
    let mut command = patient_client();
    command
        .args(["--endpoints", &server.url])
        .env("EDITOR", format!("sh {}", path.display()))
        .env_remove("VISUAL");
    command
}

#[test]
fn edit_writes_the_edited_value() {
    let server = with_services();
    let (code, out, err) = run(editor(&server, "echo 9090 > $1"), &["edit", "/app/port"], "");
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(out.starts_with("/app/port is changed; its index is "), "{out}");
    assert_eq!(good(&server, &["get", "/app/port"]), "9090\n", "edit removes the editor's line break");
    let (code, out, _) = run(editor(&server, "cat $1 >/dev/null"), &["edit", "/app/port"], "");
    assert_eq!((code, out.as_str()), (0, "/app/port is unchanged\n"));
    let (code, _, err) = run(editor(&server, "echo x > $1; exit 3"), &["edit", "/app/port"], "");
    assert!(code == 1 && err.contains("nothing was changed"), "{err}");
    assert_eq!(good(&server, &["get", "/app/port"]), "9090\n");
    let (code, _, _) = run(editor(&server, "echo new > $1"), &["edit", "/app/new"], "");
    assert_eq!((code, good(&server, &["get", "/app/new"]).as_str()), (0, "new\n"));
    for (script, why) in [(":", "/app/prot does not exist"), ("printf '\\377' > $1", "the text is not UTF-8")]
    {
        let (code, _, err) = run(editor(&server, script), &["edit", "/app/prot"], "");
        assert!(code == 1 && err.contains(why), "{script}: {err}");
        assert_eq!(on(&server, &["get", "/app/prot"]).0, 4, "the key is still missing");
        if let Some((_, kept)) = err.trim().rsplit_once(" in ") {
            fs::remove_file(kept).unwrap();
        }
    }
}

#[test]
fn edit_of_a_directory_writes_only_what_the_user_has_changed() {
    let server = with_services();
    good(&server, &["set", "/app/_hidden/a", "1"]);
    good(&server, &["set", "--ttl", "1000", "/app/brief", "2"]);
    let edit = |script: &str| {
        let mut editor = editor(&server, script);
        editor.env("TMPDIR", server.scratch());
        run(editor, &["edit", "/app"], "")
    };
    let set = format!("{} set >/dev/null", client_in_script(&server));
    assert_eq!(edit("true").1, "/app is unchanged\n");

    let text = "{name: spinney, port: 1, db: [a]}";
    let (code, out, err) = edit(&format!("{set} /app/name 3; {set} /app/new 4; echo '{text}' > $1"));
    assert!(code == 0 && out.contains("- /app/db/host = "), "{out}{err}");
    assert_eq!(good(&server, &["get", "/app/_hidden/a"]) + &good(&server, &["get", "/app/brief"]), "1\n2\n");

    for (script, status, reason) in [
        (": > $1", 1, "the text is empty"),
        ("echo 'a: [' > $1", 1, "The edited text is in"),
        ("echo 'port: #ff8800' > $1", 1, "there is no value for /app/port;"),
        ("echo 'colour: #ff8800' >> $1", 1, "there is no value for /app/colour;"),
        (&format!("{set} /app/port 1; echo 'port: 2' > $1"), 4, "another client has changed it"),
    ] {
        let (code, _, err) = edit(script);
        assert!(code == status && err.contains(reason), "{script}: {err}");
    }
    let shown = edit("grep -v '^#' $1").1;
    assert_eq!(shown, "db:\n  - \"a\"\nname: \"3\"\nnew: \"4\"\nport: \"1\"\n/app is unchanged\n");
}

#[test]
fn edit_of_a_new_key_with_a_final_slash_makes_a_directory() {
    let server = with_services();
    let (code, _, err) = run(editor(&server, "echo 'db: {port: 5432}' >> $1"), &["edit", "/new/"], "");
    assert_eq!((code, good(&server, &["get", "/new/db/port"]).as_str()), (0, "5432\n"), "{err}");
}

#[test]
fn edit_of_a_directory_changes_nothing_that_the_user_has_not_seen() {
    let server = with_services();
    good(&server, &["set", "--ttl", "1000", "/app/db/brief", "old"]);
    good(&server, &["mkdir", "--ttl", "1000", "/app/trial"]);
    for key in ["/app/trial/a", "/app/_hidden", "/app/list/0/host", "/app/list/0/port"] {
        good(&server, &["set", key, "old"]);
    }

    let other = format!("{} >/dev/null", client_in_script(&server));
    for (meanwhile, text, status, reason) in [
        ("ls", "trial: {b: mine}", 1, "/app/trial exists"),
        ("ls", "db: {brief: mine}", 1, "/app/db/brief exists"),
        ("ls", "_hidden: mine", 1, "/app/_hidden exists"),
        ("set /app/list/0/host new", "list: [{host: old, port: mine}]", 4, "/app/list is no longer"),
        ("rm --recursive /app/db", "db: {host: 10.0.0.1, user: mine}", 4, "/app/db is no longer"),
    ] {
        let mut editor = editor(&server, &format!("{other} {meanwhile}; echo '{text}' > $1"));
        editor.env("TMPDIR", server.scratch());
        let (code, _, err) = run(editor, &["edit", "/app"], "");
        assert!(code == status && err.contains(reason), "{text}: {err}");
        assert!(!good(&server, &["tree", "--all", "/app"]).contains("mine"), "{text}");
    }
}

#[test]
fn tree_and_edit_show_a_list_in_the_order_of_its_numbers() {
    let server = Server::spinney(&[]);
    good(&server, &["mkdir", "/list"]);
    let (_, out, err) = run(editor(&server, "echo '[a,b,c,d,e,f,g,h,i,j,k]' > $1"), &["edit", "/list"], "");
    assert!(out.contains("+ /list/9 = \"j\"\n+ /list/10 = \"k\""), "{out}{err}");
    assert!(good(&server, &["tree", "/list"]).contains("├── 9 = \"j\"\n└── 10 = \"k\""));
}

#[test]
fn edit_does_not_overwrite_changes_of_other_clients() {
    let server = with_services();
    let between = format!("{} set /app/port 7 >/dev/null", client_in_script(&server));
    let (code, _, err) =
        run(editor(&server, &format!("{between}; echo mine > $1")), &["edit", "/app/port"], "");
    assert!(
        code == 4 && err.contains("101: Compare failed") && err.contains("another client has changed it"),
        "{err}"
    );
    assert_eq!(good(&server, &["get", "/app/port"]), "7\n");
    let kept = Path::new(err.trim().rsplit(' ').next().unwrap());
    assert_eq!(fs::read_to_string(kept).unwrap(), "mine\n");
    fs::remove_file(kept).unwrap();
}

#[test]
fn edit_keeps_the_ttl() {
    let server = with_services();
    good(&server, &["set", "--ttl", "1000", "/app/lease", "me"]);
    run(editor(&server, "echo you > $1"), &["edit", "/app/lease"], "");
    let shown = good(&server, &["-o", "extended", "get", "/app/lease"]);
    assert!(shown.ends_with("\nyou\n") && !shown.contains("TTL: 0"), "{shown}");
}

#[test]
fn edit_without_a_terminal_needs_an_editor() {
    let server = with_services();
    let mut edit = patient_client();
    edit.env_remove("VISUAL").env_remove("EDITOR");
    let (code, _, err) = run(edit, &["--endpoints", &server.url, "edit", "/app/port"], "");
    assert!(code == 1 && err.contains("there is no terminal for vi; set $EDITOR"), "{err}");
}

#[test]
#[ignore = "long"]
fn an_interrupted_import_says_how_far_it_came() {
    let server = Server::spinney(&[]);
    let file = server.scratch().join("many.env");
    fs::write(&file, (0..8_000).map(|key| format!("{key:05}=1\n")).collect::<String>()).unwrap();
    let mut import = patient_client();
    import.args(["--endpoints", &server.url, "import", "--yes", "--one-by-one", "/app"]).arg(file);
    let import = import.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    assert!((0..1000).any(|_| on(&server, &["get", "/app/00010"]).0 == 0));
    signal_process(&import, "INT");
    let output = import.wait_with_output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert!(said.starts_with("at least ") && said.contains(" of 8000 changes were made; run"), "{said}");
    assert_eq!(output.status.code(), None, "the signal has ended it");
}

#[test]
fn ctrl_c_in_the_editor_does_not_end_edit() {
    let server = with_services();
    // A terminal sends Ctrl-C to the whole process group. As vi, this editor goes on.
    let press = "kill -INT 0; sleep 0.1";
    let mut edit = editor(&server, &format!("trap : INT; {press}; {press}; echo 9090 > $1"));
    edit.process_group(0);
    let (code, out, err) = run(edit, &["edit", "/app/port"], "");
    assert_eq!((code, err.as_str()), (0, ""));
    assert!(out.starts_with("/app/port is changed; its index is "), "{out}");
}

#[test]
fn edit_rejects_values_that_are_not_utf8() {
    let server = Server::spinney(&[]);
    server.request("PUT", "/v2/keys/conf", "value=Z%FCrich%0A");
    let (code, _, err) = run(editor(&server, "echo port=1 >> $1"), &["edit", "/conf"], "");
    assert!(code == 1 && err.contains("the value of /conf is not UTF-8"), "{err}");
    let unchanged = server.request("PUT", "/v2/keys/conf?prevValue=Z%FCrich%0A", "value=a%0Ab");
    assert!(unchanged.contains("200 OK"), "{unchanged}");
    // Editors add a line break to the last line.
    let (code, out, _) = run(editor(&server, "echo >> $1"), &["edit", "/conf"], "");
    assert_eq!((code, out.as_str()), (0, "/conf is unchanged\n"));
}

#[test]
fn a_file_that_may_be_truncated_removes_nothing() {
    let server = with_services();
    let before = good(&server, &["export", "/app"]);
    let import = |name: &str, text: &str, flags: &[&str]| {
        let file = server.scratch().join(name);
        fs::write(&file, text).unwrap();
        on(&server, &[&["import", "--prune", "--yes", "/app", file.to_str().unwrap()], flags].concat())
    };
    for (name, text, why) in [
        ("a.json", "", "is empty"),
        ("a.json", "{\"port\": \"80", "cut off"),
        ("a.toml", "", "is empty"),
        ("a.toml", "# app\n", "is empty"),
        ("a.yaml", " \n", "is empty"),
    ] {
        let (code, _, err) = import(name, text, &[]);
        assert!(code == 1 && err.contains(why), "{name} {text:?}: {err}");
        assert_eq!(good(&server, &["export", "/app"]), before, "{name} {text:?}");
    }
    assert_eq!(import("a.toml", "port = 80", &[]).0, 0);
    assert_eq!(good(&server, &["export", "/app"]), "{\n  \"port\": \"80\"\n}\n");
    assert_eq!(import("a.toml", "", &["--complete"]).0, 0);
    assert_eq!(good(&server, &["export", "/app"]), "{}\n");
}

#[test]
#[ignore = "long"]
fn all_commands_support_deep_keys() {
    let server = Server::spinney(&[]);
    let key = "/l".repeat(129) + "/deepest";
    good(&server, &["set", &key, "found"]);
    good(&server, &["set", "/fine", "1"]);
    for words in [&["ls", "-r", "/"][..], &["tree", "/"], &["-o", "json", "ls", "-r"]] {
        let shown = good(&server, words);
        assert!(shown.contains("deepest") && shown.contains("fine"), "{words:?}");
    }
    for format in ["json", "toml", "yaml"] {
        let text = good(&server, &["export", "--format", format, "/"]);
        let words = ["--endpoints", &server.url, "import", "--yes", "--format", format, "/copy", "-"];
        let (code, _, err) = run(patient_client(), &words, &text);
        assert_eq!((code, err.as_str()), (0, ""), "{format}");
        assert_eq!(good(&server, &["get", &format!("/copy{key}")]), "found\n");
        good(&server, &["rm", "--recursive", "/copy"]);
    }
}

#[test]
fn hidden_keys_are_imported_and_need_a_flag_to_be_removed() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/app/old/_secret", "1"]);
    good(&server, &["set", "/app/_note", "1"]);
    let words = ["--endpoints", &server.url, "import", "--yes", "--prune", "/app", "-"];
    let text = r#"{"/_note": "2", "/_new": {"a": "3"}, "b": "4"}"#;
    let (code, _, err) = run(patient_client(), &words, text);
    assert!(code == 1 && err.contains("(/app/old/_secret), which needs --hidden"), "{err}");
    let (code, out, err) = run(patient_client(), &[&words[..], &["--hidden"]].concat(), text);
    assert_eq!((code, err.as_str()), (0, ""), "{out}");
    assert!(out.contains("- /app/_note = \"1\"\n+ /app/_note = \"2\"\n"), "{out}");
    assert_eq!(good(&server, &["get", "/app/_new/a"]), "3\n");
    let (_, out, _) = run(patient_client(), &words, text);
    assert_eq!(out, "/app already matches the file\n");

    let without_note = good(&server, &["export", "/app"]).replace("  \"/_note\": \"2\",\n", "");
    for (flag, expected, is_kept) in [("--yes", 1, true), ("--partial", 0, true), ("--hidden", 0, false)] {
        let (code, _, err) = run(patient_client(), &[&words[..], &[flag]].concat(), &without_note);
        assert_eq!((code, on(&server, &["get", "/app/_note"]).0 == 0), (expected, is_kept), "{flag}: {err}");
    }
    assert_eq!(good(&server, &["get", "/app/_new/a"]), "3\n");
}

#[test]
fn an_export_that_would_be_read_as_a_dump_is_refused() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/app/header", "Shop"]);
    good(&server, &["set", "/app/kvs/0/key", "YQ=="]);
    let (code, _, err) = on(&server, &["export", "/app"]);
    assert!(code == 1 && err.contains("use another --format"), "{err}");
    good(&server, &["export", "--format", "yaml", "/app"]);
}

#[test]
fn dumps_of_etcdctl_are_recognised() {
    let Some(mut etcdctl) = etcdctl() else { return skipped("etcdctl") };
    let server = with_services();
    let dump = etcdctl.args(["--endpoints", &server.url, "-o", "json", "ls", "-r", "/"]).output().unwrap();
    let file = server.scratch().join("dump.json");
    fs::write(&file, dump.stdout).unwrap();
    let plan = good(&server, &["import", "--yes", "/copy", file.to_str().unwrap()]);
    assert!(
        plan.starts_with("read as a dump of etcd from /\n+ /copy/app/db/host = \"10.0.0.1\"\n"),
        "{plan}"
    );
    assert_eq!(good(&server, &["export", "/copy/app"]), good(&server, &["export", "/app"]));
}

#[test]
fn lists_survive_a_round_trip() {
    let server = Server::spinney(&[]);
    let text = "{\n  \"hosts\": [\n    \"alpha\",\n    \"beta\"\n  ]\n}\n";
    let words = ["--endpoints", &server.url, "import", "--yes", "/app", "-"];
    assert_eq!(run(patient_client(), &words, text).0, 0);
    assert_eq!(good(&server, &["get", "/app/hosts/1"]), "beta\n");
    assert_eq!(good(&server, &["export", "--lists", "/app"]), text);
    assert_eq!(good(&server, &["export", "/app"]), text);
    assert!(good(&server, &["export", "--no-lists", "/app"]).contains("\"0\": \"alpha\""));
}

#[test]
fn the_password_prompt_is_not_part_of_an_export() {
    let server = with_services();
    // The hash of a password is slow by design.
    let connection = ["--endpoints", &server.url, "--timeout", "30s", "--total-timeout", "30s"];
    let words = |words: &[&'static str]| [&connection, words].concat();
    let text = good(&server, &["export", "/app"]);
    assert_eq!(run(spinney(), &words(&["user", "add", "root:pw"]), "").0, 0);
    assert_eq!(run(spinney(), &words(&["auth", "enable"]), "").0, 0);
    assert_eq!(run(spinney(), &words(&["-u", "root", "export", "/app"]), "pw\n"), (0, text, String::new()));
}

#[test]
fn the_permission_for_the_keys_below_a_directory_is_enough_to_export_and_import_it() {
    let server = Server::spinney(&[]);
    let command = |line: &str| on(&server, &Vec::from_iter(line.split(' ')));
    for line in [
        "set /app/port 80",
        "set /file hidden",
        "user add root:root",
        "user add bob:bob",
        "role add one",
        "role grant one --path /app/* --readwrite",
        "role grant one --path /new/* --readwrite",
        "role grant one --path /file/* --readwrite",
        "user grant bob --roles one",
        "auth enable",
    ] {
        assert_eq!(command(line).0, 0, "{line}");
    }

    let (_, exported, error) = command("-u bob:bob export /app");
    assert!(exported.contains("port"), "{error}");
    let file = server.scratch().join("app.json");
    fs::write(&file, r#"{"host": "a"}"#).unwrap();
    for directory in ["/app", "/new"] {
        good(&server, &["-u", "bob:bob", "import", "--yes", "--prune", directory, file.to_str().unwrap()]);
        assert_eq!(command(&format!("-u bob:bob ls {directory}/")).1, format!("{directory}/host\n"));
    }
    let (code, exported, error) = command("-u bob:bob export /file");
    assert!(code != 0 && exported.is_empty() && error.contains("110"), "{exported}{error}");
}
