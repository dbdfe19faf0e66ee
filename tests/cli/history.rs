//! `history`, `get --at`, `revert` and `settings`.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::process::Stdio;

use spinney::Store;
use spinney::http::{Running, Server as HttpServer};

use crate::own::{good, on, run};
use crate::servers::{Server, patient_client, spinney};
use crate::support::addresses::{free_address, listener, unique_host};
use crate::support::cluster::start_cluster;
use crate::support::launcher::{Launch as _, Process};
use crate::support::transcripts::transcript;
use crate::support::wait_until;

/// Replaces each number, because indexes and times differ from run to run.
pub(crate) fn without_numbers(text: &str) -> String {
    let mut masked = String::new();
    for character in text.chars() {
        if !character.is_ascii_digit() {
            masked.push(character);
        } else if !masked.ends_with('#') {
            masked.push('#');
        }
    }
    masked
}

/// Runs the commands of a transcript at `url`, and compares their output. `masked` changes both.
fn play(page: &str, title: &str, url: &str, masked: impl Fn(&str) -> String) {
    for (command, printed) in transcript(page, title) {
        let words = command.strip_prefix("spinney ").unwrap().split(' ');
        let words: Vec<_> = ["--no-sync", "--endpoints", url].into_iter().chain(words).collect();
        let (code, out, err) = run(patient_client(), &words, "");
        assert_eq!((code, masked(&out), err.as_str()), (0, masked(&printed), ""), "{command}");
    }
}

/// Returns a text without the times in a history.
fn without_times(text: &str) -> String {
    let is_time = |word: &&str| word.starts_with("20") && word.ends_with('Z');
    let line =
        |line: &str| line.split("  ").filter(|word| !is_time(word)).collect::<Vec<_>>().join("  ") + "\n";
    text.lines().map(line).collect()
}

/// A proxy that exits with the test.
pub(crate) struct Proxy {
    pub(crate) url: String,
    _process: Process,
}

impl Proxy {
    pub(crate) fn start(server: &Server, flags: &[&str]) -> Self {
        let address = free_address(&unique_host());
        let url = format!("http://{address}");
        let mut command = spinney();
        command.args(["proxy", "--listen-client-urls", &url, "--endpoints", &server.url]);
        let child = command.args(flags).stdin(Stdio::null()).stderr(Stdio::null()).launch();
        let proxy = Self { url, _process: child };
        wait_until("the proxy serves", || TcpStream::connect(address).is_ok());
        proxy
    }
}

#[test]
fn the_transcript_of_the_history_is_correct_also_through_a_proxy() {
    play(
        "docs/operations/editing-settings.md",
        "See and undo edits",
        &Server::spinney(&[]).url,
        without_times,
    );

    let (page, title) = ("tests/cli/transcripts.md", "Earlier states");
    play(page, title, &Server::spinney(&[]).url, without_times);
    let server = Server::spinney(&[]);
    play(page, title, &Proxy::start(&server, &[]).url, without_times);
}

#[test]
fn a_history_names_removed_keys_and_ends_with_its_limit() {
    let server = Server::spinney(&["--history", "3", "--edits", "3"]);
    for words in [&["set", "/a", "1"][..], &["mkdir", "/d"], &["set", "/d/b", "2"], &["rm", "/a"]] {
        good(&server, words);
    }
    let lines = |text: String| without_times(&text).lines().map(str::to_owned).collect::<Vec<_>>();
    let all = ["5  create /d/", "6  set /d/b = \"2\"", "7  delete /a, was \"1\""];
    assert_eq!(lines(good(&server, &["history", "--changes", "/"])), all);
    let json = good(&server, &["-o", "json", "history", "/d/b"]);
    assert!(json.starts_with(r#"{"oldest":4,"changes":[{"action":"set","node":{"key":"/d/b""#), "{json}");
    let url = ["--endpoints", server.url.as_str()];
    let on = |words: &[&str]| run(patient_client(), &[&url, words].concat(), "");
    assert_eq!(on(&["history", "/x"]), (0, String::new(), "/x has not changed since index 4\n".to_owned()));
    let (gone, future) = (
        "the history reaches back only to index 4 (--edits or --history-bytes)",
        "has not reached the index",
    );
    for (words, cause) in [
        (&["get", "--at", "3", "/d"][..], gone),
        (&["revert", "/d", "--to", "3"], gone),
        (&["get", "--at", "999", "/d"], future),
        (&["tree", "--at", "999", "/d"], future),
        (&["revert", "/d", "--to", "999"], future),
    ] {
        let (code, out, err) = on(words);
        assert_eq!((code, out.as_str()), (4, ""));
        assert!(err.contains(cause) && err.ends_with("\n`spinney history /d` shows the indexes\n"), "{err}");
    }
    assert_eq!(good(&server, &["revert", "/d", "--to", "7"]), "/d is as it was at index 7 already\n");
    let mistyped = good(&server, &["revert", "/dd", "--to", "7"]);
    assert_eq!(mistyped, "/dd does not exist, and did not exist at index 7\n");
    let too_low = good(&server, &["revert", "/d", "--to", "4"]);
    assert!(too_low.contains("1 key deleted with /d/\n"), "{too_low}");
}

#[test]
fn each_writing_command_takes_a_message() {
    let server = Server::spinney(&["--name", "n1"]);
    let commands: [&[&str]; 8] = [
        &["set", "/a", "1"],
        &["update", "/a", "2"],
        &["mk", "--in-order", "/q", "3"],
        &["mkdir", "/d"],
        &["rmdir", "/d"],
        &["rm", "/a"],
        &["revert", "/a", "--to", "4"],
        &["import", "--yes", "--format", "json", "/i", "-"],
    ];
    for words in commands {
        let message = format!("{} & more", words[0]);
        let words = [&["--endpoints", &server.url], words, &["--message", &message]].concat();
        let (code, _, err) = run(patient_client(), &words, "{\"k\": 1, \"l\": 2}\n");
        assert_eq!(code, 0, "{words:?}: {err}");
    }
    let history = without_times(&good(&server, &["history", "/"]));
    let headings: Vec<_> = history.lines().filter(|line| !line.starts_with(' ')).collect();
    assert_eq!(headings, commands.map(|words| format!("member n1  \"{} & more\"", words[0])), "{history}");
}

#[test]
fn differences_are_shown_by_key_and_by_line() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/app/conf", "a\nb\nc\n"]);
    good(&server, &["set", "/app/conf", "a\nB\u{1b}\nc\n"]);
    good(&server, &["mkdir", "/app/empty"]);
    good(&server, &["set", "--ttl", "900", "/app/web", "up"]);
    // A write of the same value keeps the key alive.
    good(&server, &["update", "--ttl", "900", "/app/web", "up"]);
    let lines = "      1: a\n    - 2: b\n    + 2: B\\x1b\n      3: c\n";
    assert_eq!(
        good(&server, &["diff", "/app", "--from", "4"]),
        format!("~ /app/conf\n{lines}+ /app/empty/\n")
    );
    assert!(good(&server, &["history", "/app"]).contains(&format!("5  set /app/conf\n{lines}")));
    assert_eq!(
        good(&server, &["diff", "/app", "--from", "3", "--to", "4"]),
        "+ /app/conf = \"a\\nb\\nc\\n\"\n"
    );
    assert_eq!(good(&server, &["diff", "/app", "--from", "6"]), "");
    assert!(good(&server, &["history", "/app/web"]).contains("set /app/web = \"up\""));
}

#[test]
fn a_dry_run_shows_what_the_revert_then_does_and_changes_nothing() {
    let server = Server::spinney(&[]);
    good(&server, &["set", "/app/port", "80"]);
    good(&server, &["set", "--ttl", "900", "/app/deleted", "old"]);
    good(&server, &["rm", "/app/deleted"]);
    good(&server, &["set", "/app/port", "81"]);
    good(&server, &["set", "--ttl", "900", "/app/new/key", "new"]);
    let words = ["--endpoints", &server.url, "revert", "/app", "--to", "5", "--dry-run"];
    let before = good(&server, &["history", "/app"]);

    let (code, planned, err) = run(patient_client(), &words, "");
    assert_eq!((code, err.as_str()), (1, ""), "{planned}");
    assert_eq!(good(&server, &["history", "/app"]), before);
    let made = good(&server, &["revert", "/app", "--to", "5"]);
    for (output, summary) in
        [(&planned, "3 changes would be made"), (&made, "3 changes made; the index is 11")]
    {
        let (restored, rest) = output.split_once('\n').unwrap();
        assert!(
            restored.starts_with(" 9  set /app/deleted = \"old\"  (") && restored.ends_with(" s left)"),
            "{output}"
        );
        let expected = [
            "10  delete /app/new/",
            "11  set /app/port = \"80\", was \"81\"",
            "1 key deleted with /app/new/",
            summary,
        ];
        assert_eq!(rest.lines().collect::<Vec<_>>(), expected);
    }
    assert_eq!(
        run(patient_client(), &words, ""),
        (0, "/app is as it was at index 5 already\n".to_owned(), String::new())
    );
}

/// A user with the permission for a single key sees the history of that key.
#[test]
fn a_history_needs_the_permission_to_read() {
    let server = Server::spinney(&[]);
    for words in [&["set", "/app/port", "80"][..], &["set", "/app/port", "81"], &["set", "/other", "x"]] {
        good(&server, words);
    }
    server.enable_authentication("bob", "/app/port");
    let on = |words: &[&str]| {
        run(patient_client(), &[&["--endpoints", &server.url, "--username", "bob:bob"], words].concat(), "")
    };
    let (code, out, err) = on(&["history", "/app/port"]);
    assert_eq!((code, out.lines().count(), err.as_str()), (0, 4, ""), "{out}");
    assert_eq!(on(&["diff", "/app/port", "--from", "4"]).1, "- /app/port = \"80\"\n+ /app/port = \"81\"\n");
    assert_eq!(on(&["get", "--at", "4", "/app/port"]), (0, "80\n".to_owned(), String::new()));
    for words in [
        &["history", "/other"][..],
        &["diff", "/other", "--from", "4"],
        &["get", "--at", "6", "/other"],
        &["tree", "--at", "6", "/"],
        &["revert", "/app/port", "--to", "4"],
        &["settings", "/app"],
    ] {
        let (code, out, err) = on(words);
        assert!(code == 4 && out.is_empty() && err.contains("110: "), "{words:?}: {out}{err}");
    }
}

/// Serves a store of this process, and returns its URL.
pub(crate) fn serve(store: &Store) -> (Running, String) {
    let running = HttpServer::new(store.clone()).listen(listener()).start().unwrap();
    let url = format!("http://{}", running.addresses()[0]);
    (running, url)
}

#[test]
fn the_transcript_about_the_state_of_settings_is_correct() {
    type App = BTreeMap<String, BTreeMap<String, u32>>;
    let cluster = start_cluster(2, |builder| builder);
    cluster.store(0).set("/app/limits/free", 100).unwrap();
    let guarded = cluster.store(0).settings::<App>("/app").guard().start().wait().unwrap();
    let other = cluster.store(1).settings::<App>("/app").start().wait().unwrap();
    cluster.store(1).set("/app/limits/free", "many").unwrap();
    wait_until("both members report the problem", || {
        let states = other.members().unwrap();
        states.iter().filter(|state| state.problem.is_some() && state.is_reachable).count() == 2
    });
    let (_server, url) = serve(&cluster.store(1));
    play("docs/guides/settings.md", "See the active settings of each replica", &url, |text| {
        without_numbers(&text.replace("web-", "n"))
    });
    let (code, _, err) = run(patient_client(), &["--no-sync", "--endpoints", &url, "settings", "/none"], "");
    assert_eq!((code, err.as_str()), (1, "no member has settings in /none\n"));
    let (code, out, _) = run(patient_client(), &["--no-sync", "--endpoints", &url, "settings", "/"], "");
    assert!(code == 0 && out.starts_with("/app: 2 replicas, refused: /app/limits/free: "), "{out}");
    drop(guarded);
}

#[test]
fn a_deleted_directory_is_exported_as_it_was_at_an_index() {
    let mut server = Server::spinney(&[]);
    good(&server, &["set", "/app/port", "80"]);
    good(&server, &["set", "/app/_hidden", "1"]);
    let then = good(&server, &["export", "--all", "/app"]);
    assert_eq!(good(&server, &["diff", "/app", "--from", "5"]), "");
    good(&server, &["rm", "--recursive", "/app"]);

    let export = ["export", "--all", "--at", "5", "/app"];
    assert_eq!(good(&server, &export), then);
    let (code, _, err) =
        run(patient_client(), &["--endpoints", &server.url, "export", "--at", "6", "/app"], "");
    assert!(code != 0 && err.contains("/app did not exist at index 6"), "{err}");

    server.kill();
    let data = server.data();
    let offline = [&export[..], &["--data-dir", data.to_str().unwrap()]].concat();
    assert_eq!(run(spinney(), &offline, "").1, then);
}

#[test]
fn a_conflict_of_undo_names_the_key_and_the_way_out() {
    let server = Server::spinney(&[]);
    let [_, edit, later_edit] = ["1", "2", "3"].map(|value| {
        let written = good(&server, &["-o", "json", "set", "/app/max conns", value]);
        serde_json::from_str::<serde_json::Value>(&written).unwrap()["node"]["modifiedIndex"].to_string()
    });

    let (code, _, err) = on(&server, &["undo", &edit]);
    assert!(
        code == 4 && err.contains(&format!("\"/app/max conns\" is no longer as the edit {edit} left it")),
        "{err}"
    );
    assert!(
        err.contains(&format!("undo first: spinney --endpoints {} history '/app/max conns'\n", server.url)),
        "{err}"
    );

    good(&server, &["undo", &later_edit]);
    good(&server, &["undo", &edit]);
    assert_eq!(good(&server, &["get", "/app/max conns"]), "1\n");
}
