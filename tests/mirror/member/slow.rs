//! Mirrors that read slowly, or not at all.

use std::net::TcpListener;
use std::time::Duration;

use socket2::SockRef;
use spinney::Store;
use spinney::http::{Limits, Server};
use spinney::internals::mirror::{MirrorCall, ToMirror};
use spinney::testing::Cluster;
use spinney::testing::internals::Proxy;

use super::wire::{Wire, hello, set};
use super::{Member, key};
use crate::support::http_client::HANG_TIMEOUT;
use crate::support::wait_until;

const VALUE_BYTES: usize = 1 << 20;

/// Number of values that are more than the buffers of a connection hold.
const VALUES: usize = 12;

/// Opens a connection whose receive buffer does not grow.
fn narrow(member: &Member) -> Wire {
    let wire = Wire::upgrade(member.address, None).unwrap();
    SockRef::from(&wire.stream).set_recv_buffer_size(256 << 10).unwrap();
    wire
}

fn fill(store: &Store) {
    (0..VALUES).for_each(|number| drop(store.set(format!("/app/{number}"), vec![7; VALUE_BYTES]).unwrap()));
}

/// Returns eight mirrors that have stopped reading their images.
fn take_all_turns(member: &Member) -> Vec<Wire> {
    let stalled = |_| {
        let mut wire = narrow(member);
        wire.greet(hello(&["/app"])).unwrap();
        while !matches!(wire.next().unwrap(), ToMirror::Image(_)) {}
        wire
    };
    (0..8).map(stalled).collect()
}

/// Returns mirrors that read nothing. Their turns for images take more than two minutes.
fn queue_for_long(member: &Member) -> [Wire; 120] {
    [(); 120].map(|()| {
        let mut wire = narrow(member);
        wire.greet(hello(&["/app"])).unwrap();
        wire
    })
}

#[test]
fn a_slow_mirror_catches_up_by_an_image_only_if_it_is_far_behind() {
    // A feed holds 32 MiB beyond its channel.
    for (large_values, images) in [(0, 1), (40, 2)] {
        let member = Member::of(Store::builder().history(10).open().unwrap(), Limits::default());
        let (mut slow, mut fast) =
            (narrow(&member).ready(hello(&["/app"])), Wire::mirror(member.address, &["/app/n"]));
        fill(&member.store);
        for number in 0..500 {
            fast.read_until(member.store.set("/app/n", number).unwrap().index());
        }
        (0..large_values).for_each(|_| drop(member.store.set("/app/large", vec![0; 1_000_000]).unwrap()));
        slow.read_until(member.store.index());
        assert_eq!(slow.images.len(), images);
        if images == 1 {
            assert_eq!(slow.changes.len(), VALUES + 500);
        } else {
            assert!(slow.images[1].root == *member.store.view().root(), "the image has the current content");
        }
    }
}

#[test]
fn a_stalled_mirror_is_closed_after_the_write_timeout() {
    let mut limits = Limits::default();
    limits.write_timeout = Duration::from_millis(100);
    let member = Member::of(Store::in_memory(), limits);
    let mut stalled = narrow(&member).ready(hello(&["/app"]));
    fill(&member.store);
    member.wait_for_mirrors(0);
    assert!(stalled.read_to_goodbye().is_none());
    assert_eq!(member.store.status().watches.watchers, 0);
}

#[test]
fn a_member_reads_no_further_request_while_1024_are_in_progress() {
    let cluster = Cluster::start(2).unwrap();
    let member = Member::of(cluster.store(0), Limits::default());
    let mut wire = Wire::mirror(member.address, &["/app"]);
    cluster.kill(1);
    wait_until("there is no leader", || member.store.cluster().unwrap().leader().is_none());
    let deadline = member.store.now().after(Duration::from_millis(500));
    (0..1_024).for_each(|_| wire.submit_until(MirrorCall::Latest, deadline));
    wire.submit(MirrorCall::Members(key("/app")));
    assert!(
        wire.next_response().is_err(),
        "the last request needs no leader, but has to wait for an earlier one"
    );
    assert!((0..1_024).any(|_| wire.next_response().is_ok()));
}

#[test]
fn the_ninth_image_waits_with_heartbeats_but_no_change_and_no_request_does() {
    let member = Member::of(Store::builder().history(1).open().unwrap(), Limits::default());
    fill(&member.store);
    let mut connected = Wire::mirror(member.address, &["/small"]);
    let mut stalled = take_all_turns(&member);
    let mut ninth = Wire::upgrade(member.address, None).unwrap();
    ninth.greet(hello(&["/small"])).unwrap();
    assert!(matches!(ninth.next(), Some(ToMirror::Changes(heartbeat)) if heartbeat.position.is_none()));
    let index = member.store.set("/small", 1).unwrap().index();
    connected.read_until(index);

    let mut waiting = queue_for_long(&member);
    for call in [set("/small", "2"), MirrorCall::Latest] {
        let mut requester = Wire::upgrade(member.address, None).unwrap();
        requester.greet(hello(&["/small"])).unwrap();
        requester.submit_until(call, member.store.now().after(HANG_TIMEOUT));
        requester.next_response().unwrap();
        assert_eq!(requester.images.len(), 1);
        // The last one in the queue came earlier, and still waits.
        let last = waiting.last_mut().unwrap();
        while last.time <= requester.time {
            assert!(
                matches!(last.next(), Some(ToMirror::Changes(heartbeat)) if heartbeat.position.is_none())
            );
        }
    }
    drop(waiting);
    stalled.pop();
    ninth.read_until(index);
}

#[test]
fn a_renewal_of_a_mirror_that_has_reconnected_waits_for_no_other_image() {
    let (store, listener) =
        (Store::builder().history(1).open().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    // Mirrors do not follow this URL, so they cannot get around the link.
    let server = Server::new(store.clone()).client_urls(["unix:none"]).listen(listener).start().unwrap();
    let member = Member { store, address: server.addresses()[0], server };
    let link = Proxy::start(member.address);
    let url = format!("http://{}", link.address());
    let mirror = Store::connector([url]).mirror("/small").request_timeout(HANG_TIMEOUT).connect().unwrap();
    mirror.put("/small").value(1).ttl(HANG_TIMEOUT).send().unwrap();
    link.cut();
    member.wait_for_mirrors(0);
    fill(&member.store);
    let _stalled = take_all_turns(&member);
    let _waiting = queue_for_long(&member);
    link.heal();
    wait_until("the mirror is back", || mirror.status().mirror.unwrap().member.is_some());
    mirror.put("/small").refresh().ttl(HANG_TIMEOUT).send().unwrap();
}
