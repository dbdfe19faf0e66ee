//! A server for the tests of applications that use an etcd client.

use std::io;
use std::net::{Ipv4Addr, TcpListener};

use crate::http::{Running, Server};
use crate::store::Store;

/// An etcd-compatible server that runs inside the test's process. It keeps its keys in memory, and serves the
/// v2 and v3 APIs on a free loopback port. Dropping it stops the server. Requires the feature `v3`.
///
/// ```
/// let etcd = spinney::testing::Etcd::start()?;
/// etcd.store().set("/app/port", "8080")?;
/// let endpoint = etcd.endpoint(); // Such as "http://127.0.0.1:40123", for your etcd client.
/// # use std::io::{Read, Write};
/// # let mut connection = std::net::TcpStream::connect(&endpoint["http://".len()..])?;
/// # connection.write_all(b"POST /v3/kv/range HTTP/1.0\r\nContent-Length: 22\r\n\r\n{\"key\":\"L2FwcC9wb3J0\"}")?;
/// # let mut response = String::new();
/// # connection.read_to_string(&mut response)?;
/// # assert!(response.contains(r#""value":"ODA4MA==""#), "{response}");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct Etcd {
    server: Running,
    store: Store,
}

impl Etcd {
    /// Starts a server with an empty store.
    ///
    /// # Errors
    ///
    /// Fails if no port can be bound, or no thread can be started.
    pub fn start() -> io::Result<Self> {
        let store = Store::in_memory();
        store.enable_v3().map_err(io::Error::other)?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let server = Server::new(store.clone()).listen(listener).start()?;
        Ok(Self { server, store })
    }

    /// Returns the URL for clients.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.server.addresses()[0])
    }

    /// Returns the store behind the server, so that a test can directly read and write the keys that clients
    /// see.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }
}
