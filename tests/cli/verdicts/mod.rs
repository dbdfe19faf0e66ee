//! Commands report whether replicas have applied an edit of their settings, and take a refused edit back.

mod faults;
mod reverting;
mod warnings;

use std::net::SocketAddr;
use std::process::Command;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use spinney::Store;
use spinney::http::Running;
use spinney::settings::{Live, Secret, SettingsBuilder};

use crate::history::serve;
use crate::own::run;
use crate::servers::{LONG_TIMEOUTS, spinney};
use crate::support::http_client::{Client, HANG_TIMEOUT};
use crate::support::wait_until;

#[derive(Deserialize)]
#[allow(dead_code, reason = "the fields only decide which edits a replica accepts")]
pub(crate) struct App {
    pool: u32,
    greeting: Option<String>,
    workers: Option<u32>,
    pin: Option<Secret<u32>>,
}

/// A server whose key `/app/pool` is 20. It has no guard of its own, because all replicas are mirrors.
pub(crate) struct Fleet {
    store: Store,
    url: String,
    pub(crate) address: SocketAddr,
    _server: Running,
}

/// A mirror that follows settings until it is dropped.
pub(crate) struct Replica<T> {
    settings: Live<T>,
    _mirror: Store,
}

impl Fleet {
    pub(crate) fn new() -> Self {
        let store = Store::in_memory();
        store.set("/app/pool", 20).unwrap();
        let (server, url) = serve(&store);
        Self { store, url, address: server.addresses()[0], _server: server }
    }

    /// Starts a replica of `/app` with a guard.
    pub(crate) fn guarded<T: DeserializeOwned + Send + Sync + 'static>(&self) -> Replica<T> {
        self.replica(|mirror| mirror.settings("/app").guard())
    }

    /// Starts a replica, and waits until the server counts it.
    fn replica<T: DeserializeOwned + Send + Sync + 'static>(
        &self,
        configure: impl FnOnce(&Store) -> SettingsBuilder<T>,
    ) -> Replica<T> {
        let before = self.replicas();
        let mirror = Store::connector([&self.url]).request_timeout(HANG_TIMEOUT).connect().unwrap();
        let settings = configure(&mirror).start().wait().unwrap();
        wait_until("the server counts the replica", || self.replicas() > before);
        Replica { settings, _mirror: mirror }
    }

    fn replicas(&self) -> u64 {
        let metrics = Client::new(self.address).unwrap().call("GET", "/metrics", None).unwrap().text();
        metrics
            .lines()
            .find_map(|line| line.strip_prefix("spinney_settings_replicas "))
            .unwrap()
            .parse()
            .unwrap()
    }

    /// Returns the CLI, with this server's URL in its environment.
    fn program(&self) -> Command {
        let mut program = spinney();
        program.env("ETCDCTL_ENDPOINTS", &self.url);
        program
    }

    /// Runs a command, and returns its exit code, stdout and stderr.
    pub(crate) fn run(&self, words: &[&str]) -> (i32, String, String) {
        run(self.program(), &with_long_timeouts(words), "")
    }

    fn import(&self, key: &str, json: &str, flags: &[&str]) -> (i32, String, String) {
        let words = [&["import", "--yes", "--format", "json", key, "-"], flags].concat();
        run(self.program(), &with_long_timeouts(&words), json)
    }

    pub(crate) fn value(&self, key: &str) -> String {
        self.store.get(key).unwrap().text().unwrap().to_owned()
    }
}

/// Adds long timeouts to a command, so that no replica counts as silent on a busy machine.
fn with_long_timeouts<'a>(words: &[&'a str]) -> Vec<&'a str> {
    [&LONG_TIMEOUTS, words].concat()
}
