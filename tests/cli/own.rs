//! `backup`, `completions`, help texts and arguments.

use std::fs;
use std::io::Write;
use std::process::{Command, Stdio};

use crate::servers::{Server, patient_client, spinney};
use crate::support::addresses::free_addresses;

/// Exit code, stdout and stderr.
pub(crate) type Outcome = (i32, String, String);

pub(crate) fn run(mut command: Command, words: &[&str], stdin: &str) -> Outcome {
    command.args(words).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    // A command that does not read stdin may have exited already.
    let _ = child.stdin.take().unwrap().write_all(stdin.as_bytes());
    let output = child.wait_with_output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Runs a command with a server. It waits longer than by default, because the machine may be busy.
pub(crate) fn on(server: &Server, words: &[&str]) -> Outcome {
    let global = ["--endpoints", &server.url, "--timeout", "30s", "--total-timeout", "1m"];
    run(spinney(), &[&global, words].concat(), "")
}

/// Runs a command that must succeed without stderr, and returns its stdout.
pub(crate) fn good(server: &Server, words: &[&str]) -> String {
    let (code, out, err) = on(server, words);
    assert_eq!((code, err.as_str()), (0, ""), "{words:?}: {out}");
    out
}

pub(crate) fn with_services() -> Server {
    let server = Server::spinney(&[]);
    for (key, value) in
        [("/app/port", "8080"), ("/app/name", "spinney"), ("/app/db/host", "10.0.0.1"), ("/other", "x")]
    {
        good(&server, &["set", key, value]);
    }
    good(&server, &["mkdir", "/app/empty"]);
    server
}

#[test]
fn backup_copies_a_data_directory() {
    let server = with_services();
    let text = good(&server, &["export", "/"]);
    server.signal("TERM");
    let (_, _, directory) = server.wait();
    let (data, copy) = (directory.path().join("data"), directory.path().join("copy"));
    let words = ["backup", "--data-dir", data.to_str().unwrap(), "--backup-dir", copy.to_str().unwrap()];
    let mut command = spinney();
    command.env("TMPDIR", "/nonexistent");
    let (code, out, err) = run(command, &words, "");
    assert!(code == 0 && out.is_empty() && err.contains(": 4 keys; the next index is "), "{out}{err}");
    let (code, _, err) = run(spinney(), &words, "");
    assert_eq!(code, 1, "the copy is in the way: {err}");
    let (_, out, _) = run(spinney(), &["export", "--data-dir", copy.to_str().unwrap(), "/"], "");
    assert_eq!(out, text);
    let (code, _, err) =
        run(spinney(), &["backup", "--data-dir", "/nonexistent", "--backup-dir", "/tmp/x"], "");
    assert_eq!(code, 1, "{err}");
    let (code, _, err) = run(spinney(), &["backup"], "");
    assert_eq!((code, err.as_str()), (1, "--data-dir is missing\n"));
    let words = ["backup", "--data-dir", data.to_str().unwrap()];
    let (code, _, err) = run(spinney(), &words, "");
    assert_eq!((code, err.as_str()), (1, "--backup-dir is missing\n"));
}

#[test]
fn data_directories_of_etcd_are_rejected() {
    let scratch = tempfile::tempdir().unwrap();
    fs::create_dir_all(scratch.path().join("etcd/member/snap")).unwrap();
    let (etcd, copy) = (scratch.path().join("etcd"), scratch.path().join("copy"));
    let (etcd, copy) = (etcd.to_str().unwrap(), copy.to_str().unwrap());
    for words in
        [&["backup", "--data-dir", etcd, "--backup-dir", copy][..], &["export", "--data-dir", etcd, "/"]]
    {
        let (code, out, err) = run(spinney(), words, "");
        assert_eq!((code, out.as_str()), (1, ""));
        assert!(err.contains("is a data directory of etcd, which Spinney cannot read"), "{words:?}: {err}");
    }
    assert!(!scratch.path().join("copy").exists());
}

/// Returns the commands that the CLI's main help lists, under all its headings.
pub(crate) fn listed_commands(help: &str) -> Vec<&str> {
    let (commands, _flags) = help.split_once("\nOptions:\n").unwrap();
    let names = commands.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !name.is_empty()).collect()
}

#[test]
fn every_command_has_help_with_an_example() {
    let (code, help, _) = run(spinney(), &["help"], "");
    assert_eq!(code, 0);
    let names = listed_commands(&help);
    assert!(names.len() >= 24, "{names:?}");
    for name in names {
        for words in [&[name, "--help"], &["help", name]] {
            let (code, help, err) = run(spinney(), words, "");
            assert_eq!((code, err.as_str()), (0, ""));
            assert!(help.contains("Usage:"), "{help}");
            assert!(!help.contains('\u{1b}'), "colours are for terminals");
            assert_can_be_copied(&help);
            let is_client = !["serve", "backup", "recover", "completions"].contains(&name);
            assert_eq!(help.contains("`spinney help` shows the flags of all commands"), is_client, "{help}");
        }
    }
    let (code, out, _) = run(spinney(), &["--version"], "");
    assert_eq!((code, out), (0, format!("spinney version: {}\nAPI version: 2\n", env!("CARGO_PKG_VERSION"))));
}

/// Checks that the examples can be copied to a shell: a line is continued only after a backslash.
fn assert_can_be_copied(help: &str) {
    let examples = help.split("Examples:\n").nth(1).unwrap_or_else(|| panic!("no examples: {help}"));
    let mut is_continued = false;
    for line in examples.lines().take_while(|line| !line.is_empty()) {
        let is_start = ["  spinney ", "  source "].iter().any(|start| line.starts_with(start));
        assert!(line.len() <= 80 && is_start != is_continued, "{line}");
        is_continued = line.ends_with('\\');
    }
    assert!(!is_continued, "{examples}");
}

#[test]
fn invalid_flags_print_the_help() {
    for (words, what, usage) in [
        (&["set", "--ttl", "x", "/a", "1"][..], ": invalid value \"x\" for flag -ttl", "Usage: spinney set"),
        (
            &["watch", "--after-index", "x"],
            ": invalid value \"x\" for flag -after-index",
            "Usage: spinney watch",
        ),
        (&["ls", "--bogus"], ": flag provided but not defined: -bogus", "Usage: spinney ls"),
        (&["--timeout", "5", "ls"], ". invalid value \"5\" for flag -timeout", "Usage: spinney [OPTIONS]"),
    ] {
        let (code, out, err) = run(spinney(), words, "");
        assert!(code == 1 && err.starts_with(&what[2..]), "{words:?}: {err}");
        assert!(
            out.starts_with(&format!("Incorrect Usage{what}")) && out.contains(usage),
            "{words:?}: {out}"
        );
    }
}

#[test]
fn surplus_arguments_are_rejected() {
    for words in [&["tree", "/a", "/b"][..], &["export", "/a", "/b"], &["serve", "/b"]] {
        let (code, out, err) = run(spinney(), words, "");
        assert_eq!((code, out.as_str(), err.as_str()), (1, "", "unexpected argument: /b; see --help\n"));
    }
}

#[test]
fn the_help_of_cluster_health_has_its_exit_code_without_a_server() {
    let url = format!("http://{}", free_addresses(1)[0]);
    let (code, ..) = run(spinney(), &["--endpoints", &url, "cluster-health"], "");
    let (_, help, _) = run(spinney(), &["cluster-health", "--help"], "");
    assert!(help.contains(&format!("{code} if no server")), "{code}: {help}");
}

#[test]
fn completions_have_all_commands() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let (code, script, err) = run(spinney(), &["completions", shell], "");
        assert_eq!((code, err.as_str()), (0, ""));
        assert!(script.contains("cluster-health") && script.contains("exec-watch"), "{shell}");
        assert!(!script.contains("[:PASSWORD]"), "zsh takes the text after the colon for a command");
    }
    let (code, _, err) = run(spinney(), &["completions", "nonesuch"], "");
    assert!(code == 1 && err.contains("bash"), "{err}");
}

#[test]
fn a_mistyped_command_is_reported_with_the_similar_one() {
    for (words, similar) in [
        (&["hitsory", "/app"][..], "history"),
        (&["help", "exprot"], "export"),
        (&["snapshot", "sav", "x"], "save"),
        (&["put", "/a", "1"], "set"),
    ] {
        let (code, out, err) = run(spinney(), words, "");
        assert_eq!((code, out.as_str()), (3, ""), "{words:?}");
        assert!(err.ends_with(&format!("'; did you mean {similar}?\n")), "{err}");
    }
    assert_eq!(run(spinney(), &["etcd"], "").2, "No help topic for 'etcd'\n");
}

#[test]
fn a_duration_without_a_unit_is_reported_with_one() {
    for flag in ["timeout", "total-timeout"] {
        let (code, _, err) = run(spinney(), &["get", "/a", &format!("--{flag}"), "5"], "");
        let expected = format!("invalid value \"5\" for flag -{flag}: parse error; write 5s for seconds\n");
        assert_eq!((code, err), (1, expected));
    }
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "long"]
fn bash_completes_files_directories_and_flags_where_they_belong() {
    let scratch = tempfile::tempdir().unwrap();
    fs::write(scratch.path().join("app.json"), "{}").unwrap();
    let (_, script, _) = run(spinney(), &["completions", "bash"], "");
    // Outside of a completion, `compopt` fails. Here it prints its arguments.
    let complete = r#"
        compopt() { echo -n "$* "; }
        COMP_WORDS=(spinney "$@") COMP_CWORD=$#
        function=$(complete -p spinney | sed 's/.*-F \([^ ]*\).*/\1/')
        "$function" spinney "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"
        echo "${COMPREPLY[*]}"
    "#;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, script + complete).unwrap();
    let offered = |words: &[&str]| {
        let mut bash = Command::new("bash");
        bash.current_dir(scratch.path()).arg(file.path());
        let (code, out, err) = run(bash, words, "");
        assert_eq!((code, err.as_str()), (0, ""), "{words:?}");
        out.trim_end().to_owned()
    };
    // If nothing is offered, bash completes the name of a file.
    for words in [&["import", "/app", ""][..], &["snapshot", "save", ""], &["recover", ""]] {
        assert_eq!(offered(words), "", "{words:?}");
    }
    for words in [
        &["--ca-file", ""][..],
        &["--ca-file", "=", "a"],
        &["import", "--ca-file", ""],
        &["serve", "--cert-file", ""],
    ] {
        assert_eq!(offered(words), "-o filenames app.json", "{words:?}");
    }
    for words in [&["serve", "--data-dir", ""][..], &["import", "--data-dir", ""]] {
        assert_eq!(offered(words), "-o plusdirs", "{words:?}");
    }
    assert_eq!(offered(&["snapshot", ""]), "save status restore");
    assert_eq!(offered(&["import", "--pr"]), "--prune");
    assert_eq!(offered(&["import", "--endpoints"]), "--endpoints");
}

#[test]
fn the_error_of_an_endpoint_without_a_scheme_has_the_url_to_write() {
    let server = with_services();
    let address = server.url.strip_prefix("http://").unwrap();
    let port = address.rsplit_once(':').unwrap().1;
    for (endpoints, meant) in [
        (address.to_owned(), server.url.clone()),
        (format!("{},{address}", server.url), server.url.clone()),
        (format!("{}, {}", server.url, server.url), server.url.clone()),
        (format!("localhost:{port}"), format!("http://localhost:{port}")),
        (format!("http:/{address}"), server.url.clone()),
    ] {
        let (code, out, err) = run(patient_client(), &["--endpoints", &endpoints, "get", "/other"], "");
        assert!(code != 0 && out.is_empty(), "{endpoints}: {out}");
        assert!(err.trim_end().ends_with(&format!("; write {meant}")), "{endpoints}: {err}");
    }
    let two = format!("{} {}", server.url, server.url);
    let (code, _, err) = run(spinney(), &["--endpoints", &two, "get", "/other"], "");
    assert!(code == 1 && err.ends_with("; separate URLs by commas\n"), "{err}");
}

#[test]
fn the_output_format_works_or_is_explained() {
    let server = with_services();
    let json = |words: &[&str]| -> serde_json::Value {
        serde_json::from_str(&good(&server, &[&["-o", "json"], words].concat())).unwrap()
    };
    assert_eq!(json(&["tree", "/app"]), json(&["ls", "--recursive", "--sort", "/app"]));
    let names = json(&["tree", "--depth", "1", "--keys-only", "/app"]);
    let children = names["node"]["nodes"].as_array().unwrap();
    assert_eq!(children.len(), 4);
    assert!(children.iter().all(|child| child["value"] == "" && child["nodes"].is_null()), "{names}");

    let index = server.index().to_string();
    good(&server, &["set", "/app/port", "1"]);
    for words in [&["revert", "/app", "--to", &index][..], &["tree"], &["history", "/"], &["settings", "/"]] {
        let (code, out, err) = on(&server, &[&["-o", "yaml"], words].concat());
        assert_eq!((code, out.as_str()), (1, ""), "{words:?}");
        assert_eq!(err, "--output yaml is unknown; use simple or json\n");
    }
    assert_eq!(good(&server, &["get", "/app/port"]), "1\n", "a refused command changes nothing");

    let words = ["--endpoints", &server.url, "-o", "json", "import", "--yes", "/app", "-"];
    let (code, _, err) = run(patient_client(), &words, r#"{"port": 2}"#);
    assert_eq!((code, err.as_str()), (0, "--output json has no effect on this command\n"));
    let (code, out, err) = run(spinney(), &["completions", "bash", "-o", "file"], "");
    assert_eq!((code, out.as_str()), (1, ""));
    assert_eq!(err, "--output file is unknown; use > FILE to write to a file\n");
}

#[test]
fn environment_variables_of_etcdctl_are_used() {
    let server = with_services();
    for name in ["ETCDCTL_ENDPOINTS", "ETCDCTL_ENDPOINT", "ETCDCTL_PEERS"] {
        let mut command = patient_client();
        command.env(name, &server.url);
        assert_eq!(run(command, &["get", "/other"], "").1, "x\n");
    }
    let mut command = spinney();
    command.env("ETCDCTL_ENDPOINTS", "http://127.0.0.1:1").env("ETCDCTL_PEERS", &server.url);
    assert_eq!(run(command, &["get", "/other"], "").0, 2, "ETCDCTL_ENDPOINTS takes precedence");
    for flag in ["--peers", "-C", "--endpoint"] {
        assert_eq!(run(patient_client(), &[flag, &server.url, "get", "/other"], "").1, "x\n");
    }
    // An empty variable or flag counts as unset.
    let mut command = patient_client();
    command.env("ETCDCTL_PEERS", &server.url);
    for name in ["ENDPOINTS", "USERNAME", "CA_FILE", "CERT_FILE", "KEY_FILE", "DISCOVERY_SRV"] {
        command.env(format!("ETCDCTL_{name}"), "");
    }
    assert_eq!(run(command, &["get", "/other"], ""), (0, "x\n".to_owned(), String::new()));
    let empty = ["--ca-file", "", "--cert-file=", "--key-file=", "--endpoints", &server.url, "get", "/other"];
    assert_eq!(run(patient_client(), &empty, ""), (0, "x\n".to_owned(), String::new()));
    let mut command = patient_client();
    command.env("ETCDCTL_CA_FILE", "/nonexistent");
    let words = ["--endpoints", &server.url, "--ca-file", "", "get", "/other"];
    let (code, _, error) = run(command, &words, "");
    assert!(code == 1 && error.contains("/nonexistent"), "the variable of an empty flag counts: {error}");

    let both = format!("http://127.0.0.1:1,{}", server.url);
    assert_eq!(
        run(patient_client(), &["--no-sync", "--endpoints", &both, "get", "/other"], "").1,
        "x\n",
        "the second endpoint responds"
    );
}

#[test]
fn a_repeated_flag_is_refused_if_a_part_of_the_work_would_be_dropped() {
    let server = Server::spinney(&[]);
    for words in [
        &["import", "--document=1", "--document=2", "/app", "-"][..],
        &["import", "--env-prefix=A", "--env-prefix=B", "/app", "-"],
        &["snapshot", "restore", "--prefix=/a", "--prefix=/b", "backup"],
        &["lock", "--once=daily at 02:00 UTC", "--once=daily at 14:00 UTC", "/job", "true"],
    ] {
        let (code, out, err) = on(&server, words);
        assert!(code != 0 && format!("{out}{err}").contains("takes one value"), "{words:?}: {err}");
    }
    assert_eq!(on(&server, &["lock", "--once=every 1h", "--once=every 1h", "/job", "true"]).0, 0);
}

#[test]
fn a_command_for_directories_does_not_erase_the_value_of_a_file() {
    let server = with_services();
    good(&server, &["set", "/app/_token", "hunter2"]);
    let read_all =
        || good(&server, &["-o", "json", "get", "/app/port"]) + &good(&server, &["get", "/app/_token"]);
    let before = read_all();
    for command in ["updatedir", "setdir"] {
        for key in ["/app/port", "app//port/", "/app/_token"] {
            let (code, _, err) = on(&server, &[command, "--ttl", "600", key]);
            assert!(code == 4 && err.contains("would lose its value") && !err.contains("hunter2"), "{err}");
        }
    }
    assert_eq!(read_all(), before);

    good(&server, &["set", "/app/flag", ""]);
    for words in [["updatedir", "/app/db"], ["updatedir", "/app/flag"], ["setdir", "/app/new"]] {
        // A value that arrives between a read and the write would be erased.
        let (code, _, err) = on(&server, &[&words[..], &["--ttl", "600", "--debug"]].concat());
        let requests = Vec::from_iter(err.lines().filter(|line| line.contains("/v2/keys/")));
        assert!(code == 0 && requests[0].contains("-X PUT") && requests[0].contains("noErase=true"), "{err}");
    }
}

#[test]
fn the_ttl_of_a_key_may_have_a_unit() {
    let server = Server::spinney(&[]);
    for command in ["mk /a 1", "set /a 1", "update /a 2", "mkdir /b", "updatedir /b", "setdir /c"] {
        let words = Vec::from_iter(command.split(' ').chain(["--debug", "--ttl", "1h30m"]));
        let (code, _, err) = on(&server, &words);
        assert!(code == 0 && err.contains("\"ttl=5400"), "{command}: {err}");
    }

    // Rounded down to 0, these would make the key permanent.
    for (ttl, reason) in [("500ms", "not a whole number of seconds"), ("-5s", "out of range")] {
        let (code, _, err) = on(&server, &["set", "/late", "1", "--ttl", ttl]);
        assert!(code == 1 && err.contains(reason), "{ttl}: {err}");
    }

    for flag in ["--ttl", "--timeout"] {
        let (code, _, err) = on(&server, &["set", "/late", "1", flag, "2d"]);
        assert!(code == 1 && err.contains("s, m and h") && err.contains("48h"), "{flag}: {err}");
    }
}

#[test]
fn a_write_that_a_full_store_refuses_has_a_known_outcome() {
    let server = Server::spinney(&["--tree-bytes", "1M"]);
    let value = "x".repeat(200 << 10);
    for command in ["set", "mk"] {
        let write = |number| {
            run(
                patient_client(),
                &["--endpoints", &server.url, command, &format!("/{command}{number}")],
                &value,
            )
        };
        let (_, _, err) = (0..9).map(write).find(|(code, ..)| *code != 0).unwrap();
        assert!(err.contains("no space: ") && !err.contains("may have been made"), "{err}");
    }
}
