//! Runs the program [`shop`], and checks that this version recognises what that program has stored with 0.11.

use std::net::SocketAddr;
use std::time::Duration;

use spinney::Store;

use super::content::force_snapshot;
use super::programs::shop::{self, DIR_VARIABLE, Mail, PASSWORD, URL_VARIABLE, User};
use super::stopped::{client, restore, stop};
use super::{OldRelease, succeed};
use crate::processes::cluster::url;
use crate::servers::{Server, spinney};
use crate::support::directory;
use crate::support::launcher::ignored_test;

/// Fills `dir` through a mirror of `old`, or else of this version.
pub(super) fn write_shop(old: Option<&OldRelease>, server: SocketAddr, dir: &str) {
    let mut command =
        old.map_or_else(|| ignored_test("processes::upgrades::shops::child"), |old| old.program("shop"));
    succeed(command.env(URL_VARIABLE, url(server)).env(DIR_VARIABLE, dir));
}

/// Runs the program, if [`write_shop`] has started this process.
#[test]
#[ignore = "runs in a child process"]
fn child() {
    if std::env::var_os(DIR_VARIABLE).is_some() {
        shop::main().unwrap();
    }
}

/// Calls `check` with three servers of this version, which have read `/shop` from a log, a snapshot and a backup of `old`.
pub(super) fn with_upgraded_shops(old: &OldRelease, check: impl Fn(&Server)) {
    let files = directory();
    let backup = files.path().join("backup");
    for has_snapshot in [false, true] {
        let server = Server::serve(old.program("spinney"), directory(), old.flags());
        write_shop(Some(old), server.address(), "/shop");
        if has_snapshot {
            force_snapshot(old, &[server.address()]);
            succeed(client(old.program("spinney"), server.address()).args(["snapshot", "save"]).arg(&backup));
        }
        check(&Server::serve(spinney(), stop(server, "KILL"), old.flags()));
    }
    check(&restore(old, &backup));
}

fn connect(server: &Server) -> Store {
    Store::connector([url(server.address())]).request_timeout(Duration::from_secs(60)).connect().unwrap()
}

/// Checks that the secret is masked, that the held keys are still held, and that the queue goes on.
pub(super) fn check_use(server: &Server) {
    let run = |words: &[&str]| succeed(client(spinney(), server.address()).args(words));
    let shown = run(&["tree", "/shop"]) + &run(&["history", "/shop"]);
    assert!(shown.contains("Ada") && !shown.contains(PASSWORD), "{shown}");
    let exported = run(&["export", "/shop"]);
    assert!(exported.contains(PASSWORD) && !exported.contains("10.0.0.1"), "{exported}");

    let store = connect(server);
    let ada = store.table::<User>("/shop/users").unwrap().get("ada").unwrap().unwrap();
    assert_eq!(ada.password.expose(), PASSWORD);
    assert!(store.lock("/shop/lock").try_acquire().wait().unwrap().is_none());

    let queue = store.queue::<Mail>("/shop/mail").unwrap();
    let claim = queue.claim().wait().unwrap();
    assert_eq!((claim.task().to.as_str(), claim.attempts()), ("second", 1));
    store.transact(|txn| txn.finish(&claim)).wait().unwrap();
    assert_eq!(queue.len(), 1);
}

/// Checks that a revert of `/shop` to the time at which it had only its port leaves the queue and the held keys alone.
pub(super) fn check_revert(server: &Server) {
    let store = connect(server);
    let files = |dir: &str| {
        let dir = store.get_latest(dir).unwrap();
        Vec::from_iter(dir.descendants().map(|node| (node.key().clone(), node.modified())))
    };
    let before = ["/shop/mail", "/shop/lock"].map(files);

    let index = store.get("/shop/port").unwrap().modified();
    store.set("/shop/port", 81).unwrap();
    store.revert("/shop", index).wait().unwrap();

    assert_eq!(store.get("/shop/port").unwrap().text(), Some("80"));
    assert!(store.get("/shop/users").is_err());
    assert_eq!(store.get("/shop/web").unwrap().text(), Some("10.0.0.1"));
    assert_eq!(["/shop/mail", "/shop/lock"].map(files), before);
}
