//! The options with which a store and its server are opened, each with its spellings, form and default.
//!
//! One option can have three spellings: a method of a builder, an option of a store URL with its environment
//! variable, and a flag of `spinney serve`. [`table`] lists them, [`form`] parses values, and [`spelling`]
//! shows an option in a message. A message never contains the name of an option as plain text. It formats the
//! row instead:
//!
//! ```text
//!   format!("raise {TREE_BYTES}")        raise option `tree_bytes`        raise --tree-bytes
//! ```
//!
//! # Adding an option
//!
//! 1. Add a row to [`table`]. That gives it a URL option and a variable, and with [`StoreOption::help`] a flag.
//! 2. Store its value in `StoreConfig::set`, or in `ClusterConfig::set` if only members have it.
//! 3. Add a method to the builder, which calls `with_option`.
//! 4. Run the tests. They fail until the option is in `docs/reference/options.md` and in `tests/surface/`.
//!
//! Choose a default that works beside older members, which lack the option. If the option needs or excludes
//! another option, check that in the config's `check`, so that the rule holds for all spellings.

mod form;
mod spelling;
mod table;
#[cfg(test)]
mod tests;

use std::time::Duration;

#[cfg(feature = "client")]
pub(crate) use form::parse_size;
pub(crate) use form::{OptionValue, ValueForm, is_client_url, is_name, items, socket_path};
#[cfg(feature = "client")]
pub(crate) use spelling::Vocabulary;
pub(crate) use spelling::hint;
pub(crate) use table::*;

/// The kinds of store that a URL can open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreMode {
    Memory,
    Directory,
    Member,
    Mirror,
}

/// One row of the table of options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoreOption {
    /// The name in a store URL. Errors carry it, unless the method has another name.
    pub(crate) name: &'static str,
    pub(crate) form: ValueForm,
    /// The kinds of store whose URL accepts this option. Empty if no URL does.
    pub(crate) modes: &'static [StoreMode],
    /// The method of a builder, or the field of `http::Limits`, that sets the option.
    pub(crate) method: Option<&'static str>,
    /// The flag of `spinney serve` that sets the option, without its dashes.
    pub(crate) flag: Option<&'static str>,
    /// The flag that sets the option for the mirror of a command such as `spinney run`.
    pub(crate) client_flag: Option<&'static str>,
    /// The value that applies if none is given, written as in a URL.
    pub(crate) default: Option<&'static str>,
    /// The help of a flag that is generated from this row. Other flags are declared in `src/cli/args/serve.rs`.
    pub(crate) help: Option<&'static str>,
    /// How that help describes a default that depends on something else. The flag then has no fixed default.
    pub(crate) default_in_help: Option<&'static str>,
}

impl StoreOption {
    /// Creates an option whose method has the same name as its URL option, and that has no flag.
    const fn new(name: &'static str, form: ValueForm, modes: &'static [StoreMode]) -> Self {
        Self {
            name,
            form,
            modes,
            method: Some(name),
            flag: None,
            client_flag: None,
            default: None,
            help: None,
            default_in_help: None,
        }
    }

    const fn method(self, method: &'static str) -> Self {
        Self { method: Some(method), ..self }
    }

    const fn without_method(self) -> Self {
        Self { method: None, ..self }
    }

    const fn flag(self, flag: &'static str) -> Self {
        Self { flag: Some(flag), ..self }
    }

    const fn client_flag(self, flag: &'static str) -> Self {
        Self { client_flag: Some(flag), ..self }
    }

    const fn default(self, default: &'static str) -> Self {
        Self { default: Some(default), ..self }
    }

    /// Makes `spinney serve` declare the flag and its `ETCD_…` variable, and pass the value to the store.
    const fn help(self, help: &'static str) -> Self {
        Self { help: Some(help), ..self }
    }

    const fn default_in_help(self, description: &'static str) -> Self {
        Self { default_in_help: Some(description), ..self }
    }

    /// Returns the option whose method or URL option is called `name`.
    pub(crate) fn named(name: &str) -> Option<Self> {
        let has_method = OPTIONS.iter().find(|option| option.method == Some(name));
        has_method.or_else(|| OPTIONS.iter().find(|option| option.name == name)).copied()
    }

    /// Returns the name by which public errors identify this option.
    pub(crate) fn name_in_errors(self) -> &'static str {
        self.method.unwrap_or(self.name)
    }

    /// Returns the default of a size or a count. Panics for other options.
    pub(crate) fn default_number<T: TryFrom<u64>>(self) -> T {
        if let Some(Ok(OptionValue::Number(number))) = self.default.map(|text| self.form.parse(text))
            && let Ok(number) = T::try_from(number)
        {
            return number;
        }
        panic!("{} has no such default", self.name)
    }

    /// Returns the default of a duration. Panics for other options.
    #[allow(dead_code, reason = "only members, mirrors and servers have timeouts")]
    pub(crate) fn default_time(self) -> Duration {
        if let Some(Ok(OptionValue::Time(time))) = self.default.map(|text| self.form.parse(text)) {
            return time;
        }
        panic!("{} has no such default", self.name)
    }
}
