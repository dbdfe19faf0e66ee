//! `POST /spinney/v1/txn`: atomic changes, checks, authorization and invalid requests.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::support::NEW_STORE_INDEX;
use spinney::Store;
use spinney::http::{Running, Server};

fn serve(store: &Store) -> Running {
    Server::new(store.clone()).listen(TcpListener::bind("127.0.0.1:0").unwrap()).start().unwrap()
}

/// Sends a request with `user` as its `Authorization` header. Returns the status and the body of the
/// response.
fn send_as(server: &Running, user: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    let mut connection = TcpStream::connect(server.addresses()[0]).unwrap();
    let length = body.len();
    let head =
        format!("{method} {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n");
    connection.write_all(format!("{head}{user}\r\n{body}").as_bytes()).unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

fn transact(server: &Running, body: &str) -> (u16, String) {
    send_as(server, "", "POST", "/spinney/v1/txn", body)
}

#[test]
fn changes_come_with_consecutive_indexes() {
    let store = Store::in_memory();
    let index = store.set("/a", "1").unwrap().index().get();
    let server = serve(&store);
    let body = format!(
        r#"{{"checks": [{{"key": "/a", "index": {index}}}, {{"key": "/b", "absent": true}}, {{"key": "a", "value": "1"}}],
            "operations": [{{"set": "/a", "value": "2"}}, {{"mkdir": "/d", "ttl": 100}}, {{"remove": "/d", "dir": true}}]}}"#
    );
    let (status, response) = transact(&server, &body);
    assert_eq!(status, 200, "{response}");
    let (first, last) = (index + 1, index + 3);
    let expected = format!(
        r#"{{"index":{last},"changes":[{{"action":"set","node":{{"key":"/a","value":"2","modifiedIndex":{first},"createdIndex":{first}}},"prevNode":"#
    );
    assert!(response.starts_with(&expected), "{response}");
    assert_eq!(store.index().get(), last);
    assert_eq!(store.get("/a").unwrap().text(), Some("2"));
    assert!(store.get("/d").is_err());
}

#[test]
fn a_transaction_can_raise_the_index() {
    let store = Store::in_memory();
    let server = serve(&store);
    let (status, response) =
        transact(&server, r#"{"operations": [{"set": "/a", "value": "1"}], "index": 500}"#);
    assert!(
        status == 200 && response.starts_with(r#"{"index":500,"changes":[{"action":"set""#),
        "{response}"
    );
    assert_eq!(
        transact(&server, r#"{"operations": [], "index": 600}"#),
        (200, "{\"index\":600,\"changes\":[]}\n".into())
    );
    let (_, response) = transact(&server, r#"{"operations": [{"set": "/a", "value": "2"}], "index": 7}"#);
    assert!(response.starts_with(r#"{"index":601,"#), "{response}");
    let (status, response) = send_as(&server, "", "GET", "/v2/keys/a?wait=true&waitIndex=599", "");
    assert!(status == 400 && response.contains(r#""errorCode":401"#), "{response}");
    let (status, response) = transact(&server, r#"{"operations": [], "index": 18446744073709551615}"#);
    assert!(status == 400 && response.contains("2^53"), "{response}");
    assert_eq!(store.index().get(), 601);
}

#[test]
fn a_failed_transaction_changes_nothing() {
    let store = Store::in_memory();
    store.set("/a", "1").unwrap();
    let (server, index) = (serve(&store), store.index());
    for check in [r#""index": 77"#, r#""value": "2""#, r#""absent": true"#] {
        let body = format!(r#"{{"checks": [{{"key": "/a", {check}}}], "operations": [{{"remove": "/a"}}]}}"#);
        let (status, response) = transact(&server, &body);
        assert_eq!(status, 412, "{response}");
        assert!(
            response.starts_with(r#"{"errorCode":101,"message":"Compare failed","cause":"/a"#),
            "{response}"
        );
    }
    let (status, _) =
        transact(&server, r#"{"operations": [{"set": "/b", "value": "1"}, {"remove": "/none"}]}"#);
    assert_eq!(status, 404);
    assert!(store.get("/b").is_err());
    assert_eq!(store.index(), index);
}

#[test]
fn a_dry_run_gives_the_error_of_the_transaction_and_writes_nothing() {
    let store = Store::builder().transaction_bytes(1_000).open().unwrap();
    let (server, index) = (serve(&store), store.index());
    let large = "x".repeat(2_000);
    let good = format!(r#"{{"dry_run": true, "operations": [{{"set": "/a", "value": "{large}"}}]}}"#);
    let (status, response) = transact(&server, &good);
    assert!(status == 200 && response.ends_with(",\"changes\":[]}\n"), "{response}");
    let bad = r#"{"dry_run": true, "operations": [{"set": "/a", "value": "1"}, {"remove": "/none"}]}"#;
    let (status, response) = transact(&server, bad);
    assert!(status == 404 && response.contains("/none"), "{response}");
    assert!(store.get("/a").is_err() && store.index().get() <= index.get().max(NEW_STORE_INDEX));
}

#[test]
fn invalid_requests_are_refused() {
    let store = Store::in_memory();
    let server = serve(&store);
    for body in [
        "",
        "[]",
        "{}",
        r#"{"operations": [{"set": "/a"}]}"#,
        r#"{"operations": [{"remove": "/a", "bogus": 1}]}"#,
        r#"{"operations": [], "bogus": 1}"#,
        r#"{"checks": [{"key": "/a"}], "operations": []}"#,
        r#"{"checks": [{"key": "/a", "index": 1, "absent": true}], "operations": []}"#,
    ] {
        let (status, response) = transact(&server, body);
        assert!(status == 400 && response.starts_with("{\"errorCode\":2"), "{body}: {status} {response}");
    }
    assert_eq!(send_as(&server, "", "GET", "/spinney/v1/txn", "").0, 405);
    assert_eq!(store.index().get(), NEW_STORE_INDEX);
}

#[test]
fn the_error_for_invalid_json_names_the_field() {
    let server = serve(&Store::in_memory());
    let (status, response) =
        transact(&server, r#"{"operations": [{"set": "/a", "value": "1", "ttl": "5"}]}"#);
    assert!(
        status == 400 && response.contains("operation 1: field `ttl`: expected a whole number"),
        "{response}"
    );
}

#[test]
fn a_transaction_needs_write_permission_for_every_key() {
    let store = Store::in_memory();
    let server = serve(&store);
    let put = |path: &str, body: &str| assert!(send_as(&server, "", "PUT", path, body).0 < 300, "{path}");
    put("/v2/auth/users/root", r#"{"user": "root", "password": "rp"}"#);
    let role = r#"{"role": "app", "permissions": {"kv": {"read": [], "write": ["/app/*"]}}}"#;
    put("/v2/auth/roles/app", role);
    put("/v2/auth/users/amy", r#"{"user": "amy", "password": "pw", "roles": ["app"]}"#);
    put("/v2/auth/enable", "");
    assert!(
        send_as(&server, "Authorization: Basic cm9vdDpycA==\r\n", "DELETE", "/v2/auth/roles/guest", "").0
            < 300
    );

    let amy = "Authorization: Basic YW15OnB3\r\n";
    let allowed =
        r#"{"checks": [{"key": "app/a", "absent": true}], "operations": [{"set": "/app/a", "value": "1"}]}"#;
    assert_eq!(transact(&server, allowed).0, 401, "the role of guests is deleted");
    let (status, response) = send_as(&server, amy, "POST", "/spinney/v1/txn", allowed);
    assert_eq!(status, 200, "{response}");
    for forbidden in [
        r#"{"operations": [{"set": "/app/a", "value": "1"}, {"set": "/b", "value": "1"}]}"#,
        r#"{"checks": [{"key": "/b", "absent": true}], "operations": [{"set": "/app/a", "value": "1"}]}"#,
        r#"{"operations": [{"remove": "/app", "recursive": true}]}"#,
        r#"{"operations": [{"set": "/app/a", "value": "1"}], "index": 1000}"#,
        r#"{"operations": [{"set": "/app/../b", "value": "1"}]}"#,
    ] {
        let (status, response) = send_as(&server, amy, "POST", "/spinney/v1/txn", forbidden);
        assert!(status == 401 || status == 400, "{forbidden}: {status} {response}");
    }
    assert!(store.get("/b").is_err());
}

#[test]
fn a_write_states_facts_and_only_a_client_that_asks_sees_them() {
    let store = Store::in_memory();
    let server = serve(&store);
    let get = |header, key: &str| send_as(&server, header, "GET", &format!("/v2/keys{key}"), "").1;
    let facts = |key| get("X-Spinney-Facts: ask\r\n", key);

    let operations = r#"[{"set": "/word", "value": "a", "secret": true}, {"set": "/word", "value": "b", "secret": false},
        {"mkdir": "/mail/order", "queue": true}, {"set": "/host", "value": "up", "ttl": 600}]"#;
    assert_eq!(transact(&server, &format!(r#"{{"operations": {operations}}}"#)).0, 200);
    assert!(facts("/word").contains(r#""value":"b","role":"data","secret":true,"#), "{}", facts("/word"));
    assert!(facts("/mail").contains(r#""role":"queue""#));
    assert!(facts("/host").contains(r#""role":"data""#));
    store.put("/host").ttl(std::time::Duration::from_secs(600)).refresh().send().unwrap();
    assert!(facts("/host").contains(r#""role":"keptAlive""#));
    assert!(!get("", "/").contains("role") && !get("", "/").contains("secret"));

    for operation in
        [r#"{"mkdir": "/other", "queue": true}"#, r#"{"set": "/order", "value": "", "queue": true}"#]
    {
        let (status, body) = transact(&server, &format!(r#"{{"operations": [{operation}]}}"#));
        assert!(status == 400 && body.contains("cannot belong to a queue"), "{body}");
    }
}
