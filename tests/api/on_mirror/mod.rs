//! The API on a mirror: the other tests of this test binary once more, and what only a mirror has to get right.

mod floor;
mod locks;
mod settings;
mod waiting;

use std::cell::RefCell;
use std::time::Duration;

use spinney::http::{Running, Server};
use spinney::testing::internals::Proxy;
use spinney::{Connector, Error, Store};

use crate::support::addresses::listener;
use crate::support::run::Run as _;
use crate::support::this_program;

/// Variable that makes `any_store` return mirrors.
pub(crate) const VARIABLE: &str = "SPINNEY_ON_MIRROR";

/// Timeout of waits that must end earlier.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Member that serves mirrors.
struct Member {
    store: Store,
    server: Running,
}

impl Member {
    fn start() -> Self {
        Self::serve(Store::in_memory())
    }

    fn serve(store: Store) -> Self {
        // A mirror would learn the real URL, and bypass its proxy.
        let server = Server::new(store.clone()).client_urls(["unix:none"]).listen(listener());
        Self { server: server.start().unwrap(), store }
    }

    fn connector(&self) -> Connector {
        Store::connector([format!("http://{}", self.server.addresses()[0])]).request_timeout(TIMEOUT)
    }

    fn mirror(&self, prefix: &str) -> Store {
        self.connector().mirror(prefix).connect().unwrap()
    }

    /// Returns a mirror whose connection passes a proxy.
    fn mirror_behind_proxy(&self, prefix: &str) -> (Store, Proxy) {
        let proxy = Proxy::start(self.server.addresses()[0]);
        let connector = Store::connector([format!("http://{}", proxy.address())]).request_timeout(TIMEOUT);
        (connector.mirror(prefix).connect().unwrap(), proxy)
    }
}

/// Returns a mirror of all keys of `store`. Its server runs until the thread of the test exits.
pub(crate) fn mirror_for_this_test(store: Store) -> Store {
    thread_local!(static MEMBERS: RefCell<Vec<Member>> = RefCell::default());
    let member = Member::serve(store);
    let mirror = member.connector().connect().unwrap();
    MEMBERS.with_borrow_mut(|members| members.push(member));
    mirror
}

#[track_caller]
fn assert_not_mirrored<T>(result: Result<T, Error>, expected: &str) {
    match result.map(drop) {
        Err(Error::NotMirrored { key }) => assert_eq!(key, expected),
        other => panic!("{other:?}"),
    }
}

/// Rerun one of these tests with `SPINNEY_ON_MIRROR=1 cargo test --all-features --test api NAME`.
#[test]
#[ignore = "long"]
fn the_tests_of_stores_settings_and_locks_pass_on_a_mirror() {
    let mut tests = this_program::command();
    tests.env(VARIABLE, "1").args([
        "store::",
        "history::undo::",
        "waiting::",
        "settings::",
        "locks::",
        "queue::",
        "contention::",
        "subscriptions::entries::",
    ]);
    // These modules open no mirror, or open their own.
    for module in [
        "on_mirror::",
        "_version::",
        "locks::model::",
        "jobs::model::",
        "settings::invariants::",
        "settings::file_writers::",
        "settings::round_trip::",
    ] {
        tests.args(["--skip", module]);
    }
    let output = tests.run();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && !text.contains(" 0 passed"), "{text}");
}
