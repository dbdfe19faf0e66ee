//! `variables` and `list_separator`, and variables that lead into maps.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use spinney::Store;
use spinney::settings::{Secret, SettingsBuilder};

use super::assert_contains;
use crate::settings::variables::has_variables;

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct App {
    title: String,
    known_hosts: Vec<String>,
    ports: Option<BTreeSet<u16>>,
    tokens: Secret<Vec<String>>,
    groups: BTreeMap<String, Vec<String>>,
    quotas: BTreeMap<String, BTreeMap<String, u32>>,
    plans: BTreeMap<Tier, Plan>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Tier {
    FreeTrial,
}

#[derive(Debug, Deserialize)]
struct Plan {
    max_size: u32,
}

fn settings<T: DeserializeOwned + Send + Sync + 'static>(variables: &[(&str, &str)]) -> SettingsBuilder<T> {
    Store::in_memory().settings("/app").environment("APP").variables(variables.iter().copied())
}

#[test]
fn given_variables_replace_those_of_the_process_and_the_last_value_counts() {
    if has_variables(&[("APP__PORTS", "[1]")]) {
        let variables = [("APP__TITLE", "a"), ("APP__TITLE", "b"), ("POD__TOKENS", r#"["c"]"#)];
        let app = settings::<App>(&variables).environment_defaults("POD").start().wait().unwrap().load();
        assert_eq!((&*app.title, &app.ports, app.tokens.expose().len()), ("b", &None, 1));
    }
}

#[test]
fn only_lists_are_split() {
    let variables =
        ["APP_TITLE", "APP_KNOWN_HOSTS", "APP_PORTS", "APP_TOKENS", "APP_GROUPS_A"].map(|name| (name, "1,2"));
    let settings = || settings::<App>(&variables);
    let app = settings().list_separator(",").start().wait().unwrap().load();
    assert_eq!((&*app.title, &app.ports), ("1,2", &Some([1, 2].into())));
    for list in [&app.known_hosts, app.tokens.expose(), &app.groups["a"]] {
        assert_eq!(*list, ["1", "2"]);
    }

    assert_contains(settings().start().wait().unwrap_err(), "not a list");
    assert_contains(settings().list_separator("").start().wait().unwrap_err(), "`list_separator` is empty");
}

#[test]
fn any_text_but_a_json_list_is_split() {
    for (text, expected) in [
        ("007", &["007"][..]),
        (" a, b,", &["a", "b"]),
        (",", &[]),
        (r#"["a,b", ""]"#, &["a,b", ""]),
        ("[::1]:80,[::2]", &["[::1]:80", "[::2]"]),
        ("[fe80::1%eth0]", &["[fe80::1%eth0]"]),
        ("[a-z]{2},[0-9]", &["[a-z]{2}", "[0-9]"]),
        ("[^']+,x", &["[^']+", "x"]),
        ("'self',cdn", &["'self'", "cdn"]),
        ("\"ä\",b\\\nc", &["\"ä\"", "b\\\nc"]),
    ] {
        let settings = settings::<App>(&[("APP__KNOWNHOSTS", text)]).list_separator(",");
        let app = settings.defaults(json!({"knownHosts": ["x", "y", "z"]})).start().wait().unwrap();
        assert_eq!(app.load().known_hosts, expected);
    }
}

#[test]
fn a_flattened_list_needs_json() {
    #[derive(Debug, Deserialize)]
    struct Outer {
        own: Vec<u8>,
        #[serde(flatten)]
        app: App,
    }
    let start =
        |ports| settings::<Outer>(&[("APP__OWN", "1,2"), ("APP__PORTS", ports)]).list_separator(",").start();
    start("1,2").wait().unwrap_err();
    let outer = start("[1]").wait().unwrap().load();
    assert_eq!((outer.own.len(), &outer.app.ports), (2, &Some([1].into())));
}

#[test]
fn one_underscore_leads_into_a_map_with_enum_keys() {
    let app = settings::<App>(&[("APP_PLANS_FREE_TRIAL_MAX_SIZE", "8")]).start().wait().unwrap();
    assert_eq!(app.load().plans[&Tier::FreeTrial].max_size, 8);
}

#[test]
fn a_variable_that_cannot_reach_into_a_map_is_refused() {
    let reaching = [("APP_GROUPS_B__0", "x"), ("APP_GROUPS_C_2", "[]"), ("APP_QUOTAS_B__DISK", "1")];
    for prefix in ["APP", "APP_"] {
        for name in ["APP_GROUPS_A_0", "APP_QUOTAS_A_DISK"] {
            let error = settings::<App>(&[(name, "1")]).environment(prefix).start().wait().unwrap_err();
            assert_contains(error, "does not show where the key of a map ends");
        }
        let app = settings::<App>(&reaching).environment(prefix).start().wait().unwrap().load();
        assert_eq!((app.groups.len(), app.quotas.len()), (2, 1));
    }
}

#[test]
fn a_faulty_json_list_is_not_split() {
    for text in [r#"["a","b",]"#, r#"[ "a""#, "['a']", r#"["a"],["b"]"#, "[{a}],b"] {
        let settings = || settings::<App>(&[("APP__KNOWNHOSTS", text)]);
        let error = settings().list_separator(",").start().wait().expect_err(text);
        assert_eq!(error.to_string(), settings().start().wait().unwrap_err().to_string());
    }
}

#[test]
fn a_broken_list_is_refused() {
    let with_kept_quotes = [r#"'["a", "b"]'"#, r#"'["a"]' # hosts"#, r#" "a,b" "#, r#""a","b""#, "'a"];
    let without_quotes = ["[a,b]", "[a b]", "[a-z]", "[a", "[[::1]:80 b]"];
    let with_more_text = ["[a b] # hosts", r#""a,b" # hosts"#, "[a,b],", "[a,b]x", "'a' #"];
    for text in [with_kept_quotes, without_quotes, with_more_text].concat() {
        let settings = settings::<App>(&[("APP__KNOWNHOSTS", text)]).list_separator(",");
        assert_contains(settings.start().wait().unwrap_err(), "APP__KNOWNHOSTS is in quotes or brackets");
    }
}

/// These are the values of 0.8.
#[test]
fn a_validated_map_key_ends_at_two_underscores() {
    /// Begins with a letter, and does not contain `FORBIDDEN`.
    #[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
    #[serde(try_from = "String")]
    struct Name<const FORBIDDEN: char>(String);

    impl<const FORBIDDEN: char> TryFrom<String> for Name<FORBIDDEN> {
        type Error = &'static str;

        fn try_from(name: String) -> Result<Self, Self::Error> {
            let is_valid = name.starts_with(char::is_alphabetic) && !name.contains(FORBIDDEN);
            if is_valid { Ok(Self(name)) } else { Err("invalid name") }
        }
    }

    #[derive(Debug, Deserialize)]
    struct Regions {
        pools: BTreeMap<Name<'-'>, Plan>,
        zones: BTreeMap<Name<'_'>, Plan>,
    }

    let variables = [("APP_POOLS_EU_MAX_SIZE", "2"), ("APP_ZONES_EU_WEST__MAX_SIZE", "2")];
    let defaults = json!({"pools": {"eu": {"max_size": 1}}, "zones": {"eu-west": {"max_size": 1}}});
    let regions = settings::<Regions>(&variables).defaults(defaults).start().wait().unwrap().load();
    let sizes = regions.pools.values().chain(regions.zones.values()).map(|plan| plan.max_size);
    assert_eq!(Vec::from_iter(sizes), [1, 2]);
}
