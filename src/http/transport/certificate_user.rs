//! Identifies a user by the common name in the client's TLS certificate.
//!
//! ```text
//!   client ─► TLS: verified certificate ─► CertificateUser, an extension of each request ─► auth::credentials
//!                                            └─► proxy: header X-Spinney-User ─► member
//! ```

use std::sync::Arc;

use axum::http::HeaderName;

/// The header in which a proxy tells a member on behalf of which user it sends a request. It is empty if the
/// client's certificate names no user. The member needs it because it sees only the proxy's own certificate.
pub(crate) const X_SPINNEY_USER: HeaderName = HeaderName::from_static("x-spinney-user");

/// Common name of the client's verified certificate.
#[derive(Clone, Debug)]
pub(crate) struct CertificateUser(pub(crate) Arc<str>);
