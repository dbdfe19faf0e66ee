//! The request that opens a connection, and how a connection closes.

use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use spinney::http::{Limits, Server};
use spinney::internals::mirror::{PATH, ToMember, ToMirror, UPGRADE};
use spinney::{Error, Store};
use tower_service::Service as _;

use super::Member;
use super::wire::{Wire, hello, set};
use crate::support::http_client::Client;

#[test]
fn a_request_without_a_known_protocol_is_told_which_to_use() {
    let member = Member::start();
    let mut client = Client::new(member.address).unwrap();
    for headers in [&[][..], &[("Upgrade", "spinney-mirror/4, h2c")]] {
        client.send("GET", PATH, headers, None).unwrap();
        let response = client.read_response("GET").unwrap();
        assert_eq!((response.head.status, response.head.header("Upgrade")), (426, Some(UPGRADE)));
    }
    assert_eq!(client.call("POST", PATH, None).unwrap().head.status, 405);
    client
        .send("GET", PATH, &[("Upgrade", "spinney-mirror/4, spinney-mirror/3, spinney-mirror/2")], None)
        .unwrap();
    let head = client.head().unwrap();
    assert_eq!((head.status, head.header("Upgrade")), (101, Some(UPGRADE)));
}

#[test]
fn a_mirror_is_counted_and_keeps_its_place_among_the_connections() {
    let mut limits = Limits::default();
    limits.connections = 2;
    let member = Member::of(Store::in_memory(), limits);
    let first = Wire::mirror(member.address, &["/"]);
    member.wait_for_mirrors(1);
    assert!(member.get("/metrics").text().contains("\nspinney_mirrors 1\n"));

    let second = Wire::mirror(member.address, &["/"]);
    let mut waiting = Client::new(member.address).unwrap();
    waiting.send("GET", "/version", &[], None).unwrap();
    assert!(waiting.is_quiet(Duration::from_millis(100)).unwrap());
    drop((first, second));
    assert_eq!(waiting.read_response("GET").unwrap().head.status, 200);
    member.wait_for_mirrors(0);
}

#[test]
fn a_server_that_stops_has_applied_exactly_the_writes_that_it_has_acknowledged() {
    let Member { store, address, server } = Member::start();
    let mut wire = Wire::mirror(address, &[]);
    (0..300).for_each(|number| wire.submit(set(&format!("/a/{number}"), "")));
    wire.next_response().unwrap();
    server.stopper().stop();
    let frames: Vec<_> = std::iter::from_fn(|| wire.next()).collect();
    drop(wire);
    server.stop();
    assert_eq!(frames.last(), Some(&ToMirror::Goodbye(None)));
    let responses = frames.iter().filter(|frame| matches!(frame, ToMirror::Response(_))).count();
    assert_eq!(store.list("/a").unwrap().len(), 1 + responses);
}

#[test]
fn a_store_that_closes_says_goodbye() {
    let member = Member::start();
    let mut wires = [&["/"][..], &[]].map(|prefixes| Wire::mirror(member.address, prefixes));
    member.store.close();
    assert!(wires.iter_mut().all(|wire| matches!(wire.read_to_goodbye(), Some(None))));
}

#[test]
fn invalid_frames_end_the_connection_with_the_reason() {
    let member = Member::start();
    for (bytes, reason) in
        [(&b"\xff\xff\xff\x7f"[..], "exceeds the limit"), (b"\x01\0\0\0\x09", "cannot be decoded")]
    {
        for mut wire in [Wire::upgrade(member.address, None).unwrap(), Wire::mirror(member.address, &["/"])] {
            wire.stream.write_all(bytes).unwrap();
            let error = wire.read_to_goodbye().flatten().unwrap();
            assert!(error.to_string().contains(reason), "{error}");
        }
    }
    let mut wire = Wire::mirror(member.address, &["/"]);
    wire.send(&ToMember::Hello(hello(&["/"])));
    assert!(matches!(wire.read_to_goodbye(), Some(Some(Error::Remote { .. }))));
}

#[test]
fn a_router_serves_mirrors_if_its_server_has_upgrades() {
    let (store, listener) = (Store::in_memory(), TcpListener::bind("127.0.0.1:0").unwrap());
    let (router, address) = (Server::new(store.clone()).router(), listener.local_addr().unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    listener.set_nonblocking(true).unwrap();
    runtime.spawn(async move {
        let listener = tokio::net::TcpListener::from_std(listener).unwrap();
        for has_upgrades in [false, true] {
            let (stream, router) = (TokioIo::new(listener.accept().await.unwrap().0), router.clone());
            let service = hyper::service::service_fn(move |mut request| {
                if !has_upgrades {
                    request.extensions_mut().clear();
                }
                router.clone().call(request)
            });
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(stream, service).with_upgrades(),
            );
        }
    });
    assert_eq!(Wire::upgrade(address, None).err(), Some(501));
    Wire::mirror(address, &["/"]).call(set("/a", "1")).unwrap();
    assert_eq!(store.get("/a").unwrap().text(), Some("1"));
}

#[test]
fn a_mirror_is_told_the_lineage() {
    let member = Member::start();
    member.store.set("/a", 1).unwrap();
    assert_eq!(Wire::mirror(member.address, &["/"]).lineages, 1);
}

#[test]
fn a_mirror_of_version_0_3_is_refused() {
    let member = Member::start();
    assert_eq!(Wire::upgrade_to("spinney-mirror/1", member.address, None).err(), Some(426));
}
