//! Images, changes and positions.

use std::thread;
use std::time::Duration;

use spinney::cluster::ClusterId;
use spinney::http::Limits;
use spinney::internals::has_facts;
use spinney::internals::mirror::{
    CallOutput, Hello, MirrorCall, PREVIOUS_UPGRADE, Position, ToMirror, UPGRADE,
};
use spinney::testing::Cluster;
use spinney::{Index, Store};

use super::wire::{Wire, hello, set};
use super::{Member, key};
use crate::support::{quick_and_long, wait_until};

fn resume(member: &Member, position: Position) -> Wire {
    Wire::upgrade(member.address, None).unwrap().ready(Hello { position: Some(position), ..hello(&["/app"]) })
}

#[test]
fn an_image_has_the_nodes_and_the_history_of_the_prefixes() {
    let member = Member::start();
    let changes =
        member.store.txn().set("/app/_a", 1).set("/apple", 2).set("/b/c", 3).set("/b/d", 4).commit().unwrap();
    let wire = Wire::mirror(member.address, &["/app", "/b/c", "/missing"]);
    let [image] = &wire.images[..] else { panic!("{:?}", wire.images) };
    let keys: Vec<_> = image.root.descendants_with_hidden().map(|node| node.key().as_str()).collect();
    assert_eq!(keys, ["/app", "/app/_a", "/b", "/b/c"]);
    assert_eq!(image.history, [changes[0].clone(), changes[2].clone()]);
    assert_eq!(image.position.index, member.store.index());
}

fn no_position_is_within_a_transaction(transactions: u64) {
    let member = Member::of(Store::builder().history(1_000_000).open().unwrap(), Limits::default());
    let mut wire = Wire::mirror(member.address, &["/a", "/b"]);
    let (start, keys) = (member.store.index().get(), ["/a/1", "/b/1", "/other", "/a/2", "/b/2"]);
    thread::scope(|scope| {
        scope.spawn(|| {
            for value in 0..transactions {
                keys.iter().fold(member.store.txn(), |txn, key| txn.set(key, value)).commit().unwrap();
            }
        });
        while wire.position().index.get() < start + 5 * transactions {
            if let Some(ToMirror::Changes(frame)) = wire.next()
                && let Some(position) = frame.position
            {
                let done = position.index.get() - start;
                assert_eq!((done % 5, wire.changes.len() as u64), (0, done / 5 * 4));
            }
        }
    });
    assert!(wire.changes.is_sorted_by(|one, next| one.index() < next.index()));
}

quick_and_long!(no_position_is_within_a_transaction, 1_000, 50_000);

#[test]
fn later_renewals_and_other_keys_only_advance_the_position() {
    let member = Member::of(Store::builder().history(3).open().unwrap(), Limits::default());
    let ttl = Duration::from_secs(600);
    member.store.put("/app/here").ttl(ttl).send().unwrap();
    let mut wire = Wire::mirror(member.address, &["/app"]);
    for _ in 0..10 {
        member.store.set("/other", 1).unwrap();
        member.store.put("/app/here").ttl(ttl).refresh().send().unwrap();
    }
    assert_eq!(wire.call(MirrorCall::Latest).unwrap(), CallOutput::Done);
    assert_eq!((wire.position().index, wire.changes.len()), (member.store.index(), 1));
    assert!(wire.changes[0].refresh, "the first renewal tells that the key is kept alive");
    assert!(resume(&member, wire.position()).images.is_empty(), "a quiet prefix needs no image");
    assert_eq!(
        wire.call(MirrorCall::Node(key("/app"))).unwrap(),
        CallOutput::Node(member.store.get("/app").unwrap())
    );
}

#[test]
fn a_mirror_resumes_while_the_history_reaches_back() {
    let member = Member::of(Store::builder().history(3).open().unwrap(), Limits::default());
    member.store.set("/app/a", 1).unwrap();
    let position = Wire::mirror(member.address, &["/app"]).position();
    let change = member.store.set("/app/a", 2).unwrap();
    let resumed = resume(&member, position);
    assert_eq!((resumed.images.len(), resumed.changes), (0, vec![change]));
    (0..3).for_each(|_| drop(member.store.set("/other", 1).unwrap()));
    assert_eq!(resume(&member, position).images.len(), 1);
}

#[test]
fn a_mirror_of_a_wiped_cluster_gets_an_image_or_nothing() {
    let member = Member::start();
    let old = member.store.set("/app/a", "old").unwrap();
    let position = Wire::mirror(member.address, &["/app"]).position();

    let wiped = Member::start();
    let position = Position { cluster: wiped.store.status().cluster, ..position };
    let mut ahead = Wire::upgrade(wiped.address, None).unwrap();
    let welcome = ahead.greet(Hello { position: Some(position), ..hello(&["/app"]) }).unwrap();
    assert!(welcome.has_leader && welcome.index < position.index);
    assert!(
        matches!(ahead.read_to_goodbye(), Some(None))
            && ahead.images.is_empty()
            && ahead.positions.is_empty()
    );

    wait_until("log time has advanced", || wiped.store.now() > old.time);
    assert_eq!(wiped.store.set("/app/a", "new").unwrap().index(), old.index());
    assert_eq!(resume(&wiped, position).images.len(), 1);
}

#[test]
fn a_member_without_a_leader_says_so_and_lets_no_mirror_go_back() {
    let cluster = Cluster::start(3).unwrap();
    let member = Member::of(cluster.store(0), Limits::default());
    let mut wire = Wire::mirror(member.address, &["/app"]);
    let position = wire.position();
    cluster.isolate(&[0]);
    // Heartbeats are frequent while a request waits.
    wait_until("a heartbeat has no leader", || {
        wire.submit(MirrorCall::Latest);
        matches!(wire.next().unwrap(), ToMirror::Changes(frame) if !frame.has_leader)
    });
    let ahead = Position { index: Index::new(u64::MAX), ..position };
    let foreign = Position { cluster: ClusterId::new(7), ..position };
    for (position, is_served) in
        [(None, true), (Some(position), true), (Some(ahead), false), (Some(foreign), false)]
    {
        let mut wire = Wire::upgrade(member.address, None).unwrap();
        assert!(!wire.greet(Hello { position, timeout_ms: 10, ..hello(&["/app"]) }).unwrap().has_leader);
        assert_eq!(wire.next() != Some(ToMirror::Goodbye(None)), is_served, "{position:?}");
    }
}

#[test]
fn only_a_current_mirror_receives_facts_and_first_renewals() {
    for (protocol, reads_facts) in [(UPGRADE, true), (PREVIOUS_UPGRADE, false)] {
        let member = Member::start();
        let renew = |key: &str, bytes| {
            let put = || member.store.put(key).ttl(Duration::from_secs(600));
            put().value(vec![b'x'; bytes]).send().unwrap();
            put().refresh().send().unwrap();
        };
        renew("/app/in-image", 1);
        let mut wire = Wire::upgrade_to(protocol, member.address, None).unwrap().ready(hello(&["/app"]));
        renew("/app/small", 1);
        renew("/app/large", 100_000);

        let Ok(CallOutput::Node(read)) = wire.call(MirrorCall::Node(key("/app"))) else {
            panic!("{protocol}")
        };
        let Ok(CallOutput::Changes(written)) = wire.call(set("/other", "1")) else { panic!("{protocol}") };
        let image = &wire.images[0];
        let changes = || image.history.iter().chain(&wire.changes).chain(&written);
        assert_eq!(changes().filter(|change| change.refresh).count(), if reads_facts { 3 } else { 0 });

        let nodes =
            image.root.descendants().chain(read.descendants()).chain(changes().map(|change| &change.node));
        for file in nodes.filter(|node| !node.is_dir()) {
            assert_eq!(has_facts(file), reads_facts, "{protocol}: {}", file.key());
        }
    }
}
