//! `Store::ready`: which service replicas should get requests.

use spinney::testing::Cluster;
use spinney::{Error, Store};

use crate::support::wait_until;

fn wait_until_ready(store: &Store) {
    wait_until("the store is ready", || store.ready().wait().is_ok());
}

#[test]
fn members_are_ready_while_they_have_a_quorum_whatever_problems_they_report() {
    let cluster = Cluster::start(3).unwrap();
    cluster.kill(2);
    for store in cluster.running() {
        wait_until("the dead member is reported", || !store.status().problems.is_empty());
        wait_until_ready(&store);
    }

    cluster.kill(1);
    let error = cluster.store(0).ready().wait().unwrap_err();
    assert!(matches!(error, Error::NotReady { .. }) && error.is_retryable(), "{error}");

    cluster.restart(1, false).unwrap();
    wait_until_ready(&cluster.store(0));
}

#[test]
fn a_member_without_a_vote_is_ready_until_it_shuts_down() {
    let cluster = Cluster::start(1).unwrap();
    let standby = cluster.store(cluster.add_learner().unwrap());
    wait_until_ready(&standby);

    standby.close();
    assert!(matches!(standby.ready().wait(), Err(Error::Closed)));
}

#[test]
#[cfg(all(feature = "connect", feature = "http"))]
fn a_mirror_that_is_cut_off_is_not_ready() {
    let cluster = Cluster::start(1).unwrap();
    let mirror = cluster.mirror().unwrap();
    wait_until_ready(&mirror.store());

    mirror.isolate();
    assert!(matches!(mirror.store().ready().wait(), Err(Error::NotReady { .. })));
}
