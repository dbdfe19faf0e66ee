//! Headers that the proxy forwards or removes, web pages, and requests that come back.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use super::{Proxy, address_of, next_key};
use crate::processes::cluster::{call, json, url};
use crate::servers::Server;
use crate::support::addresses::{free_address, unique_host};
use crate::support::http_client::{Client, HANG_TIMEOUT, Head};
use crate::support::wait_until;

/// Sends a request without a body, and returns the head of the response. `headers` has whole lines, with `Host`.
fn response_head(server: SocketAddr, method: &str, target: &str, headers: &str) -> Head {
    let mut client = Client::new(server).unwrap();
    client.send_raw(format!("{method} {target} HTTP/1.1\r\n{headers}\r\n").as_bytes()).unwrap();
    client.head().unwrap()
}

/// Writes `/w/KEY`, and returns the index.
fn set(member: SocketAddr, key: &str, value: &str) -> u64 {
    let response =
        call(member, "PUT", &format!("/v2/keys/w/{key}"), Some(&format!("value={value}"))).unwrap();
    json(&response)["node"]["modifiedIndex"].as_u64().unwrap()
}

/// Accepts a connection of the proxy, and reads the lines of a request's head.
fn accept(member: &TcpListener) -> (TcpStream, Vec<String>) {
    member.set_nonblocking(true).unwrap();
    let mut accepted = None;
    wait_until("the proxy connects", || {
        accepted = member.accept().ok();
        accepted.is_some()
    });
    let (stream, _) = accepted.unwrap();
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    let lines = BufReader::new(&stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty());
    let lines = lines.collect();
    (stream, lines)
}

#[test]
fn web_pages_get_the_same_response_as_from_a_member() {
    for (flags, may_read) in
        [(&["--cors", "https://admin.example"][..], None), (&[], None), (&["--cors", "*"], Some("*"))]
    {
        let server = Server::spinney(flags);
        let member = address_of(&server);
        let proxy = Proxy::start(&[member], &[]);
        let watch = format!("/v2/keys/w/a?wait=true&waitIndex={}", set(member, "a", "1"));
        // Each request finds the watches of the earlier ones.
        for origin in ["", "https://admin.example", "https://other.example", "http://localhost:1", ""] {
            let line = if origin.is_empty() { String::new() } else { format!("Origin: {origin}\r\n") };
            for (method, target) in
                [("GET", watch.as_str()), ("GET", "/v2/keys/w/a"), ("OPTIONS", "/v2/keys/w/a")]
            {
                let [direct, through] = [member, proxy.address].map(|server| {
                    let head = response_head(server, method, target, &format!("Host: localhost:1\r\n{line}"));
                    (head.status, head.header("Access-Control-Allow-Origin").map(str::to_owned))
                });
                if method == "OPTIONS" && origin.is_empty() {
                    continue;
                }
                assert_eq!(through, direct, "{method} {target} from {origin:?} with {flags:?}");
                assert!(origin != "https://other.example" || through.1.as_deref() == may_read);
            }
        }
    }
}

#[test]
fn the_host_whitelists_of_the_proxy_and_of_members_apply() {
    let server = Server::spinney(&["--host-whitelist", "127.0.0.1,localhost,both,member"]);
    let member = address_of(&server);
    let proxy = Proxy::start(&[member], &["--host-whitelist", "both,proxy"]);
    let watch = format!("/v2/keys/w/a?wait=true&waitIndex={}", set(member, "a", "1"));
    let status =
        |target, host| response_head(proxy.address, "GET", target, &format!("Host: {host}:2379\r\n")).status;
    for target in [watch.as_str(), "/v2/keys/w/a"] {
        assert_eq!(["both", "proxy", "member"].map(|host| status(target, host)), [200, 421, 421], "{target}");
    }
    assert_eq!(["proxy", "member"].map(|host| status("/metrics", host)), [200, 421]);
}

#[test]
fn headers_that_connection_names_end_at_the_proxy() {
    let member = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = Proxy::start(&[member.local_addr().unwrap()], &["--proxy-refresh-interval", "0"]);
    let mut client = Client::new(proxy.address).unwrap();
    let headers =
        [("Connection", "X-Hop, X-Spinney-User, Via"), ("X-Hop", "1"), ("X-End", "2"), ("Via", "1.1 a")];
    client.send("GET", "/v2/keys/a", &headers, None).unwrap();

    let (mut stream, lines) = accept(&member);
    let mut names: Vec<_> = lines[1..].iter().map(|line| line.split(':').next().unwrap()).collect();
    names.sort_unstable();
    // Without `X-Spinney-User`, the client would have the permissions of the proxy's certificate.
    assert_eq!(names, ["Host", "Sec-Spinney-Host-Checked", "Via", "X-End", "X-Spinney-User"]);

    let response =
        "HTTP/1.1 200 OK\r\nConnection: x-hop\r\nX-Hop: 1\r\nX-End: 2\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(response.as_bytes()).unwrap();
    let head = client.head().unwrap();
    assert_eq!((head.header("X-Hop"), head.header("X-End")), (None, Some("2")));
}

#[test]
fn a_write_moves_on_from_a_member_that_sheds_its_clients() {
    let members = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let addresses = members.each_ref().map(|member| member.local_addr().unwrap());
    let proxy = Proxy::start(&addresses, &["--proxy-refresh-interval", "0"]);
    let mut client = Client::new(proxy.address).unwrap();
    client.send("DELETE", "/v2/keys/a", &[], None).unwrap();

    for (member, head) in
        members.iter().zip(["503 Service Unavailable\r\nX-Spinney-Left-Behind: true", "200 OK"])
    {
        let (mut stream, lines) = accept(member);
        assert_eq!(lines[0], "DELETE /v2/keys/a HTTP/1.1");
        write!(stream, "HTTP/1.1 {head}\r\nContent-Length: 0\r\n\r\n").unwrap();
    }
    assert_eq!(client.head().unwrap().status, 200);
}

/// Otherwise, a flood of wrong passwords would suspend all members.
#[test]
#[ignore = "long"]
fn a_slow_request_suspends_no_member_that_responds_to_others() {
    let member = TcpListener::bind("127.0.0.1:0").unwrap();
    let flags =
        ["--proxy-refresh-interval", "0", "--proxy-dial-timeout", "30000", "--proxy-failure-wait", "600000"];
    let proxy = Proxy::start(&[member.local_addr().unwrap()], &flags);
    let mut clients = [(); 2].map(|()| Client::new(proxy.address).unwrap());
    let respond_to = |target: &str| {
        let (mut stream, lines) = accept(&member);
        assert_eq!(lines[0], format!("GET {target} HTTP/1.1"));
        stream.write_all(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").unwrap();
    };
    clients[0].send("GET", "/v2/keys/slow", &[], None).unwrap();
    let _pending = accept(&member);
    respond_to("/version");
    assert_eq!(clients[0].head().unwrap().status, 502);

    clients[1].send("GET", "/v2/keys/quick", &[], None).unwrap();
    respond_to("/v2/keys/quick");
    assert_eq!(clients[1].head().unwrap().status, 200);
}

#[test]
fn a_member_that_advertises_the_address_of_the_proxy_is_reached_at_its_endpoint() {
    let address = free_address(&unique_host());
    let server = Server::spinney(&["--advertise-client-urls", &url(address)]);
    let proxy = Proxy::start_at(address, &[address_of(&server)], &[]);
    wait_until("the proxy has the list", || {
        proxy.said().contains(&format!("members are at {}", url(address)))
    });
    let mut watch = proxy.watch();
    assert_eq!((proxy.set("/w/1"), next_key(&mut watch).as_deref()), (201, Some("/w/1")));
    let said = proxy.said();
    assert!(said.contains("leads back to a proxy") && said.contains("--advertise-client-urls"), "{said}");
}

#[test]
fn a_request_does_not_circle_between_proxies() {
    let flags = ["--proxy-refresh-interval", "0"];
    for has_member in [false, true] {
        let server = has_member.then(|| Server::spinney(&[]));
        let address = free_address(&unique_host());
        let endpoints: Vec<_> = [address].into_iter().chain(server.as_ref().map(address_of)).collect();
        let second = Proxy::start(&endpoints, &flags);
        let first = Proxy::start_at(address, &[second.address], &flags);
        assert_eq!(first.set("/a"), if has_member { 201 } else { 502 });
        assert!(second.said().contains("leads back to a proxy"), "{}", second.said());
    }
}

/// Otherwise each watch could get its events from the other one, and both would stay silent.
#[test]
fn the_shared_watches_of_two_proxies_do_not_feed_each_other() {
    let flags = ["--proxy-refresh-interval", "0"];
    let server = Server::spinney(&[]);
    let (member, address) = (address_of(&server), free_address(&unique_host()));
    let link = Proxy::start(&[member], &flags);
    let second = Proxy::start(&[link.address, address, member], &flags);
    let first = Proxy::start_at(address, &[second.address, member], &flags);
    let mut watch = first.watch();
    drop(link);
    set(member, "a", "1");
    assert_eq!(next_key(&mut watch).as_deref(), Some("/w/a"));
}

#[test]
fn a_shared_watch_forwards_a_large_event() {
    let server = Server::with_default_sizes(&[]);
    let member = address_of(&server);
    let proxy = Proxy::start(&[member], &[]);
    let value = "<".repeat(100_000);
    let watch = format!("/v2/keys/w/a?wait=true&waitIndex={}", set(member, "a", &value));
    assert!(json(&proxy.call("GET", &watch, None))["node"]["value"] == value);
}

#[test]
fn a_proxy_accepts_a_foreign_host_with_credentials_only_if_the_cluster_verifies_them() {
    let server = Server::spinney(&[]);
    let proxy = Proxy::start(&[address_of(&server)], &[]);
    let status = |header: &str| {
        response_head(proxy.address, "GET", "/v2/keys/", &format!("Host: db.example\r\n{header}")).status
    };
    // These are `root:root` and `root:wrong`.
    let headers = ["", "Authorization: Basic cm9vdDpyb290\r\n", "Authorization: Basic cm9vdDp3cm9uZw==\r\n"];
    assert_eq!(headers.map(status), [421; 3]);
    server.enable_authentication("reader", "/*");
    assert_eq!(headers.map(status), [421, 200, 401]);
}

#[test]
fn a_proxy_on_loopback_checks_the_host_in_place_of_its_members() {
    let server = Server::spinney(&[]);
    let member = address_of(&server);
    let watch = format!("/v2/keys/w/a?wait=true&waitIndex={}", set(member, "a", "1"));
    for (flags, status) in [(&[][..], 421), (&["--host-whitelist", "db.example"], 200)] {
        let proxy = Proxy::start(&[member], flags);
        for target in ["/v2/keys/w/a", &watch] {
            assert_eq!(response_head(proxy.address, "GET", target, "Host: db.example\r\n").status, status);
        }
    }
}
