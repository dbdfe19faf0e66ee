//! Starts the HTTP server that the option `serve` asks for.

use std::net::TcpListener;

use super::url::StoreUrl;
use crate::base::options::{self, OptionValue};
use crate::error::Error;
#[cfg(feature = "tls")]
use crate::http::Tls;
use crate::http::{Cors, Limits, Server};
use crate::store::Store;

/// The port and the certificates of a server whose store is not open yet.
pub(super) struct PreparedServer {
    listener: TcpListener,
    cors: Cors,
    #[cfg(feature = "tls")]
    tls: Option<Tls>,
}

impl PreparedServer {
    /// Binds the port and reads the certificates. Returns `None` if `url` asks for no server.
    pub(super) fn bind(url: &StoreUrl) -> Result<Option<Self>, Error> {
        let Some(address) = url.text(options::SERVE) else { return Ok(None) };
        let cors = Cors::parse(url.text(options::CORS).unwrap_or_default()).map_err(|_| {
            url.invalid(options::CORS, "must be `*` or a list of origins, such as `https://app.example.com`")
        })?;
        let cannot_bind = |error| url.invalid(options::SERVE, &format!("cannot be {address}: {error}"));
        Ok(Some(Self {
            listener: TcpListener::bind(address).map_err(cannot_bind)?,
            cors,
            #[cfg(feature = "tls")]
            tls: read_certificates(url)?,
        }))
    }

    /// Starts the server, and hands it to `store`, which stops it when it closes.
    pub(super) fn start(self, url: &StoreUrl, store: &Store) -> Result<(), Error> {
        let server = Server::new(store.handle_for_own_server())
            .client_urls(url.text(options::CLIENT_URL))
            .host_whitelist(url.list(options::HOST_WHITELIST))
            .cors(self.cors.clone())
            .limits(limits(url));
        #[cfg(feature = "ui")]
        let server = server.ui(true);

        let started = self.add_listener_to(server).start();
        let running =
            started.map_err(|error| url.invalid(options::SERVE, &format!("cannot be used: {error}")))?;
        store.own_server(Box::new(running));
        Ok(())
    }

    fn add_listener_to(self, server: Server) -> Server {
        #[cfg(feature = "tls")]
        if let Some(tls) = self.tls {
            return server.listen_tls(self.listener, tls);
        }
        server.listen(self.listener)
    }
}

fn limits(url: &StoreUrl) -> Limits {
    let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
    let mut limits = Limits::default();
    for given in url.given() {
        match given {
            (options::BODY_BYTES, OptionValue::Number(bytes)) => limits.body_bytes = size(bytes),
            (options::BUFFER_BYTES, OptionValue::Number(bytes)) => limits.buffer_bytes = size(bytes),
            (options::BODY_TIMEOUT, OptionValue::Time(timeout)) => limits.body_timeout = timeout,
            _ => {}
        }
    }
    limits
}

#[cfg(feature = "tls")]
fn read_certificates(url: &StoreUrl) -> Result<Option<Tls>, Error> {
    let (Some(certificate), Some(key)) = (url.text(options::CERT_FILE), url.text(options::KEY_FILE)) else {
        return Ok(None);
    };
    let tls = match url.text(options::CA_FILE) {
        Some(ca) => Tls::with_client_auth(certificate, key, ca).map(Tls::users_by_common_name),
        None => Tls::new(certificate, key),
    };
    tls.map(Some).map_err(|error| super::files::tls_error(url, options::CERT_FILE, &error))
}
