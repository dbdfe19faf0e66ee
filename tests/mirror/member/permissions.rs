//! Users and roles, and the directory in which the store keeps them.

use std::thread;

use spinney::internals::mirror::{CallOutput, Fence, Hello, MirrorCall};
use spinney::internals::tree::{
    Check, Command, Delete, Expect, Operation, Purpose, PutCommand, PutMode, Transaction,
};
use spinney::{Error, Index};

use super::wire::{Wire, basic, hello, put, set};
use super::{Member, key};
use crate::support::http_client::Client;
use crate::support::quick_and_long;

const ROOT: &str = "root:secret";
const WEB: &str = "web:word";

/// Sends a request to `/v2/auth` as root.
fn administer(member: &Member, method: &str, path: &str, json: &str) {
    let mut client = Client::new(member.address).unwrap();
    let headers = [("Authorization", &*basic(ROOT))];
    client.send(method, &format!("/v2/auth/{path}"), &headers, Some(json.as_bytes())).unwrap();
    let response = client.read_response(method).unwrap();
    assert!(response.head.status < 300, "{}", response.text());
}

/// Starts a member whose user `web` may read and write `/app`, and whose guests may read `/public` and `/exact`.
/// Authentication is not enabled yet.
fn member_with_users() -> Member {
    let member = Member::start();
    let web = r#"{"role": "web", "permissions": {"kv": {"read": ["/app/*"], "write": ["/app/*"]}}}"#;
    let guest = r#"{"role": "guest", "permissions": {"kv": {"read": ["/public/*", "/exact"]}}}"#;
    administer(&member, "PUT", "roles/web", web);
    administer(&member, "PUT", "roles/guest", guest);
    administer(&member, "PUT", "users/root", r#"{"user": "root", "password": "secret"}"#);
    administer(&member, "PUT", "users/web", r#"{"user": "web", "password": "word", "roles": ["web"]}"#);
    member
}

fn member_with_authentication() -> Member {
    let member = member_with_users();
    administer(&member, "PUT", "enable", "");
    member
}

fn mirror_as(member: &Member, user: Option<&str>, prefixes: &[&str]) -> Wire {
    Wire::upgrade(member.address, user).unwrap().ready(hello(prefixes))
}

fn check(path: &str, expect: Expect) -> MirrorCall {
    let checks = vec![Check { key: key(path), expect }];
    MirrorCall::Write(Command::Transaction(Transaction {
        checks,
        operations: Vec::new(),
        purpose: Purpose::Edit,
    }))
}

#[test]
fn no_byte_of_the_stores_own_directory_is_sent_even_to_root() {
    let member = member_with_authentication();
    let before = member.store.set("/app/a", 1).unwrap().index();
    let mut wire = mirror_as(&member, Some(ROOT), &["/"]);
    administer(&member, "PUT", "users/late", r#"{"user": "late", "password": "word"}"#);
    member.store.set("/app/a", 2).unwrap();

    assert!(
        matches!(wire.call(MirrorCall::Node(key("/"))), Ok(CallOutput::Node(root)) if root.descendants_with_hidden().count() == 2)
    );
    assert!(matches!(wire.call(check("/", Expect::Absent)), Err(Error::CompareFailed { .. })));
    assert!(
        matches!(wire.call(MirrorCall::Revert(key("/"), before, String::new())), Ok(CallOutput::Changes(changes)) if changes.len() == 1)
    );
    assert!(!wire.has_received("_spinney"));

    let (index, user) = (member.store.index(), "/_spinney/auth/users/root");
    let remove = Delete { key: key("/_spinney"), dir: true, recursive: true, condition: None };
    for call in [
        MirrorCall::Node(key(user)),
        MirrorCall::Revert(key("/_spinney"), before, String::new()),
        MirrorCall::Members(key("/_spinney")),
        MirrorCall::Edits(key("/_spinney")),
        MirrorCall::NodeAt(key(user), before),
        set("/_spinney/auth/enabled", "false"),
        MirrorCall::Write(Command::Delete(remove)),
        check(user, Expect::Index(Index::new(1))),
    ] {
        assert!(matches!(wire.call(call.clone()), Err(Error::Unauthorized { .. })), "{call:?}");
    }
    assert!(wire.call(check("/", Expect::Unchanged { since: index, nodes: 1 })).is_err());
    assert_eq!(member.store.index(), index);
    assert!(member.store.get(user).unwrap().text().unwrap().contains("argon2"));
    assert!(!["argon2", "users", "late", "enabled"].iter().any(|text| wire.has_received(text)));
}

#[test]
fn a_prefix_needs_the_permission_for_a_recursive_read_and_a_refusal_names_it() {
    let member = member_with_authentication();
    assert_eq!(Wire::upgrade(member.address, Some("web:wrong")).err(), Some(401));
    for (user, allowed, refused) in [
        (Some(WEB), "/app", "/apple"),
        (Some(WEB), "/app/a", "/public"),
        (None, "/public", "/exact"),
        (None, "/public", "/"),
    ] {
        mirror_as(&member, user, &[allowed]);
        let error =
            Wire::upgrade(member.address, user).unwrap().greet(hello(&[allowed, refused])).unwrap_err();
        assert!(matches!(error, Error::Unauthorized { .. }), "{error}");
        assert!(error.to_string().contains(&format!("read {refused} with")), "{error}");
    }
}

#[test]
fn a_guest_reads_and_writes_no_more_than_its_role_allows() {
    let member = member_with_authentication();
    let index = member.store.txn().set("/exact/below", "private").set("/app/a", "private").commit().unwrap()
        [1]
    .index();
    let mut guest = Wire::upgrade(member.address, None).unwrap();
    let fence = Some(Fence { connection: hello(&[]).connection, until: member.store.now() });
    assert!(!guest.greet(Hello { fence, ..hello(&["/public"]) }).unwrap().is_fenced);
    guest.read_until(index);
    for call in [
        MirrorCall::Node(key("/exact")),
        MirrorCall::Node(key("/app/a")),
        MirrorCall::Revert(key("/public"), index, String::new()),
        MirrorCall::Applied(key("/app"), index),
        set("/public/a", "1"),
        check("/public", Expect::Absent),
    ] {
        assert!(matches!(guest.call(call.clone()), Err(Error::Unauthorized { .. })), "{call:?}");
    }
    assert!(!guest.has_received("private") && member.store.index() == index);
}

#[test]
fn a_mirror_that_loses_its_permission_to_read_is_disconnected_before_the_next_change() {
    let revoke = r#"{"role": "web", "revoke": {"kv": {"read": ["/app/*"]}}}"#;
    for (user, method, path, json) in [
        (Some(WEB), "PUT", "roles/web", revoke),
        (Some(WEB), "PUT", "users/web", r#"{"user": "web", "password": "another"}"#),
        (Some(WEB), "DELETE", "users/web", ""),
        (Some("web:never verified"), "PUT", "enable", ""),
        (None, "PUT", "enable", ""),
    ] {
        let member = if path == "enable" { member_with_users() } else { member_with_authentication() };
        let (mut wire, mut root) =
            (mirror_as(&member, user, &["/app"]), mirror_as(&member, Some(ROOT), &["/app"]));
        administer(&member, method, path, json);
        root.read_until(member.store.set("/app/a", "afterwards").unwrap().index());
        assert!(matches!(wire.read_to_goodbye(), Some(Some(Error::Unauthorized { .. }))), "{path} {json}");
        assert!(root.has_received("afterwards") && !wire.has_received("afterwards"));
    }
}

#[test]
fn a_permission_to_write_ends_with_its_revocation() {
    let member = member_with_authentication();
    let mut wire = mirror_as(&member, Some(WEB), &["/app"]);
    wire.call(set("/app/a", "1")).unwrap();
    assert!(matches!(wire.call(set("/other", "1")), Err(Error::Unauthorized { .. })));
    administer(&member, "PUT", "roles/web", r#"{"role": "web", "revoke": {"kv": {"write": ["/app/*"]}}}"#);
    assert!(matches!(wire.call(set("/app/a", "2")), Err(Error::Unauthorized { .. })));
}

/// Each verification would take a thread and 19 MiB for tens of milliseconds.
fn a_herd_of_one_user_is_admitted(mirrors: usize) {
    const THREADS: usize = 50;
    let member = member_with_authentication();
    let connect =
        || (0..mirrors / THREADS).map(|_| mirror_as(&member, Some(WEB), &["/app"])).collect::<Vec<_>>();
    let mut herd: Vec<Wire> = thread::scope(|scope| {
        [(); THREADS]
            .map(|()| scope.spawn(connect))
            .into_iter()
            .flat_map(|thread| thread.join().unwrap())
            .collect()
    });
    // The new record of the user lets all mirrors verify their password again, at the same moment.
    administer(&member, "PUT", "users/web", r#"{"user": "web", "grant": ["guest"]}"#);
    let index = member.store.set("/app/a", 1).unwrap().index();
    herd.iter_mut().for_each(|wire| wire.read_until(index));
}

quick_and_long!(a_herd_of_one_user_is_admitted, 50, 400);

#[test]
fn an_insert_replaces_a_directory_only_with_the_permission_for_its_content() {
    let member = member_with_authentication();
    administer(&member, "PUT", "roles/web", r#"{"role": "web", "grant": {"kv": {"write": ["/limits/a"]}}}"#);
    let mut wire = mirror_as(&member, Some(WEB), &["/app"]);
    let mut replace = |path| {
        let put = Operation::Put(PutCommand { mode: PutMode::Replace, ..put(path, "1") });
        wire.call(MirrorCall::Write(Command::Transaction(Transaction::of(vec![put]))))
    };
    replace("/limits/a").unwrap();

    member.store.txn().delete("/limits/a").set("/limits/a/other", 1).set("/app/a/own", 1).commit().unwrap();
    assert!(matches!(replace("/limits/a"), Err(Error::Unauthorized { .. })));
    replace("/app/a").unwrap();
    assert!(member.store.get("/limits/a/other").is_ok() && !member.store.get("/app/a").unwrap().is_dir());
}
