//! The cache file.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use spinney::internals::mirror::Cache;
use spinney::{Connector, Error, Store};

use super::{Member, text, wait_for_problem, wait_for_text};
use crate::support::{directory, wait_until};

fn with_cache(member: &Member, path: &Path) -> Connector {
    member.connector().mirror("/app").cache(path)
}

/// Connects to a member whose link is cut.
fn offline(connector: Connector) -> Result<Store, Error> {
    connector.request_timeout(Duration::from_millis(50)).connect()
}

fn cached_port(path: &Path) -> Option<String> {
    let cache = Cache::decode(&fs::read(path).ok()?)?;
    cache.image.root.descendants().find(|node| node.key() == "/app/port")?.text().map(str::to_owned)
}

#[test]
fn a_mirror_starts_from_its_cache_only_while_no_member_responds() {
    let (member, directory) = (Member::start(), directory());
    let path = directory.path().join("new/cache");
    with_cache(&member, &path).connect().unwrap().set("/app/port", 80).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);

    let change = member.store.set("/app/port", 81).unwrap();
    member.link.cut();
    let mirror = offline(with_cache(&member, &path)).unwrap();
    assert_eq!(text(&mirror, "/app/port").unwrap(), "80");
    assert!(
        mirror.status().problems[0].contains("may be old") && mirror.status().mirror.unwrap().age.is_none()
    );
    let error = mirror.set("/app/port", 1).unwrap_err();
    assert!(error.is_retryable() && matches!(error.root_cause(), Error::NotConnected { .. }), "{error}");

    let watch = mirror.watch("/app/port").start().unwrap();
    member.link.heal();
    assert_eq!(watch.recv_timeout(super::LONG_TIMEOUT).unwrap().change(), Some(&*change));
    drop(mirror);
    member.store.set("/app/port", 82).unwrap();
    assert_eq!(text(&with_cache(&member, &path).connect().unwrap(), "/app/port").unwrap(), "82");
}

#[test]
fn settings_from_the_cache_wait_for_no_member() {
    let (member, directory) = (Member::start(), directory());
    let path = directory.path().join("cache");
    with_cache(&member, &path).connect().unwrap().set("/app/port", 80).unwrap();
    // No member can serve this address, so `connect` does not wait either.
    let unusable = TcpListener::bind("127.0.0.1:0").unwrap();
    member.link.retarget(unusable.local_addr().unwrap());
    let connector = with_cache(&member, &path);
    let connecting = std::thread::spawn(move || connector.connect().unwrap());
    let (mut stream, _) = unusable.accept().unwrap();
    stream.write_all(b"no HTTP").unwrap();
    let mirror = connecting.join().unwrap();

    let mut start = std::pin::pin!(mirror.settings::<u16>("/app/port").start());
    let Poll::Ready(port) = start.as_mut().poll(&mut Context::from_waker(Waker::noop())) else {
        panic!("it waits")
    };
    assert_eq!(*port.unwrap().load(), 80);
}

#[test]
fn a_corrupt_or_foreign_cache_is_ignored_with_a_warning() {
    let (member, directory) = (Member::start(), directory());
    let path = directory.path().join("cache");
    with_cache(&member, &path).connect().unwrap().set("/app/port", 80).unwrap();
    let good = fs::read(&path).unwrap();
    for at in 0..good.len() {
        let mut changed = good.clone();
        changed[at] ^= 1;
        assert!(Cache::decode(&changed).is_none() && Cache::decode(&good[..at]).is_none(), "byte {at}");
    }

    member.link.cut();
    let reason = |connector| offline(connector).unwrap_err().to_string();
    assert!(reason(with_cache(&member, &path).mirror("/jobs")).contains("other prefixes"));
    assert!(reason(with_cache(&member, &path).user("web", "word")).contains("another user"));
    fs::File::create(&path).unwrap().set_len(1 << 30).unwrap();
    assert!(reason(with_cache(&member, &path).tree_bytes(1 << 20)).contains("too large"));
    fs::write(&path, &good[..good.len() - 1]).unwrap();
    assert!(reason(with_cache(&member, &path)).contains("damaged"));

    member.link.heal();
    let mirror = with_cache(&member, &path).connect().unwrap();
    assert!(mirror.status().warnings[0].contains("damaged"));
    wait_until("the file is replaced", || cached_port(&path).is_some());
}

#[test]
fn a_file_that_is_no_cache_is_never_replaced() {
    let (member, directory) = (Member::start(), directory());
    let path = directory.path().join("notes");
    fs::write(&path, "the notes of a user").unwrap();
    let mirror = with_cache(&member, &path).connect().unwrap();
    wait_until("a problem says so", || {
        mirror.status().problems.iter().any(|text| text.contains("not a cache"))
    });
    mirror.close();
    assert_eq!(fs::read_to_string(&path).unwrap(), "the notes of a user");
}

#[test]
fn the_cache_keeps_the_active_values_beside_a_bad_edit() {
    let (member, directory) = (Member::start(), directory());
    let path = directory.path().join("cache");
    // Without a history, only the cached state can supply the good value.
    let connector = || with_cache(&member, &path).history(0);
    member.store.set("/app/port", 80).unwrap();
    let mirror = connector().connect().unwrap();
    let port = mirror.settings::<u16>("/app/port").start().wait().unwrap();
    member.store.set("/app/port", "http").unwrap();
    member.store.set("/app/name", "web").unwrap();
    wait_for_text(&mirror, "/app/name", "web");
    drop((port, mirror));

    // The next process may exit before its settings have started.
    drop(connector().connect().unwrap());

    member.link.cut();
    let mirror = offline(connector()).unwrap();
    assert_eq!(text(&mirror, "/app/name").unwrap(), "web");
    let port = mirror.settings::<u16>("/app/port").start().wait().unwrap();
    assert_eq!((*port.load(), port.problem().unwrap().key.as_str()), (80, "/app/port"));
}

#[test]
fn a_cache_of_version_0_3_is_a_floor_for_its_settings() {
    let (member, directory) = (Member::start(), directory());
    let path = directory.path().join("cache");
    member.store.set("/app/port", 80).unwrap();
    with_cache(&member, &path).connect().unwrap().set("/app/port", 8080).unwrap();
    let mut cache = Cache::decode(&fs::read(&path).unwrap()).unwrap();
    cache.header.settings = vec![spinney::Key::parse("/app/port").unwrap()];
    cache.encode(&mut fs::File::create(&path).unwrap()).unwrap();

    let mirror = with_cache(&member, &path).connect().unwrap();
    assert!(matches!(mirror.settings::<u8>("/app/port").start().wait(), Err(Error::Unreadable { .. })));
}

#[test]
fn a_cache_that_cannot_be_written_is_a_problem() {
    let (member, directory) = (Member::start(), directory());
    let obstacle = directory.path().join("file");
    fs::write(&obstacle, "").unwrap();
    let mirror = with_cache(&member, &obstacle.join("cache")).connect().unwrap();
    wait_for_problem(&mirror, "cannot write the cache");
    fs::remove_file(&obstacle).unwrap();
    wait_until("the problem is over", || mirror.status().problems.is_empty());
}
