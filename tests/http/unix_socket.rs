//! `Server::listen_unix`, and the file of its socket.

use std::fs;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Duration;

use spinney::Store;
use spinney::http::{Running, Server};

fn start(path: &Path) -> io::Result<Running> {
    Server::new(Store::in_memory()).listen_unix(path)?.start()
}

fn send(path: &Path, request: &str) -> BufReader<UnixStream> {
    let mut stream = UnixStream::connect(path).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    write!(stream, "{request} HTTP/1.0\r\nHost: any\r\n\r\n").unwrap();
    BufReader::new(stream)
}

fn rest(mut response: BufReader<UnixStream>) -> String {
    let mut text = String::new();
    response.read_to_string(&mut text).unwrap();
    text
}

#[test]
fn a_socket_serves_writes_and_watches_for_any_host_and_is_not_advertised() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("s");
    let server = Server::new(Store::in_memory()).host_whitelist(["other"]).listen_unix(&path).unwrap();
    let running = server.listen(std::net::TcpListener::bind("127.0.0.1:0").unwrap()).start().unwrap();
    let [address] = running.addresses() else { panic!("{:?}", running.addresses()) };
    let mut watch = send(&path, "GET /v2/keys/a?wait=true");
    watch.fill_buf().unwrap();
    assert!(rest(send(&path, "PUT /v2/keys/a?value=1")).starts_with("HTTP/1.0 201 "));
    assert!(rest(watch).contains(r#""value":"1""#));
    let machines = rest(send(&path, "GET /v2/machines"));
    assert!(machines.ends_with(&format!("\r\n\r\nhttp://{address}")), "{machines}");
    running.stop();
    assert!(!path.exists());
}

#[test]
fn a_server_takes_and_removes_no_socket_of_another() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("s");
    let first = start(&path).unwrap();
    assert_eq!(start(&path).unwrap_err().kind(), ErrorKind::AddrInUse);
    assert!(rest(send(&path, "GET /version")).contains("etcdserver"));

    fs::remove_file(&path).unwrap();
    let _second = start(&path).unwrap();
    first.stop();
    assert!(rest(send(&path, "GET /version")).contains("etcdserver"));
}

#[test]
fn an_unusable_path_is_named_with_the_reason_and_stays_as_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::write(path("file"), "data").unwrap();
    drop(UnixListener::bind(path("stale")).unwrap());
    std::os::unix::fs::symlink(path("stale"), path("link")).unwrap();
    for (name, reason) in [
        ("file", "is not a socket"),
        ("link", "is not a socket"),
        (".", "is not a socket"),
        ("missing/s", "its directory does not exist"),
        (&"s".repeat(120), "use one of up to 100"),
    ] {
        let error = start(&path(name)).unwrap_err().to_string();
        let beginning = format!("cannot listen on unix:{}: ", path(name).display());
        assert!(error.starts_with(&beginning) && error.contains(reason), "{error}");
    }
    assert_eq!(fs::read(path("file")).unwrap(), b"data");
    assert!(path("link").exists());
}
