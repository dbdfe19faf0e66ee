//! Parses the URLs of servers, including any user name and password in them.

use std::fmt;
use std::net::Ipv6Addr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::base::model::redact::{Redacted, without_password};
use crate::base::model::url::{UrlParts, split_port, unix_path};
use crate::compat::url::{clean_path, escape_path, is_scheme, unescape_leniently};

/// The URL of a server: scheme, host and port, and optionally a prefix for the path of each request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The URL as given, with `***` for the password. Messages show this text.
    text: String,
    scheme: String,
    /// User and password in the URL.
    user: Option<Credentials>,
    /// Host and port in the URL.
    address: String,
    path: String,
    /// For a `unix:PATH` endpoint, the path of the socket. The client then connects to it instead of
    /// `address`.
    socket: Option<String>,
}

/// A user name and password for HTTP basic authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: Redacted<String>,
}

impl Credentials {
    /// Returns the value of an `Authorization` or `Proxy-Authorization` header.
    pub(super) fn header(&self) -> String {
        format!("Basic {}", STANDARD.encode(format!("{}:{}", self.user, self.password.0)))
    }
}

impl Endpoint {
    /// Parses a URL that the user has given. Unlike [`Endpoint::parse`], this also accepts `unix:PATH`. Do
    /// not use it for URLs from a server, which must not be able to direct this client and its password to a
    /// local socket.
    pub(crate) fn parse_given(text: &str) -> Result<Self, String> {
        match unix_path(text) {
            None => Self::parse(text),
            Some("") => Err(format!("\"{text}\" has no path; write unix:PATH")),
            Some(path) => Ok(Self {
                text: text.to_owned(),
                socket: Some(path.to_owned()),
                ..Self::parse("http://localhost")?
            }),
        }
    }

    /// Parses a URL. The error messages imitate etcdctl's.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let parts = UrlParts::of(text);
        let scheme = match parts.scheme {
            Some("") => return Err(format!("parse \"{text}\": missing protocol scheme")),
            Some(scheme) if is_scheme(scheme) => scheme.to_ascii_lowercase(),
            _ => return Self::parse_bare(text),
        };

        let text = without_password(text);
        if let Some(bad) = text.chars().find(|character| character.is_ascii_control()) {
            return Err(format!("parse {text:?}: net/url: invalid control character in URL {bad:?}"));
        }
        if parts.user.is_none() && parts.may_have_user() {
            return Err(format!("parse \"{text}\": write a slash in a password as %2F"));
        }
        if parts.address.contains(char::is_whitespace) {
            return Err(format!(
                "parse \"{text}\": invalid character \" \" in host name; separate URLs by commas"
            ));
        }
        let port = split_port(parts.address).1.unwrap_or_default();
        if !port.bytes().all(|byte| byte.is_ascii_digit())
            || (!port.is_empty() && port.parse::<u16>().is_err())
        {
            return Err(format!("parse \"{text}\": invalid port \":{port}\" after host"));
        }

        let address = parts.address.to_owned();
        let path = parts.path.to_owned();
        Ok(Self { text, scheme, user: parts.user.map(credentials), address, path, socket: None })
    }

    /// Parses a URL that lacks `://`, by etcdctl's rules:
    ///
    /// - `host` means `http://host`.
    /// - In `host:2379`, `host` is taken as the scheme, so requests fail later.
    /// - `10.0.0.1:2379` is an error, which etcdctl reports as `first path segment in URL cannot contain
    ///   colon`.
    fn parse_bare(text: &str) -> Result<Self, String> {
        let text = &*without_password(text);
        match text.split_once(':') {
            Some((scheme, _)) if is_scheme(scheme) => {
                let scheme = scheme.to_ascii_lowercase();
                let address = String::new();
                let path = String::new();
                Ok(Self { text: text.to_owned(), scheme, user: None, address, path, socket: None })
            }
            Some(_) if text.starts_with(char::is_whitespace) => {
                Err(format!("\"{text}\" begins with a space; write {}", with_scheme(text)))
            }
            Some(_) => Err(format!("\"{text}\" has no http:// or https://; write {}", with_scheme(text))),
            None => Ok(Self {
                text: format!("http://{text}"),
                scheme: "http".to_owned(),
                user: None,
                address: text.to_owned(),
                path: String::new(),
                socket: None,
            }),
        }
    }

    /// Returns the URL that was probably meant, if `://` is missing: `http://localhost:1` for `localhost:1`.
    pub(super) fn correction(&self) -> Option<String> {
        if self.text.contains("://") { None } else { Some(with_scheme(&self.text)) }
    }

    /// Returns the URL without the user and the password.
    pub(crate) fn without_user(&self) -> String {
        match self.user {
            Some(_) => format!("{}://{}{}", self.scheme, self.address, self.path),
            None => self.text.clone(),
        }
    }

    /// Returns the user and the password in the URL.
    pub(crate) fn user(&self) -> Option<&Credentials> {
        self.user.as_ref()
    }

    pub(crate) fn socket(&self) -> Option<&str> {
        self.socket.as_deref()
    }

    pub(super) fn scheme(&self) -> &str {
        &self.scheme
    }

    /// Returns the host, without brackets, and the port.
    pub(super) fn host_and_port(&self) -> (&str, u16) {
        let default = if self.scheme == "https" { 443 } else { 80 };
        let (host, port) = split_port(&self.address);
        (host, port.and_then(|port| port.parse().ok()).unwrap_or(default))
    }

    /// Returns the full, percent-encoded URL of `path` on this server. As in etcdctl, `..` segments are
    /// resolved, so a key that contains them can address a path outside of `/v2/keys`.
    pub(super) fn url(&self, path: &[u8], query: &str) -> String {
        let mut whole = self.path.clone().into_bytes();
        whole.extend_from_slice(path);
        let whole = escape_path(&clean_path(&whole));
        let separator = if query.is_empty() { "" } else { "?" };
        format!("{}://{}{whole}{separator}{query}", self.scheme, self.address)
    }
}

/// Guesses which URL the user meant, for an error message. `text` is a URL whose scheme is missing, mistyped,
/// or preceded by a space.
fn with_scheme(text: &str) -> String {
    let text = text.trim();
    if text.contains("://") {
        return text.to_owned();
    }

    let after = |scheme| text.strip_prefix(scheme).filter(|rest| rest.starts_with([':', '/']));
    let (scheme, rest) = match (after("https"), after("http")) {
        (Some(rest), _) => ("https", rest.trim_start_matches([':', '/'])),
        (_, Some(rest)) => ("http", rest.trim_start_matches([':', '/'])),
        _ => ("http", text),
    };

    let rest = with_brackets(rest);
    let host = if rest.starts_with(':') { "127.0.0.1" } else { "" };
    format!("{scheme}://{host}{rest}")
}

/// Puts an IPv6 address at the start of `text` in brackets, as URLs need it: `[::1]:2379` for `::1:2379`.
pub(crate) fn with_brackets(text: &str) -> String {
    let is_ipv6 = |host: &str| host.parse::<Ipv6Addr>().is_ok();
    let (address, path) = text.split_at(text.find('/').unwrap_or(text.len()));
    match address.rsplit_once(':') {
        Some((host, port)) if is_ipv6(host) => format!("[{host}]:{port}{path}"),
        _ if is_ipv6(address) => format!("[{address}]{path}"),
        _ => text.to_owned(),
    }
}

/// Parses the user and the password before the `@` of a URL.
fn credentials(text: &str) -> Credentials {
    let (user, password) = text.split_once(':').unwrap_or((text, ""));
    Credentials { user: unescape_leniently(user), password: Redacted(unescape_leniently(password)) }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_joined() {
        let endpoint = Endpoint::parse("http://127.0.0.1:2379/etcd/").unwrap();
        assert_eq!(
            endpoint.url(b"/v2/keys/a b", "wait=true"),
            "http://127.0.0.1:2379/etcd/v2/keys/a%20b?wait=true"
        );
        assert_eq!(endpoint.to_string(), "http://127.0.0.1:2379/etcd/");
        assert_eq!(Endpoint::parse("https://[::1]").unwrap().host_and_port(), ("::1", 443));
        assert_eq!(Endpoint::parse("http://[::1]:7").unwrap().host_and_port(), ("::1", 7));
    }

    #[test]
    fn only_the_user_can_name_a_socket() {
        for url in ["unix:/run/s", "unix:///run/s"] {
            assert_eq!(Endpoint::parse_given(url).unwrap().socket(), Some("/run/s"));
            assert_eq!(Endpoint::parse(url).unwrap().socket(), None);
        }
    }

    #[test]
    fn urls_can_have_a_user_and_hide_the_password() {
        let endpoint = Endpoint::parse("http://root:p%40ss@a:1/b").unwrap();
        let user = endpoint.user().unwrap();
        assert_eq!((user.user.as_str(), user.password.0.as_str()), ("root", "p@ss"));
        assert_eq!(
            (endpoint.url(b"/c", ""), endpoint.host_and_port()),
            ("http://a:1/b/c".to_owned(), ("a", 1))
        );
        assert_eq!(endpoint.to_string(), "http://root:***@a:1/b");
        assert!(!format!("{endpoint:?}").contains("ss@"));
    }

    #[test]
    fn the_url_that_was_meant_is_part_of_the_error() {
        for (text, meant) in [
            ("127.0.0.1:2379", "http://127.0.0.1:2379"),
            (":2379", "http://127.0.0.1:2379"),
            ("[::1]:2379", "http://[::1]:2379"),
            ("::1:2379", "http://[::1]:2379"),
            ("::1", "http://[::1]"),
            ("2001:db8::1:2379/etcd", "http://[2001:db8::1]:2379/etcd"),
            (" http://a:1", "http://a:1"),
            (" 10.0.0.1:1", "http://10.0.0.1:1"),
            ("https//a:1", "https://a:1"),
        ] {
            let error = Endpoint::parse(text).unwrap_err();
            assert!(error.ends_with(&format!("; write {meant}")), "{error}");
        }
        for (text, meant) in [
            ("a:1", "http://a:1"),
            ("http:/a:1", "http://a:1"),
            ("https:a:1", "https://a:1"),
            ("fe80::1:2379", "http://[fe80::1]:2379"),
        ] {
            assert_eq!(Endpoint::parse(text).unwrap().correction().as_deref(), Some(meant));
        }
        assert_eq!(Endpoint::parse("ftp://a:1").unwrap().correction(), None);
        let error = Endpoint::parse("http://a:1 http://b:1").unwrap_err();
        assert!(error.ends_with("; separate URLs by commas"), "{error}");
    }

    #[test]
    fn invalid_urls_are_reported_as_by_etcdctl() {
        assert_eq!(Endpoint::parse("://a").unwrap_err(), "parse \"://a\": missing protocol scheme");
        assert!(Endpoint::parse("http://a:b").is_err());
        assert!(Endpoint::parse("http://a:65536").unwrap_err().contains("invalid port \":65536\""));
        for url in ["http://u:hunter2@a:b", "http://u:hunter2/x@a:1", "http://u:hunter2@a\r"] {
            let error = Endpoint::parse(url).unwrap_err();
            assert!(error.contains("***") && !error.contains("hunter2"), "{error}");
        }
        assert_eq!(Endpoint::parse("localhost:1").unwrap().scheme(), "localhost");
    }
}
