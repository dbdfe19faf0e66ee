//! `spinney proxy`: clients continue when members fail, leave and join.

mod forwarding;
mod memory;
#[cfg(feature = "connect")]
mod mirrors;

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;

use tempfile::TempDir;

use super::cluster::{Cluster, call, json, spinney, url};
use crate::support::addresses::{free_address, unique_host};
use crate::support::http_client::{Client, Response};
use crate::support::launcher::{Launch as _, Process, signal_process};
use crate::support::run::{Run as _, wait_for_exit};
use crate::support::{directory, wait_until};

/// A running proxy.
struct Proxy {
    address: SocketAddr,
    child: Process,
    directory: TempDir,
}

impl Proxy {
    fn start(members: &[SocketAddr], flags: &[&str]) -> Self {
        Self::start_at(free_address(&unique_host()), members, flags)
    }

    fn start_at(address: SocketAddr, members: &[SocketAddr], flags: &[&str]) -> Self {
        let directory = directory();
        let log = File::create(directory.path().join("log")).unwrap();
        let mut command = spinney();
        let endpoints: Vec<_> = members.iter().map(|&member| url(member)).collect();
        command.args(["proxy", "--listen-client-urls", &url(address), "--endpoints", &endpoints.join(",")]);
        command.env("ETCD_PROXY_DIAL_TIMEOUT", "30000");
        // The environment counts less than the flags.
        command.env("ETCD_PROXY_REFRESH_INTERVAL", "100").env("ETCD_PROXY_FAILURE_WAIT", "300").args(flags);
        let child = command.stdin(Stdio::null()).stderr(log).launch();
        let proxy = Self { address, child, directory };
        wait_until("the proxy serves", || TcpStream::connect(address).is_ok());
        proxy
    }

    fn said(&self) -> String {
        let log: PathBuf = self.directory.path().join("log");
        fs::read_to_string(log).unwrap()
    }

    fn call(&self, method: &str, target: &str, form: Option<&str>) -> Response {
        call(self.address, method, target, form).unwrap()
    }

    fn set(&self, key: &str) -> u16 {
        self.call("PUT", &format!("/v2/keys{key}"), Some("value=1")).head.status
    }

    /// Returns the endpoints that the proxy uses.
    fn endpoints(&self) -> Vec<String> {
        let told = json(&self.call("GET", "/v2/config/local/proxy", None));
        let urls = told["endpoints"].as_array().unwrap();
        let mut urls: Vec<_> = urls.iter().map(|url| url.as_str().unwrap().to_owned()).collect();
        urls.sort();
        urls
    }

    fn wait_for(&self, mut members: Vec<SocketAddr>) {
        members.sort_by_key(|&member| url(member));
        let urls: Vec<_> = members.into_iter().map(url).collect();
        wait_until(format!("the proxy uses {urls:?}: {}", self.said()), || self.endpoints() == urls);
    }

    /// Starts a streaming watch of `/w`.
    fn watch(&self) -> Client {
        let mut client = Client::new(self.address).unwrap();
        client.send("GET", "/v2/keys/w?wait=true&stream=true&recursive=true", &[], None).unwrap();
        let head = client.head().unwrap();
        assert_eq!(head.header("Transfer-Encoding"), Some("chunked"));
        client
    }
}

fn address_of(server: &crate::servers::Server) -> SocketAddr {
    server.url.strip_prefix("http://").unwrap().parse().unwrap()
}

fn next_key(watch: &mut Client) -> Option<String> {
    let event: serde_json::Value = serde_json::from_slice(&watch.chunk().ok()??).unwrap();
    Some(event["node"]["key"].as_str()?.to_owned())
}

/// Returns the one of `members` that has a watcher.
fn watched(cluster: &Cluster, members: &[usize]) -> Option<usize> {
    members.iter().copied().find(|&member| {
        let metrics = cluster.request(member, "GET", "/metrics", None).unwrap();
        metrics.text().contains("\nspinney_watchers 1\n")
    })
}

#[test]
#[ignore = "long"]
fn clients_continue_while_members_fail_leave_and_join() {
    let mut cluster = Cluster::of_three(&[]);
    let address = |cluster: &Cluster, member: usize| cluster.members[member].clients;
    let proxy = Proxy::start(&[address(&cluster, 0)], &[]);
    proxy.wait_for(cluster.addresses());

    // The proxy forwards responses unchanged.
    assert_eq!(proxy.set("/a"), 201);
    let (through, direct) = (proxy.call("GET", "/v2/keys/a?quorum=true", None), || {
        cluster.request(0, "GET", "/v2/keys/a?quorum=true", None).unwrap()
    });
    assert_eq!(through.body, direct().body);
    let names =
        |response: &Response| response.head.headers.iter().map(|(name, _)| name.clone()).collect::<Vec<_>>();
    assert_eq!(names(&through), names(&direct()));
    let head = proxy.call("HEAD", "/v2/keys/a", None).head;
    assert_eq!(head.header("Content-Length"), Some(through.body.len().to_string().as_str()));
    assert_eq!(proxy.call("GET", "/v2/keys/none", None).head.status, 404);

    // The member with the watch is killed: the watch goes on at another one, and other requests work.
    let mut watch = proxy.watch();
    let mut used = None;
    wait_until("a member has the watcher", || {
        used = watched(&cluster, &[0, 1, 2]);
        used.is_some()
    });
    let used = used.unwrap();
    assert_eq!((proxy.set("/w/1"), next_key(&mut watch).as_deref()), (201, Some("/w/1")));
    cluster.kill(used);
    assert_eq!(proxy.call("GET", "/v2/keys/a", None).head.status, 200);
    let rest: Vec<_> = (0..3).filter(|&member| member != used).collect();
    cluster.leader(&rest);
    wait_until("writes go on", || proxy.set("/w/2") == 201);
    assert_eq!(next_key(&mut watch).as_deref(), Some("/w/2"));

    // One member is removed, and another one joins.
    let name = cluster.members[used].name.clone();
    let listed = cluster.listed(rest[0]);
    let (_, id) = listed.iter().find(|(listed, _)| *listed == name).unwrap();
    assert_eq!(proxy.call("DELETE", &format!("/v2/members/{id}"), None).head.status, 204);
    proxy.wait_for(rest.iter().map(|&member| address(&cluster, member)).collect());
    let fourth = cluster.new_member();
    cluster.start(fourth, "existing");
    cluster.wait_until_no_problems(fourth);
    let three = [rest[0], rest[1], fourth];
    proxy.wait_for(three.iter().map(|&member| address(&cluster, member)).collect());
    assert_eq!((proxy.set("/w/3"), next_key(&mut watch).as_deref()), (201, Some("/w/3")));

    // When a client disconnects, its watch at the member ends.
    let used = watched(&cluster, &three).unwrap();
    drop(watch);
    wait_until("the member has no watcher", || watched(&cluster, &[used]).is_none());

    // SIGTERM stops the proxy at once, even with a watch.
    let mut watch = proxy.watch();
    signal_process(&proxy.child, "TERM");
    assert!(watch.chunk().is_err(), "the response is cut off, not complete");
    let mut proxy = proxy;
    assert!(wait_for_exit(&mut proxy.child).is_some_and(|status| status.success()), "{}", proxy.said());
}

#[test]
fn clients_of_several_proxies_share_one_watch() {
    let server = crate::servers::Server::spinney(&[]);
    let member = address_of(&server);
    let first = Proxy::start(&[member], &[]);
    let second = Proxy::start(&[first.address], &["--proxy-refresh-interval", "0"]);
    let poll = |index: Option<u64>| {
        let mut client = Client::new(second.address).unwrap();
        let since = index.map(|index| format!("&waitIndex={index}")).unwrap_or_default();
        client.send("GET", &format!("/v2/keys/w?wait=true&recursive=true{since}"), &[], None).unwrap();
        assert_eq!(client.head().unwrap().status, 200);
        client
    };
    let set = |value: u64| {
        let response = call(member, "PUT", &format!("/v2/keys/w/{value}"), Some("value=1")).unwrap();
        json(&response)["node"]["modifiedIndex"].as_u64().unwrap()
    };
    let mut clients: Vec<_> = (0..50).map(|_| poll(None)).collect();
    let metrics = call(member, "GET", "/metrics", None).unwrap().text();
    assert!(metrics.contains("\nspinney_watchers 1\n"), "{metrics}");
    let index = set(0);
    assert!(clients.iter_mut().all(|client| next_key(client).as_deref() == Some("/w/0")));

    // A client gets what came while it was away, also from before the present watch.
    set(1);
    set(2);
    assert_eq!(next_key(&mut poll(Some(index + 1))).as_deref(), Some("/w/1"));
    assert_eq!(next_key(&mut poll(Some(index + 2))).as_deref(), Some("/w/2"));
    assert_eq!(next_key(&mut poll(Some(1))).as_deref(), Some("/w/0"));
    let refused = second.call("GET", "/v2/keys/w%ff/%zz?wait=true&waitIndex=1", None);
    assert_eq!(refused.head.status, 400, "{}", refused.text());
    let metrics = second.call("GET", "/metrics", None).text();
    assert!(metrics.contains("\nspinney_proxy_watches 1\n"), "{metrics}");
    // A client without an index waits for changes after its request.
    let mut late = poll(None);
    set(3);
    assert_eq!(next_key(&mut late).as_deref(), Some("/w/3"));
}

/// The proxy could go on to serve them from the watch of a client that came earlier.
#[test]
#[ignore = "long"]
fn clients_that_lose_their_permissions_cannot_share_a_watch() {
    let server = crate::servers::Server::spinney(&[]);
    let member = address_of(&server);
    let proxy = Proxy::start(&[member], &["--proxy-refresh-interval", "0"]);
    let poll = |key: &str| {
        let mut client = Client::new(proxy.address).unwrap();
        client.send("GET", &format!("/v2/keys/{key}?wait=true"), &[], None).unwrap();
        let status = client.head().unwrap().status;
        (client, status)
    };
    let run = |words: &[&str]| {
        let output = spinney()
            .args(["--endpoints", &server.url, "--no-sync", "-u", "root:pw"])
            .args(["--timeout=60s", "--total-timeout=60s"])
            .args(words)
            .run();
        assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    };
    let (_first, status) = poll("w");
    assert_eq!(status, 200);
    run(&["user", "add", "root:pw"]);
    run(&["auth", "enable"]);
    run(&["role", "revoke", "--path", "/*", "--rw", "guest"]);
    wait_until("guests are refused", || poll("w").1 == 401);
    assert_eq!(poll("other").1, 401);
    let metrics = proxy.call("GET", "/metrics", None).text();
    assert!(metrics.contains("\nspinney_proxy_watches 1\n"), "a refused watch leaves nothing: {metrics}");
}

#[test]
fn a_read_only_proxy_rejects_all_methods_but_get() {
    let member = FakeMember::start(Behavior::Responds);
    let proxy = Proxy::start(&[member.address], &["--readonly"]);
    for method in ["PUT", "POST", "DELETE", "HEAD", "OPTIONS", "PATCH"] {
        let response = proxy.call(method, "/v2/keys/a", None);
        assert_eq!((response.head.status, response.body.len()), (501, 0), "{method}");
        assert_eq!(response.head.header("Access-Control-Allow-Origin"), None);
    }
    assert_eq!(member.requests.load(Ordering::Relaxed), 0);
    assert_eq!(proxy.call("GET", "/v2/keys/a", None).text(), "whole");
    assert_eq!(member.requests.load(Ordering::Relaxed), 1);
}

#[test]
fn without_a_member_the_proxy_responds_as_that_of_etcd() {
    let unreachable = free_address(&unique_host());
    let proxy = Proxy::start(&[unreachable], &["--proxy-failure-wait", "60000"]);
    let response = proxy.call("GET", "/v2/keys/a", None);
    let none = "{\"message\":\"httpproxy: unable to get response from 1 endpoint(s)\"}";
    assert_eq!((response.head.status, response.text().as_str()), (502, none));
    let response = proxy.call("PUT", "/v2/keys/a", Some("value=1"));
    let none = "{\"message\":\"httpproxy: zero endpoints currently available\"}";
    assert_eq!((response.head.status, response.text().as_str()), (503, none));
    assert_eq!(response.head.header("Content-Type"), Some("application/json"));
    assert_eq!(response.head.header("Access-Control-Allow-Origin"), None, "only members allow origins");
    assert_eq!(proxy.call("GET", "/v2/config/local/proxy", None).text(), "{\"endpoints\":[]}\n");
    let response = proxy.call("POST", "/v2/config/local/proxy", None);
    assert_eq!((response.head.status, response.head.header("Allow")), (405, Some("GET")));
    assert_eq!(proxy.call("OPTIONS", "/v2/keys/a", None).head.status, 200);

    // Metrics of the proxy.
    let metrics = proxy.call("GET", "/metrics", None);
    assert_eq!(metrics.head.header("Content-Type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    for line in [
        "spinney_http_requests_total{code=\"502\",method=\"GET\"} 1",
        "spinney_http_requests_total{code=\"503\",method=\"PUT\"} 1",
        "spinney_proxy_members 1",
        "spinney_proxy_members_left_alone 1",
    ] {
        assert!(metrics.text().contains(&format!("\n{line}\n")), "{line}: {}", metrics.text());
    }
    assert_eq!(proxy.call("PUT", "/metrics", None).head.status, 405);
}

#[test]
fn a_write_that_may_have_been_applied_is_not_sent_to_another_member() {
    for (method, status, requests) in [("PUT", 502, 0), ("POST", 502, 0), ("DELETE", 502, 0), ("GET", 200, 1)]
    {
        let (failing, working) =
            (FakeMember::start(Behavior::Disconnects), FakeMember::start(Behavior::Responds));
        let proxy = Proxy::start(&[failing.address, working.address], &[]);
        assert_eq!(proxy.call(method, "/v2/keys/a", None).head.status, status, "{method}");
        assert_eq!(failing.requests.load(Ordering::Relaxed), 1);
        assert_eq!(working.requests.load(Ordering::Relaxed), requests, "{method}");
        wait_until("the failure is logged", || proxy.said().contains("does not answer"));
    }
}

#[test]
fn an_outage_of_a_member_is_logged_once_and_so_is_its_end() {
    let address = free_address(&unique_host());
    let proxy = Proxy::start(&[address], &["--proxy-failure-wait", "1"]);
    for _ in 0..3 {
        wait_until("the proxy asks the member again", || {
            proxy.call("GET", "/v2/keys/a", None).head.status == 502
        });
    }
    let member = FakeMember::start_at(address, Behavior::Responds);
    wait_until("the member answers", || proxy.call("GET", "/v2/keys/a", None).head.status == 200);
    drop(member);
    let said = proxy.said();
    let count = |what: &str| said.matches(&format!("{} {what}", url(address))).count();
    assert_eq!((count("does not answer: "), count("answers again")), (1, 1), "{said}");
}

#[test]
fn invalid_flags_are_rejected_at_the_start() {
    let refused = |flags: &[&str], why: &str| {
        let ended = spinney().arg("proxy").args(flags).run();
        let said = String::from_utf8(ended.stderr).unwrap();
        assert!(ended.status.code() == Some(1) && said.contains(why), "{said}");
    };
    refused(&[], "--endpoints is missing");
    refused(&["--endpoints", "http://localhost:2379"], "is the address of this proxy");
    refused(
        &["--endpoints", "http://h:1", "--listen-client-urls", "https://localhost:1"],
        "needs --cert-file and --key-file",
    );
    refused(
        &["--endpoints", "http://h:1", "--host-whitelist", "http://a"],
        "--host-whitelist: \"http://a\" should",
    );
    refused(&["--endpoints", "https://h:1", "--ca-file", "/none"], "cannot read /none");
    let ended = spinney().args(["serve", "--proxy", "on"]).run();
    assert!(String::from_utf8(ended.stderr).unwrap().contains("use `spinney proxy`"));
}

/// Reaction to a request for keys.
#[derive(Clone, Copy)]
enum Behavior {
    Responds,
    Disconnects,
}

/// A server without a list of members.
struct FakeMember {
    address: SocketAddr,
    /// Number of requests for keys.
    requests: Arc<AtomicUsize>,
    has_ended: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FakeMember {
    fn start(behavior: Behavior) -> Self {
        Self::start_at("127.0.0.1:0".parse().unwrap(), behavior)
    }

    fn start_at(address: SocketAddr, behavior: Behavior) -> Self {
        let listener = TcpListener::bind(address).unwrap();
        let address = listener.local_addr().unwrap();
        let (requests, has_ended) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicBool::new(false)));
        let thread = std::thread::spawn({
            let (requests, has_ended) = (Arc::clone(&requests), Arc::clone(&has_ended));
            move || {
                for stream in listener.incoming() {
                    if has_ended.load(Ordering::Acquire) {
                        return;
                    }
                    let mut reader = BufReader::new(stream.unwrap());
                    let mut lines = Vec::new();
                    let mut line = String::new();
                    while reader.read_line(&mut line).unwrap_or(0) > 2 {
                        lines.push(std::mem::take(&mut line).to_ascii_lowercase());
                    }
                    let length = lines.iter().find_map(|line| line.strip_prefix("content-length: "));
                    let mut body = vec![0; length.map_or(0, |length| length.trim().parse().unwrap())];
                    reader.read_exact(&mut body).unwrap();
                    let is_about_keys = lines.first().is_some_and(|line| line.contains(" /v2/keys"));
                    let (status, body) =
                        if is_about_keys { ("200 OK", "whole") } else { ("404 None", "none") };
                    if is_about_keys {
                        requests.fetch_add(1, Ordering::Relaxed);
                    }
                    if is_about_keys && matches!(behavior, Behavior::Disconnects) {
                        continue;
                    }
                    let length = body.len();
                    let head =
                        format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
                    let _ = reader.get_mut().write_all((head + body).as_bytes());
                }
            }
        });
        Self { address, requests, has_ended, thread: Some(thread) }
    }
}

impl Drop for FakeMember {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::Release);
        let _ = TcpStream::connect(self.address);
        let _ = self.thread.take().unwrap().join();
    }
}

#[test]
fn the_v3_api_is_refused_with_the_way_out() {
    let proxy = Proxy::start(&[free_address(&unique_host())], &[]);
    let response = call(proxy.address, "POST", "/v3/kv/range", Some("{}")).unwrap();
    assert_eq!((response.head.status, &json(&response)["code"]), (501, &12.into()));
    assert!(response.text().contains("use the client URLs of the members"), "{}", response.text());
}
