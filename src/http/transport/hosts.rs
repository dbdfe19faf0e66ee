//! Host names by which clients may address a server without TLS: the defence against DNS rebinding.
//!
//! A malicious site can make its own name resolve to the address of this server. A browser then treats the
//! server as the origin of the site's pages, so CORS does not apply. But the browser still sends the site's
//! name in `Host`, so the server can reject the request.
//!
//! Requests over TLS need no check, because the browser rejects the server's certificate for that name.
//! Neither do requests over a Unix socket, which no browser can reach.

use std::net::IpAddr;

use axum::http::header::{HOST, HeaderName};
use axum::http::{Request, StatusCode};

use super::response::{self, ApiResponse};
use crate::base::model::url::UrlParts;

/// The header with which a reverse proxy says that it has accepted the host that it passes on. Browsers do not
/// let a page set a header that begins with `Sec-`.
pub(crate) const HOST_CHECKED: HeaderName = HeaderName::from_static("sec-spinney-host-checked");

/// Error messages truncate a host name to this length. No DNS name is longer.
const SHOWN_CHARACTERS_MAX: usize = 253;

/// The hosts that requests may name. Hosts are stored without ports and brackets.
///
/// Without a list, only loopback listeners check the host, because the names of other listeners are not known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostWhitelist {
    /// The hosts that the operator has listed. They apply to all listeners. As in etcd, `*` accepts all hosts.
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
            self.own.push(without_port(UrlParts::of(&url.to_string()).address).to_owned());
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

    /// Returns a response with status 421, as etcd does, if the request names a host that is not allowed.
    /// `is_loopback` tells whether its listener is bound to a loopback address. `option` returns the name of
    /// the flag or option that configures this list, for the error message.
    pub(crate) fn refusal<B>(
        &self,
        request: &Request<B>,
        is_loopback: bool,
        option: impl FnOnce() -> String,
    ) -> Option<ApiResponse> {
        // If the request line contains an absolute URL, its host overrides the `Host` header (RFC 9112,
        // section 3.2.2).
        let header = || request.headers().get(HOST)?.to_str().ok();
        let host = without_port(request.uri().host().or_else(header).unwrap_or_default());
        let is_in =
            |hosts: &[String]| hosts.iter().any(|known| known == "*" || known.eq_ignore_ascii_case(host));
        let is_allowed = if self.listed.is_empty() {
            !is_loopback
                || is_in(&self.own)
                || cannot_be_rebound(host)
                || request.headers().contains_key(HOST_CHECKED)
        } else {
            is_in(&self.listed)
        };
        if is_allowed {
            return None;
        }

        let message = format!(
            "the host \"{host:.SHOWN_CHARACTERS_MAX$}\" is refused, to prevent DNS rebinding: use a listed name or \
             TLS, or add the host to {}\n",
            option()
        );
        Some(response::error_text(StatusCode::MISDIRECTED_REQUEST, message))
    }
}

/// Whether no foreign site can have the name `host`. It is empty if the client has sent none, which no browser does.
fn cannot_be_rebound(host: &str) -> bool {
    let last_label = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    host.is_empty() || host.parse::<IpAddr>().is_ok() || last_label.eq_ignore_ascii_case("localhost")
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
        HostWhitelist::new(list).refusal(&request.body(()).unwrap(), false, String::new).is_none()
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
    fn an_empty_list_or_a_star_accepts_all_hosts() {
        assert!(accepts(&[], "/", Some("a")) && accepts(&["b", "*"], "/", None));
    }

    #[test]
    fn without_a_list_a_loopback_listener_accepts_only_names_that_no_foreign_site_can_have() {
        let hosts = HostWhitelist::default().with_own_urls(["http://db.example:2379"]);
        let accepts = |host: &str| {
            hosts
                .refusal(&Request::get("/").header(HOST, host).body(()).unwrap(), true, String::new)
                .is_none()
        };
        for host in ["", "LocalHost.:1", "app.localhost", "10.0.0.1:1", "[::1]:1", "DB.example"] {
            assert!(accepts(host), "{host}");
        }
        for host in ["other", "other.example", "localhost.example", "127.0.0.1.example", "a.db.example"] {
            assert!(!accepts(host), "{host}");
        }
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
