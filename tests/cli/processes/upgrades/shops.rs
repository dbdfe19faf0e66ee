//! Runs the program [`shop`], and checks that this version recognises what that program has stored with 0.11.

use std::net::SocketAddr;
use std::time::Duration;

use spinney::{Node, Store, TaskState};

use super::programs::shop::{self, DIR_VARIABLE, Mail, PASSWORD, URL_VARIABLE, User};
use super::{OldRelease, client, succeed};
use crate::processes::cluster::url;
use crate::servers::{Server, spinney};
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
    check_queue(&store);
}

/// Checks that the queue has kept its order, its attempts and its claim.
fn check_queue(store: &Store) {
    let queue = store.queue::<Mail>("/shop/mail").unwrap();
    let tasks = queue.tasks().unwrap().map(Result::unwrap);
    let listed = Vec::from_iter(tasks.map(|task| (task.value.to, task.attempts, task.state)));
    let expected = [
        ("claimed", 1, TaskState::Running { worker: String::new() }),
        ("dropped", 2, TaskState::Ready),
        ("third", 0, TaskState::Ready),
        ("fourth", 0, TaskState::Ready),
    ];
    assert_eq!(listed, expected.map(|(to, attempts, state)| (to.to_owned(), attempts, state)));

    let holder = store.list("/shop/mail/workers").unwrap().remove(0);
    let finish = |to: &str, attempts: u32| {
        let claim = queue.try_claim().wait().unwrap().unwrap();
        assert_eq!((claim.task().to.as_str(), claim.attempts()), (to, attempts));
        assert!(claim.lock().token() > holder.created());
        store.transact(|txn| txn.finish(&claim)).wait().unwrap();
    };
    queue.push(&Mail { to: "new".to_owned() }).wait().unwrap();
    finish("dropped", 3);
    finish("third", 1);

    // The claim ends, as if it had expired.
    store.delete(holder.key()).unwrap();
    finish("claimed", 2);
    finish("fourth", 1);
    finish("new", 1);
    let left = store.get("/shop/mail");
    assert!(left.iter().flat_map(Node::descendants).all(Node::is_dir), "{left:?}");
}

/// Writes the keys of the queue of [`shop`] as 0.11 did, so that this runs without that release.
#[test]
fn the_keys_of_a_queue_of_0_11_are_read() {
    let store = Store::in_memory();
    for (number, (to, attempts)) in
        [("claimed", 1), ("dropped", 2), ("third", 0), ("fourth", 0)].iter().enumerate()
    {
        // The ids of one millisecond are in no order.
        let id = format!("1a3185c5000{:016x}", 9 - number);
        store.set(format!("/shop/mail/tasks/{id}/to"), *to).unwrap();
        let ticket = store.create_in_order("/shop/mail/order", &id).unwrap().node.clone();
        if *attempts > 0 {
            let contender = format!("shared {number:032x}\n");
            let worker = store.create_in_order("/shop/mail/workers", &contender).unwrap().node.clone();
            let record = format!("1 {attempts} {}", worker.created().get());
            store.set(format!("/shop/mail/claims/{}", ticket.name()), &record).unwrap();
            if *to == "dropped" {
                store.delete(worker.key()).unwrap();
            }
        }
    }
    check_queue(&store);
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
