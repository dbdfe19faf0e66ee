//! Opens the mirror that a store URL describes.

use super::files;
use super::options::{StoreUrl, items};
use crate::error::Error;
use crate::store::Store;
#[cfg(feature = "connect-tls")]
use crate::tls::mirror::ClientTls;

pub(super) fn open(url: &StoreUrl) -> Result<Store, Error> {
    let mut connector = Store::connector(items(&url.target));
    for prefix in url.list("prefixes") {
        connector = connector.mirror(prefix);
    }
    if let Some(name) = url.text("name") {
        connector = connector.name(name);
    }
    if let Some(path) = url.text("cache") {
        connector = connector.cache(path);
    }
    if let Some(timeout) = url.timeout("request_timeout") {
        connector = connector.request_timeout(timeout);
    }

    if let Some(user) = url.text("user")
        && let Some(password) = files::secret(url, "password", "password_file")?
    {
        let not_text = |_| url.invalid("password_file", "names a file that is not valid UTF-8");
        connector = connector.user(user, String::from_utf8(password).map_err(not_text)?);
    }

    #[cfg(feature = "connect-tls")]
    if let Some(ca) = url.text("ca_file") {
        let tls = match (url.text("cert_file"), url.text("key_file")) {
            (Some(certificate), Some(key)) => ClientTls::with_client_auth(certificate, key, ca),
            _ => ClientTls::new(ca),
        };
        connector = connector.tls(tls.map_err(|error| files::tls_error(url, "ca_file", &error))?);
    }

    match connector.connect() {
        // The connector knows this option by another name.
        Err(Error::InvalidSetting { setting: "mirror", reason }) => Err(url.invalid("prefixes", &reason)),
        connected => connected,
    }
}
