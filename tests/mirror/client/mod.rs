//! Mirrors from `Store::connect`.

mod bad_input;
mod cache;
mod calls;
mod edits;
mod failover;
mod failures;
mod golden;
mod lineage;
mod model;
mod simulation;
mod v3;

use std::time::Duration;

use spinney::http::{Running, Server};
use spinney::testing::internals::Proxy;
use spinney::{Connector, Error, Store};

use crate::support::addresses::{listener, url};
use crate::support::wait_until;

/// Longer than a busy machine needs.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// Store with a server, which mirrors reach only through `link`.
struct Member {
    link: Proxy,
    server: Running,
    store: Store,
}

impl Member {
    fn start() -> Self {
        Self::of("n1", Store::in_memory())
    }

    fn of(name: &str, store: Store) -> Self {
        let server = serve(name, &store);
        Self { link: Proxy::start(server.addresses()[0]), server, store }
    }

    /// Serves another store at the same URL.
    fn replace(&mut self, name: &str, store: Store) {
        let server = serve(name, &store);
        self.link.retarget(server.addresses()[0]);
        (self.server, self.store) = (server, store);
    }

    fn url(&self) -> String {
        url(self.link.address())
    }

    fn connector(&self) -> Connector {
        Store::connector([self.url()]).request_timeout(LONG_TIMEOUT)
    }

    fn mirror(&self, prefix: &str) -> Store {
        self.connector().mirror(prefix).connect().unwrap()
    }
}

fn serve(name: &str, store: &Store) -> Running {
    // Mirrors do not follow this URL, so they cannot get around the link.
    Server::new(store.clone()).name(name).client_urls(["unix:none"]).listen(listener()).start().unwrap()
}

fn text(store: &Store, key: &str) -> Option<String> {
    store.get(key).ok()?.text().map(str::to_owned)
}

fn wait_for_text(store: &Store, key: &str, wanted: &str) {
    wait_until(format_args!("{key} is {wanted}"), || text(store, key).as_deref() == Some(wanted));
}

fn wait_for_problem(store: &Store, part: &str) {
    wait_until(format_args!("a problem with {part:?}"), || store.status().problems.concat().contains(part));
}

fn is_unknown(error: &Error) -> bool {
    matches!(error, Error::Unavailable { may_have_applied: true, .. })
}
