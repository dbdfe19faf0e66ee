//! Wrong options, credentials and servers: each error names the cause and the remedy.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use base64::Engine as _;
use spinney::http::Server;
use spinney::testing::internals::Proxy;
use spinney::{Connector, Error, Event, Index, Store};

use super::{LONG_TIMEOUT, Member, url, wait_for_problem, wait_for_text};
use crate::support::addresses::listener;
use crate::support::http_client::Client;

pub(super) const PASSWORD: &str = "open sesame";

#[track_caller]
fn assert_says(error: &Error, parts: &[&str]) {
    let text = format!("{error} {error:?}");
    assert!(parts.iter().all(|part| text.contains(part)) && !text.contains("sesame"), "{text}");
}

fn administer(member: &Member, path: &str, json: &str) {
    let mut client = Client::new(member.server.addresses()[0]).unwrap();
    let root = format!("Basic {}", base64::prelude::BASE64_STANDARD.encode("root:secret"));
    client
        .send("PUT", &format!("/v2/auth/{path}"), &[("Authorization", &root)], Some(json.as_bytes()))
        .unwrap();
    let response = client.read_response("PUT").unwrap();
    assert!(response.head.status < 300, "{}", response.text());
}

fn set_password(member: &Member, password: &str) {
    administer(member, "users/web", &format!(r#"{{"user": "web", "password": "{password}"}}"#));
}

/// Starts a member whose user `web` may read and write `/app`, and whose guests may read `/public`.
pub(super) fn member_with_users() -> Member {
    let member = Member::start();
    let permissions = r#"{"role": "web", "permissions": {"kv": {"read": ["/app/*"], "write": ["/app/*"]}}}"#;
    administer(&member, "roles/web", permissions);
    administer(
        &member,
        "roles/guest",
        r#"{"role": "guest", "permissions": {"kv": {"read": ["/public/*"]}}}"#,
    );
    administer(&member, "users/root", r#"{"user": "root", "password": "secret"}"#);
    administer(
        &member,
        "users/web",
        &format!(r#"{{"user": "web", "password": "{PASSWORD}", "roles": ["web"]}}"#),
    );
    administer(&member, "enable", "");
    member
}

/// Connects to a server that handles each request as `respond` says.
fn connect_to(respond: impl Fn(&str) -> &'static [u8] + Sync) -> Error {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, is_over) = (listener.local_addr().unwrap(), AtomicBool::new(false));
    thread::scope(|scope| {
        scope.spawn(|| {
            for mut stream in listener.incoming().flatten().take_while(|_| !is_over.load(Ordering::SeqCst)) {
                let mut request = [0; 4096];
                let count = stream.read(&mut request).unwrap_or(0);
                let _ = stream.write_all(respond(&String::from_utf8_lossy(&request[..count])));
            }
        });
        // The error must come without this timeout.
        let result = Store::connector([url(address)]).request_timeout(Duration::from_secs(600)).connect();
        is_over.store(true, Ordering::SeqCst);
        drop(std::net::TcpStream::connect(address));
        result.unwrap_err()
    })
}

#[test]
fn invalid_options_are_refused_before_connecting() {
    let to = |url: &str| Store::connector([url]);
    let valid = || to("http://127.0.0.1:1");
    let cases: [(Connector, &[&str]); 11] = [
        (Store::connector([""; 0]), &["`urls`", "at least one"]),
        (to("127.0.0.1:1,127.0.0.1:2"), &["`urls`", "http://HOST:PORT"]),
        (to("http://web:open sesame@127.0.0.1:1"), &["option `user`"]),
        (to("https://127.0.0.1:1"), &["`tls`", "connect-tls"]),
        (valid().mirror("/app/*"), &["`mirror`", "leave out `/*`"]),
        (valid().mirror("/_spinney/auth"), &["`mirror`", "reserved"]),
        ((0..65).fold(valid(), |all, n| all.mirror(format!("/{n}"))), &["65", "64"]),
        (valid().user("a:b", PASSWORD), &["`user`"]),
        (valid().name("x".repeat(257)), &["`name`", "256"]),
        (valid().request_timeout(Duration::ZERO), &["`request_timeout`"]),
        (valid().cache(std::env::temp_dir()), &["`cache`", "directory"]),
    ];
    for (connector, parts) in cases {
        assert!(!format!("{connector:?}").contains("sesame"));
        let error = connector.connect().unwrap_err();
        assert!(matches!(error, Error::InvalidSetting { .. }), "{error}");
        assert_says(&error, parts);
    }
}

#[test]
fn wrong_credentials_and_missing_permissions_are_named() {
    let member = member_with_users();
    let web = || member.connector().user("web", PASSWORD);
    for (connector, parts) in [
        (
            member.connector().user("web", "sesame").mirror("/app"),
            &["\"web\"", "password", "option `user`"][..],
        ),
        (web().mirror("/app").mirror("/jobs"), &["/jobs"]),
        (member.connector().mirror("/app"), &["/app", "guest", "option `user`"]),
    ] {
        let error = connector.connect().unwrap_err();
        assert!(matches!(error, Error::Unauthorized { .. }), "{error}");
        assert_says(&error, parts);
    }
    let mut client = Client::new(member.server.addresses()[0]).unwrap();
    client.send("GET", "/metrics", &[], None).unwrap();
    let metrics = client.read_response("GET").unwrap().text().to_string();
    let refused = metrics.lines().find_map(|line| line.strip_prefix("spinney_mirrors_refused_total "));
    assert!(refused.unwrap().parse::<u64>().unwrap() >= 3, "{refused:?}");

    let mirror = web().mirror("/app").connect().unwrap();
    mirror.set("/app/a", 1).unwrap();
    assert!(matches!(mirror.set("/jobs/a", 1), Err(Error::Unauthorized { .. })));
}

#[test]
fn an_open_mirror_keeps_trying_after_its_password_was_refused() {
    let member = member_with_users();
    let mirror = member.connector().user("web", PASSWORD).mirror("/app").connect().unwrap();
    set_password(&member, "other");
    member.link.close_connections();
    wait_for_problem(&mirror, "password");
    set_password(&member, PASSWORD);
    member.store.set("/app/a", 1).unwrap();
    wait_for_text(&mirror, "/app/a", "1");
}

#[test]
fn a_mirror_logs_in_at_an_advertised_address_of_its_cluster() {
    let member = member_with_users();
    let first =
        Server::new(member.store.clone()).client_urls([member.url()]).listen(listener()).start().unwrap();
    let link = Proxy::start(first.addresses()[0]);
    let connector = Store::connector([url(link.address())]).request_timeout(LONG_TIMEOUT);
    let mirror = connector.user("web", PASSWORD).mirror("/app").connect().unwrap();

    drop((link, first));
    member.store.set("/app/a", 1).unwrap();
    wait_for_text(&mirror, "/app/a", "1");
}

#[test]
fn a_server_does_not_hash_the_passwords_of_mirrors_that_have_left() {
    let member = member_with_users();
    let mut streams = Vec::new();
    for number in 0..20 {
        let user = base64::prelude::BASE64_STANDARD.encode(format!("web:{number}"));
        let request = format!(
            "GET /spinney/v1/mirror HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: spinney-mirror/2\r\n\
             Authorization: Basic {user}\r\n\r\n"
        );
        let mut stream = std::net::TcpStream::connect(member.server.addresses()[0]).unwrap();
        stream.set_read_timeout(Some(LONG_TIMEOUT)).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        streams.push(stream);
    }
    // A password that was hashed gets status 401.
    assert!(
        streams.iter().any(|stream| std::io::read_to_string(stream).unwrap().starts_with("HTTP/1.1 408"))
    );
}

#[test]
fn a_server_that_serves_no_mirrors_is_told_apart() {
    const NOT_FOUND: &[u8] = b"HTTP/1.1 404 Not Found\r\n\r\n404 page not found\n";
    assert_says(&connect_to(|_| NOT_FOUND), &["127.0.0.1", "etcd", "outdated Spinney", "spinney serve"]);
    assert_says(&connect_to(|_| b"\x15\x03\x03\0\x02\x02\x32"), &["HTTP", "scheme"]);
    assert_says(&connect_to(|_| b"HTTP/1.1 426 Upgrade Required\r\n\r\n"), &["upgrade"]);
    assert_says(&connect_to(|_| b"HTTP/1.1 101 Switching Protocols\r\n\r\n\xff\xff\xff\xff"), &["limit"]);
}

#[test]
fn a_status_that_will_not_change_ends_the_search_with_advice() {
    assert_says(&connect_to(|_| b"HTTP/1.1 400 Bad Request\r\n\r\n"), &["status 400", "https://"]);
    assert_says(&connect_to(|_| b"HTTP/1.1 501 Not Implemented\r\n\r\n"), &["proxy", "--readonly"]);
    assert_says(&connect_to(|_| b"HTTP/1.1 302 Found\r\n\r\n"), &["status 302", "check that the URL"]);
}

#[test]
fn a_mirror_enforces_limits_of_its_own() {
    let member = Member::start();
    let mirror = member.connector().key_bytes(10).transaction_bytes(500).connect().unwrap();
    let error = mirror.set("/longer/than/ten", "1").unwrap_err();
    assert!(matches!(error, Error::TooLarge { setting: "key_bytes", .. }), "{error}");
    let error = mirror.txn().set("/a", "x".repeat(300)).set("/b", "x".repeat(300)).commit().unwrap_err();
    assert!(matches!(error, Error::TooLarge { setting: "transaction_bytes", .. }), "{error}");
}

#[test]
fn an_unreachable_member_is_skipped_and_is_an_error_if_it_is_the_only_one() {
    let (member, cut) = (Member::start(), Member::start());
    cut.link.cut();
    let connect = |urls: &[String]| Store::connector(urls).request_timeout(LONG_TIMEOUT).connect();
    (0..4).for_each(|_| drop(connect(&[cut.url(), member.url()]).unwrap()));
    let error = cut.connector().request_timeout(Duration::from_millis(200)).connect().unwrap_err();
    assert!(matches!(error, Error::NotConnected { .. }) && error.is_retryable(), "{error}");
}

#[test]
fn the_limits_of_mirror_and_member_apply() {
    let member = Member::of("n1", Store::builder().value_bytes(100_000).open().unwrap());
    let error = member.mirror("/").set("/a", vec![0; 100_001]).unwrap_err();
    assert!(matches!(error, Error::TooLarge { limit: 100_000, setting: "value_bytes", .. }), "{error}");
    member.store.set("/a", vec![0; 100_000]).unwrap();
    let error = member.connector().tree_bytes(1_000).history_bytes(0).connect().unwrap_err();
    assert_says(&error, &["`tree_bytes`", "mirror less"]);
}

#[test]
fn a_mirror_keeps_as_much_of_the_history_as_its_limits_allow() {
    let member = Member::start();
    let set = |_| member.store.set("/a", vec![0; 10_000]).unwrap().index();
    let indexes: Vec<_> = (0..50).map(set).collect();
    // Each change has the previous value, too.
    for (history_bytes, kept) in [(0, 0), (50_000, 2), (210_000, 10)] {
        let mirror = member.connector().tree_bytes(20_000).history_bytes(history_bytes).connect().unwrap();
        assert_eq!(mirror.get("/a").unwrap().modified(), indexes[49]);
        let is_kept = |index: &&Index| {
            let event =
                mirror.watch("/a").since(**index).start().map(|watch| watch.recv_timeout(LONG_TIMEOUT));
            matches!(event, Ok(Ok(Event::Change(change))) if change.index() == **index)
        };
        assert!(indexes.iter().filter(is_kept).eq(&indexes[50 - kept..]), "{history_bytes}");
    }
}

#[test]
fn a_mirror_takes_an_image_if_the_changes_that_it_has_missed_exceed_its_limits() {
    let member = Member::start();
    member.store.set("/a", "first").unwrap();
    let mirror = member.connector().tree_bytes(20_000).history_bytes(0).connect().unwrap();
    member.link.cut();
    (0..50).for_each(|_| drop(member.store.set("/a", vec![0; 10_000]).unwrap()));
    member.store.set("/a", "last").unwrap();
    member.link.heal();
    wait_for_text(&mirror, "/a", "last");
}
