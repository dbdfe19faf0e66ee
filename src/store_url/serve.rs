//! Starts the HTTP server that the option `serve` enables.

use std::io;
use std::net::TcpListener;
#[cfg(unix)]
use std::path::{self, Path, PathBuf};

use super::url::StoreUrl;
use crate::base::options::{self, OptionValue};
use crate::error::Error;
#[cfg(feature = "tls")]
use crate::http::Tls;
use crate::http::{Cors, Limits, Listener, Protocol, Server};
use crate::store::Store;

/// A server whose store is not open yet.
pub(super) struct PreparedServer {
    listener: PreparedListener,
    cors: Cors,
}

enum PreparedListener {
    Bound(Listener),
    /// The path of a Unix socket that can be bound only when the store is open.
    #[cfg(unix)]
    Deferred(PathBuf),
}

impl PreparedServer {
    /// Binds the port or the socket, and reads the certificates. Returns `None` if `url` enables no server.
    pub(super) fn bind(url: &StoreUrl) -> Result<Option<Self>, Error> {
        let Some(address) = url.text(options::SERVE) else { return Ok(None) };
        let cors = Cors::parse(url.text(options::CORS).unwrap_or_default()).map_err(|_| {
            url.invalid(options::CORS, "must be `*` or a list of origins, such as `https://app.example.com`")
        })?;

        #[cfg(unix)]
        if let Some(path) = options::socket_path(address) {
            let listener = prepare_socket(url, Path::new(path)).map_err(|error| cannot_bind(url, &error))?;
            return Ok(Some(Self { listener, cors }));
        }

        let socket = TcpListener::bind(address).map_err(|error| cannot_bind(url, &error))?;
        #[cfg(feature = "tls")]
        let protocol = read_certificates(url)?.map_or(Protocol::Plain, Protocol::Tls);
        #[cfg(not(feature = "tls"))]
        let protocol = Protocol::Plain;
        Ok(Some(Self { listener: PreparedListener::Bound(Listener::tcp(socket, protocol)), cors }))
    }

    /// Starts the server, and hands it to `store`, which stops the server on closing.
    pub(super) fn start(self, url: &StoreUrl, store: &Store) -> Result<(), Error> {
        let server = Server::new(store.handle_for_own_server())
            .client_urls(url.text(options::CLIENT_URL))
            .host_whitelist(url.list(options::HOST_WHITELIST))
            .cors(self.cors)
            .limits(limits(url));
        #[cfg(feature = "ui")]
        let server = server.ui(true);

        let listener = self.listener.into_bound().map_err(|error| cannot_bind(url, &error))?;
        let started = server.listener(listener).start();
        let running =
            started.map_err(|error| url.invalid(options::SERVE, &format!("cannot be used: {error}")))?;
        store.own_server(Box::new(running));
        Ok(())
    }
}

impl PreparedListener {
    fn into_bound(self) -> io::Result<Listener> {
        match self {
            Self::Bound(listener) => Ok(listener),
            #[cfg(unix)]
            Self::Deferred(path) => Listener::private_unix(&path),
        }
    }
}

fn cannot_bind(url: &StoreUrl, error: &io::Error) -> Error {
    let address = url.text(options::SERVE).unwrap_or_default();
    url.invalid(options::SERVE, &format!("cannot be {address}: {error}"))
}

/// Binds a Unix socket. If binding has to wait for the store, only checks the path.
#[cfg(unix)]
fn prepare_socket(url: &StoreUrl, path: &Path) -> io::Result<PreparedListener> {
    if url.mode != options::StoreMode::Memory && must_wait_for_store(path, Path::new(&url.target))? {
        crate::http::check_socket_path(path)?;
        return Ok(PreparedListener::Deferred(path.to_owned()));
    }
    Listener::private_unix(path).map(PreparedListener::Bound)
}

/// Whether `socket` is in a directory that the store has yet to create, or in the data directory itself. A new
/// store refuses a data directory that is not empty.
#[cfg(unix)]
fn must_wait_for_store(socket: &Path, data_dir: &Path) -> io::Result<bool> {
    let socket = path::absolute(socket)?;
    let Some(parent) = socket.parent() else { return Ok(false) };
    Ok(match parent.canonicalize() {
        Ok(parent) => data_dir.canonicalize().is_ok_and(|data_dir| data_dir == parent),
        Err(_) => path::absolute(data_dir)?.starts_with(parent),
    })
}

fn limits(url: &StoreUrl) -> Limits {
    let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
    let mut limits = Limits::default();
    for given in url.given() {
        match given {
            (options::BODY_BYTES, OptionValue::Number(bytes)) => limits.body_bytes = size(bytes),
            (options::BUFFER_BYTES, OptionValue::Number(bytes)) => limits.buffer_bytes = size(bytes),
            (options::BODY_TIMEOUT, OptionValue::Time(timeout)) => limits.body_timeout = timeout,
            (options::WORKERS, OptionValue::Number(count)) => limits.workers = size(count),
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
    tls.map(Some).map_err(|error| url.tls_error(options::CERT_FILE, &error))
}
