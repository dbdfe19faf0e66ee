//! The header that tells a member which client a request of the proxy comes from.

use axum::http::HeaderValue;
use axum::http::request::Parts;

use crate::http::transport::certificate_user::{CertificateUser, X_SPINNEY_USER};

/// Sets [`X_SPINNEY_USER`] to the user of the client's certificate.
///
/// If the client has set it to another name, the client is a proxy, too. Only members can check whether that proxy may
/// speak for others, so its clients are guests.
pub(super) fn name_client(parts: &mut Parts) {
    let name = parts.extensions.get().map_or("", |CertificateUser(name)| name);
    let is_other =
        parts.headers.get(X_SPINNEY_USER).is_some_and(|client| client.as_bytes() != name.as_bytes());
    // HTTP removes spaces around a value, so `root ` would become `root`.
    let name = if is_other || name.trim() != name { "" } else { name };
    // A name with control characters is that of no user.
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
            // From another proxy, which may have guests.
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
            name_client(&mut parts);
            assert_eq!(parts.headers[X_SPINNEY_USER], named, "{certificate:?} {sent:?}");
        }
    }
}
