//! The member's side of the protocol, seen from a socket.

#[cfg(target_os = "linux")]
mod bounds;
mod content;
mod permissions;
mod reports;
mod slow;
mod upgrade;
mod wire;
mod writes;

use std::net::SocketAddr;

use spinney::Store;
use spinney::http::{Limits, Running, Server};

use crate::support::addresses::listener;
use crate::support::http_client::{Client, Response};
use crate::support::{key, wait_until};

/// Store with a server.
struct Member {
    store: Store,
    address: SocketAddr,
    server: Running,
}

impl Member {
    fn start() -> Self {
        Self::of(Store::in_memory(), Limits::default())
    }

    fn of(store: Store, limits: Limits) -> Self {
        let server = Server::new(store.clone()).limits(limits).listen(listener()).start().unwrap();
        Self { store, address: server.addresses()[0], server }
    }

    fn get(&self, path: &str) -> Response {
        Client::new(self.address).unwrap().call("GET", path, None).unwrap()
    }

    /// Waits until the member reports `count` mirrors.
    fn wait_for_mirrors(&self, count: u64) {
        wait_until(format_args!("the member has {count} mirrors"), || {
            let status: serde_json::Value =
                serde_json::from_slice(&self.get("/spinney/v1/status").body).unwrap();
            status["mirrors"] == count
        });
    }
}
