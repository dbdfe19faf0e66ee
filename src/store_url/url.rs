//! [`StoreUrl`]: a parsed URL, with the values of its options.

use std::time::Duration;

use crate::base::collections::SmallMap;
use crate::base::model::duration;
use crate::base::options::{NAME, OPTIONS, OptionValue, PEERS, StoreMode, StoreOption, is_name, items};
use crate::error::Error;

/// The variable that contains the URL. The variables of the options begin with this name, too.
pub(super) const URL_VARIABLE: &str = "SPINNEY_STORE";

impl StoreMode {
    /// Returns the form of such a URL, for messages.
    pub(super) fn form(self) -> &'static str {
        match self {
            Self::Memory => "`memory:`",
            Self::Directory => "`dir:PATH`",
            Self::Member => "`member:PATH`",
            Self::Mirror => "a mirror (`http://HOST:PORT`)",
        }
    }
}

/// Iterates over the options that a URL or a variable can set.
pub(super) fn url_options() -> impl Iterator<Item = StoreOption> {
    OPTIONS.iter().copied().filter(|option| !option.modes.is_empty())
}

/// Returns the variable that sets an option: `SPINNEY_STORE_NAME` for `name`.
pub(super) fn variable_of(option: &str) -> String {
    format!("{URL_VARIABLE}_{}", option.to_ascii_uppercase())
}

/// The value that an option was set to.
pub(super) struct GivenValue {
    pub(super) text: String,
    pub(super) is_from_variable: bool,
}

/// A parsed store URL, including the options from variables. Each value has the form that its option requires.
///
/// This type does not implement `Debug`, because it can contain secrets.
pub(super) struct StoreUrl {
    /// What messages call the URL as a whole: `url` or `SPINNEY_STORE`.
    pub(super) label: &'static str,
    pub(super) mode: StoreMode,
    /// The data directory, or a mirror's list of servers. It is empty for a store in memory.
    pub(super) target: String,
    pub(super) values: SmallMap<&'static str, GivenValue>,
}

impl StoreUrl {
    pub(super) fn text(&self, option: StoreOption) -> Option<&str> {
        self.values.get(option.name).map(|value| value.text.as_str())
    }

    pub(super) fn value(&self, option: StoreOption) -> Option<OptionValue> {
        option.form.parse(self.text(option)?).ok()
    }

    /// Iterates over the options that were given, with their values.
    pub(super) fn given(&self) -> impl Iterator<Item = (StoreOption, OptionValue)> {
        url_options().filter_map(|option| Some((option, self.value(option)?)))
    }

    /// Whether the option was given. A switch counts only if it is `true`.
    pub(super) fn is_set(&self, option: StoreOption) -> bool {
        self.value(option).is_some_and(|value| value != OptionValue::Switch(false))
    }

    pub(super) fn list(&self, option: StoreOption) -> Vec<&str> {
        self.text(option).into_iter().flat_map(items).collect()
    }

    pub(super) fn timeout(&self, option: StoreOption) -> Option<Duration> {
        duration::parse(self.text(option)?)
    }

    /// Returns the names and addresses in the option `peers`.
    pub(super) fn peers(&self) -> Vec<(&str, &str)> {
        self.list(PEERS).into_iter().filter_map(|peer| peer.split_once('=')).collect()
    }

    /// Returns the address that the option `peers` lists for this member.
    pub(super) fn own_peer_address(&self) -> Option<&str> {
        let own_name = self.text(NAME)?;
        self.peers().into_iter().find(|(name, _)| *name == own_name).map(|(_, address)| address)
    }

    /// Names a member or a mirror after its host, unless it was given a name.
    pub(super) fn set_default_name(&mut self, host: Option<&str>, process_id: u32) {
        let text = match (self.mode, host.filter(|host| is_name(host))) {
            // A member must keep its name when it restarts, whereas many mirrors can share a host.
            (StoreMode::Member, Some(host)) => host.to_owned(),
            (StoreMode::Mirror, host) => format!("{}-{process_id}", host.unwrap_or("mirror")),
            _ => return,
        };
        self.values.get_or_insert_with(NAME.name, || GivenValue { text, is_from_variable: false });
    }

    /// Returns an error about an option. If a variable has set the option, the error names that variable.
    pub(super) fn invalid(&self, option: StoreOption, reason: &str) -> Error {
        let reason = match self.values.get(option.name) {
            Some(value) if value.is_from_variable => format!("(from {}) {reason}", variable_of(option.name)),
            _ => reason.to_owned(),
        };
        Error::InvalidSetting { setting: option.name, reason }
    }

    /// Rewrites a builder's error, so that it spells its option as the URL or the variable does.
    pub(super) fn respell(&self, error: Error) -> Error {
        if let Error::InvalidSetting { setting, reason } = &error
            && let Some(option) = StoreOption::named(setting)
        {
            return self.invalid(option, reason);
        }
        error
    }

    /// Returns an error about the URL as a whole.
    pub(super) fn invalid_url(&self, reason: String) -> Error {
        Error::InvalidSetting { setting: self.label, reason }
    }
}
