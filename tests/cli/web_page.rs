//! The web page of `serve` and `proxy`: its flag, and its routes through a proxy. `tests/ui` has the page itself.

use crate::history::Proxy;
use crate::servers::{Server, spinney};
use crate::support::http_client::Client;

fn connect(url: &str) -> Client {
    Client::new(url.strip_prefix("http://").unwrap().parse().unwrap()).unwrap()
}

fn status(url: &str, target: &str) -> u16 {
    connect(url).call("GET", target, None).unwrap().head.status
}

#[test]
fn a_flag_a_variable_or_the_config_file_turns_the_page_off() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let directory = tempfile::tempdir().unwrap();
    let options = format!(
        "ui: false\nlisten-client-urls: http://127.0.0.1:0\ndata-dir: {}",
        directory.path().join("data").display()
    );
    std::fs::write(file.path(), options).unwrap();
    let mut with_variable = spinney();
    with_variable.env("ETCD_UI", "false");
    for (server, expected) in [
        (Server::spinney(&[]), 200),
        (Server::spinney(&["--ui"]), 200),
        (Server::spinney(&["--ui=false"]), 404),
        (Server::serve(with_variable, tempfile::tempdir().unwrap(), &[]), 404),
        (Server::spinney(&["--config-file", file.path().to_str().unwrap()]), 404),
    ] {
        assert_eq!(status(&server.url, "/ui/"), expected);
    }
}

#[test]
fn a_proxy_has_a_page_and_a_flag_of_its_own() {
    let server = Server::spinney(&[]);
    assert_eq!(status(&Proxy::start(&server, &["--ui=false"]).url, "/ui/"), 404);
    let proxy = Proxy::start(&server, &[]);
    drop(server);
    assert_eq!(status(&proxy.url, "/ui/"), 200);
}

#[test]
fn the_page_of_a_proxy_writes_and_follows_changes() {
    let server = Server::spinney(&["--ui=false", "--cors", "https://admin.example.com"]);
    let proxy = Proxy::start(&server, &["--proxy-dial-timeout", "30000"]);
    let mut stream = connect(&proxy.url);
    stream.send("GET", "/spinney/v1/changes", &[], None).unwrap();
    assert_eq!(stream.head().unwrap().status, 200);
    for (origin, expected) in [("http://other.example", 403), ("http://localhost", 200)] {
        let (mut client, body) = (connect(&proxy.url), br#"{"operations": [{"set": "/a", "value": "1"}]}"#);
        client.send("POST", "/spinney/v1/txn", &[("Origin", origin)], Some(body)).unwrap();
        assert_eq!(client.head().unwrap().status, expected);
    }
    let mut lines = std::iter::from_fn(|| stream.chunk().unwrap());
    assert!(lines.any(|line| String::from_utf8_lossy(&line).contains(r#""keys":["/a"]"#)));
}
