//! Typed settings: reading directories as Rust types, following them, and guards.

mod bad_keys;
mod bools;
mod environment_defaults;
#[cfg(all(unix, feature = "settings-file"))]
mod file_reloading;
#[cfg(feature = "settings-file")]
mod file_writers;
#[cfg(feature = "settings-file")]
mod files;
mod flattened_options;
mod guards;
mod history;
mod invariants;
#[cfg(feature = "http")]
mod keys;
mod layers;
mod lifetime;
mod list_items;
mod live;
#[cfg(feature = "settings-file")]
mod optional_file;
mod owners;
mod problems;
mod round_trip;
mod sets;
mod tenants;
mod types;
#[cfg(all(feature = "connect", feature = "http", feature = "settings-file"))]
mod unknown;
mod variables;
mod write;
