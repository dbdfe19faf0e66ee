//! The types of the settings. `comparison/samples.rs` generates their values.
//!
//! The variants of each enum share the names of some fields, because only such a field can end up in the
//! wrong variant. The tag is always called `kind`.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasherDefault, DefaultHasher};

use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;
use spinney::settings::Secret;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct App<T> {
    part: T,
    /// Changed by edits that have nothing to do with `part`.
    #[serde(default)]
    unrelated: u32,
    /// Counts the replacements of the file, so that the program can wait for a reload.
    edition: Option<u32>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Plain {
    server: Server,
    backup: Option<Server>,
    #[serde(default)]
    hosts: Vec<String>,
    #[serde(default)]
    limits: BTreeMap<String, f64>,
    token: Option<Token>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Server {
    host: String,
    port: Option<u16>,
    #[serde(default)]
    tls: bool,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct FieldAliases {
    #[serde(alias = "threads")]
    max_workers: u16,
    #[serde(alias = "upstream")]
    server: Option<Server>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub enum External {
    Off,
    Fixed(u16),
    Range(u16, u16),
    Tcp(Server),
    Tls { host: String, port: Option<u16> },
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub enum Internal {
    Off,
    Tcp(Server),
    Tls { host: String, port: Option<u16>, allow: Option<String> },
    Http { allow: Option<String> },
    Grpc { allow: Option<String>, port: Option<u16> },
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "with")]
pub enum Adjacent {
    Off,
    Fixed(u16),
    Tcp(Server),
    Tls { host: String, port: Option<u16> },
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum Untagged {
    Port(u16),
    Name(String),
    Names(Vec<String>),
    Disk { path: String, port: Option<u16> },
    Remote(Server),
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct FlattenedEnum {
    name: Option<String>,
    #[serde(flatten)]
    listener: Internal,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct FlattenedMap {
    name: Option<String>,
    #[serde(flatten)]
    servers: BTreeMap<String, Server>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub enum SecretEnum {
    Basic { token: Token, allow: Option<String> },
    Bearer { token: Token, allow: Option<String> },
    Guest { token: Option<Token>, allow: Option<String> },
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
pub enum VariantAliases {
    #[serde(alias = "pg")]
    Postgres {
        host: String,
        port: Option<u16>,
        #[serde(default)]
        tls: bool,
    },
    #[serde(alias = "my")]
    Mysql(Server),
}

/// The hasher has no random state, so that a seed repeats.
#[derive(Clone, PartialEq, Deserialize)]
#[serde(transparent)]
pub struct Set(HashSet<String, BuildHasherDefault<DefaultHasher>>);

#[derive(Clone, PartialEq, Deserialize)]
#[serde(transparent)]
pub struct Token(Secret<String>);

thread_local! {
    static IS_INSPECTING: Cell<bool> = const { Cell::new(false) };
}

/// Returns settings as JSON, with their secrets exposed and their sets sorted.
pub fn inspect(settings: &impl Serialize) -> Value {
    IS_INSPECTING.set(true);
    let value = serde_json::to_value(settings).unwrap();
    IS_INSPECTING.set(false);
    value
}

impl Serialize for Set {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if IS_INSPECTING.get() {
            BTreeSet::from_iter(&self.0).serialize(serializer)
        } else {
            self.0.serialize(serializer)
        }
    }
}

impl Serialize for Token {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if IS_INSPECTING.get() { self.0.expose().serialize(serializer) } else { self.0.serialize(serializer) }
    }
}
