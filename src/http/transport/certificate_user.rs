//! Users by the common names of client certificates.
//!
//! ```text
//!   client ─► TLS: verified certificate ─► CertificateUser, an extension of each request ─► auth::access
//!                                            └─► proxy: header X-Spinney-User ─► member
//! ```

use std::sync::Arc;

use axum::http::HeaderName;

/// Name of the user whose request a proxy sends, or an empty value. The certificate of the proxy has another
/// name.
pub(crate) const X_SPINNEY_USER: HeaderName = HeaderName::from_static("x-spinney-user");

/// Common name of the client's verified certificate.
#[derive(Clone, Debug)]
pub(crate) struct CertificateUser(pub(crate) Arc<str>);
