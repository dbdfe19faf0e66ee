//! etcd's v3 API, by gRPC and JSON.

use std::net::SocketAddr;

use spinney::http::{Limits, Running, Server};
use spinney::{Builder, Store};

use crate::harness;
use crate::support::retry_while_locked;

mod admin;
mod auth;
#[cfg(feature = "testing")]
mod cluster;
mod contention;
mod election;
mod http2;
mod kv;
#[cfg(all(feature = "testing", feature = "connect"))]
mod lagging_permissions;
mod large_responses;
mod lease;
mod lock;
mod options;
#[cfg(feature = "connect")]
mod other_routes;
mod requests;
#[cfg(feature = "testing")]
mod space;
mod status;
#[cfg(feature = "tls")]
mod tls;
mod users_and_roles;
mod watch;
mod wire;

// The server's codec is private, so `wire.rs` tests this copy.
#[path = "../../../src/http/v3/wire/json.rs"]
mod json;
#[allow(dead_code, reason = "the server uses the rest")]
#[path = "../../../src/http/v3/wire/messages.rs"]
mod messages;
#[path = "../../../src/http/v3/wire/protobuf.rs"]
mod protobuf;
#[allow(dead_code, reason = "the server uses the rest")]
#[path = "../../../src/http/v3/wire/schema.rs"]
mod schema;

/// Starts a server for a new store in memory, with v3 enabled.
fn serve() -> (Store, Running, SocketAddr) {
    serve_store(Store::builder())
}

/// Does the same as [`serve`], for a store with these options.
fn serve_store(builder: Builder) -> (Store, Running, SocketAddr) {
    let store = retry_while_locked(|| builder.clone().open()).unwrap();
    store.enable_v3().unwrap();
    let (running, address) = harness::serve(&store);
    (store, running, address)
}

/// Does the same as [`serve`], with other limits of the server.
fn serve_with(configure: impl FnOnce(&mut Limits)) -> (Store, Running, SocketAddr) {
    let (store, mut limits) = (crate::support::v3::open(Store::builder()), Limits::default());
    configure(&mut limits);
    let (running, address) = harness::start(Server::new(store.clone()).limits(limits));
    (store, running, address)
}
