//! [`Origin`]: the layer that a value comes from, as applications see it.

use std::fmt;

use crate::base::model::ids::Index;

/// The layer that a setting's value comes from. `Display` names the layer, such as
/// `environment variable APP__PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// No other layer sets a value, so [`SettingsBuilder::defaults`](crate::SettingsBuilder::defaults) or the
    /// type's default applies.
    Default,
    /// The last [file](crate::SettingsBuilder::file) that sets the value.
    #[cfg(feature = "settings-file")]
    File(std::path::PathBuf),
    /// The value comes from the store, where it was last modified at this index.
    Store(Index),
    /// The environment variable with this name, which either overrides the store or supplies a default.
    Environment(String),
    /// The store has no key yet, so the value from [`SettingsBuilder::first_values`](crate::SettingsBuilder::first_values)
    /// applies.
    FirstValue,
    /// The value from [`SettingsBuilder::override_value`](crate::SettingsBuilder::override_value).
    Override,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::FirstValue => f.write_str("first value"),
            #[cfg(feature = "settings-file")]
            Self::File(path) => write!(f, "file {}", path.display()),
            Self::Store(index) => write!(f, "store, index {index}"),
            Self::Environment(name) => write!(f, "environment variable {name}"),
            Self::Override => f.write_str("override"),
        }
    }
}
