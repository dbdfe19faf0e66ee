//! Host names by which clients may address a server without TLS: the defence against DNS rebinding.
//!
//! A malicious site can make its own name resolve to the address of this server. A browser then treats the
//! server as the origin of the site's pages, so CORS does not apply. But the browser still sends the site's
//! name in `Host`, so the server can reject the request.
//!
//! Requests over TLS need no check, because the browser rejects the server's certificate for that name.
//! Neither do requests over a Unix socket, which no browser can reach.
//!
//! A list of hosts applies to all other requests, as in etcd. Without a list, a request is refused only if the
//! page of a foreign site could have sent it. The handlers accept a few more of those: see
//! [`RefusedHost::has_list`].

use std::fmt;
use std::net::IpAddr;

use axum::http::header::{CONTENT_TYPE, HOST, HeaderName, TE, UPGRADE};
use axum::http::{Request, StatusCode, Version};

use super::response::{self, ApiResponse};
use crate::base::model::url::UrlParts;

/// The header with which a reverse proxy says that it has accepted the host that it passes on. Browsers do not
/// let a page set a header that begins with `Sec-`.
pub(crate) const HOST_CHECKED: HeaderName = HeaderName::from_static("sec-spinney-host-checked");

/// The start of the header `Upgrade` of a mirror, in all versions of its protocol.
const MIRROR_UPGRADE: &str = "spinney-mirror/";

/// Domains of private networks, below which nobody can register a name. `svc` is that of Kubernetes.
const PRIVATE_DOMAINS: [&str; 10] =
    ["localhost", "local", "localdomain", "internal", "home.arpa", "home", "corp", "lan", "svc", "consul"];

/// Error messages truncate a host name to this length. No DNS name is longer.
const SHOWN_CHARACTERS_MAX: usize = 253;

/// The hosts that requests may name. Hosts are stored without ports and brackets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostWhitelist {
    /// The hosts that the operator has listed. As in etcd, `*` accepts all hosts.
    listed: Vec<String>,
    /// The hosts in the server's own URLs.
    own: Vec<String>,
}

impl HostWhitelist {
    /// Creates a whitelist from `hosts`, ignoring their ports.
    pub(crate) fn new<T: AsRef<str>>(hosts: impl IntoIterator<Item = T>) -> Self {
        let listed = hosts.into_iter().map(|host| without_port(host.as_ref()).to_owned()).collect();
        Self { listed, own: Vec::new() }
    }

    /// Adds the URLs that the server listens on or advertises. Their hosts are accepted unless there is a list.
    pub(crate) fn with_own_urls(mut self, urls: impl IntoIterator<Item = impl ToString>) -> Self {
        for url in urls {
            self.own.push(host_of(&url.to_string()).to_owned());
        }
        self
    }

    /// Parses a list of hosts, separated by commas.
    #[cfg(feature = "cli")]
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let hosts = text.split(',').map(str::trim).filter(|host| !host.is_empty());
        let is_in_host = |c: char| c.is_ascii_alphanumeric() || "-._:[]%".contains(c);
        match hosts.clone().find(|host| *host != "*" && !host.chars().all(is_in_host)) {
            Some(invalid) => Err(format!(
                "{:?} should be a host name or an IP address, such as db.example.com, without scheme or wildcard",
                crate::base::model::redact::without_password(invalid)
            )),
            None => Ok(Self::new(hosts)),
        }
    }

    pub(crate) fn has_list(&self) -> bool {
        !self.listed.is_empty()
    }

    /// Checks the host that `request` names.
    pub(crate) fn check<B>(&self, request: &Request<B>) -> Result<(), RefusedHost> {
        // If the request line contains an absolute URL, its host overrides the `Host` header (RFC 9112,
        // section 3.2.2).
        let header = || request.headers().get(HOST)?.to_str().ok();
        let host = without_port(request.uri().host().or_else(header).unwrap_or_default());
        let is_in = |hosts: &[String]| hosts.iter().any(|known| known == "*" || is_same_host(known, host));

        let has_list = self.has_list();
        let is_allowed = if has_list {
            is_in(&self.listed)
        } else {
            cannot_be_rebound(host) || is_in(&self.own) || cannot_be_from_page(request)
        };
        if is_allowed { Ok(()) } else { Err(RefusedHost { host: host.to_owned(), has_list }) }
    }
}

/// A host that the [`HostWhitelist`] does not accept.
#[derive(Clone, Debug)]
pub(crate) struct RefusedHost {
    host: String,
    has_list: bool,
}

impl RefusedHost {
    /// Whether the operator's list excludes the host, which is final. Otherwise a handler may still accept the
    /// request, if the cluster advertises the host, or if authentication protects the data.
    pub(crate) fn has_list(&self) -> bool {
        self.has_list
    }

    #[cfg(feature = "cluster")]
    pub(crate) fn is_host_of(&self, url: &str) -> bool {
        is_same_host(host_of(url), &self.host)
    }

    /// Returns a response with status 421, as etcd does. `option` is the flag or option that sets the list.
    pub(crate) fn response(&self, option: impl fmt::Display) -> ApiResponse {
        let advice = if self.has_list {
            "use a listed name or TLS, or add the host to"
        } else {
            "use an IP address, an advertised name or TLS, or list all hosts that clients use in"
        };
        let host = &self.host;
        let message = format!(
            "the host \"{host:.SHOWN_CHARACTERS_MAX$}\" is refused, to prevent DNS rebinding: {advice} {option}\n"
        );
        response::error_text(StatusCode::MISDIRECTED_REQUEST, message)
    }
}

/// Whether no foreign site can have the name `host`. That includes a name without a dot, and the empty name of
/// a client that has sent none, which no browser does.
fn cannot_be_rebound(host: &str) -> bool {
    let name = host.trim_end_matches('.');
    let is_below = |domain: &&str| {
        let split = name.len().checked_sub(domain.len()).and_then(|at| name.split_at_checked(at));
        split.is_some_and(|(start, end)| start.ends_with('.') && end.eq_ignore_ascii_case(domain))
    };
    !name.contains('.') || host.parse::<IpAddr>().is_ok() || PRIVATE_DOMAINS.iter().any(is_below)
}

/// Whether `request` has a feature that browsers do not let a page send. `User-Agent` and `Authorization` are no
/// such features.
fn cannot_be_from_page<B>(request: &Request<B>) -> bool {
    let has = |name, start: &[u8]| {
        request.headers().get(name).is_some_and(|value| value.as_bytes().starts_with(start))
    };
    // Browsers speak HTTP/2 only over TLS, but a proxy may translate their requests. They let no page set `TE`.
    let is_grpc = request.version() == Version::HTTP_2
        && has(CONTENT_TYPE, b"application/grpc")
        && has(TE, b"trailers");
    let is_mirror = has(UPGRADE, MIRROR_UPGRADE.as_bytes());
    is_grpc || is_mirror || request.headers().contains_key(HOST_CHECKED)
}

fn is_same_host(one: &str, other: &str) -> bool {
    one.trim_end_matches('.').eq_ignore_ascii_case(other.trim_end_matches('.'))
}

fn host_of(url: &str) -> &str {
    without_port(UrlParts::of(url).address)
}

/// Returns the host of `host`, `host:port`, `[address]`, `[address]:port` or a bare IPv6 address.
fn without_port(text: &str) -> &str {
    let host = match text.rsplit_once(':') {
        Some((host, port))
            if port.bytes().all(|byte| byte.is_ascii_digit())
                && (host.ends_with(']') || !host.contains(':')) =>
        {
            host
        }
        _ => text,
    };
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accepts(list: &[&str], target: &str, host: Option<&str>) -> bool {
        let request = host.iter().fold(Request::get(target), |request, host| request.header(HOST, *host));
        HostWhitelist::new(list).check(&request.body(()).unwrap()).is_ok()
    }

    #[test]
    fn a_host_matches_as_a_whole_and_at_any_port() {
        let list = ["db.example", "127.0.0.1:2379", "::1", "[fe80::2]"];
        for host in ["db.example", "DB.example:1", "127.0.0.1", "[::1]", "[::1]:2379", "[FE80::2]:1"] {
            assert!(accepts(&list, "/", Some(host)), "{host}");
        }
        for host in
            ["", "a.db.example", "db.example.org", "db.example:1@a", "db.example:x", "[::1]a", "[::2]:1"]
        {
            assert!(!accepts(&list, "/", Some(host)), "{host}");
        }
        assert!(!accepts(&list, "/", None));
        assert!(!accepts(&list, "http://other.example/", Some("db.example")));
        assert!(accepts(&list, "http://[::1]:1/", Some("other.example")));
    }

    #[test]
    fn a_mirror_may_name_any_host() {
        let request =
            Request::get("http://other.example/").header(UPGRADE, crate::engine::mirror::protocol::UPGRADE);
        assert!(HostWhitelist::default().check(&request.body(()).unwrap()).is_ok());
    }

    #[test]
    fn a_star_accepts_all_hosts() {
        assert!(accepts(&["b", "*"], "/", Some("a.example")) && accepts(&["b", "*"], "/", None));
    }

    #[cfg(feature = "cli")]
    #[test]
    fn parses_lists_of_hosts() {
        assert_eq!(HostWhitelist::parse("a, [::1]:80,"), Ok(HostWhitelist::new(["a", "::1"])));
        assert_eq!(HostWhitelist::parse(""), Ok(HostWhitelist::default()));
        for invalid in ["http://a", "*.example", "a b", "u:secret@a"] {
            assert!(!HostWhitelist::parse(invalid).unwrap_err().contains("secret"), "{invalid}");
        }
    }
}
