//! `--buffer-bytes`: the memory of requests and events.

use super::{Proxy, address_of};
use crate::processes::cluster::{call, json};
use crate::servers::Server;
use crate::support::http_client::Client;
use crate::support::wait_until;

fn buffer_bytes(proxy: &Proxy) -> usize {
    let metrics = proxy.call("GET", "/metrics", None).text();
    metrics.lines().find_map(|line| line.strip_prefix("spinney_http_buffer_bytes ")).unwrap().parse().unwrap()
}

#[test]
fn large_bodies_wait_for_each_other_and_small_ones_pass() {
    let server = Server::with_default_sizes(&[]);
    let proxy = Proxy::start(&[address_of(&server)], &["--buffer-bytes", "1M"]);
    let form = format!("value={}", "x".repeat(300_000));
    let head =
        format!("PUT /v2/keys/a HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", form.len());
    let mut clients = [(); 2].map(|()| Client::new(proxy.address).unwrap());
    clients[0].send_raw(head.as_bytes()).unwrap();
    wait_until("the body has its memory", || buffer_bytes(&proxy) > 0);
    let reserved = buffer_bytes(&proxy);
    clients[1].send_raw(head.as_bytes()).unwrap();
    assert_eq!(proxy.set("/small"), 201);
    assert_eq!(buffer_bytes(&proxy), reserved, "the first body has the whole share of bodies");
    for client in &mut clients {
        client.send_raw(form.as_bytes()).unwrap();
        assert!(matches!(client.read_response("PUT").unwrap().head.status, 200 | 201));
    }
    wait_until("the memory is free", || buffer_bytes(&proxy) == 0);
}

/// A watch that finds no memory continues when the others have dropped their events.
#[test]
#[ignore = "long"]
fn events_that_exceed_the_memory_together_reach_all_clients() {
    let server = Server::with_default_sizes(&[]);
    let member = address_of(&server);
    let proxy = Proxy::start(&[member], &["--buffer-bytes", "1M"]);
    let value = "x".repeat(700_000);
    let mut clients = ["a", "b", "c"].map(|key| {
        let mut client = Client::new(proxy.address).unwrap();
        client.send("GET", &format!("/v2/keys/{key}?wait=true&waitIndex=1"), &[], None).unwrap();
        (key, client)
    });
    for (key, _) in &clients {
        call(member, "PUT", &format!("/v2/keys/{key}"), Some(&format!("value={value}"))).unwrap();
    }
    for (_, client) in &mut clients {
        assert!(json(&client.read_response("GET").unwrap())["node"]["value"] == value);
    }
    wait_until("the memory is free", || buffer_bytes(&proxy) == 0);
}
