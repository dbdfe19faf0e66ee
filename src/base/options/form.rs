//! The forms that the value of an option can have, and their parser.

use std::net::SocketAddr;
use std::time::Duration;

use crate::base::model::duration;
use crate::base::model::url::unix_path;

/// Maximum length of the name of a service replica or a host. Members and mirrors have the same limit.
const NAME_BYTES_MAX: usize = 256;

/// Maximum value of a timeout, so that adding it to a clock reading cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// What the value of an option must look like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueForm {
    Text,
    Path,
    /// Any text, but only from an environment variable, because URLs end up in logs.
    Secret,
    Name,
    User,
    Address,
    AddressOrSocket,
    Addresses,
    Peers,
    Hosts,
    ClientUrl,
    Keys,
    Count,
    PositiveCount,
    Size,
    Timeout,
    Switch,
    Durability,
}

/// A value that has the form of its option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OptionValue {
    Number(u64),
    Time(Duration),
    Switch(bool),
    Text(String),
}

impl From<usize> for OptionValue {
    fn from(number: usize) -> Self {
        Self::Number(number as u64)
    }
}

impl ValueForm {
    /// Parses a value. The error describes the expected form, and is worded to follow "must be".
    pub(crate) fn parse(self, text: &str) -> Result<OptionValue, &'static str> {
        let text_if = |is_valid: bool| is_valid.then(|| OptionValue::Text(text.to_owned()));
        let list_of = |is_item: fn(&str) -> bool| text_if(items(text).all(is_item));
        let (value, expected) = match self {
            Self::Text | Self::Secret => (text_if(true), "any text"),
            // An error about a file quotes its path, so refuse a private key that was pasted in its place.
            Self::Path => (text_if(!text.contains("-----BEGIN")), "the path of a file, and not its content"),
            Self::Name => (
                text_if(is_name(text)),
                "a name such as `web-1`: a letter or digit, and up to 255 more of those, `-`, `.` or `_`",
            ),
            Self::User => (text_if(!text.contains(':')), "the name of a user, without `:` or a password"),
            Self::Address => {
                (text_if(is_address(text)), "HOST:PORT, such as `127.0.0.1:7001` or `[::1]:7001`")
            }
            Self::AddressOrSocket => (
                text_if(is_address(text) || socket_path(text).is_some()),
                "HOST:PORT or unix:PATH, such as `127.0.0.1:2379`, `[::1]:2379` or `unix:/run/app/api.sock`",
            ),
            Self::Addresses => (list_of(is_address), "a list of HOST:PORT, such as `web-1:2380,web-2:2380`"),
            Self::Peers => {
                (list_of(is_peer), "a list of NAME=HOST:PORT, such as `a=10.0.0.1:2380,b=10.0.0.2:2380`")
            }
            Self::Hosts => {
                (list_of(is_host), "a list of hosts without ports, such as `localhost,127.0.0.1,[::1]`")
            }
            Self::ClientUrl => (text_if(is_client_url(text)), "`http://HOST:PORT` or `https://HOST:PORT`"),
            Self::Keys => (list_of(|key| key.starts_with('/')), "a list of keys, such as `/app,/jobs`"),
            Self::Count => (text.parse().ok().map(OptionValue::Number), "a number, such as `3`"),
            Self::PositiveCount => (
                text.parse().ok().filter(|&count| count > 0).map(OptionValue::Number),
                "a number above zero, such as `3`",
            ),
            Self::Size => {
                (parse_size(text).map(OptionValue::Number), "a number of bytes, such as 5242880 or 5M")
            }
            Self::Timeout => (
                parse_timeout(text).map(OptionValue::Time),
                "a time above zero and up to a year, such as `30s` or `10m`",
            ),
            Self::Switch => (text.parse().ok().map(OptionValue::Switch), "`true` or `false`"),
            Self::Durability => (text_if(matches!(text, "disk" | "process")), "`disk` or `process`"),
        };
        value.ok_or(expected)
    }
}

/// Splits a list at its commas.
pub(crate) fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// Whether `text` can name a host or a service replica. Applications use a replica's name as a part of keys,
/// so the name must not contain a slash, or begin with the `_` that hides a key.
pub(crate) fn is_name(text: &str) -> bool {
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

/// Returns the path in `unix:PATH`, or `None` if `text` has another form. `unix:2379` is a host and a port.
pub(crate) fn socket_path(text: &str) -> Option<&str> {
    unix_path(text).filter(|path| !path.is_empty() && !path.contains('\0') && !is_address(text))
}

fn is_peer(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, address)| is_name(name) && is_address(address))
}

/// Whether `text` is the URL of an HTTP server, with or without a port.
pub(crate) fn is_client_url(text: &str) -> bool {
    let Some(("http" | "https", rest)) = text.split_once("://") else { return false };
    let address = rest.trim_suffix('/');
    is_address(address) || is_host(address)
}

fn parse_timeout(text: &str) -> Option<Duration> {
    duration::parse(text).filter(|timeout| !timeout.is_zero() && *timeout <= TIMEOUT_MAX)
}

/// Parses a number of bytes, such as `1500000`, `512K`, `5M` or `2GiB`. The units are powers of 1024.
pub(crate) fn parse_size(text: &str) -> Option<u64> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let shift = match unit.trim().to_ascii_uppercase().as_str() {
        "" | "B" => 0,
        "K" | "KB" | "KIB" => 10,
        "M" | "MB" | "MIB" => 20,
        "G" | "GB" | "GIB" => 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(1 << shift)
}
