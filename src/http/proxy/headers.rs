//! Adjusts the headers of a forwarded message: names the client's user, removes the hop-by-hop headers, and
//! adds `Via` to detect loops (RFC 9110, section 7.6).

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;

use axum::http::header::{CONNECTION, VIA};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue};

use crate::http::transport::connection::{CertificateUser, X_SPINNEY_USER};

/// Headers that apply to a single connection and are never forwarded, even if the `Connection` header does
/// not list them.
const HOP_BY_HOP: [&str; 9] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "trailers",
    "transfer-encoding",
    "upgrade",
];

/// Removes the headers that concern only the connection on which the message has arrived.
///
/// Call this before the proxy adds its own headers. Otherwise the sender could have them removed by listing
/// them in `Connection`.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named = elements(headers, &CONNECTION).filter_map(|name| HeaderName::from_bytes(name).ok());
    let named: Vec<_> = named.filter(|name| headers.contains_key(name)).collect();
    for name in named {
        headers.remove(name);
    }
    for name in HOP_BY_HOP {
        headers.remove(name);
    }
}

/// An entry for the `Via` header, by which this process recognises a message that it has forwarded before.
///
/// Comparing addresses would not detect such a loop, because host names, load balancers and other proxies may
/// all lead back here.
#[derive(Debug)]
pub(super) struct Via(HeaderValue);

impl Via {
    /// Creates a `Via` entry with a random name for this proxy.
    pub(super) fn new() -> Self {
        let element = format!("1.1 spinney-{:016x}", RandomState::new().hash_one(0));
        Self(element.try_into().expect("the text is ASCII"))
    }

    pub(super) fn add_to(&self, headers: &mut HeaderMap) {
        headers.append(VIA, self.0.clone());
    }

    pub(super) fn is_in(&self, headers: &HeaderMap) -> bool {
        elements(headers, &VIA).any(|element| element == self.0.as_bytes())
    }
}

/// Returns the comma-separated elements of the header `name`, which may occur several times.
fn elements<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|&byte| byte == b',')).map(<[u8]>::trim_ascii)
}

/// Sets the header [`X_SPINNEY_USER`] to the user that the client's certificate identifies.
///
/// If the client has already set the header to a different name, the client is itself a proxy. Only members
/// can check whether that proxy may act for other users, so the header is emptied, and its clients count as
/// guests.
pub(super) fn set_user_header(parts: &mut Parts) {
    let name = parts.extensions.get().map_or("", |CertificateUser(name)| name);
    let is_other =
        parts.headers.get(X_SPINNEY_USER).is_some_and(|client| client.as_bytes() != name.as_bytes());
    // Drop a name with surrounding spaces. HTTP trims header values, so the user `root ` would become `root`.
    let name = if is_other || name.trim() != name { "" } else { name };
    // A name with control characters is not a valid header value, and cannot belong to a user.
    let value = HeaderValue::from_bytes(name.as_bytes()).unwrap_or(HeaderValue::from_static(""));
    parts.headers.insert(X_SPINNEY_USER, value);
}

#[cfg(test)]
mod tests {

    use axum::http::Request;

    use super::*;

    fn headers(lines: &[(&str, &str)]) -> HeaderMap {
        lines.iter().map(|&(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn headers_that_connection_names_are_removed() {
        let mut message = headers(&[
            ("Connection", "close,, X-One\t, no name"),
            ("Connection", "x-TWO"),
            ("X-One", "1"),
            ("X-Two", "2"),
            ("X-Two", "3"),
            ("X-Three", "4"),
            ("Proxy-Connection", "keep-alive"),
        ]);
        remove_hop_by_hop(&mut message);
        assert_eq!(message, headers(&[("X-Three", "4")]));
    }

    #[test]
    fn a_proxy_recognises_only_its_own_element() {
        let own = Via::new();
        let other = Via::new();
        let mut message = HeaderMap::new();
        other.add_to(&mut message);
        assert!(!own.is_in(&message));
        own.add_to(&mut message);
        assert!(own.is_in(&message) && other.is_in(&message));
        // Other proxies may join several `Via` headers into one line.
        assert!(own.is_in(&headers(&[("Via", &format!("1.0 a, {} ,1.1 b", own.0.to_str().unwrap()))])));
    }

    #[test]
    fn a_proxy_names_the_user_of_the_certificate() {
        for (certificate, sent, named) in [
            (None, None, ""),
            (Some("reader"), None, "reader"),
            (Some("reader"), Some("reader"), "reader"),
            // These requests come from another proxy, whose clients must not get the permissions of its
            // certificate.
            (Some("root"), Some(""), ""),
            (Some("root"), Some("reader"), ""),
            (None, Some("root"), ""),
            (Some("line\nfeed"), None, ""),
            (Some("root "), None, ""),
        ] {
            let mut parts = Request::new(()).into_parts().0;
            if let Some(name) = certificate {
                parts.extensions.insert(CertificateUser(name.into()));
            }
            parts.headers.extend(sent.map(|name| (X_SPINNEY_USER, HeaderValue::from_static(name))));
            set_user_header(&mut parts);
            assert_eq!(parts.headers[X_SPINNEY_USER], named, "{certificate:?} {sent:?}");
        }
    }
}
