//! Chooses an HTTP proxy from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, by the rules of Go's standard
//! library.
//!
//! The matcher of `hyper-util` is not used, because it ignores ports in `NO_PROXY` and does not exempt
//! loopback addresses.

use std::env;
use std::fmt;
use std::net::IpAddr;

use super::endpoint::{Credentials, Endpoint};

/// Proxies that the environment variables name.
#[derive(Default)]
pub(super) struct Proxies {
    for_http: Option<HttpProxy>,
    for_https: Option<HttpProxy>,
    exceptions: Vec<NoProxyRule>,
}

/// An HTTP proxy, and the name of the environment variable that configured it, for error messages.
pub(super) struct HttpProxy {
    variable: &'static str,
    endpoint: Endpoint,
}

/// Entry of NO_PROXY: servers that are reached without a proxy.
#[derive(Debug, PartialEq, Eq)]
enum NoProxyRule {
    All,
    Network {
        address: IpAddr,
        bits: u32,
    },
    Address {
        address: IpAddr,
        port: Option<u16>,
    },
    /// Matches all subdomains of `name`. If `includes_itself` is true, it also matches `name` itself.
    Domain {
        name: String,
        includes_itself: bool,
        port: Option<u16>,
    },
}

impl Proxies {
    /// Reads the proxy configuration from the environment. Upper-case variables take precedence over
    /// lower-case ones.
    pub(super) fn from_env() -> Result<Self, String> {
        let value = |names: [&'static str; 2]| {
            for name in names {
                if let Ok(value) = env::var(name)
                    && !value.is_empty()
                {
                    return Some((name, value));
                }
            }
            None
        };
        let proxy = |names| value(names).map(|(variable, url)| HttpProxy::parse(variable, &url)).transpose();
        Ok(Self {
            for_http: proxy(["HTTP_PROXY", "http_proxy"])?,
            for_https: proxy(["HTTPS_PROXY", "https_proxy"])?,
            exceptions: value(["NO_PROXY", "no_proxy"])
                .map(|(_, list)| exceptions(&list))
                .unwrap_or_default(),
        })
    }

    /// Returns the proxy for the server at `host` and `port`, if there is one.
    pub(super) fn for_server(&self, is_tls: bool, host: &str, port: u16) -> Option<&HttpProxy> {
        let proxy = if is_tls { &self.for_https } else { &self.for_http };
        let address = host.parse::<IpAddr>().ok();
        // As in Go, requests to loopback addresses never use a proxy.
        let is_loopback = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        let host = host.to_ascii_lowercase();
        let is_exception = self.exceptions.iter().any(|exception| exception.matches(&host, address, port));
        if is_loopback || is_exception { None } else { proxy.as_ref() }
    }
}

impl HttpProxy {
    fn parse(variable: &'static str, url: &str) -> Result<Self, String> {
        let with_scheme = if url.contains("://") { url.to_owned() } else { format!("http://{url}") };
        let endpoint =
            Endpoint::parse(&with_scheme).map_err(|why| format!("{variable} has an invalid URL: {why}"))?;
        match endpoint.scheme() {
            "http" | "https" => Ok(Self { variable, endpoint }),
            scheme => Err(format!("{variable} has a URL with {scheme}://; use http:// or https://")),
        }
    }

    pub(super) fn host_and_port(&self) -> (&str, u16) {
        self.endpoint.host_and_port()
    }

    pub(super) fn is_tls(&self) -> bool {
        self.endpoint.scheme() == "https"
    }

    pub(super) fn user(&self) -> Option<&Credentials> {
        self.endpoint.user()
    }
}

/// Describes the proxy for error messages, by its URL and the variable that configured it.
impl fmt::Display for HttpProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the proxy {} of {}", self.endpoint, self.variable)
    }
}

fn exceptions(list: &str) -> Vec<NoProxyRule> {
    list.split(',').filter_map(|text| NoProxyRule::parse(&text.trim().to_ascii_lowercase())).collect()
}

impl NoProxyRule {
    /// Parses one entry of `NO_PROXY`. Returns `None` if it is empty or malformed.
    fn parse(text: &str) -> Option<Self> {
        if text == "*" {
            return Some(Self::All);
        }
        if let Some((address, bits)) = text.split_once('/') {
            return Some(Self::Network { address: address.parse().ok()?, bits: bits.parse().ok()? });
        }

        // Try an address without a port first, because an IPv6 address contains colons itself.
        let bare = |host: &str| host.trim_start_matches('[').trim_end_matches(']').to_owned();
        if let Ok(address) = bare(text).parse() {
            return Some(Self::Address { address, port: None });
        }
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) => (bare(host), Some(port.parse().ok()?)),
            None => (text.to_owned(), None),
        };
        if let Ok(address) = host.parse() {
            return Some(Self::Address { address, port });
        }

        // `*.example.com` and `.example.com` match only subdomains, whereas `example.com` also matches
        // itself.
        let host = host.trim_prefix('*');
        let name = host.trim_prefix('.');
        if name.is_empty() {
            return None;
        }
        Some(Self::Domain { name: name.to_owned(), includes_itself: name == host, port })
    }

    fn matches(&self, host: &str, address: Option<IpAddr>, port: u16) -> bool {
        let is_port = |wanted: &Option<u16>| wanted.is_none_or(|wanted| wanted == port);
        match self {
            Self::All => true,
            Self::Network { address: network, bits } => {
                address.is_some_and(|address| is_in_network(address, *network, *bits))
            }
            Self::Address { address: wanted, port } => address == Some(*wanted) && is_port(port),
            Self::Domain { name, includes_itself, port } => {
                let subdomain = host.strip_suffix(name.as_str());
                let matches = subdomain.is_some_and(|subdomain| {
                    subdomain.ends_with('.') || subdomain.is_empty() && *includes_itself
                });
                matches && is_port(port)
            }
        }
    }
}

/// Returns whether the first `bits` of two addresses are equal.
fn is_in_network(address: IpAddr, network: IpAddr, bits: u32) -> bool {
    match (address, network) {
        (IpAddr::V4(address), IpAddr::V4(network)) => {
            (address.to_bits() ^ network.to_bits()).leading_zeros() >= bits.min(32)
        }
        (IpAddr::V6(address), IpAddr::V6(network)) => {
            (address.to_bits() ^ network.to_bits()).leading_zeros() >= bits.min(128)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether requests to a server use the proxy.
    fn is_used(no_proxy: &str, host: &str, port: u16) -> bool {
        let proxy = HttpProxy::parse("http_proxy", "proxy:3128").unwrap();
        let proxies = Proxies { for_http: Some(proxy), for_https: None, exceptions: exceptions(no_proxy) };
        proxies.for_server(false, host, port).is_some()
    }

    #[test]
    fn no_proxy_follows_the_rules_of_go() {
        for (no_proxy, host) in [
            ("db1", "db1"),
            ("a, db1", "db1"),
            ("db1:2379", "db1"),
            ("example.com", "db1.example.com"),
            ("example.com", "Example.com"),
            (".example.com", "db1.example.com"),
            ("*.example.com", "db1.example.com"),
            ("10.0.0.0/8", "10.1.2.3"),
            ("10.1.2.3", "10.1.2.3"),
            ("10.1.2.3:2379", "10.1.2.3"),
            ("fd00::/8", "fd00::1"),
            ("[fd00::1]:2379", "fd00::1"),
            ("*", "anything"),
            ("", "localhost"),
            ("", "127.0.0.2"),
        ] {
            assert!(!is_used(no_proxy, host, 2379), "{no_proxy}: {host}");
        }
        for (no_proxy, host) in [
            ("", "db1"),
            ("db1:80", "db1"),
            ("example.com", "badexample.com"),
            (".example.com", "example.com"),
            ("10.0.0.0/8", "11.1.2.3"),
            ("10.0.0.0/8", "ten.example"),
            ("10.1.2.3:80", "10.1.2.3"),
        ] {
            assert!(is_used(no_proxy, host, 2379), "{no_proxy}: {host}");
        }
    }
}
