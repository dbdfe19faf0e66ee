//! `import`, `export` and `edit` with awkward names, `null` and empty lists.

use std::time::Duration;

use serde_json::{Value, json};
use spinney::Store;
use spinney::http::Running;

use crate::history::serve;
use crate::own::{Outcome, run};
use crate::servers::patient_client;

struct Site {
    store: Store,
    url: String,
    _server: Running,
}

impl Site {
    fn with(keys: &[(&str, &str)]) -> Self {
        let store = Store::in_memory();
        for (key, value) in keys {
            store.set(key, *value).unwrap();
        }
        let (server, url) = serve(&store);
        Self { store, url, _server: server }
    }

    fn run(&self, line: &str, stdin: &str) -> Outcome {
        let mut command = patient_client();
        command.args(["--endpoints", &self.url]).env("VISUAL", "sed -i s/old/new/");
        run(command, &Vec::from_iter(line.split(' ')), stdin)
    }

    fn good(&self, line: &str, stdin: &str) -> String {
        let (code, out, err) = self.run(line, stdin);
        assert_eq!(code, 0, "{line}: {stdin}\n{out}{err}");
        out
    }

    fn import(&self, yaml: &str) -> String {
        self.good("import --yes --format yaml /app -", yaml)
    }

    fn export(&self) -> Value {
        serde_json::from_str(&self.good("export /app", "")).unwrap()
    }

    /// Returns `PATH=VALUE` for each value below `directory`, including the hidden ones.
    fn keys(&self, directory: &str) -> Vec<String> {
        let top = self.store.get(directory).unwrap();
        let values = top.descendants_with_hidden().filter(|node| !node.is_dir());
        let mut lines = Vec::from_iter(values.map(|node| {
            format!(
                "{}={}",
                &node.key().as_str()[directory.len() + 1..],
                String::from_utf8_lossy(node.value())
            )
        }));
        lines.sort();
        lines
    }
}

#[test]
fn a_name_in_a_map_is_one_key() {
    let site = Site::with(&[]);
    let file = json!({
        "m": {"prometheus.io/port": "a", "10.0.0.0/8": "b", "_default": "c", "%": "d", "_secrets": {"e": "e"}},
        "_top": "f",
    });
    let out = site.import(&file.to_string());
    assert!(out.starts_with("+ ") && !out.contains("hidden"), "there is no note: {out}");
    assert_eq!(
        site.keys("/app"),
        [
            "%5Ftop=f",
            "m/%25=d",
            "m/%5Fdefault=c",
            "m/%5Fsecrets/e=e",
            "m/10.0.0.0%2F8=b",
            "m/prometheus.io%2Fport=a"
        ]
    );
    assert_eq!(site.export(), file);
}

#[test]
fn each_stored_name_comes_back_from_an_export() {
    let names =
        ["_hidden", "%5Fshown", "50%", "60%25", "a%2Fb", "%2F%2F", "%C3%A4", "_secrets", "%", "maxConns"];
    for (directory, flags) in [
        ("/app/", "--format json"),
        ("/app/", "--format properties"),
        ("/app/", "--format env"),
        ("/app/list/0/", "--format json"),
        ("/app/_in/", "--format yaml"),
        ("/app/a%2Fb/", "--format toml"),
        ("/app/Db/", "--format env"),
    ] {
        let site = Site::with(&[]);
        // A variable needs letters or digits.
        let fits = |name: &&str| !(flags.ends_with("env") && ["%", "%2F%2F"].contains(name));
        for name in names.into_iter().filter(fits) {
            site.store.set(format!("{directory}{name}"), "1").unwrap();
        }

        for (copy, all) in [("/copy", ""), ("/exact", " --all")] {
            let file = site.good(&format!("export {flags}{all} /app"), "");
            site.good(&format!("import --yes {flags} {copy} -"), &file);
            assert_eq!(site.keys(copy), site.keys("/app"), "{file}");
            let again = site.good(&format!("import --yes --prune {flags} /app -"), &file);
            assert!(again.ends_with("/app already matches the file\n"), "{file}{again}");
        }
    }
}

#[test]
fn an_export_of_0_11_keeps_the_keys_of_the_store_itself() {
    let site = Site::with(&[]);
    site.import(r#"{"l": {"1": "x", "_binding": "1 items 1:0000002a"}, "t": {"_secrets": {"word": ""}}}"#);
    assert_eq!(site.keys("/app"), ["l/1=x", "l/_binding=1 items 1:0000002a", "t/_secrets/word="]);
    site.good("import --yes /all -", r#"{"//": {"index": 1}, "m": {"a%2Fb": "1", "_x": "2"}}"#);
    assert_eq!(site.keys("/all"), ["m/_x=2", "m/a%2Fb=1"]);
}

#[test]
fn a_name_changes_the_key_that_another_client_has_spelled_differently() {
    let site = Site::with(&[("/app/50%/0", "a"), ("/app/50%/1", "b"), ("/app/60%", "c"), ("/app/_X", "d")]);
    site.import("50%: [e]\n60%: null\n");
    site.good("import --yes --format env /app -", "_X=f\n");
    assert_eq!(site.keys("/app"), ["50%/0=e", "_X=f"]);
}

#[test]
fn the_name_of_a_stored_hidden_key_is_ambiguous() {
    let site = Site::with(&[("/app/m/_default", "old")]);
    for file in [r#"{"m": {"_default": 5}}"#, r#"{"m": {"_default": null}}"#] {
        let (code, _, err) = site.run("import --yes /app -", file);
        assert!(code == 1 && err.contains("/app/m/_default exists, but is hidden"), "{err}");
    }
    site.import("m/_default: 4\n");
    assert_eq!(site.keys("/app"), ["m/_default=4"]);
    site.good("import --yes --prune --hidden /app -", r#"{"m": {"_default": 5}}"#);
    assert_eq!(site.keys("/app"), ["m/%5Fdefault=5"]);
}

#[test]
fn the_encoded_name_of_a_stored_key_is_not_encoded_again() {
    let site = Site::with(&[("/app/m/a%2Fb", "1")]);
    let (code, _, err) = site.run("import --yes --prune /app -", r#"{"m": {"a%2Fb": 2}}"#);
    assert!(code == 1 && err.contains("would be encoded again; write it as a/b"), "{err}");
    site.import("m: {a/b: 2, a%2Fb: 3, //: 4}\n");
    assert_eq!(site.keys("/app"), ["m/%2F%2F=4", "m/a%252Fb=3", "m/a%2Fb=2"]);
    assert!(site.good("export --format yaml /app", "").starts_with("m:\n  \"//\": \"4\"\n"));
}

#[test]
fn null_removes_its_key_and_no_other() {
    let keys = ["token", "token2", "db/user", "db/word", "tls/a/b", "m/a%2Fb", "m/c", "_h", "_d/a", "_d/b"];
    let site = Site::with(&[]);
    for key in keys {
        site.store.set(format!("/app/{key}"), "1").unwrap();
    }
    site.store.set("/app/binary", &b"\xff"[..]).unwrap();
    site.good("set --ttl 1000 /app/brief 1", "");

    let file = "token: null\ndb/word: ~\ntls:\nm: {a/b: null}\n/_h:\n_d/a:\nbinary:\nbrief:\nmissing/too:\n";
    assert_eq!(site.run("import --dry-run --format yaml /app -", file).0, 1);
    site.import(file);
    assert_eq!(site.keys("/app"), ["_d/b=1", "db/user=1", "m/c=1", "token2=1"]);
    assert!(site.store.get("/app/tls").is_err() && site.store.get("/app/missing").is_err());
    site.good("import --dry-run --format yaml /app -", file);

    let (code, _, err) = site.run("import --yes /app -", r#"{"db/user": null, "db": {"user": 2}}"#);
    assert!(code == 1 && err.contains("/app/db/user: occurs twice"), "{err}");
}

#[test]
fn null_for_a_key_that_a_process_keeps_alive_is_refused() {
    let site = Site::with(&[("/app/port", "1")]);
    let _held = site.store.lock("/app/lock").ttl(Duration::from_secs(600)).acquire().wait().unwrap();
    let (code, _, err) = site.run("import --yes /app -", r#"{"lock": null, "port": 2}"#);
    assert!(code == 1 && err.contains("of locks and leases"), "{err}");
    assert_eq!(site.store.get("/app/port").unwrap().text(), Some("1"));
}

#[test]
fn an_empty_list_and_an_empty_map_stay_apart() {
    let site = Site::with(&[]);
    // Each step replaces what the one before has stored.
    for tls in [json!([]), json!({}), json!(["a"]), json!([]), json!(["b"]), json!([[], {}]), json!([])] {
        let file = json!({"tls": tls});
        site.import(&file.to_string());
        assert_eq!(site.export(), file);
        site.good("import --dry-run --prune /app -", &file.to_string());
    }
    assert_eq!(site.good("export --format yaml /app", ""), "tls: []\n");
    assert_eq!(site.good("export --format toml /app", ""), "tls = []\n");
    assert_eq!(site.good("export /app/tls", ""), "[]\n");

    site.good("import --yes --prune /app -", "{}");
    assert!(site.store.get("/app/tls").is_err(), "the mark goes with its list");
}

#[test]
fn edit_shows_decoded_names_and_keeps_empty_lists() {
    let site = Site::with(&[("/app/70%", "old"), ("/app/_hidden", "old")]);
    site.import("m: {old/a: 1, _b: old}\ntls: []\n");
    site.good("edit /app", "");
    assert_eq!(
        site.keys("/app"),
        ["70%=new", "_hidden=old", "m/%5Fb=new", "m/new%2Fa=1", "tls/_binding=1 whole"]
    );
}

#[test]
fn a_secret_with_an_encoded_name_stays_masked_in_a_copy() {
    let site =
        Site::with(&[("/app/t/_secrets/*", ""), ("/app/t/a%2Fb", "hunter1"), ("/app/t/50%", "hunter2")]);
    // Without the table's declaration, only the marks in the file are left.
    let file = site.good("export /app", "").replace("\"*\"", "\"other\"");
    let out = site.good("import --yes /copy -", &file);
    assert!(out.contains("/copy/t/a%2Fb") && out.contains("/copy/t/50%") && !out.contains("hunter"), "{out}");
}

#[test]
fn a_field_named_with_two_slashes_is_a_comment_at_any_level_of_json() {
    let site = Site::with(&[]);
    let file = r#"{"//": "a", "db": {"//": "b", "port": 1, "//": ["c", "d"]}, "l": [{"//": "e", "f": 2}]}"#;
    site.good("import --yes /app -", file);
    assert_eq!(site.keys("/app"), ["db/port=1", "l/0/f=2"]);
}

#[test]
fn a_binary_value_is_part_of_the_transaction_and_replaces_another() {
    let site = Site::with(&[]);
    for (base64, bytes) in [("/wD+", b"\xff\x00\xfe"), ("/gD/", b"\xfe\x00\xff")] {
        let file = format!("host: {base64}\nsend: !!binary {base64}\ntries: {base64}\n");
        let (code, out, requests) = site.run("--debug import --yes --format yaml /app -", &file);
        assert!(
            code == 0 && !out.contains("transactions") && !requests.contains("-X PUT"),
            "{out}{requests}"
        );
        assert_eq!(site.store.get("/app/send").unwrap().value(), bytes);
    }
}
