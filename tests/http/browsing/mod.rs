//! The web page's files, and the routes of `src/http/ui/README.md`.

mod changes;
mod cluster;
mod edits;
mod files;
mod locks;
mod nodes;
mod permissions;
mod review;
mod review_model;
mod search;

use std::net::SocketAddr;

use serde_json::{Value, json};
use spinney::Store;
use spinney::http::{Cors, Running, Server};

use crate::harness::{basic, call_as, manage, start};
use crate::support::http_client::Client;

/// A server with the page, and the user who sends the requests.
struct Site {
    store: Store,
    address: SocketAddr,
    authorization: String,
    _running: Running,
}

impl Site {
    /// Serves a store in memory whose `files` have the value `1`.
    fn with(files: &[&str]) -> Self {
        let store = Store::in_memory();
        for key in files {
            store.set(key, 1).unwrap();
        }
        Self::of(store)
    }

    fn of(store: Store) -> Self {
        let (running, address) = start(Server::new(store.clone()).ui(true).cors(Cors::Any));
        Self { store, address, authorization: String::new(), _running: running }
    }

    /// Enables authentication, with a guest without permissions, and continues as `amy`, who may read `patterns`.
    fn restrict(&mut self, patterns: &[&str]) {
        manage(self.address, "roles/guest", json!({"role": "guest"}));
        manage(self.address, "roles/app", json!({"role": "app", "permissions": {"kv": {"read": patterns}}}));
        manage(self.address, "users/root", json!({"user": "root", "password": "root"}));
        manage(self.address, "users/amy", json!({"user": "amy", "password": "amy", "roles": ["app"]}));
        manage(self.address, "enable", json!({}));
        self.log_in("amy:amy");
    }

    fn log_in(&mut self, credentials: &str) {
        self.authorization = basic(credentials);
    }

    /// Sends `GET /spinney/v1/ROUTE`.
    fn call(&self, route: &str) -> (u16, Value) {
        call_as(self.address, &self.authorization, "GET", &format!("/spinney/v1/{route}"), None)
    }

    /// Does the same as [`Site::call`], and expects success.
    fn get(&self, route: &str) -> Value {
        let (status, body) = self.call(route);
        assert_eq!(status, 200, "{route}: {body}");
        body
    }

    /// Starts a stream of changes.
    fn changes(&self, after: impl std::fmt::Display) -> Stream {
        let mut client = Client::new(self.address).unwrap();
        let target = format!("/spinney/v1/changes?after={after}");
        client.send("GET", &target, &[("Authorization", &self.authorization)], None).unwrap();
        assert_eq!(client.head().unwrap().status, 200);
        Stream(client)
    }
}

/// Lines of a stream of changes.
struct Stream(Client);

impl Iterator for Stream {
    type Item = Value;

    fn next(&mut self) -> Option<Value> {
        self.0.chunk().unwrap().map(|line| serde_json::from_slice(&line).unwrap())
    }
}

/// Returns the keys in a list of nodes.
fn keys(nodes: &Value) -> Vec<&str> {
    nodes.as_array().unwrap().iter().map(|node| node["key"].as_str().unwrap()).collect()
}
