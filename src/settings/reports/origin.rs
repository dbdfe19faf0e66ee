//! [`ReportedOrigin`]: where a replica says that the value of a key comes from.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize, Serializer};

/// The kind of layer that supplies a value. It is stored and sent as its [name](Self::name).
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(from = "String")]
pub(crate) enum ReportedOrigin {
    Default,
    File,
    EnvironmentDefault,
    /// A value of `first_values` that was not stored. Only version 0.11 and earlier report it.
    FirstValue,
    Store,
    Environment,
    Override,
    /// A name that only a later version knows. It is passed on unchanged.
    Unknown(String),
}

impl ReportedOrigin {
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Default => "default",
            Self::File => "file",
            Self::EnvironmentDefault => "environment-default",
            Self::FirstValue => "first-value",
            Self::Store => "store",
            Self::Environment => "environment",
            Self::Override => "override",
            Self::Unknown(name) => name,
        }
    }
}

impl From<String> for ReportedOrigin {
    fn from(name: String) -> Self {
        match name.as_str() {
            "default" => Self::Default,
            "file" => Self::File,
            "environment-default" => Self::EnvironmentDefault,
            "first-value" => Self::FirstValue,
            "store" => Self::Store,
            "environment" => Self::Environment,
            "override" => Self::Override,
            _ => Self::Unknown(name),
        }
    }
}

impl Serialize for ReportedOrigin {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Origins sort by name, which is how an overview lists them. The order says nothing about precedence.
impl Ord for ReportedOrigin {
    fn cmp(&self, other: &Self) -> Ordering {
        self.name().cmp(other.name())
    }
}

impl PartialOrd for ReportedOrigin {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
