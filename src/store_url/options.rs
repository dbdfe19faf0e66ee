//! The table of all options, the forms of their values, and [`StoreUrl`], which holds the parsed result.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::base::model::duration;
use crate::error::Error;

/// The variable that contains the URL. The variables of the options begin with this name, too.
pub(super) const URL_VARIABLE: &str = "SPINNEY_STORE";

/// Maximum length of the name of a replica or a host. Members and mirrors have the same limit.
const NAME_BYTES_MAX: usize = 256;

/// Maximum value of a timeout, so that adding it to a clock reading cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// The kind of store that a URL opens, which its scheme determines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreMode {
    Memory,
    Directory,
    Member,
    Mirror,
}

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

/// What the value of an option must look like.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueForm {
    Text,
    Path,
    /// Any text, but only from a variable, because URLs end up in logs.
    Secret,
    Name,
    User,
    Address,
    Addresses,
    Peers,
    Hosts,
    ClientUrl,
    Keys,
    Count,
    Timeout,
    Switch,
}

impl ValueForm {
    /// Checks a value. The error describes the expected form, and is worded to follow "must be".
    pub(super) fn check(self, value: &str) -> Result<(), &'static str> {
        let is_list_of = |is_item: fn(&str) -> bool| items(value).all(is_item);
        let (is_valid, expected) = match self {
            Self::Text | Self::Secret => return Ok(()),
            // An error about a file quotes its path, so refuse a private key that was pasted in its place.
            Self::Path => (!value.contains("-----BEGIN"), "the path of a file, and not its content"),
            Self::Name => (
                is_name(value),
                "a name such as `web-1`: a letter or digit, and up to 255 more of those, `-`, `.` or `_`",
            ),
            Self::User => (!value.contains(':'), "the name of a user, without `:` or a password"),
            Self::Address => (is_address(value), "HOST:PORT, such as `127.0.0.1:7001` or `[::1]:7001`"),
            Self::Addresses => {
                (is_list_of(is_address), "a list of HOST:PORT, such as `web-1:2380,web-2:2380`")
            }
            Self::Peers => {
                (is_list_of(is_peer), "a list of NAME=HOST:PORT, such as `a=10.0.0.1:2380,b=10.0.0.2:2380`")
            }
            Self::Hosts => {
                (is_list_of(is_host), "a list of hosts without ports, such as `localhost,127.0.0.1,[::1]`")
            }
            Self::ClientUrl => (is_client_url(value), "`http://HOST:PORT` or `https://HOST:PORT`"),
            Self::Keys => (is_list_of(|key| key.starts_with('/')), "a list of keys, such as `/app,/jobs`"),
            Self::Count => (value.parse::<usize>().is_ok(), "a number, such as `3`"),
            Self::Timeout => {
                (is_timeout(value), "a time above zero and up to a year, such as `30s` or `10m`")
            }
            Self::Switch => (matches!(value, "true" | "false"), "`true` or `false`"),
        };
        if is_valid { Ok(()) } else { Err(expected) }
    }
}

/// Splits a list at its commas.
pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// Whether `text` can name a host or a replica. Programs use the name of a replica as a part of keys, so it
/// must not contain a slash, or begin with the `_` that hides a key.
pub(super) fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
}

fn is_host(text: &str) -> bool {
    is_name(text) || format!("{text}:0").parse::<SocketAddr>().is_ok()
}

fn is_address(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok())
}

fn is_peer(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, address)| is_name(name) && is_address(address))
}

/// Whether `text` is the URL of an HTTP server, with or without a port.
pub(super) fn is_client_url(text: &str) -> bool {
    let Some(("http" | "https", rest)) = text.split_once("://") else { return false };
    let address = rest.strip_suffix('/').unwrap_or(rest);
    is_address(address) || is_host(address)
}

fn is_timeout(text: &str) -> bool {
    duration::parse(text).is_some_and(|timeout| !timeout.is_zero() && timeout <= TIMEOUT_MAX)
}

/// An option that a URL or a variable can set.
pub(super) struct UrlOption {
    pub(super) name: &'static str,
    pub(super) form: ValueForm,
    /// The kinds of store that accept this option.
    pub(super) modes: &'static [StoreMode],
}

const ALL: &[StoreMode] = &[StoreMode::Memory, StoreMode::Directory, StoreMode::Member, StoreMode::Mirror];
const SERVERS: &[StoreMode] = &[StoreMode::Memory, StoreMode::Directory, StoreMode::Member];
const MEMBER: &[StoreMode] = &[StoreMode::Member];
const MIRROR: &[StoreMode] = &[StoreMode::Mirror];
const MEMBER_OR_MIRROR: &[StoreMode] = &[StoreMode::Member, StoreMode::Mirror];

pub(super) const OPTIONS: &[UrlOption] = &[
    UrlOption { name: "name", form: ValueForm::Name, modes: ALL },
    UrlOption { name: "cert_file", form: ValueForm::Path, modes: ALL },
    UrlOption { name: "key_file", form: ValueForm::Path, modes: ALL },
    UrlOption { name: "ca_file", form: ValueForm::Path, modes: ALL },
    UrlOption { name: "serve", form: ValueForm::Address, modes: SERVERS },
    UrlOption { name: "client_url", form: ValueForm::ClientUrl, modes: SERVERS },
    UrlOption { name: "host_whitelist", form: ValueForm::Hosts, modes: SERVERS },
    UrlOption { name: "request_timeout", form: ValueForm::Timeout, modes: MEMBER_OR_MIRROR },
    UrlOption { name: "peers", form: ValueForm::Peers, modes: MEMBER },
    UrlOption { name: "join", form: ValueForm::Addresses, modes: MEMBER },
    UrlOption { name: "founder", form: ValueForm::Name, modes: MEMBER },
    UrlOption { name: "listen", form: ValueForm::Address, modes: MEMBER },
    UrlOption { name: "advertise", form: ValueForm::Address, modes: MEMBER },
    UrlOption { name: "wait", form: ValueForm::Timeout, modes: MEMBER },
    UrlOption { name: "voters", form: ValueForm::Count, modes: MEMBER },
    UrlOption { name: "leave_on_stop", form: ValueForm::Switch, modes: MEMBER },
    UrlOption { name: "cluster_token", form: ValueForm::Text, modes: MEMBER },
    UrlOption { name: "secret", form: ValueForm::Secret, modes: MEMBER },
    UrlOption { name: "secret_file", form: ValueForm::Path, modes: MEMBER },
    UrlOption { name: "previous_secret_file", form: ValueForm::Path, modes: MEMBER },
    UrlOption { name: "peer_cert_file", form: ValueForm::Path, modes: MEMBER },
    UrlOption { name: "peer_key_file", form: ValueForm::Path, modes: MEMBER },
    UrlOption { name: "peer_ca_file", form: ValueForm::Path, modes: MEMBER },
    UrlOption { name: "peer_auto_tls", form: ValueForm::Switch, modes: MEMBER },
    UrlOption { name: "prefixes", form: ValueForm::Keys, modes: MIRROR },
    UrlOption { name: "cache", form: ValueForm::Path, modes: MIRROR },
    UrlOption { name: "user", form: ValueForm::User, modes: MIRROR },
    UrlOption { name: "password", form: ValueForm::Secret, modes: MIRROR },
    UrlOption { name: "password_file", form: ValueForm::Path, modes: MIRROR },
];

pub(super) fn find_option(name: &str) -> Option<&'static UrlOption> {
    OPTIONS.iter().find(|option| option.name == name)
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
    pub(super) values: BTreeMap<&'static str, GivenValue>,
}

impl StoreUrl {
    pub(super) fn text(&self, option: &str) -> Option<&str> {
        debug_assert!(find_option(option).is_some(), "there is no option {option}");
        self.values.get(option).map(|value| value.text.as_str())
    }

    /// Whether the option was given. A switch counts only if it is `true`.
    pub(super) fn is_set(&self, option: &str) -> bool {
        let is_switch = find_option(option).is_some_and(|option| option.form == ValueForm::Switch);
        self.text(option).is_some_and(|text| !is_switch || text == "true")
    }

    pub(super) fn list(&self, option: &str) -> Vec<&str> {
        self.text(option).into_iter().flat_map(items).collect()
    }

    pub(super) fn count(&self, option: &str) -> Option<usize> {
        self.text(option)?.parse().ok()
    }

    pub(super) fn timeout(&self, option: &str) -> Option<Duration> {
        duration::parse(self.text(option)?)
    }

    /// Returns the names and addresses in the option `peers`.
    pub(super) fn peers(&self) -> Vec<(&str, &str)> {
        self.list("peers").into_iter().filter_map(|peer| peer.split_once('=')).collect()
    }

    /// Returns the address that the option `peers` lists for this member.
    pub(super) fn own_peer_address(&self) -> Option<&str> {
        let own_name = self.text("name")?;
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
        self.values.entry("name").or_insert(GivenValue { text, is_from_variable: false });
    }

    /// Returns an error about an option. If a variable has set the option, the error names that variable.
    pub(super) fn invalid(&self, option: &'static str, reason: &str) -> Error {
        let reason = match self.values.get(option) {
            Some(value) if value.is_from_variable => format!("(from {}) {reason}", variable_of(option)),
            _ => reason.to_owned(),
        };
        Error::InvalidSetting { setting: option, reason }
    }

    /// Returns an error about the URL as a whole.
    pub(super) fn invalid_url(&self, reason: String) -> Error {
        Error::InvalidSetting { setting: self.label, reason }
    }
}
