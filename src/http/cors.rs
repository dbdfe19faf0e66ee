//! Cross-origin resource sharing (CORS): decides which web pages may use the API.
//!
//! A browser lets a page send simple requests to any server, and only hides the response unless the server
//! allows the page's origin. CORS response headers therefore protect reads, but a write would still be
//! executed. That is why this module rejects requests based on their `Origin` header, which the CORS
//! middleware of other crates does not do.

use std::borrow::Cow;

use axum::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, HOST, ORIGIN,
};
use axum::http::{HeaderMap, HeaderValue};

use crate::base::model::redact::without_password;

const ANY: HeaderValue = HeaderValue::from_static("*");
const METHODS: HeaderValue = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
const HEADERS: HeaderValue = HeaderValue::from_static("accept, content-type, authorization");

/// The header with which the server's own web page marks its requests. A browser lets a page of another
/// origin send only the headers in [`HEADERS`], so this header must never be added there.
pub(super) const SAME_ORIGIN_HEADER: &str = "x-spinney-same-origin";

/// Web pages that may use the API from a browser. Other clients are not affected.
///
/// By default, only pages of the server's own origin may.
///
/// ```
/// use spinney::http::Cors;
///
/// let cors = Cors::Origins(vec!["https://example.com".to_owned(), "http://localhost:8080".to_owned()]);
/// # let _ = cors;
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cors {
    /// Allows pages of all origins. This is the default of etcd 3.4.
    ///
    /// Some routes remain closed to other origins: `/spinney/v1/snapshot`, because a backup contains all
    /// password hashes, and the routes that newer versions of Spinney have added.
    Any,
    /// Allows pages of the listed origins and of the server's own origin. An origin is written as
    /// `scheme://host:port`, or as `scheme://host` for the default port.
    Origins(Vec<String>),
}

impl Default for Cors {
    fn default() -> Self {
        Self::Origins(Vec::new())
    }
}

impl Cors {
    /// Parses a list of origins, separated by commas. `*` allows all origins.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let origins: Vec<_> = text.split(',').map(str::trim).filter(|origin| !origin.is_empty()).collect();
        if origins.contains(&"*") {
            return Ok(Self::Any);
        }

        let parse = |origin: &&str| {
            let origin = origin.trim_end_matches('/');
            match split(origin) {
                Some((_, address)) if is_address(address) => Ok(origin.to_owned()),
                _ => Err(format!(
                    "{:?} should be scheme://host or scheme://host:port, such as https://app.example.com",
                    without_password(origin)
                )),
            }
        };
        origins.iter().map(parse).collect::<Result<_, _>>().map(Self::Origins)
    }

    /// Returns true if the request comes from a web page whose origin is neither the server's own nor
    /// explicitly listed. [`Cors::Any`] does not count as listing it.
    ///
    /// Browsers attach the user's client certificate to such requests too, so the certificate must not
    /// authenticate them.
    pub(crate) fn is_from_unlisted_page(&self, request: &HeaderMap) -> bool {
        let is_listed = |page| *self != Self::Any && self.is_listed(page);
        request.get(ORIGIN).is_some_and(|page| !is_listed(page) && !is_own_origin(page, request))
    }

    /// Adds the CORS headers to a response, if the page may use the API.
    pub(crate) fn apply(&self, request: &HeaderMap, response: &mut HeaderMap) {
        let origin = match self {
            Self::Any => ANY,
            Self::Origins(_) => {
                let Some(page) = request.get(ORIGIN).filter(|page| self.is_listed(page)) else {
                    return;
                };
                page.clone()
            }
        };

        response.insert(ACCESS_CONTROL_ALLOW_METHODS, METHODS);
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        response.insert(ACCESS_CONTROL_ALLOW_HEADERS, HEADERS);
    }

    fn is_listed(&self, page: &HeaderValue) -> bool {
        let Self::Origins(origins) = self else { return true };
        let Ok(page) = page.to_str() else { return false };
        origins.iter().any(|origin| normalize(origin) == normalize(page))
    }
}

/// Returns true if `origin` is this server's own origin.
fn is_own_origin(origin: &HeaderValue, headers: &HeaderMap) -> bool {
    // A reverse proxy may have replaced `Host`, so the marker header counts as proof, unless the browser
    // contradicts it. `Sec-Fetch-Site` alone would not do, because browsers omit it for most URLs with plain
    // HTTP.
    if headers.contains_key(SAME_ORIGIN_HEADER)
        && headers.get("sec-fetch-site").is_none_or(|site| site == "same-origin")
    {
        return true;
    }

    let (Ok(origin), Some(Ok(host))) = (origin.to_str(), headers.get(HOST).map(HeaderValue::to_str)) else {
        return false;
    };
    split(origin).is_some_and(|(scheme, _)| normalize(origin) == normalize(&format!("{scheme}://{host}")))
}

/// Splits an origin into scheme and address.
fn split(origin: &str) -> Option<(&str, &str)> {
    origin.split_once("://").filter(|(scheme, _)| !scheme.is_empty())
}

/// Returns true if `text` is of the form `host` or `host:port`, without a user name or a path.
fn is_address(text: &str) -> bool {
    let parsed = text.parse::<axum::http::uri::Authority>();
    parsed.is_ok_and(|address| {
        let host = address.host();
        !host.is_empty() && !text.contains('@') && (host == text || address.port_u16().is_some())
    })
}

/// Converts an origin to the form that browsers send: in lower case, without the default port.
fn normalize(origin: &str) -> Cow<'_, str> {
    let default_port = match split(origin) {
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("http") => ":80",
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("https") => ":443",
        _ => "",
    };

    let origin = origin.trim_end_matches('/');
    let origin = origin.trim_suffix(default_port);
    if origin.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Cow::Owned(origin.to_ascii_lowercase());
    }
    Cow::Borrowed(origin)
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn only_listed_origins_and_the_own_one_are_trusted() {
        let cors = Cors::Origins(vec!["https://app.example:443".to_owned()]);
        for (origin, is_trusted) in [
            ("https://app.example", true),
            ("https://APP.example", true),
            ("http://here:2379", true),
            ("http://here", false),
            ("http://app.example", false),
            ("https://app.example:8443", false),
            ("null", false),
        ] {
            let request = Request::builder().header("Host", "here:2379").header("Origin", origin);
            assert_eq!(cors.is_from_unlisted_page(request.headers_ref().unwrap()), !is_trusted, "{origin}");
        }
    }

    #[test]
    fn parses_lists_of_origins() {
        let origins = |list: &[&str]| Ok(Cors::Origins(list.iter().map(|&one| one.to_owned()).collect()));
        assert_eq!(
            Cors::parse("https://a.example, http://b:1/"),
            origins(&["https://a.example", "http://b:1"])
        );
        assert_eq!(Cors::parse("http://[::1]:80"), origins(&["http://[::1]:80"]));
        assert_eq!((Cors::parse("http://a,*"), Cors::parse("")), (Ok(Cors::Any), origins(&[])));
        for invalid in ["a.example", "https://", "https://a/b", "https://a:b", "https://u@a"] {
            assert!(Cors::parse(invalid).is_err(), "{invalid}");
        }
    }
}
