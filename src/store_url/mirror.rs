//! Opens the mirror that a store URL describes.

use super::url::StoreUrl;
use crate::base::options::{self, items};
use crate::error::Error;
use crate::store::Store;
#[cfg(feature = "connect-tls")]
use crate::tls::mirror::ClientTls;

pub(super) fn open(url: &StoreUrl) -> Result<Store, Error> {
    let mut connector = Store::connector(items(&url.target));
    for (option, value) in url.given() {
        connector = connector.with_option(option, &value);
    }
    for prefix in url.list(options::PREFIXES) {
        connector = connector.mirror(prefix);
    }
    if let Some(name) = url.text(options::NAME) {
        connector = connector.name(name);
    }
    if let Some(path) = url.text(options::CACHE) {
        connector = connector.cache(path);
    }
    if let Some(timeout) = url.timeout(options::REQUEST_TIMEOUT) {
        connector = connector.request_timeout(timeout);
    }

    if let Some(user) = url.text(options::USER)
        && let Some(password) = url.secret(options::PASSWORD, options::PASSWORD_FILE)?
    {
        let not_text = |_| url.invalid(options::PASSWORD_FILE, "names a file that is not valid UTF-8");
        connector = connector.user(user, String::from_utf8(password).map_err(not_text)?);
    }

    #[cfg(feature = "connect-tls")]
    if let Some(ca) = url.text(options::CA_FILE) {
        let tls = match (url.text(options::CERT_FILE), url.text(options::KEY_FILE)) {
            (Some(certificate), Some(key)) => ClientTls::with_client_auth(certificate, key, ca),
            _ => ClientTls::new(ca),
        };
        connector = connector.tls(tls.map_err(|error| url.tls_error(options::CA_FILE, &error))?);
    }

    connector.connect().map_err(|error| url.respell(error))
}
