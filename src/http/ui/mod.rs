//! Serves the web page at `/ui/`. Its files are in `page/`, and are embedded in the binary unchanged.
//!
//! The files contain no data from the store, so anyone may fetch them. The page loads its data from the API
//! through relative URLs. [`browse`] contains the routes that exist for this purpose. `README.md` in this
//! folder describes them, and explains how to work on the page.

pub(super) mod browse;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method, StatusCode, header};

use super::transport::response::{self, ApiResponse};

/// Embeds the files with these paths below `page/`.
macro_rules! files {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_bytes!(concat!(env!("CARGO_MANIFEST_DIR"), "/src/http/ui/page/", $path)))),*]
    };
}

const FILES: &[(&str, &[u8])] = include!("page/files.rs");

/// The Content Security Policy. The page may only load from and connect to its own origin, may not insert
/// strings as HTML, and may not be embedded in a frame.
const CONTENT_SECURITY_POLICY_VALUE: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const HEADERS: [(HeaderName, &str); 6] = [
    (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY_VALUE),
    (header::X_FRAME_OPTIONS, "DENY"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "same-origin"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    // The browser must revalidate the `ETag` each time, so that it never mixes old and new files after an
    // upgrade.
    (header::CACHE_CONTROL, "no-cache"),
];

/// Whether a request is for a file of the page, or comes from a browser that should be redirected to the
/// page.
pub(super) fn is_for_page(parts: &Parts) -> bool {
    let path = parts.uri.path();
    path == "/ui" || path.starts_with("/ui/") || (path == "/" && is_from_browser(parts))
}

/// Whether a request looks as if a person has typed its URL into a browser.
fn is_from_browser(parts: &Parts) -> bool {
    let text_of =
        |name: HeaderName| parts.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();

    // Java's HTTP client accepts HTML by default.
    parts.method == Method::GET
        && text_of(header::ACCEPT).contains("text/html")
        && !text_of(header::USER_AGENT).starts_with("Java")
}

/// Serves a file of the web page. The request must satisfy [`is_for_page`].
pub(super) fn handle(parts: &Parts) -> ApiResponse {
    if let Some(response) = response::unless_allowed(&parts.method, "GET,HEAD") {
        return response;
    }
    let Some(path) = parts.uri.path().strip_prefix("/ui/") else {
        // Redirect `/` and `/ui` to `/ui/`. The location is relative, because an application may nest the API
        // below a prefix.
        let mut response = response::text(StatusCode::FOUND, "");
        response.headers_mut().insert(header::LOCATION, HeaderValue::from_static("ui/"));
        return response;
    };

    let path = if path.is_empty() { "index.html" } else { path };
    let Some((_, content)) = FILES.iter().find(|(name, _)| *name == path) else {
        return response::not_found();
    };

    let tag = format!("\"{:.32}\"", blake3::hash(content).to_hex().as_str());
    let is_cached = parts.headers.get(header::IF_NONE_MATCH).is_some_and(|known| *known == tag);
    let mut response = ApiResponse::new(if is_cached { Body::empty() } else { Body::from(*content) });
    *response.status_mut() = if is_cached { StatusCode::NOT_MODIFIED } else { StatusCode::OK };

    let headers = response.headers_mut();
    headers.extend(HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type(path)));
    headers.insert(header::ETAG, tag.try_into().expect("hexadecimal digits are valid in a header"));
    response
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    }
}
