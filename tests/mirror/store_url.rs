//! Opens each kind of store from a URL, and shuts it down. `src/store_url/tests.rs` covers invalid URLs.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Waker};
use std::time::Duration;
use std::{fs, thread};

use spinney::error::ErrorKind;
use spinney::{Error, Store, Waiter};

use crate::support::addresses::{free_addresses, is_free};
use crate::support::http_client::Client;
use crate::support::run::Run as _;
use crate::support::{directory, retry_while_locked, wait_until};
use crate::support::{register, this_program};

/// A TTL that outlasts any test, so that a key which disappears must have been released.
const TTL: Duration = Duration::from_secs(3600);

fn open(url: &str) -> Store {
    retry_while_locked(|| Store::open_url(url).wait()).unwrap()
}

/// Starts a call without waiting for its result.
fn begin<T>(mut waiter: Waiter<T>) -> Waiter<T> {
    assert!(Pin::new(&mut waiter).poll(&mut Context::from_waker(Waker::noop())).is_pending());
    waiter
}

/// Calls `action` for all `inputs` at the same time, and returns the results.
fn all_at_once<I: Sync, T: Send>(inputs: &[I], action: impl Fn(&I) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let threads: Vec<_> = inputs.iter().map(|input| scope.spawn(|| action(input))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    })
}

/// Returns the URLs of `count` members with the fixed names `n0`, `n1` and so on.
fn peer_urls(data: &Path, count: usize, options: &str) -> Vec<String> {
    let addresses = free_addresses(count);
    let peers: Vec<_> = (0..count).map(|n| format!("n{n}={}", addresses[n])).collect();
    let url = |n| format!("member:{}/n{n}?name=n{n}&peers={}&{options}", data.display(), peers.join(","));
    (0..count).map(url).collect()
}

/// Returns the URLs of two members that leave when they stop. The first one creates the cluster.
fn joining_urls(data: &Path, options: &str) -> [String; 2] {
    let addresses = free_addresses(2);
    let shared = format!("join={}&founder=n0&voters=1&leave_on_stop=true&{options}", addresses[0]);
    [0, 1].map(|n| format!("member:{}/n{n}?name=n{n}&listen={}&{shared}", data.display(), addresses[n]))
}

fn voters(store: &Store) -> usize {
    store.cluster().unwrap().members().iter().filter(|member| member.is_voter).count()
}

fn status_of(address: SocketAddr, method: &str, target: &str, body: Option<&str>) -> u16 {
    Client::new(address).unwrap().call(method, target, body).unwrap().head.status
}

#[test]
fn the_server_lives_until_the_store_ends_in_any_way() {
    let data = directory();
    let address = free_addresses(1)[0];
    let url = format!("dir:{}?serve={address}", data.path().display());

    // Keep the closed stores, to show that their handles occupy neither the directory nor the port.
    let mut closed = Vec::new();
    for ending in ["drop", "close", "shutdown"] {
        let store = open(&url);
        drop(store.clone());
        assert_eq!(status_of(address, "PUT", &format!("/v2/keys/{ending}"), Some("value=1")), 201);
        assert_eq!(status_of(address, "GET", "/ui/", None) == 200, cfg!(feature = "ui"));
        assert_eq!(store.get(ending).unwrap().text(), Some("1"));

        match ending {
            "close" => store.close(),
            "shutdown" => store.shutdown().wait().unwrap(),
            _ => {}
        }
        if ending == "drop" {
            drop(store)
        } else {
            closed.push(store)
        }
        wait_until("the port is free", || is_free(address));
    }
    assert_eq!(open(&url).list("/").unwrap().len(), 3);
}

#[test]
fn a_url_sets_the_limits_that_errors_name() {
    let address = free_addresses(1)[0];
    let store = open(&format!("memory:?serve={address}&tree_bytes=16K&body_bytes=1K&cors=http://app"));
    let full = store.set("/a", "x".repeat(100_000)).unwrap_err();
    assert!(full.to_string().ends_with("of 16384 bytes (option `tree_bytes`)"), "{full}");
    assert_eq!(status_of(address, "PUT", "/v2/keys/a", Some(&format!("value={}", "x".repeat(2000)))), 413);

    let mut client = Client::new(address).unwrap();
    client
        .send_raw(b"PUT /v2/keys/a?value=1 HTTP/1.1\r\nHost: localhost\r\nOrigin: http://app\r\n\r\n")
        .unwrap();
    assert_eq!(client.head().unwrap().status, 201);

    let mirror = open(&format!("http://{address}?key_bytes=4"));
    assert!(matches!(mirror.set("/long", 1), Err(Error::TooLarge { limit: 4, setting: "key_bytes", .. })));
}

#[test]
fn an_unusable_port_or_file_leaves_no_directory_behind() {
    let data = directory();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let large = data.path().join("large");
    fs::write(&large, vec![b'x'; 70_000]).unwrap();

    for (option, expected) in [
        (format!("serve={}", taken.local_addr().unwrap()), "`serve` cannot be"),
        (format!("secret_file={}/missing", data.path().display()), "readable file"),
        (format!("secret_file={}", large.display()), "more than 65536 bytes"),
        ("voters=2".to_owned(), "must be an odd number"),
    ] {
        let error = Store::open_url(&peer_urls(data.path(), 2, &option)[0]).wait().unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(!data.path().join("n0").exists());
    }
}

#[test]
fn a_lone_store_grows_into_a_cluster_that_survives_the_shutdown_of_all() {
    let data = directory();
    let alone = format!("dir:{}/n2", data.path().display());
    open(&alone).set("/kept", "yes").unwrap();

    // The two empty members start first. Although they form a quorum, they must wait for the one with data.
    let urls = peer_urls(data.path(), 3, "");
    let waiting = [0, 1].map(|n| begin(Store::open_url(&urls[n])));
    wait_until("both wait", || data.path().join("n0").exists() && data.path().join("n1").exists());
    let mut stores = vec![open(&urls[2])];
    stores.extend(waiting.map(|waiter| waiter.wait().unwrap()));
    wait_until("all vote", || stores.iter().all(|store| voters(store) == 3));
    all_at_once(&stores, |store| store.shutdown().wait().unwrap());

    let error = retry_while_locked(|| Store::open_url(&alone).wait()).unwrap_err();
    assert!(error.to_string().ends_with("`member:` instead of `dir:`"), "{error}");
    assert!(!error.to_string().contains("listen"), "{error}");

    // A member with data opens even without a quorum.
    let member = open(&format!("{}request_timeout=50ms", urls[2]));
    assert!(member.get("/kept").is_ok());

    // Its settings start, although it cannot write their record.
    assert_eq!(*member.settings::<u32>("/retries").defaults(3).start().wait().unwrap().load(), 3);
    member.close();

    for (n, store) in all_at_once(&urls, |url| open(url)).iter().enumerate() {
        wait_until("the data is back", || store.get("/kept").is_ok());
        assert_eq!(store.name(), format!("n{n}"));
        assert_eq!(voters(store), 3);
    }
}

#[test]
fn a_replaced_member_releases_its_keys_and_leaves_but_the_last_one_stays() {
    let data = directory();
    let urls = joining_urls(data.path(), "");
    let joining = begin(Store::open_url(&urls[1]));
    let old = open(&urls[0]);
    let new = joining.wait().unwrap();

    let _here = register(&old, "/services/old", "", TTL);
    let _lock = old.lock("/job").ttl(TTL).acquire().wait().unwrap();
    all_at_once(&[&old, &old], |store| {
        store.shutdown().wait().unwrap();
        assert_eq!(store.set("/late", 1).unwrap_err().kind(), ErrorKind::Stopped);
    });

    wait_until("the old member has left", || new.cluster().unwrap().members().len() == 1);
    assert_eq!(new.get_latest("/services/old").unwrap_err().kind(), ErrorKind::NotFound);
    assert!(new.lock("/job").try_acquire().wait().unwrap().is_some());

    new.shutdown().wait().unwrap();
    open(&urls[1]).set("/again", 1).unwrap();
}

#[test]
#[ignore = "long"]
fn a_shutdown_during_an_outage_closes_the_store_and_reports_that_it_could_not_leave() {
    let data = directory();
    let urls = joining_urls(data.path(), "").map(|url| url.replace("voters=1", "voters=3"));
    let first = open(&urls[0]);
    let second = open(&urls[1]);
    let _here = register(&second, "/here", "", TTL);
    wait_until("both vote", || voters(&second) == 2);
    first.close();

    let error = second.shutdown().wait().unwrap_err();
    assert!(!matches!(error, Error::TimedOut), "each step has its own limit");
    assert_eq!(second.set("/late", 1).unwrap_err().kind(), ErrorKind::Stopped);
    second.shutdown().wait().unwrap();
}

#[test]
fn a_new_member_waits_for_its_cluster_until_its_time_is_up_or_the_waiter_is_dropped() {
    let data = directory();
    let founding = peer_urls(&data.path().join("founding"), 2, "").remove(1);
    let [_, joining] = joining_urls(&data.path().join("joining"), "request_timeout=20ms");

    for (folder, url) in [("founding", founding), ("joining", joining)] {
        let address = free_addresses(1)[0];
        let waiter = begin(Store::open_url(format!("{url}&serve={address}")));
        wait_until("the member waits", || data.path().join(folder).join("n1").exists());
        let outcome = waiter.wait_timeout(Duration::from_millis(300));
        assert!(matches!(outcome, Ok(None)), "{folder}: {outcome:?}");

        // The second attempt gets as far as waiting only if the first has freed the directory.
        wait_until("the port is free", || is_free(address));
        let error = retry_while_locked(|| Store::open_url(format!("{url}&wait=1ms")).wait()).unwrap_err();
        assert!(matches!(error, Error::NotJoined { .. }), "{folder}: {error}");
    }
}

#[test]
fn an_initial_member_with_a_misspelt_path_returns_to_its_cluster() {
    let data = directory();
    let urls = joining_urls(data.path(), "");
    let initial_member = open(&urls[0]);
    let other = open(&urls[1]);
    let cluster = other.cluster().unwrap();
    initial_member.shutdown().wait().unwrap();
    wait_until("the founder has left", || cluster.members().len() == 1);

    let misspelt =
        urls[0].replace("/n0?", "/typo?").replace("join=", &format!("join={},", cluster.address()));
    assert_eq!(open(&misspelt).cluster().unwrap().id(), cluster.id());
}

#[test]
#[ignore = "long"]
fn an_initial_member_creates_the_cluster_if_the_others_only_wait() {
    let data = directory();
    let addresses = free_addresses(2);
    let shared = format!("join={},{}&founder=n0", addresses[0], addresses[1]);
    let stores = all_at_once(&[0, 1], |&n: &usize| {
        open(&format!("member:{}/n{n}?name=n{n}&listen={}&{shared}", data.path().display(), addresses[n]))
    });
    assert_eq!(stores[0].cluster().unwrap().id(), stores[1].cluster().unwrap().id());
}

/// The test starts itself as a child process, so that it can read the member's stderr.
#[test]
#[ignore = "long"]
fn a_waiting_member_says_why() {
    if std::env::var_os("SPINNEY_TEST_REPLICA").is_some() {
        assert!(matches!(Store::from_env().wait(), Err(Error::NotJoined { .. })));
        return;
    }

    let data = directory();
    let [_, url] = joining_urls(data.path(), "request_timeout=20ms&wait=8s");
    let mut child = this_program::command();
    child.args(["--exact", thread::current().name().unwrap(), "--ignored", "--nocapture"]);
    let output = child.env("SPINNEY_TEST_REPLICA", "1").env("SPINNEY_STORE", url).run();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.contains("/n1: waiting to be added") && printed.lines().count() == 1, "{printed}");
}

#[test]
fn a_founder_says_that_it_is_alone() {
    if std::env::var_os("SPINNEY_TEST_REPLICA").is_some() {
        return Store::from_env().wait().unwrap().shutdown().wait().unwrap();
    }

    let data = directory();
    let [url, _] = joining_urls(data.path(), "");
    let mut child = this_program::command();
    child.args(["--exact", thread::current().name().unwrap(), "--nocapture"]);
    let output = child.env("SPINNEY_TEST_REPLICA", "1").env("SPINNEY_STORE", url).run();
    let printed = String::from_utf8(output.stderr).unwrap();
    assert!(printed.contains("/n0 is the only member of its cluster"), "{printed}");
}

#[test]
fn a_wrong_secret_fails_without_waiting() {
    let data = directory();
    let secret = data.path().join("secret");
    let urls = joining_urls(data.path(), &format!("secret_file={}", secret.display()));
    fs::write(&secret, "the right secret of the cluster\n").unwrap();
    let _initial_member = open(&urls[0]);

    fs::write(&secret, "hunter2 hunter2 hunter2").unwrap();
    let error = Store::open_url(&urls[1]).wait_timeout(Duration::from_secs(60)).unwrap_err().to_string();
    assert!(error.contains("secret") && !error.contains("hunter2"), "{error}");

    fs::write(&secret, "the right secret of the cluster").unwrap();
    open(&urls[1]).set("/joined", 1).unwrap();
}

#[test]
fn a_mirror_reports_its_settings_releases_its_keys_and_restarts_from_its_cache() {
    let data = directory();
    let address = free_addresses(1)[0];
    let server = open(&format!("memory:?serve={address}"));
    server.set("/app/port", 80).unwrap();

    let url = format!("http://{address}?prefixes=/app,/locks&cache={}/cache", data.path().display());
    let mirror = open(&url);
    assert!(mirror.name().ends_with(&format!("-{}", std::process::id())));
    assert!(matches!(mirror.get("/other"), Err(Error::NotMirrored { .. })));

    let start =
        |store: &Store| store.settings::<std::collections::BTreeMap<String, u16>>("/app").start().wait();
    let on_server = start(&server).unwrap();
    let _on_mirror = start(&mirror).unwrap();
    wait_until("the server knows the mirror", || {
        on_server.members().unwrap().iter().any(|state| state.mirrors == 1)
    });

    // Shut down while the mirror does not even know the name of its key in the lock's queue.
    let _held = server.lock("/locks/a").ttl(TTL).acquire().wait().unwrap();
    let _queued = begin(mirror.lock("/locks/a").ttl(TTL).acquire());
    mirror.shutdown().wait().unwrap();
    assert_eq!(server.list("/locks/a").unwrap().len(), 1);

    server.shutdown().wait().unwrap();
    let cached = open(&format!("{url}&request_timeout=50ms"));
    assert_eq!(cached.get("/app/port").unwrap().parse(), Some(80));
    cached.shutdown().wait().unwrap();
}

/// The test starts itself as a child process, because it must not change the variables of other tests.
#[test]
fn variables_open_a_mirror_that_logs_in() {
    if std::env::var_os("SPINNEY_TEST_REPLICA").is_some() {
        let store = Store::from_env().wait().unwrap();
        store.set("/by", store.name()).unwrap();
        return;
    }

    let address = free_addresses(1)[0];
    let server = open(&format!("memory:?serve={address}"));
    assert_eq!(
        status_of(address, "PUT", "/v2/auth/users/root", Some(r#"{"user":"root","password":"p@ss&"}"#)),
        201
    );
    assert_eq!(status_of(address, "PUT", "/v2/auth/enable", None), 200);

    let run = |password| {
        let mut child = this_program::command();
        child.args(["--exact", thread::current().name().unwrap(), "--nocapture"]);
        child.env("SPINNEY_TEST_REPLICA", "1").env("SPINNEY_STORE", format!("http://{address}?user=root"));
        let output = child.env("SPINNEY_STORE_NAME", "web-7").env("SPINNEY_STORE_PASSWORD", password).run();
        String::from_utf8(output.stderr).unwrap()
    };
    let refusal = run("hunter2");
    assert!(refusal.contains("not authorized") && !refusal.contains("hunter2"), "{refusal}");
    assert_eq!(run("p@ss&"), "");
    assert_eq!(server.get("/by").unwrap().text(), Some("web-7"));
}

#[cfg(all(feature = "tls", feature = "connect-tls"))]
#[test]
fn new_members_and_a_mirror_use_certificates() {
    let data = directory();
    let addresses = free_addresses(3);
    let authority = crate::support::certificates::Authority::new("ca");
    authority.sign_for("own", &addresses[0].ip().to_string());
    let [certificate, key, ca] = ["own.crt", "own.key", "ca.crt"].map(|name| authority.path_argument(name));
    let files =
        |prefix| format!("{prefix}cert_file={certificate}&{prefix}key_file={key}&{prefix}ca_file={ca}");

    let peers = format!("peers=a={},b={}&{}", addresses[0], addresses[1], files("peer_"));
    let mut urls =
        ["a", "b"].map(|name| format!("member:{}/{name}?name={name}&{peers}", data.path().display()));
    urls[0] += &format!("&serve={}&{}", addresses[2], files(""));
    let members = all_at_once(&urls, |url| open(url));

    let mirror = open(&format!("https://{}?{}", addresses[2], files("")));
    wait_until("the mirror has written", || mirror.set("/secure", 1).is_ok());
    wait_until("the other member has the key", || members[1].get("/secure").is_ok());

    let without_certificate = format!("https://{}?ca_file={ca}&request_timeout=300ms", addresses[2]);
    assert!(Store::open_url(without_certificate).wait().is_err());
}
