//! A leader whose machine is suspended, and that still leads afterwards.

use std::thread::sleep;
use std::time::Duration;

use spinney::testing::Cluster;

use crate::start_cluster;
use crate::support::{make_leader, wait_until};

const TTL: Duration = Duration::from_secs(3);

fn suspend(cluster: &Cluster, member: usize, pause: Duration) {
    cluster.freeze(member, pause, true);
    sleep(pause);
}

#[test]
#[ignore = "long"]
fn short_pauses_of_the_leader_lead_to_no_second_holder() {
    let (min, max) = (Duration::from_millis(600), Duration::from_millis(900));
    let cluster = start_cluster(3, move |builder| builder.election_timeout(min, max));
    let (holder, other) = (cluster.store(0), cluster.store(1));
    make_leader(&holder);
    for _ in 0..8 {
        suspend(&cluster, 0, Duration::from_millis(250));
        sleep(Duration::from_millis(200));
    }
    let first = holder.lock("/job").ttl(TTL).acquire().wait().unwrap();
    cluster.isolate(&[0]);
    wait_until("the others have a leader", || other.latest().wait().is_ok());
    let _second = other.lock("/job").acquire().wait().unwrap();
    assert!(!first.is_held(), "two holders, for {:?} more", first.remaining());
}
