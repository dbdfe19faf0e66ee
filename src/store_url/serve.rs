//! Starts the HTTP server that the option `serve` asks for.

use std::net::TcpListener;

use super::options::StoreUrl;
use crate::error::Error;
use crate::http::Server;
#[cfg(feature = "tls")]
use crate::http::Tls;
use crate::store::Store;

/// The port and the certificates of a server whose store is not open yet.
pub(super) struct PreparedServer {
    listener: TcpListener,
    #[cfg(feature = "tls")]
    tls: Option<Tls>,
}

impl PreparedServer {
    /// Binds the port and reads the certificates. Returns `None` if `url` asks for no server.
    pub(super) fn bind(url: &StoreUrl) -> Result<Option<Self>, Error> {
        let Some(address) = url.text("serve") else { return Ok(None) };
        let cannot_bind = |error| url.invalid("serve", &format!("cannot be {address}: {error}"));
        Ok(Some(Self {
            listener: TcpListener::bind(address).map_err(cannot_bind)?,
            #[cfg(feature = "tls")]
            tls: read_certificates(url)?,
        }))
    }

    /// Starts the server, and hands it to `store`, which stops it when it closes.
    pub(super) fn start(self, url: &StoreUrl, store: &Store) -> Result<(), Error> {
        let server = Server::new(store.handle_for_own_server())
            .client_urls(url.text("client_url"))
            .host_whitelist(url.list("host_whitelist"));
        #[cfg(feature = "ui")]
        let server = server.ui(true);

        let started = self.add_listener_to(server).start();
        let running = started.map_err(|error| url.invalid("serve", &format!("cannot be used: {error}")))?;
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

#[cfg(feature = "tls")]
fn read_certificates(url: &StoreUrl) -> Result<Option<Tls>, Error> {
    let (Some(certificate), Some(key)) = (url.text("cert_file"), url.text("key_file")) else {
        return Ok(None);
    };
    let tls = match url.text("ca_file") {
        Some(ca) => Tls::with_client_auth(certificate, key, ca).map(Tls::users_by_common_name),
        None => Tls::new(certificate, key),
    };
    tls.map(Some).map_err(|error| super::files::tls_error(url, "cert_file", &error))
}
