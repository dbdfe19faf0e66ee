//! Environment variables for types that do not name their fields.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::any_store;
use crate::support::run::Run as _;
use crate::support::this_program;

/// Whether the variables are set. If not, runs the calling test again in a process that has them.
pub(super) fn has_variables(variables: &[(&str, &str)]) -> bool {
    if std::env::var_os(variables[0].0).is_some() {
        return true;
    }
    let name = std::thread::current().name().unwrap().to_owned();
    let mut again = this_program::command();
    let output = again.args(["--exact", &name]).envs(variables.iter().copied()).run();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains("test result: ok. 1 passed"), "{printed}");
    false
}

#[test]
fn variables_set_renamed_fields_with_flatten_and_tag() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct App {
        #[serde(default, rename = "log-level")]
        log_level: String,
        #[serde(flatten)]
        tls: Tls,
        #[serde(flatten)]
        rest: BTreeMap<String, String>,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(rename_all = "kebab-case")]
    struct Tls {
        #[serde(default)]
        require_tls: bool,
        pool: Pool,
        mode: Mode,
    }
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(tag = "Kind", rename_all_fields = "camelCase", deny_unknown_fields)]
    enum Pool {
        Fixed { max_idle_connections: u8 },
    }
    #[derive(Debug, PartialEq, Deserialize)]
    enum Mode {
        Rate(u32),
    }
    let variables = [
        ("FLAT__REQUIRE_TLS", "true"),
        ("FLAT__LOG_LEVEL", "debug"),
        ("FLAT__POOL__KIND", "Fixed"),
        ("FLAT__POOL__MAXIDLECONNECTIONS", "4"),
        ("FLAT__MODE__RATE", "5"),
        ("FLAT__ANY_OTHER", "x"),
    ];
    if !has_variables(&variables) {
        return;
    }
    let app = any_store().settings::<App>("/app").environment("FLAT").start().wait().unwrap();
    let tls = Tls { require_tls: true, pool: Pool::Fixed { max_idle_connections: 4 }, mode: Mode::Rate(5) };
    let rest = BTreeMap::from([("any_other".to_owned(), "x".to_owned())]);
    assert_eq!(*app.load(), App { log_level: "debug".to_owned(), tls, rest });
}

#[test]
fn a_variable_with_a_name_makes_numbered_keys_of_an_untagged_enum_a_map() {
    #[derive(Debug, PartialEq, Deserialize)]
    #[serde(untagged)]
    enum Hosts {
        List(Vec<String>),
        Map(BTreeMap<String, String>),
    }
    if !has_variables(&[("NUMBERED__SPARE", "b")]) {
        return;
    }
    let store = any_store();
    store.set("/hosts/0", "a").unwrap();
    let hosts = store.settings::<Hosts>("/hosts").environment("NUMBERED").start().wait().unwrap();
    let expected = [("0", "a"), ("spare", "b")].map(|(name, host)| (name.to_owned(), host.to_owned()));
    assert_eq!(*hosts.load(), Hosts::Map(expected.into()));
}
