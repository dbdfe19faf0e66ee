//! Secrets of settings are masked, unless the user asks for them.

use std::collections::BTreeMap;
use std::time::Duration;

use spinney::Store;
use spinney::settings::Secret;

use crate::history::{serve, without_numbers};
use crate::own::run;
use crate::servers::spinney;
use crate::skipped;
use crate::support::cluster::start_cluster;
use crate::support::http_client::Client;
use crate::support::run::Run as _;
use crate::support::transcripts::transcript;
use crate::support::{directory, retry_while_locked, wait_until};
use crate::terminal::on_terminal;

#[derive(Default, serde::Deserialize)]
#[serde(default)]
#[allow(dead_code, reason = "the type is only read")]
struct App {
    user: String,
    password: Option<Secret<String>>,
    tokens: BTreeMap<String, Secret<String>>,
    keys: Vec<Secret<String>>,
}

/// Writes values, of which the secrets begin with `hunter`. The settings have stopped when this returns. Returns the index
/// before the last edit.
fn fill(store: &Store) -> String {
    let first = store.txn().set("/svc/app/user", "amy").set("/svc/app/password", "hunter1");
    first.set("/svc/app/keys", r#"["hunter2"]"#).set("/svc/app/tokens/old", "hunter3").commit().unwrap();
    drop(store.settings::<App>("/svc/app").start().wait().unwrap());
    let index = store.index().to_string();
    let edit = store.txn().set("/svc/app/user", "bob").set("/svc/app/password", "hunter4");
    edit.delete("/svc/app/tokens/old").commit().unwrap();
    index
}

/// Checks that the command shows secrets with `--reveal`, and else only `plain`.
fn check(words: &[&str], plain: &str) {
    let (_, revealed, error) = run(spinney(), &[words, &["--reveal"]].concat(), "");
    assert!(revealed.contains("hunter") && !revealed.contains("[secret]"), "{words:?}: {revealed}{error}");

    let is_masked =
        |shown: &str| !shown.contains("hunter") && shown.contains("[secret]") && shown.contains(plain);
    let (_, piped, error) = run(spinney(), words, "");
    assert!(is_masked(&piped), "{words:?}: {piped}{error}");
    let Some((shown, _)) = on_terminal(&spinney(), words, ("", "")) else { return skipped("script") };
    assert!(is_masked(&shown), "{words:?}: {shown}");
}

#[test]
fn a_write_shows_neither_the_new_nor_the_old_secret() {
    let scratch = directory();
    let data = scratch.path().join("data");
    let writes = |flags: &[&str]| {
        for line in [
            "set /svc/app/password hunter7",
            "-o json set /svc/app/password hunter8",
            "set --swap-with-value wrong /svc/app/password hunter9",
            "rm --with-value wrong /svc/app/password",
            "rm /svc/app/password",
        ] {
            let (_, out, err) = run(spinney(), &[&Vec::from_iter(line.split(' ')), flags].concat(), "");
            let shown = out + &err;
            assert!(!shown.contains("hunter") && shown.contains("[secret]"), "{line}: {shown}");
        }
        assert_eq!(run(spinney(), &[&["set", "/svc/app/user", "cat"], flags].concat(), "").1, "cat\n");
    };

    let store = Store::open(&data).unwrap();
    fill(&store);
    let (server, url) = serve(&store);
    writes(&["--endpoints", &url, "--timeout", "30s", "--total-timeout", "30s"]);
    drop(server);
    store.close();
    writes(&["--data-dir", data.to_str().unwrap()]);
}

#[test]
fn no_command_shows_a_secret_unless_it_is_asked_for() {
    let (store, scratch) = (Store::in_memory(), directory());
    let index = fill(&store);
    let (_server, url) = serve(&store);
    let file = scratch.path().join("app.json");
    std::fs::write(&file, r#"{"user": "cat", "password": "hunter5", "tokens": {"new": "hunter6"}}"#).unwrap();
    let server = ["--endpoints", &url, "--timeout", "30s", "--total-timeout", "30s"];
    for (words, plain) in [
        (&["tree"][..], "bob"),
        (&["tree", "/svc/app/password"], "password"),
        (&["tree", "--at", &index, "/svc/app/tokens"], "old"),
        (&["-o", "json", "tree", "svc//app/"], "bob"),
        (&["history", "/svc"], "bob"),
        (&["history", "/svc/app/tokens/old"], "old"),
        (&["-o", "json", "history", "/"], "bob"),
        (&["diff", "/svc/app", "--from", &index], "amy"),
        (&["diff", "/svc/app/password", "--from", &index], "password"),
        (&["import", "--dry-run", "/svc/app", file.to_str().unwrap()], "cat"),
    ] {
        check(&[&server, words].concat(), plain);
    }
    assert_eq!(run(spinney(), &[&server[..], &["settings", "/"]].concat(), "").1, "/svc/app: no replica\n");
    let get = [&server[..], &["get", "/svc/app/password"]].concat();
    assert!(on_terminal(&spinney(), &get, ("", "")).is_none_or(|(shown, _)| shown == "hunter4\n"));
    let revert = [&server[..], &["revert", "/svc", "--to", &index]].concat();
    let (_, shown, _) = run(spinney(), &revert, "");
    assert!(shown.contains("amy") && !shown.contains("hunter"), "{shown}");
}

/// The successor of [`App`], which has no secret.
#[derive(serde::Deserialize)]
#[allow(dead_code, reason = "the type is only read")]
struct Next {
    user: String,
}

#[test]
fn a_secret_stays_masked_after_the_only_member_that_knew_it_has_left() {
    let cluster =
        start_cluster(3, |builder| builder.election_timeout(Duration::from_secs(2), Duration::from_secs(3)));
    let (store, leaving) = (cluster.store(0), cluster.store(2));
    fill(&leaving);
    let id = leaving.cluster().unwrap().member_id();
    store.cluster().unwrap().remove(id).unwrap();

    let _next = store.settings::<Next>("/svc/app").start().wait().unwrap();
    // This write follows the removal of the member's settings record.
    store.set("/other", 1).unwrap();
    let (_server, url) = serve(&store);
    check(&["--endpoints", &url, "--timeout", "30s", "--total-timeout", "30s", "history", "/svc"], "bob");
}

#[test]
fn plain_values_are_shown_again_once_the_secrets_are_few_enough_to_list() {
    #[derive(serde::Deserialize)]
    #[allow(dead_code, reason = "the type is only read")]
    struct Tenants {
        user: String,
        #[serde(flatten)]
        passwords: BTreeMap<String, Secret<String>>,
    }

    let store = Store::in_memory();
    store.txn().set("/app/user", "amy").set("/app/first", "hunter1").commit().unwrap();
    let names = || (0..100).map(|tenant| format!("/app/t{tenant:0200}"));
    names().fold(store.txn(), |txn, key| txn.set(key, "hunter2")).commit().unwrap();
    let live = store.settings::<Tenants>("/app").start().wait().unwrap();
    let (_server, url) = serve(&store);
    let tree = ["--endpoints", &url, "--timeout", "30s", "--total-timeout", "30s", "tree", "/app"];
    assert!(!run(spinney(), &tree, "").1.contains("amy"));

    names().fold(store.txn(), |txn, key| txn.delete(key)).commit().unwrap();
    live.applied(store.index()).wait().unwrap();
    wait_until("the user is shown", || run(spinney(), &tree, "").1.contains("amy"));
    check(&tree, "amy");
}

#[test]
fn a_secret_stays_masked_after_the_type_has_dropped_its_field() {
    let store = Store::in_memory();
    fill(&store);
    drop(store.settings::<Next>("/svc/app").start().wait().unwrap());
    let (_server, url) = serve(&store);
    for command in ["history", "tree"] {
        check(&["--endpoints", &url, "--timeout", "30s", "--total-timeout", "30s", command, "/svc"], "bob");
    }
}

#[test]
fn a_user_who_may_read_only_one_key_learns_only_whether_that_is_a_secret() {
    let store = Store::in_memory();
    fill(&store);
    let (_server, url) = serve(&store);
    let server = ["--endpoints", &url, "--timeout", "30s", "--total-timeout", "30s"];
    for command in [
        "user add root:root",
        "user add bob:bob",
        "role add one",
        "role grant one --path /svc/app/password --read",
        "role grant one --path /svc/app --read",
        "user grant bob --roles one",
        "auth enable",
        "--username root:root role remove guest",
    ] {
        let (code, _, error) =
            run(spinney(), &server.into_iter().chain(command.split(' ')).collect::<Vec<_>>(), "");
        assert_eq!(code, 0, "{command}: {error}");
    }
    let outline = |key: &str| {
        let mut client = Client::new(url.strip_prefix("http://").unwrap().parse().unwrap()).unwrap();
        let head = "Host: localhost\r\nAuthorization: Basic Ym9iOmJvYg==";
        let request = format!("GET /spinney/v1/settings{key}?outline=true HTTP/1.1\r\n{head}\r\n\r\n");
        client.send_raw(request.as_bytes()).unwrap();
        client.read_response("GET").unwrap().text()
    };
    assert_eq!(outline("/svc/app/password").trim(), r#"{"directories":[],"secrets":["/svc/app/password"]}"#);
    assert_eq!(outline("/svc/app").trim(), r#"{"directories":[],"secrets":[]}"#);
    assert!(outline("/svc/app/keys").contains(r#""errorCode":110"#));
}

#[test]
fn an_import_into_a_data_directory_shows_no_secret() {
    let scratch = directory();
    let (data, file) = (scratch.path().join("data"), scratch.path().join("app.json"));
    let store = Store::open(&data).unwrap();
    fill(&store);
    store.close();
    std::fs::write(&file, r#"{"user": "cat", "password": "hunter5"}"#).unwrap();
    check(
        &["import", "--dry-run", "--data-dir", data.to_str().unwrap(), "/svc/app", file.to_str().unwrap()],
        "cat",
    );
}

#[test]
fn the_transcript_about_origins_is_correct() {
    #[derive(Default, serde::Deserialize)]
    #[serde(default)]
    #[allow(dead_code, reason = "the type is only read")]
    struct App {
        db: Db,
        workers: u32,
    }
    #[derive(Default, serde::Deserialize)]
    #[serde(default)]
    #[allow(dead_code, reason = "the type is only read")]
    struct Db {
        url: String,
        timeout: Duration,
        password: Secret<String>,
    }
    // The variable needs a process of its own.
    if std::env::var_os("WEB2__DB__URL").is_none() {
        let mut test = crate::support::this_program::command();
        test.args(["--exact", std::thread::current().name().unwrap()])
            .env("WEB2__DB__URL", "postgres://near");
        let text = String::from_utf8(test.run().stdout).unwrap();
        return assert!(text.contains("ok. 1 passed"), "{text}");
    }
    let cluster = start_cluster(2, |builder| builder);
    for (name, value) in [("url", "postgres://db"), ("timout", "5s"), ("password", "hunter2")] {
        retry_while_locked(|| cluster.store(0).set(format!("/app/db/{name}"), value)).unwrap();
    }
    let start =
        |n: usize| cluster.store(n).settings::<App>("/app").environment(&format!("WEB{}", n + 1)).start();
    let apps = [start(0).wait().unwrap(), start(1).wait().unwrap()];
    let (_server, url) = serve(&cluster.store(0));
    let mut terminal = spinney();
    terminal.env("NO_COLOR", "1");
    let plain = |text: &str| without_numbers(&text.replace("web-", "n"));
    for (command, printed) in transcript("docs/operations/editing-settings.md", "Origins and unknown keys") {
        let words: Vec<_> =
            ["--no-sync", "--endpoints", &url].into_iter().chain(command.split(' ').skip(1)).collect();
        wait_until(format!("`{command}` prints\n{printed}"), || {
            on_terminal(&terminal, &words, ("", "")).is_none_or(|(shown, _)| plain(&shown) == plain(&printed))
        });
    }
    drop(apps);
}
