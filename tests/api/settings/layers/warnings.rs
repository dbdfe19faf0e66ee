//! Warnings about settings: each names its source, its key and the way out, and is printed once.

use std::collections::BTreeMap;

use crossbeam_channel::Receiver;
use serde::Deserialize;
use serde_json::{Value, json};
use spinney::Store;
use spinney::settings::Secret;

use super::assert_contains;
use super::program::{Program, Shop, queue};
use crate::settings::variables::has_variables;
use crate::support::{directory, in_own_process, wait_until};

/// The notices of this process.
struct Notices(Receiver<String>);

impl Notices {
    fn collect() -> Self {
        let (sender, lines) = crossbeam_channel::unbounded();
        spinney::set_notice_handler(move |line| drop(sender.send(line.to_owned())));
        Self(lines)
    }

    /// Checks the lines since the last call. They end with a line that this call causes.
    #[track_caller]
    fn assert_printed(&self, expected: &[&str]) {
        Program::new(json!({"regons": 1})).settings::<Shop>().start().wait().unwrap();
        let mut lines = Vec::new();
        wait_until("all is printed", || {
            lines.extend(self.0.try_iter());
            lines.pop_if(|line| line.contains("regons")).is_some()
        });
        assert_eq!(lines.len(), expected.len(), "{lines:?}");
        for (line, part) in lines.iter().zip(expected) {
            assert_contains(line, part);
            assert!(!line.contains("hunter"), "{line}");
        }
    }
}

#[test]
fn refused_edits_and_typos_are_printed_once_without_their_values() {
    if !in_own_process() {
        return;
    }
    let notices = Notices::collect();
    let program = Program::new(json!({}));
    let file = program.files.path(0).display().to_string();
    let live = program.settings::<Shop>().start().wait().unwrap();
    let has_problem_at = |key: &str| live.problem().is_some_and(|problem| problem.key == key);

    program.files.write(0, "{");
    wait_until("the file is refused", || has_problem_at("/app"));
    live.update(|shop| shop.db.max_size += 1).wait().unwrap();
    notices.assert_printed(&[&format!("{file}: the file cannot be parsed at line 1")]);

    program.files.write(0, json!({"workers": "hunter"}));
    wait_until("the value is refused", || has_problem_at("/app/workers"));
    live.update(|shop| shop.db.max_size += 1).wait().unwrap();
    notices.assert_printed(&[&format!("/app/workers is invalid or missing (file {file})")]);

    program.files.write(0, json!({"wokers": "hunter"}));
    wait_until("the typo is read", || !live.unknown().is_empty());
    program.set(&live, "workers\n", "hunter").unwrap();
    program.set(&live, "workers", "hunter").unwrap_err();
    program.set(&live, "db/host", "a").unwrap_err();
    notices.assert_printed(&[
        &format!("/app/wokers in the file {file} is ignored; did you mean /app/workers?"),
        "/app/workers\\n in the store is ignored",
        "/app/workers is invalid or missing (store)",
    ]);
}

#[test]
fn correct_settings_have_no_warning() {
    if !has_variables(&[
        ("SHOP_SERVERS__0__HOST", "z"),
        ("SHOP_SERVERS__1__HOST", "y"),
        ("SHOP_DB_PASSWORD", "x"),
    ]) {
        return;
    }
    let notices = Notices::collect();
    let program = Program::new(json!({
        "servers": [{"host": "a"}, {"host": "b"}, {"host": "c"}],
        "sinks": [{"kind": "Web", "unused": 1}, queue(12)],
        "choices": {"a": 1},
        "db": {"host": "a", "port": "for another program"},
    }));
    let settings = program.settings::<Shop>().environment("SHOP_").override_value("db/password", Some("x"));
    let live = settings.guard().start().wait().unwrap();
    live.update(|shop| shop.sinks.clear()).wait().unwrap();
    program.set(&live, "plugin", "80").unwrap();
    assert_eq!((live.load().servers.len(), &live.load().plugin), (3, &json!(80)));
    notices.assert_printed(&[]);
}

#[test]
fn a_start_that_fails_on_a_stored_key_names_the_commands_for_its_repair() {
    let data = directory();
    let store = Store::open(data.path()).unwrap();
    store.set("/app/workers", "many").unwrap();
    let error = store.settings::<Shop>("/app").start().wait().unwrap_err();
    assert_contains(&error, "`spinney set --data-dir DIR KEY VALUE` or `spinney rm --data-dir DIR KEY`");
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Gateway {
    log_file: String,
    users: Vec<String>,
    #[serde(rename = "apiTokens")]
    tokens: Secret<BTreeMap<String, String>>,
    auth: Option<Auth>,
    realms: BTreeMap<String, Auth>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Auth {
    required: bool,
    read_timeout: u32,
    tokens: Secret<BTreeMap<String, String>>,
}

#[test]
fn only_a_name_that_is_close_to_a_whole_path_gets_a_hint() {
    if !in_own_process() {
        return;
    }
    let notices = Notices::collect();
    let program = Program::new(json!({"config_file": "of another program"}));
    let start = |prefix: &str, name: &str| {
        let settings = program.settings::<Gateway>().environment(prefix);
        settings.variables([(name, "hunter")]).start().wait().unwrap();
    };

    let mut typos = vec![
        ("AUTH_RED_TIMEOT".to_owned(), "auth/readTimeout"),
        ("REALMS_EU_WEST_REQUIRDE".to_owned(), "realms/eu_west/required"),
    ];
    let name = "AUTH_REQUIRED";
    typos.extend((0..name.len()).map(|at| ([&name[..at], &name[at + 1..]].concat(), "auth/required")));
    for (typo, path) in typos {
        for prefix in ["APP_", "APP"] {
            start(prefix, &format!("APP_{typo}"));
            notices.assert_printed(&[&format!("APP_{typo} is ignored; did you mean /app/{path}?")]);
        }
    }

    for name in ["APP_CONFIG_FILE", "APP_AUTH_WRITE_TIMEOUT", "APP_AUTH_REQIRD", "APP_AUTH_X"] {
        start("APP_", name);
    }
    start("", "USER");
    notices.assert_printed(&[]);

    start("", "AUTH_REQUIRD");
    notices.assert_printed(&["did you mean /app/auth/required?"]);
}

#[test]
fn an_ignored_variable_is_named_without_the_key_of_a_secret_map() {
    if !in_own_process() {
        return;
    }
    let notices = Notices::collect();
    let program = Program::new(json!({}));
    let settings = program.settings::<Gateway>().environment("APP");
    settings.variables([("APP__API_TOKNES__HUNTER", "a")]).start().wait().unwrap();
    notices.assert_printed(&["APP__API_TOKNES__… is ignored; did you mean /app/apiTokens?"]);
}

#[test]
fn an_error_about_the_key_of_a_map_shows_no_key_of_a_secret_below_it() {
    let program = Program::new(json!({"realms": {"euwest": {}}}));
    let settings = program.settings::<Gateway>().environment("APP_");
    let error = settings.variables([("APP_REALMS_EU_WEST_TOKENS__HUNTER", "a")]).start().wait().unwrap_err();
    assert_contains(error, "APP_REALMS_EU_WEST_TOKENS__… would add a key beside `euwest`");
}

#[test]
fn an_error_names_a_variable_without_the_key_of_a_secret_map() {
    #[derive(Debug, Deserialize)]
    #[allow(dead_code, reason = "the type is only read")]
    struct Service {
        url: String,
        tokens: Option<Secret<BTreeMap<String, u32>>>,
    }
    let error = |file: Value, value: &str| {
        let program = Program::new(file);
        let settings = program.settings::<BTreeMap<String, Service>>().environment("APP_");
        let settings = settings.variables([("APP_A_TOKENS__HUNTER", value)]).check(|_| Err("refused"));
        settings.start().wait().unwrap_err().to_string()
    };
    for error in [
        error(json!({"a": {"url": "u"}}), "no number"),
        error(json!({"a": {"url": "u", "tokens": {"other": "no number"}}}), "1"),
        // The field `url` is missing, and then the check fails.
        error(json!({}), "1"),
        error(json!({"a": {"url": "u"}}), "1"),
    ] {
        assert_contains(&error, "variable APP_A_TOKENS__…");
        assert!(!error.to_lowercase().contains("hunter"), "{error}");
    }
}

#[test]
fn a_typo_below_a_capitalized_enum_key_gets_a_hint() {
    #[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
    enum Realm {
        Staff,
    }
    if in_own_process() {
        let notices = Notices::collect();
        let program = Program::new(json!({"Staff": {"required": false}}));
        for (name, expected) in [
            ("APP_STAFF__REQUIRD", "APP_STAFF__… is ignored; did you mean /app/Staff/required?"),
            ("APP_STAFF__TOKNS__HUNTER", "APP_STAFF__… is ignored; did you mean /app/Staff/tokens?"),
        ] {
            let settings = program.settings::<BTreeMap<Realm, Auth>>().environment("APP_");
            settings.variables([(name, "true")]).start().wait().unwrap();
            notices.assert_printed(&[expected]);
        }
    }
}

#[test]
fn no_message_shows_a_key_of_a_secret_map() {
    type Tokens = Secret<BTreeMap<String, Value>>;
    #[derive(Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        _tokens: Tokens,
    }
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        Tokens(#[allow(dead_code, reason = "the type is only read")] Tokens),
    }
    fn check<T: serde::de::DeserializeOwned + Send + Sync + 'static>() {
        let program = Program::new(json!({"tokens": {"hunter": 1}}));
        let _live = program.settings::<BTreeMap<String, T>>().start().wait().unwrap();

        program.files.write(0, json!({"tokens": {"hunter": [null]}}));
        wait_until("the file is refused", || program.warnings().contains("a list cannot contain"));
        assert!(!program.warnings().contains("hunter"), "{}", program.warnings());
    }
    check::<Tokens>();
    check::<Flattened>();
    check::<Untagged>();
}

#[cfg(feature = "http")]
#[test]
fn a_refused_edit_fires_an_alert() {
    let program = Program::new(json!({}));
    let api = crate::settings::keys::Api::start(&program.store);
    let live = program.settings::<Shop>().start().wait().unwrap();
    assert_contains(api.metrics(), "\nspinney_warnings 0\n");

    program.set(&live, "workers", "many").unwrap_err();
    wait_until("a refusal is counted", || api.metrics().contains("\nspinney_warnings 1\n"));
}
