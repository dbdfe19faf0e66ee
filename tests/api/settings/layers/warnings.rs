//! Warnings about settings: each names its source, its key and the way out, and is printed once.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam_channel::Receiver;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};
use spinney::Store;
use spinney::settings::Secret;

use super::assert_contains;
use super::program::{Program, Shop, Sink, queue, three_servers};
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
        Program::new(json!({"plugin": {"last-line": 1}})).settings::<Shop>().start().wait().unwrap();
        let mut lines = Vec::new();
        wait_until("all is printed", || {
            lines.extend(self.0.try_iter());
            lines.pop_if(|line| line.contains("last-line")).is_some()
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
    notices.assert_printed(&[&format!("{file}: EOF while parsing an object at line 1")]);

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
    assert_eq!((live.load().servers.len(), &live.load().plugin), (2, &json!("80")));
    notices.assert_printed(&[]);
}

#[test]
fn a_lost_type_is_a_warning_until_the_program_keeps_types() {
    let buffered = json!({"kind": "Queue", "timeout": "3s", "extra": false});
    for (file, key) in [
        (json!({"plugin": {"insecure": false}}), "/app/plugin/insecure"),
        (json!({"plugin": ["a"]}), "/app/plugin"),
        (json!({"choices": {"a": "007"}}), "/app/choices/a"),
        (json!({"sinks": [buffered]}), "/app/sinks/0/extra"),
    ] {
        let program = Program::new(file);
        let _typed = program.settings::<Shop>().keep_types().start().wait().unwrap();
        assert_eq!(program.warnings(), "");

        let _untyped = program.settings::<Shop>().start().wait().unwrap();
        assert_contains(
            program.warnings(),
            &format!("{key} from the file {}", program.files.path(0).display()),
        );
        assert_contains(program.warnings(), "`keep_types`");
        program.files.write(0, "{}");
        wait_until("the warning ends", || program.warnings().is_empty());
    }
}

#[test]
fn keeping_types_ends_the_needless_warning_of_a_type_that_reads_text_and_numbers_alike() {
    struct ByteSize(u64);
    impl<'de> Deserialize<'de> for ByteSize {
        fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
            let text = Value::deserialize(input)?.to_string();
            text.trim_matches('"').parse().map(Self).map_err(serde::de::Error::custom)
        }
    }
    let program = Program::new(json!(1024));
    let typed = program.settings::<ByteSize>().keep_types().start().wait().unwrap();
    assert_eq!((typed.load().0, &*program.warnings()), (1024, ""));
    assert_eq!(program.settings::<ByteSize>().start().wait().unwrap().load().0, 1024);
}

#[test]
fn a_warning_shows_no_name_inside_a_secret() {
    let program = Program::new(json!({"hunter": 1}));
    let _live = program.settings::<Secret<Value>>().start().wait().unwrap();
    assert!(program.warnings().starts_with("/app from the file"), "{}", program.warnings());
}

#[test]
fn looking_for_a_lost_type_gives_a_free_form_value_no_other_type() {
    static GOT_NUMBER: AtomicBool = AtomicBool::new(false);
    struct Text;
    impl<'de> Deserialize<'de> for Text {
        fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
            GOT_NUMBER.fetch_or(Value::deserialize(input)?.is_number(), Ordering::Relaxed);
            Ok(Self)
        }
    }
    let program = Program::new(json!(1));
    let _live = program.settings::<Text>().start().wait().unwrap();
    assert_contains(program.warnings(), "`keep_types`");
    assert!(!GOT_NUMBER.load(Ordering::Relaxed));
}

#[test]
fn a_variable_that_needs_matching_is_a_warning() {
    if !has_variables(&[("SHOP_DB_PASSWORD", "hunter"), ("SERVICE__HOST", "hunter")]) {
        return;
    }
    let notices = Notices::collect();
    for (prefix, warning) in [
        ("SHOP_", "SHOP_DB_PASSWORD does not set /app/db/password; let the program call `match_variables`"),
        ("SHOP", "SHOP_DB_PASSWORD does not set /app/db/password"),
        ("", "SERVICE__HOST does not set /app/service/host"),
    ] {
        let program = Program::new(json!({}));
        let live = program.settings::<Shop>().environment(prefix).start().wait().unwrap();
        assert_eq!(*live.load(), Shop::default());
        assert_contains(program.warnings(), warning);
        notices.assert_printed(&[warning]);
    }
}

#[test]
fn a_variable_that_replaces_a_list_by_one_field_is_a_warning() {
    if has_variables(&[("SHOP_SERVERS__1__PASSWORD", "x")]) {
        let program = Program::new(three_servers());
        let live = program.settings::<Shop>().environment("SHOP_").start().wait().unwrap();
        assert_eq!(live.load().servers.len(), 1);
        assert_contains(
            program.warnings(),
            "the list /app/servers has only the items and fields from the environment",
        );
        assert_contains(program.warnings(), "SHOP_SERVERS__1__PASSWORD");
    }
}

#[test]
fn a_sparse_stored_list_is_a_warning_until_it_is_written_as_json() {
    let program = Program::new(three_servers());
    let live = program.settings::<Shop>().guard().start().wait().unwrap();
    program.set(&live, "servers/0/host", "z").unwrap();
    assert_contains(program.warnings(), "the list /app/servers has only the items and fields from the store");

    program.store.remove("/app/servers").recursive().send().unwrap();
    program.set(&live, "servers", r#"[{"host": "z"}]"#).unwrap();
    assert_eq!((live.load().servers.len(), &*program.warnings()), (1, ""));
}

#[test]
fn the_guard_does_not_let_a_partial_item_become_a_whole_item() {
    let mut file = three_servers();
    file["sinks"] = json!([queue("t"), queue("t")]);
    let program = Program::new(file);
    let live = program.settings::<Shop>().guard().start().wait().unwrap();
    program.set(&live, "servers/1/host", "y").unwrap();
    assert_contains(
        program.set(&live, "servers/0/host", "z").unwrap_err(),
        "write the whole list in one edit",
    );
    live.update(|shop| shop.servers.iter_mut().for_each(|server| server.password = None)).wait().unwrap();
    assert_eq!(program.warnings(), "");

    // Another variant has had no fields of the file to lose.
    program.set(&live, "sinks/1/kind", "Web").unwrap();
    program.set(&live, "sinks/0/kind", "Web").unwrap();
    assert_eq!(live.load().sinks, [Sink::Web { token: None }, Sink::Web { token: None }]);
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
        let settings = program.settings::<Gateway>().environment(prefix).match_variables();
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
    for (name, expected) in [
        ("APP_API_TOKENS__API_TOKEN1", "APP_API_TOKENS__… does not set /app/apiTokens;"),
        ("APP__API_TOKNES__HUNTER", "APP__API_TOKNES__… is ignored; did you mean /app/apiTokens?"),
    ] {
        program.settings::<Gateway>().environment("APP").variables([(name, "a")]).start().wait().unwrap();
        notices.assert_printed(&[expected]);
    }
}

#[test]
fn a_warning_about_the_key_of_a_map_shows_no_key_of_a_secret_below_it() {
    let program = Program::new(json!({"realms": {"euWest": {}}}));
    let settings = program.settings::<Gateway>().environment("APP_").match_variables();
    let _live = settings.variables([("APP_REALMS_EU_WEST_TOKENS__HUNTER", "a")]).start().wait().unwrap();
    assert_contains(program.warnings(), "APP_REALMS_EU_WEST_TOKENS__… adds the key eu_west");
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
        let settings = program.settings::<BTreeMap<String, Service>>().environment("APP_").match_variables();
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
fn a_variable_that_hides_those_of_its_items_is_a_warning() {
    if in_own_process() {
        let notices = Notices::collect();
        let program = Program::new(json!({}));
        let settings = program.settings::<Gateway>().environment("APP_").match_variables();
        let live =
            settings.variables([("APP_USERS", r#"["a"]"#), ("APP_USERS_0", "b")]).start().wait().unwrap();
        assert_eq!(live.load().users, ["a"]);
        notices.assert_printed(&["APP_USERS sets a whole list"]);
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
            ("APP_STAFF__REQUIRD", "APP_STAFF__REQUIRD is ignored; did you mean /app/Staff/required?"),
            ("APP_STAFF__TOKNS__HUNTER", "APP_STAFF__TOKNS__… is ignored; did you mean /app/Staff/tokens?"),
        ] {
            let settings = program.settings::<BTreeMap<Realm, Auth>>().environment("APP_");
            settings.variables([(name, "true")]).start().wait().unwrap();
            notices.assert_printed(&[expected]);
        }
    }
}

#[test]
fn a_variable_that_respells_the_key_of_a_map_is_a_warning() {
    let program = Program::new(json!({"regions": {"euWest": {}, "us-east": {}}}));
    let start = |name: &str| {
        let settings = program.settings::<Shop>().environment("SHOP_").match_variables();
        settings.variables([(name, "a")]).start().wait().unwrap()
    };
    let _right =
        ["SHOP_REGIONS_EUWEST_HOST", "SHOP_REGIONS_US_EAST_HOST", "SHOP_REGIONS_NEW_HOST"].map(start);
    assert_eq!(program.warnings(), "");

    let _wrong = start("SHOP_REGIONS_EU_WEST_HOST");
    assert_contains(
        program.warnings(),
        "eu_west instead of setting /app/regions/euWest; spell that key as EUWEST",
    );
}

#[test]
fn a_blank_file_is_a_warning_if_it_is_required() {
    let program = Program::new(json!({}));
    program.files.write(0, "\n");
    let settings = || program.store.settings::<Shop>("/app");
    let parse = str::parse::<toml::Table>;
    let _optional = settings().optional_file(program.files.path(0), parse).start().wait().unwrap();
    assert_eq!(program.warnings(), "");

    let _required = settings().file(program.files.path(0), parse).start().wait().unwrap();
    assert_contains(program.warnings(), "is blank");
    program.files.write(0, "# The defaults are fine.");
    wait_until("the warning ends", || program.warnings().is_empty());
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
        assert_contains(program.warnings(), "/app/tokens from the file");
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
fn a_guess_fires_no_alert() {
    let program = Program::new(three_servers());
    let api = crate::settings::keys::Api::start(&program.store);
    let live = program.settings::<Shop>().start().wait().unwrap();
    program.set(&live, "servers/0/host", "z").unwrap();
    assert_contains(program.warnings(), "the list /app/servers");
    assert_contains(api.metrics(), "\nspinney_warnings 0\n");

    program.set(&live, "workers", "many").unwrap_err();
    wait_until("a refusal is counted", || api.metrics().contains("\nspinney_warnings 1\n"));
}
