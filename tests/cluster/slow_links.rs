//! Slow links: large writes take long, but must not delay heartbeats.

use std::time::Duration;

use crate::support::member_builders::MemberBuilders;
use crate::support::{now, wait_until};
use spinney::Pending;
use spinney::testing::internals::Proxy;

/// Bytes a second between any two members.
const RATE: u32 = 1 << 19;

/// Approximate time that the writes need.
const TAKES: Duration = Duration::from_secs(8);

const VALUE_BYTES: usize = 1 << 20;

/// The shortest timeout passes while one value is sent, but outlasts a pause of a busy machine.
const ELECTION: (Duration, Duration) = (Duration::from_millis(1_400), Duration::from_millis(2_800));

#[test]
#[ignore = "long"]
fn heartbeats_and_reads_are_not_delayed_by_large_writes() {
    let mut members = MemberBuilders::new(3, |builder| {
        builder.election_timeout(ELECTION.0, ELECTION.1).request_timeout(10 * TAKES)
    });
    let links: Vec<Proxy> =
        members.listening.iter().map(|&address| Proxy::throttled(address, RATE)).collect();
    members.peers.iter_mut().zip(&links).for_each(|(peer, link)| peer.1 = link.address().to_string());
    let stores = members.open_all();
    let mut leader = None;
    wait_until("all members know a leader", || {
        leader = stores.iter().find(|store| store.cluster().unwrap().is_leader());
        stores.iter().all(|store| store.status().problems.is_empty())
    });
    let leader = leader.unwrap();
    let term = || leader.cluster().unwrap().term();
    leader.set("/small", "1").unwrap();

    let (began, was) = (now(), term());
    let count = TAKES.as_secs() as usize * RATE as usize / VALUE_BYTES;
    let value = "v".repeat(VALUE_BYTES);
    let under_way: Vec<Pending<_>> =
        (0..count).map(|n| leader.put(format!("/large/{n}")).value(&value).submit()).collect();
    let mut slowest = Duration::ZERO;
    while began.elapsed() < TAKES / 2 {
        let requested_at = now();
        let latest = leader.get_latest("/small");
        assert!(
            latest.is_ok(),
            "{latest:?} after {:?}: {:?}",
            requested_at.elapsed(),
            leader.status().problems
        );
        slowest = slowest.max(requested_at.elapsed());
    }
    under_way.into_iter().for_each(|write| drop(write.wait().unwrap()));
    println!("all written in {:?}, the slowest read took {slowest:?}", began.elapsed());
    assert!(began.elapsed() >= TAKES / 2, "the links were not slow");
    assert_eq!(term(), was, "there was an election");
    assert!(slowest < ELECTION.0, "a read took {slowest:?}");
}
