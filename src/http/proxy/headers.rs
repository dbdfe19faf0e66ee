//! Adjusts the headers of a forwarded message: removes the hop-by-hop headers, and adds `Via` to detect loops
//! (RFC 9110, section 7.6).

use std::collections::hash_map::RandomState;
use std::hash::BuildHasher as _;

use axum::http::header::{CONNECTION, VIA};
use axum::http::{HeaderMap, HeaderName, HeaderValue};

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
}
