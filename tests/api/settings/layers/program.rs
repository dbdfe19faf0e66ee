//! A program with one file, whose type has free-form values, lists, maps and enums.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use spinney::settings::{Live, SettingsBuilder};
use spinney::{Error, Store};

use super::files::Files;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Shop {
    pub(super) workers: u32,
    pub(super) plugin: Value,
    pub(super) choices: BTreeMap<String, Choice>,
    pub(super) db: Server,
    pub(super) db_host: String,
    pub(super) service: Server,
    pub(super) servers: Vec<Server>,
    pub(super) regions: BTreeMap<String, Server>,
    pub(super) sinks: Vec<Sink>,
    pub(super) login: Option<Login>,
    pub(super) size: Option<Choice>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Server {
    pub(super) host: String,
    pub(super) password: Option<String>,
    pub(super) max_size: u32,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Choice {
    Number(u32),
    Name(String),
    Enabled(bool),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub(super) enum Sink {
    Queue { token: Option<String>, timeout: Duration, extra: Value },
    Web { token: Option<String> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum Login {
    Password { user: String, password: String },
    Anonymous {},
}

pub(super) fn queue(token: impl Serialize) -> Value {
    json!({"kind": "Queue", "token": token, "timeout": "3s", "extra": "x"})
}

pub(super) fn three_servers() -> Value {
    json!({"servers": (["a", "b", "c"].map(|host| json!({"host": host, "password": "hunter"})))})
}

pub(super) struct Program {
    pub(super) store: Store,
    pub(super) files: Files,
}

impl Program {
    pub(super) fn new(file: Value) -> Self {
        Self { store: Store::in_memory(), files: Files::new(&[file]) }
    }

    pub(super) fn settings<T: DeserializeOwned + Send + Sync + 'static>(&self) -> SettingsBuilder<T> {
        self.files.add_to(self.store.settings("/app"))
    }

    /// Stores a value, and waits until `live` has applied or refused it.
    pub(super) fn set(&self, live: &Live<Shop>, path: &str, value: &str) -> Result<(), Error> {
        live.applied(self.store.set(format!("/app/{path}"), value)?.index()).wait()
    }

    pub(super) fn warnings(&self) -> String {
        self.store.status().warnings.concat()
    }
}
