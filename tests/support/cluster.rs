//! Short forms for tests with a [`Cluster`] in this process.

use spinney::testing::Cluster;
use spinney::{Builder, Store};

use super::{retry_while_locked, wait_until, with_quick_sizes};

/// Starts `members` members with the options that `configure` adds.
pub(crate) fn start_cluster(
    members: usize,
    configure: impl Fn(Builder) -> Builder + Send + Sync + 'static,
) -> Cluster {
    Cluster::start_with(members, move |builder| configure(with_quick_sizes(builder))).unwrap()
}

/// Grows a single member into a cluster of three. Unlike a cluster that its members have bootstrapped together, it
/// accepts earlier versions, so it uses a newer command only if each member is known to support it.
pub(crate) fn grow_to_three() -> Cluster {
    let cluster = start_cluster(1, |builder| builder);
    cluster.add().unwrap();
    cluster.add().unwrap();

    let voters =
        |store: Store| store.cluster().unwrap().members().iter().filter(|member| member.is_voter).count();
    wait_until("all members are voters", || cluster.running().all(|store| voters(store) == 3));
    cluster
}

/// Restarts a member with its data.
pub(crate) fn restart(cluster: &Cluster, member: usize) -> Store {
    retry_while_locked(|| cluster.restart(member, false)).unwrap()
}

/// Stops all three members, and restarts the first two, which then do not know the version of the third.
pub(crate) fn restart_without_the_last(cluster: &Cluster) {
    (0..3).for_each(|member| cluster.stop(member));
    std::thread::scope(|scope| {
        scope.spawn(|| restart(cluster, 0));
        restart(cluster, 1);
    });
}

/// Waits for a leader, and returns its number.
pub(crate) fn wait_for_leader(cluster: &Cluster) -> usize {
    let mut leader = None;
    wait_until("a leader", || {
        leader = cluster.leader();
        leader.is_some()
    });
    leader.unwrap()
}
