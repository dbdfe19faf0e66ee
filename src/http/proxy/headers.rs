//! Headers of a forwarded message: those that end at this proxy, and `Via`, which detects loops (RFC 9110, 7.6).

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;

use axum::http::header::{CONNECTION, VIA};
use axum::http::{HeaderMap, HeaderName, HeaderValue};

/// Headers that concern only one connection, also if `Connection` does not name them.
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
/// Call this before adding headers: otherwise the sender could remove those, too.
pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named = elements(headers, &CONNECTION).filter_map(|name| HeaderName::from_bytes(name).ok());
    let named: Vec<_> = named.filter(|name| headers.contains_key(name)).collect();
    named.into_iter().for_each(|name| drop(headers.remove(name)));
    HOP_BY_HOP.into_iter().for_each(|name| drop(headers.remove(name)));
}

/// Element of `Via` by which this process recognises a message that it has forwarded before.
///
/// Addresses cannot tell that: host names, load balancers and other proxies may all lead back here.
#[derive(Debug)]
pub(super) struct Via(HeaderValue);

impl Via {
    /// Creates an element with a random pseudonym.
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

/// Returns the elements of a list, which may be spread over several lines.
fn elements<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let lines = headers.get_all(name).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|&byte| byte == b',')).map(<[u8]>::trim_ascii)
}

#[cfg(test)]
mod tests {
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
        let (own, other) = (Via::new(), Via::new());
        let mut message = HeaderMap::new();
        other.add_to(&mut message);
        assert!(!own.is_in(&message));
        own.add_to(&mut message);
        assert!(own.is_in(&message) && other.is_in(&message));
        // Other programs join the lines.
        assert!(own.is_in(&headers(&[("Via", &format!("1.0 a, {} ,1.1 b", own.0.to_str().unwrap()))])));
    }
}
