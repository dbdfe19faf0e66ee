//! Servers in this process, each on a free port.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use spinney::Store;
use spinney::http::{Cors, Running, Server};

use crate::support::addresses::listener;
use crate::support::http_client::Client;

/// Starts a server for `store`. Like etcd, it allows pages of all origins.
pub(crate) fn serve(store: &Store) -> (Running, SocketAddr) {
    start(Server::new(store.clone()).peer_urls(["http://127.0.0.1:2380"]).cors(Cors::Any))
}

pub(crate) fn start(server: Server) -> (Running, SocketAddr) {
    let running = server.listen(listener()).start().unwrap();
    let address = running.addresses()[0];
    (running, address)
}

/// Starts a watch.
pub(crate) fn open_watch(address: SocketAddr, target: &str) -> Client {
    let mut client = Client::new(address).unwrap();
    client.send("GET", target, &[], None).unwrap();
    assert_eq!(client.head().unwrap().status, 200);
    client
}

/// Returns the `Authorization` header for `name:password`.
pub(crate) fn basic(credentials: &str) -> String {
    format!("Basic {}", STANDARD.encode(credentials))
}

/// Sends a request with `user` as its `Authorization` header. Returns the status and the body of the response.
pub(crate) fn call_as(
    address: SocketAddr,
    user: &str,
    method: &str,
    target: &str,
    body: Option<Value>,
) -> (u16, Value) {
    let mut client = Client::new(address).unwrap();
    let headers = [("Authorization", user), ("Content-Type", "application/json")];
    let body = body.map(|body| body.to_string().into_bytes());
    client.send(method, target, &headers, body.as_deref()).unwrap();
    let response = client.read_response(method).unwrap();
    (response.head.status, serde_json::from_slice(&response.body).unwrap_or_default())
}

/// Changes a resource below `/v2/auth` as `root`, whose password is its name.
pub(crate) fn manage(address: SocketAddr, resource: &str, body: Value) {
    let target = format!("/v2/auth/{resource}");
    let (status, response) = call_as(address, &basic("root:root"), "PUT", &target, Some(body));
    assert!(status < 300, "{resource}: {response}");
}
