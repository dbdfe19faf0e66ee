//! Host names by which clients may address a server without TLS: the defence against DNS rebinding.
//!
//! A malicious site can make its own name resolve to the address of this server. A browser then treats the
//! server as the origin of the site's pages, so CORS does not apply. But the browser still sends the site's
//! name in `Host`, so the server can reject the request.
//!
//! Requests over TLS need no check, because the browser rejects the server's certificate for that name.
//! Neither do requests over a Unix socket, which no browser can reach.

use axum::http::header::HOST;
use axum::http::{Request, StatusCode};

use super::response::{self, ApiResponse};

/// Error messages truncate a host name to this length. No DNS name is longer.
const SHOWN_CHARACTERS_MAX: usize = 253;

/// Accepted host names and IP addresses, without ports and brackets. An empty list accepts all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostWhitelist(Vec<String>);

impl HostWhitelist {
    /// Creates a whitelist from `hosts`, ignoring their ports. As in etcd, `*` accepts all hosts.
    pub(crate) fn new<T: AsRef<str>>(hosts: impl IntoIterator<Item = T>) -> Self {
        let hosts: Vec<_> = hosts.into_iter().map(|host| without_port(host.as_ref()).to_owned()).collect();
        if hosts.iter().any(|host| host == "*") { Self::default() } else { Self(hosts) }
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

    /// Returns a response with status 421, as etcd does, if the request names a host that is not listed.
    /// Returns `None` if the host is allowed. `option` returns the name of the flag or option that
    /// configures this list, for the error message.
    pub(crate) fn refusal<B>(
        &self,
        request: &Request<B>,
        option: impl FnOnce() -> String,
    ) -> Option<ApiResponse> {
        if self.0.is_empty() {
            return None;
        }

        // If the request line contains an absolute URL, its host overrides the `Host` header (RFC 9112,
        // section 3.2.2).
        let header = || request.headers().get(HOST)?.to_str().ok();
        let host = without_port(request.uri().host().or_else(header).unwrap_or_default());
        if self.0.iter().any(|listed| listed.eq_ignore_ascii_case(host)) {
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
        HostWhitelist::new(list).refusal(&request.body(()).unwrap(), String::new).is_none()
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

    #[cfg(feature = "cli")]
    #[test]
    fn parses_lists_of_hosts() {
        assert_eq!(HostWhitelist::parse("a, [::1]:80,"), Ok(HostWhitelist::new(["a", "::1"])));
        assert_eq!(HostWhitelist::parse(""), HostWhitelist::parse("a,*"));
        for invalid in ["http://a", "*.example", "a b", "u:secret@a"] {
            assert!(!HostWhitelist::parse(invalid).unwrap_err().contains("secret"), "{invalid}");
        }
    }
}
