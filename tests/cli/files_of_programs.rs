//! `import` with the settings of other programs and the dumps of other stores, and directories as variables.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::own::{Outcome, good, run};
use crate::servers::{Server, spinney};
use crate::support::directory;
use crate::support::transcripts::transcript;

/// A data directory, whose key `/app` the commands use.
struct App(TempDir);

impl App {
    fn with(keys: &Value) -> Self {
        let app = Self(directory());
        assert_eq!(app.import("keys.json", &keys.to_string(), &[]).0, 0);
        app
    }

    fn run(&self, command: &str, words: &[&str]) -> Outcome {
        let data = self.0.path().join("data");
        run(spinney(), &[&[command, "--data-dir", data.to_str().unwrap(), "/app"], words].concat(), "")
    }

    fn import(&self, name: &str, text: &str, flags: &[&str]) -> Outcome {
        let file = self.0.path().join(name);
        fs::write(&file, text).unwrap();
        self.run("import", &[&[file.to_str().unwrap(), "--yes"], flags].concat())
    }

    fn keys(&self) -> Value {
        serde_json::from_str(&self.run("export", &["--no-lists"]).1).unwrap()
    }
}

/// Imports a file to an empty directory. Returns the keys, and the output of `import`.
fn imported(name: &str, text: &str, flags: &[&str]) -> (Value, String) {
    let app = App(directory());
    let (code, out, err) = app.import(name, text, flags);
    assert_eq!((code, err.as_str()), (0, ""), "{text}");
    (app.keys(), out)
}

#[test]
fn json_may_have_comments_and_trailing_commas() {
    let text = "{\n  // Orders\n  \"Orders\": {\"Url\": \"https://orders.example/v1\",},\n  /* at most */ \"Retries\": 3, // 4\n}\n";
    let expected = json!({"Orders": {"Url": "https://orders.example/v1"}, "Retries": "3"});
    assert_eq!(imported("appsettings.json", text, &[]).0, expected);
}

#[test]
fn yaml_is_read_as_by_compose_and_kubernetes() {
    for (text, expected) in [
        ("&main primary: db1\nactive: *main\n", json!({"primary": "db1", "active": "primary"})),
        (
            "health:\n  test: [\n    \"CMD\",\n    \"true\"\n  ]\n  retries: 3\n",
            json!({"health": {"test": {"0": "CMD", "1": "true"}, "retries": "3"}}),
        ),
        (
            "a: &a\n  x.io/scrape: on\n  x.io/port: 80\nb:\n  <<: *a\n  x.io/port: 90\n",
            json!({"a": {"x.io/scrape": "on", "x.io/port": "80"}, "b": {"x.io/scrape": "on", "x.io/port": "90"}}),
        ),
    ] {
        assert_eq!(imported("app.yaml", text, &[]).0, expected);
    }
}

#[test]
fn a_flag_chooses_among_the_documents_of_a_file() {
    let yaml = "port: 80\nname: shop\n---\nspring.config.activate.on-profile: test\nport: 81\n";
    let properties = "port=80\nname=shop\n#---\nspring.config.activate.on-profile=test\nport=81\n";
    for (name, text) in [("application.yml", yaml), ("application.properties", properties)] {
        let app = App(directory());
        let (code, _, err) = app.import(name, text, &[]);
        assert!(code == 1 && err.contains("lines 1, 4; choose one with `import --document N`"), "{err}");
        for number in ["1", "2"] {
            assert_eq!(app.import(name, text, &["--document", number]).0, 0);
        }
        assert_eq!(
            app.keys(),
            json!({"port": "81", "name": "shop", "spring.config.activate.on-profile": "test"})
        );
    }
}

#[test]
fn flags_that_do_not_fit_the_file_are_rejected() {
    let app = App::with(&json!({"a": "1"}));
    for (name, flags, why) in [
        ("a.yaml", ["--document", "0"], "the first document is 1"),
        ("a.yaml", ["--document", "2"], "--document is 2, but the file has 1 document"),
        ("a.json", ["--document", "1"], "remove --document"),
        ("a.json", ["--env-prefix", "APP"], "--env-prefix is for .env files"),
        ("a.env", ["--env-prefix", "APP__"], "such as APP for APP__DB__URL"),
    ] {
        let (code, _, err) = app.import(name, "{}\n", &flags);
        assert!(code == 1 && err.contains(why), "{flags:?}: {err}");
    }
    assert!(app.run("export", &["--env-prefix", "APP"]).2.contains("set --format env"));
}

#[test]
fn values_of_a_env_file_keep_their_meaning_or_are_refused() {
    let (keys, _) = imported(".env", "COLOR=#ff8800\nSENDER='${TITLE} team'\n", &[]);
    assert_eq!(keys, json!({"COLOR": "#ff8800", "SENDER": "${TITLE} team"}));
    for value in ["${TITLE} team", r"C:\new\table"] {
        let (code, _, err) = App(directory()).import(".env", &format!("A=\"{value}\"\n"), &[]);
        assert!(code == 1 && err.contains("use single quotes"), "{err}");
    }
}

#[test]
fn a_value_in_a_env_file_may_refer_to_an_earlier_line() {
    for (typed, value) in [
        ("${A}", "ä $B"),
        ("\"<${A}$A>\" # $C", "<ä $Bä $B>"),
        ("$A-${EMPTY}$", "ä $B-$"),
        ("'${A}'", "${A}"),
        (r#""\${A}""#, "${A}"),
        ("$2y$10$N9qo8uLO/ickgx2ZMRZ.oMye", "$2y$10$N9qo8uLO/ickgx2ZMRZ.oMye"),
        ("\"admin:$6$rounds=5000$salt$hash\"", "admin:$6$rounds=5000$salt$hash"),
        ("$5 for ${A}", "$5 for ä $B"),
    ] {
        let (keys, _) = imported(".env", &format!("A='ä $B'\nEMPTY=\nB={typed}"), &[]);
        assert_eq!(keys["B"], value, "{typed}");
    }
    for typed in ["${LATER}", "$PATH", "${A:-x}", "${A", r"\$A", "$5 for $PATH", "$2y${PATH}", "$$2y$$10"] {
        let (code, _, err) = App(directory()).import(".env", &format!("A=1\nB={typed}\nLATER=2\n"), &[]);
        assert!(code == 1 && err.contains("line 2: the value has a reference"), "{typed}: {err}");
    }
}

#[test]
fn capitals_and_punctuation_survive_a_round_trip_as_variables() {
    let keys =
        json!({"Db": {"maxConns": "5", "read-only": "no"}, "pod": {"prometheus.io/port": "80", "_x": "1"}});
    let (code, text, err) = App::with(&keys).run("export", &["--format", "env"]);
    let variables =
        "APP__DB__MAXCONNS=5\nAPP__DB__READ_ONLY=no\nAPP__POD__PROMETHEUS_IO_PORT=80\nAPP__POD___X=1\n";
    assert!(code == 0 && text.ends_with(variables), "{text}{err}");
    assert_eq!(imported(".env", &text, &[]).0, keys);
    assert_eq!(imported(".env", &(text + "APP__DB__NEW=2\n"), &[]).0["Db"]["new"], "2");
}

#[test]
fn the_transcript_of_variables_is_correct() {
    let server = Server::spinney(&[]);
    for (command, printed) in transcript("tests/cli/transcripts.md", "Directories as variables") {
        let words: Vec<_> = command.split(' ').skip(1).collect();
        assert_eq!(good(&server, &words), printed, "{command}");
    }
}

#[test]
fn directories_survive_a_round_trip_as_variables() {
    let keys = json!({"db": {"url": "pg://a b", "hosts": {"0": "x"}}, "log_level": "info"});
    let (code, text, err) = App::with(&keys).run("export", &["--format", "env"]);
    let expected =
        "# spinney --env-prefix APP\nAPP__DB__HOSTS__0=x\nAPP__DB__URL='pg://a b'\nAPP__LOG_LEVEL=info\n";
    assert_eq!((code, text.as_str()), (0, expected));
    assert!(err.contains("use --env-prefix for another prefix"), "{err}");
    assert_eq!(imported(".env", &text, &[]).0, keys);
}

#[test]
fn names_without_directories_stay_unless_there_is_a_prefix() {
    let app = App::with(&json!({"port": "80"}));
    assert_eq!(app.run("export", &["--format", "env"]), (0, "port=80\n".to_owned(), String::new()));
    assert!(app.run("export", &["--format", "env", "--env-prefix", "SHOP"]).1.ends_with("\nSHOP__PORT=80\n"));

    let text = "APP__DB__URL=x\nHOME=/\n";
    let (keys, out) = imported(".env", text, &[]);
    assert_eq!(keys, json!({"APP__DB__URL": "x", "HOME": "/"}));
    assert!(out.contains("use --env-prefix APP to read it as a path"), "{out}");
    let (keys, out) = imported(".env", text, &["--env-prefix", "APP"]);
    assert_eq!(keys, json!({"db": {"url": "x"}}));
    assert!(out.starts_with("omitted 1 variable without the form APP__NAME (HOME)\n"), "{out}");
}

#[test]
fn variables_change_the_keys_that_they_stand_for() {
    let app =
        App::with(&json!({"Db": {"maxConns": "5", "note": ""}, "log-level": "info", "none": {}, "old": "1"}));
    assert_eq!(app.run("export", &["--format", "env"]).0, 1);
    let (_, text, err) = app.run("export", &["--format", "env", "--partial"]);
    assert!(err.contains("omitted 2 empty keys (/app/Db/note, /app/none)"), "{err}");
    // The stored keys supply the spelling if the comments are gone.
    let text: String = text.split_inclusive('\n').filter(|line| !line.starts_with("# spinney key")).collect();
    let edited = text.replace("MAXCONNS=5", "MAXCONNS=6").replace("APP__OLD=1", "APP__DB__NEW=2");
    assert_eq!(app.import(".env", &edited, &["--prune"]).0, 0);
    assert_eq!(
        app.keys(),
        json!({"Db": {"maxConns": "6", "new": "2", "note": ""}, "log-level": "info", "none": {}})
    );
    let (code, _, err) = app.run("export", &["--format", "env", "--all"]);
    assert!(code == 1 && err.contains("--all makes an exact copy"), "{err}");
}

/// The library reads the variables of its process, so the test starts itself again with them.
#[test]
fn the_library_reads_exported_variables() {
    const NAME: &str = "files_of_programs::the_library_reads_exported_variables";
    #[derive(Debug, PartialEq, serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Settings {
        max_conns: u16,
        #[serde(rename = "db-hosts")]
        hosts: Vec<String>,
    }
    if std::env::var_os("EXPORTED__MAXCONNS").is_some() {
        let store = spinney::Store::in_memory();
        let live = store.settings::<Settings>("/app").environment("EXPORTED").start().wait().unwrap();
        return assert_eq!(*live.load(), Settings { max_conns: 5, hosts: vec!["it's".into(), "$b".into()] });
    }
    let app = App::with(&json!({"maxConns": "5", "db-hosts": ["it's", "$b"]}));
    let (_, text, _) = app.run("export", &["--format", "env", "--env-prefix", "EXPORTED"]);
    assert!(text.contains("\nEXPORTED__MAXCONNS="), "{text}");
    let script = format!("set -a\n{text}exec \"$0\" --exact {NAME}");
    let output =
        Command::new("sh").args(["-c", &script]).arg(std::env::current_exe().unwrap()).output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && said.contains(" 1 passed"), "{said}");
}

#[test]
fn incomplete_dumps_remove_nothing() {
    let keys = json!({"a": "1", "b": "2"});
    let app = App::with(&keys);
    let header = json!({"cluster_id": 7, "member_id": 8, "revision": 3, "raft_term": 2});
    let partial =
        json!({"header": header, "kvs": [{"key": "L2E=", "value": "MQ=="}], "more": true, "count": 2});
    for (dump, why) in [
        (&partial, "it says that etcd has more keys"),
        (&json!({"header": header}), "is empty, as a dump with a mistyped prefix"),
        (
            &json!({"header": header, "kvs": [{"key": "L2E="}, {"key": "L2I="}]}),
            "2 values would become empty",
        ),
        (&json!([]), "it has no keys"),
    ] {
        let (code, _, err) = app.import("dump.json", &dump.to_string(), &["--prune"]);
        assert!(code == 1 && err.contains(why), "{dump}: {err}");
        assert_eq!(app.keys(), keys, "{dump}");
    }
    assert_eq!(app.import("dump.json", &partial.to_string(), &["--prune", "--complete"]).0, 0);
    assert_eq!(app.keys(), json!({"a": "1"}));
}

#[test]
fn the_value_of_a_folder_of_consul_is_omitted_only_on_request() {
    let dump = r#"[{"key": "billing/", "flags": 0, "value": "b24="}]"#;
    let (code, _, err) = App(directory()).import("consul.json", dump, &[]);
    assert!(code == 1 && err.contains("use --partial"), "{err}");
    let (keys, out) = imported("consul.json", dump, &["--partial"]);
    assert_eq!(keys, json!({"billing": {}}));
    assert!(out.contains("\nomitted the value of 1 directory (billing/)"), "{out}");
}

#[test]
fn a_dump_of_etcd_prunes_only_what_it_covers() {
    let server = Server::spinney(&[]);
    for key in ["/a/app/k", "/a/app/old", "/a/ap/k", "/a/apple", "/other/k"] {
        server.request("PUT", &format!("/v2/keys{key}"), "value=1");
    }
    let value = json!({"key": "/a/app/k", "value": "1", "modifiedIndex": 1, "createdIndex": 1});
    let directory = json!({"key": "/a/app", "dir": true, "nodes": [value]});
    let file = server.scratch().join("dump.json");
    for (node, key, old) in [(&value, "/", true), (&value, "/a/app", true), (&directory, "/", false)] {
        fs::write(&file, json!({"action": "get", "node": node}).to_string()).unwrap();
        let out = good(&server, &["import", "--yes", "--prune", key, file.to_str().unwrap()]);
        assert!(out.contains("--prune applies only to /a/app"), "{out}");
        let app = if old { json!({"k": "1", "old": "1"}) } else { json!({"k": "1"}) };
        assert_eq!(
            serde_json::from_str::<Value>(&good(&server, &["export", "/"])).unwrap(),
            json!({"a": {"app": app, "ap": {"k": "1"}, "apple": "1"}, "other": {"k": "1"}})
        );
    }
}

#[test]
fn an_export_that_is_truncated_after_a_line_removes_nothing() {
    let keys = json!({"a": "1", "b": "two\nlines\n\n"});
    for flags in [&["yaml"][..], &["toml"], &["properties"], &["env"], &["env", "--env-prefix", "APP"]] {
        let app = App::with(&keys);
        let name = format!("all.{}", flags[0]);
        let (_, text, _) = app.run("export", &[&["--all", "--format"], flags].concat());
        assert!(app.import(&name, &text, &["--prune"]).1.contains("already matches"), "{text}");
        let lines: Vec<_> = text.split_inclusive('\n').collect();
        let cut = lines[..=lines.iter().position(|line| !line.starts_with('#')).unwrap()].concat();
        let (code, _, err) = app.import(&name, &cut, &["--prune"]);
        assert!(code == 1 && err.contains("it lacks the last line"), "{cut}: {err}");
        assert_eq!(app.keys(), keys);
        assert_eq!(app.import(&name, &(cut + "# end\n"), &["--prune"]).0, 0, "a key was removed by hand");
        assert_eq!(app.keys(), json!({"a": "1"}));
    }
    let app = App::with(&keys);
    assert_eq!(app.import("older.yaml", "# spinney: {\"index\":1}\na: 1\n", &["--prune"]).0, 0);
    assert_eq!(app.keys(), json!({"a": "1"}));
}

#[test]
fn a_dry_run_says_that_the_file_may_be_incomplete() {
    let app = App::with(&json!({"a": "1", "b": "2"}));
    let file = app.0.path().join("cut.yaml");
    fs::write(&file, "# The export ends with \"# end\".\na: 1\n").unwrap();
    let (code, out, err) = app.run("import", &[file.to_str().unwrap(), "--dry-run", "--prune"]);
    assert!(code == 2 && out.contains("- /app/b") && err.contains("lacks the last line"), "{out}{err}");
}
