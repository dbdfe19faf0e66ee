//! Parses and compares the URLs at which a mirror connects to members.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use crate::base::model::url::{UrlParts, join_port, may_follow, split_port, unix_path};
use crate::base::options::USER;
use crate::error::excerpt;

/// Client URL of a member or a proxy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Address {
    /// `http://HOST:PORT` or `https://HOST:PORT`.
    Tcp {
        /// Name or IP address, without brackets.
        host: String,
        /// Port.
        port: u16,
        /// Whether the scheme is `https`.
        has_tls: bool,
    },
    /// `unix:PATH`.
    Unix(PathBuf),
}

impl Address {
    pub(crate) fn has_tls(&self) -> bool {
        matches!(self, Self::Tcp { has_tls: true, .. })
    }

    /// Returns the value of the header `Host`.
    pub(super) fn authority(&self) -> String {
        match self {
            Self::Tcp { host, port, .. } => join_port(host, *port),
            Self::Unix(_) => "localhost".to_owned(),
        }
    }

    /// Returns true if a mirror may connect to `other`, an address that the member at `self` has advertised.
    ///
    /// A mirror is stricter than [`may_follow`]. It may lack the CAs to move from plain HTTP to TLS. And both addresses
    /// must be local or both remote, so that its password neither leaves a local tunnel, nor reaches an unrelated
    /// program on its own host.
    pub(super) fn may_refer_to(&self, other: &Self) -> bool {
        let begins_tls = other.has_tls() && !self.has_tls();
        may_follow(&self.to_string(), &other.to_string())
            && !begins_tls
            && self.is_local() == other.is_local()
    }

    fn is_local(&self) -> bool {
        let Self::Tcp { host, .. } = self else { return true };
        let ip = host.parse().map(|ip: IpAddr| ip.to_canonical());
        host.trim_end_matches('.').eq_ignore_ascii_case("localhost")
            || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified())
    }
}

/// Parses a URL. The error text is worded to follow the name of the option that contained the URL.
impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if let Some(path) = unix_path(text).filter(|path| !path.is_empty()) {
            return Ok(Self::Unix(path.into()));
        }
        if text.contains('@') {
            return Err(format!("has a URL with a user or password: set them with {USER}"));
        }
        parse_tcp(UrlParts::of(text)).ok_or_else(|| {
            format!(
                "has {:?}, which is not one `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`",
                excerpt(text)
            )
        })
    }
}

fn parse_tcp(url: UrlParts<'_>) -> Option<Address> {
    let (host, port) = split_port(url.address);
    let (has_tls, port) = match url.scheme {
        Some("http") => (false, port.unwrap_or("80")),
        Some("https") => (true, port.unwrap_or("443")),
        Some(_) => return None,
        None => (false, port?),
    };

    let is_name = (1..=253).contains(&host.len())
        && host.bytes().all(|c| c.is_ascii_alphanumeric() || b"-._".contains(&c));
    let is_host = if url.address.starts_with('[') { host.parse::<IpAddr>().is_ok() } else { is_name };
    let port = port.parse().ok().filter(|port| *port != 0)?;
    if !is_host || url.has_path() {
        return None;
    }
    Some(Address::Tcp { host: host.to_owned(), port, has_tls })
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { has_tls: true, .. } => write!(f, "https://{}", self.authority()),
            Self::Tcp { .. } => write!(f, "http://{}", self.authority()),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(text: &str) -> Address {
        text.parse().unwrap()
    }

    #[test]
    fn urls_are_read_and_shown() {
        for (text, shown) in [
            ("http://a.b:1/", "http://a.b:1"),
            ("a:2379", "http://a:2379"),
            ("https://a", "https://a:443"),
            ("http://[::1]", "http://[::1]:80"),
            ("[::1]:7", "http://[::1]:7"),
            ("unix:///run/s", "unix:/run/s"),
        ] {
            assert_eq!(address(text).to_string(), shown);
        }
        for text in [
            "",
            "a",
            "unix:",
            "ftp://a:1",
            "http://a:0",
            "http://a:1/v2",
            "a:1,b:1",
            "a\r\nb:1",
            "::1:7",
            "[a]:1",
            "[::1:7",
            "a:",
        ] {
            assert!(text.parse::<Address>().is_err(), "{text:?}");
        }
        assert!(!"http://u:secret@a:1".parse::<Address>().unwrap_err().contains("secret"));
    }

    #[test]
    fn a_member_cannot_send_a_mirror_to_a_less_safe_place() {
        let refers = |from, to| address(from).may_refer_to(&address(to));
        assert!(
            !refers("localhost:1", "a:1")
                && !refers("a:1", "LocalHost.:1")
                && !refers("a:1", "[::ffff:127.0.0.1]:1")
        );
        assert!(refers("https://a:1", "https://b:1") && refers("127.0.0.1:1", "localhost:2"));
        assert!(
            !refers("https://a:1", "http://b:1")
                && !refers("a:1", "localhost:1")
                && !refers("a:1", "unix:/s")
        );
    }
}
