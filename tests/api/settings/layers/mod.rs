//! Defaults, several files, variables and overrides as layers of settings.

mod defaults;
#[cfg(feature = "settings-file")]
mod enums;
#[cfg(feature = "settings-file")]
mod files;
mod given_variables;
#[cfg(feature = "settings-file")]
mod kept_types;
#[cfg(feature = "settings-file")]
mod law;
#[cfg(feature = "settings-file")]
mod matched_variables;
#[cfg(feature = "settings-file")]
mod model;
mod overrides;
#[cfg(feature = "settings-file")]
mod parsers;
mod prefixes;
#[cfg(feature = "settings-file")]
mod program;
#[cfg(feature = "settings-file")]
mod refusals;
mod subscriptions;
#[cfg(feature = "settings-file")]
mod upgrade;
#[cfg(feature = "settings-file")]
mod warnings;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use spinney::Store;
use spinney::settings::SettingsBuilder;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct App {
    #[serde(alias = "network")]
    net: Net,
    #[serde(alias = "threads")]
    workers: u32,
    banner: Option<String>,
    hosts: Vec<String>,
    limits: BTreeMap<String, u32>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Net {
    host: String,
    port: u16,
}

impl Default for App {
    fn default() -> Self {
        Self {
            net: Net { host: "localhost".into(), port: 80 },
            workers: 2,
            banner: Some("hello".into()),
            hosts: vec!["a".into(), "b".into()],
            limits: [("free".into(), 1)].into(),
        }
    }
}

fn with_defaults(store: &Store) -> SettingsBuilder<App> {
    store.settings("/app").defaults(App::default())
}

#[track_caller]
fn assert_contains(text: impl ToString, part: &str) {
    let text = text.to_string();
    assert!(text.contains(part), "`{part}` is not in: {text}");
}
