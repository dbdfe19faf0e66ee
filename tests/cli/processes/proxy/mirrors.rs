//! Mirrors behind a proxy.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener};

use spinney::internals::mirror::{PATH, UPGRADE};
use spinney::{Connector, Error, Store};

use super::{Proxy, address_of, url};
use crate::servers::Server;
use crate::support::http_client::{Client, HANG_TIMEOUT};
use crate::support::wait_until;
use crate::verdicts::{App, Fleet};

/// Keeps the proxy from the list of members, whose URLs lead nowhere.
const FIXED: [&str; 2] = ["--proxy-refresh-interval", "0"];

/// Advertises a URL that mirrors ignore, so that they can reach the member only through the proxy.
const HIDDEN: [&str; 2] = ["--advertise-client-urls", "https://127.0.0.1:9"];

fn connector(proxy: SocketAddr) -> Connector {
    Store::connector([url(proxy)]).request_timeout(HANG_TIMEOUT)
}

#[test]
fn a_mirror_reads_and_writes_through_two_proxies_and_outlives_one() {
    let server = Server::with_default_sizes(&HIDDEN);
    let inner = Proxy::start(&[address_of(&server)], &FIXED);
    let mut outer = Proxy::start(&[inner.address], &FIXED);
    let writer = connector(outer.address).connect().unwrap();
    let large: String = (0..100_000).map(|number| format!("{number},")).collect();
    writer.set("/large", large.as_str()).unwrap();
    let reader = connector(outer.address).connect().unwrap();
    assert!(reader.get("/large").unwrap().value() == large.as_bytes());

    crate::servers::signal_process(&outer.child, "TERM");
    assert!(super::wait_for_exit(&mut outer.child).unwrap().success(), "{}", outer.said());
    server.request("PUT", "/v2/keys/missed", "value=1");
    let _outer = Proxy::start_at(outer.address, &[inner.address], &FIXED);
    wait_until("the mirror catches up", || reader.get("/missed").is_ok());

    drop((reader, writer));
    wait_until("the tunnels end", || server.request("GET", "/metrics", "").contains("\nspinney_mirrors 0\n"));
}

#[test]
fn the_connections_of_mirrors_reach_each_member() {
    let servers = ["a", "b"].map(|name| Server::spinney(&[&HIDDEN[..], &["--name", name]].concat()));
    let proxy = Proxy::start(&servers.each_ref().map(address_of), &FIXED);
    let member = || connector(proxy.address).connect().unwrap().status().mirror.unwrap().member.unwrap();
    ["a", "b"]
        .into_iter()
        .for_each(|name| wait_until(format_args!("a mirror reaches {name}"), || member() == name));
}

#[test]
fn an_upgrade_goes_to_the_next_member_too_while_one_is_slow() {
    let members = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let proxy = Proxy::start(&members.each_ref().map(|member| member.local_addr().unwrap()), &FIXED);
    members.iter().for_each(|member| member.set_nonblocking(true).unwrap());
    let response = format!("HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: {UPGRADE}\r\n\r\n");
    for responding in 0..2 {
        let mut client = Client::new(proxy.address).unwrap();
        client.send("GET", PATH, &[("Connection", "upgrade"), ("Upgrade", UPGRADE)], None).unwrap();
        let mut connections = Vec::new();
        wait_until("both members are asked", || {
            connections.extend(members.iter().filter_map(|member| Some(member.accept().ok()?.0)));
            connections.len() == 2
        });
        let member = &mut connections[responding];
        member.set_nonblocking(false).unwrap();
        assert!(member.read(&mut [0; 1_024]).unwrap() > 0);
        member.write_all(response.as_bytes()).unwrap();
        assert_eq!(client.head().unwrap().status, 101);
    }
}

#[test]
fn a_mirror_has_the_permissions_of_its_own_user() {
    let server = Server::spinney(&HIDDEN);
    server.request("PUT", "/v2/keys/app/a", "value=1");
    server.enable_authentication("reader", "/app*");
    let proxy = Proxy::start(&[address_of(&server)], &FIXED);
    let connect = |password| connector(proxy.address).mirror("/app").user("reader", password).connect();
    let mirror = connect("reader").unwrap();
    assert_eq!(mirror.get("/app/a").unwrap().value(), b"1");
    assert!(matches!(mirror.set("/app/a", "2"), Err(Error::Unauthorized { .. })));
    assert!(matches!(connect("wrong"), Err(Error::Unauthorized { .. })));
}

#[test]
fn a_read_only_proxy_refuses_mirrors() {
    let server = Server::spinney(&HIDDEN);
    let proxy = Proxy::start(&[address_of(&server)], &[&FIXED[..], &["--readonly"]].concat());
    let error = connector(proxy.address).connect().unwrap_err().to_string();
    assert!(error.contains("cannot upgrade the connection"), "{error}");
}

#[test]
fn an_edit_that_a_mirror_refuses_is_reverted_through_a_proxy() {
    let fleet = Fleet::new();
    let _replica = fleet.guarded::<App>();
    let proxy = Proxy::start(&[fleet.address], &FIXED);
    let (code, _, err) =
        fleet.run(&["--endpoints", &url(proxy.address), "--no-sync", "--verify", "set", "/app/pool", "2O"]);
    assert!(code == 4 && err.contains("the edit was taken back"), "{err}");
    assert_eq!(fleet.value("/app/pool"), "20");
}
