//! The header that tells a member which client a request of the proxy comes from.

use axum::http::HeaderValue;
use axum::http::request::Parts;

use crate::http::transport::certificate_user::{CertificateUser, X_SPINNEY_USER};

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
