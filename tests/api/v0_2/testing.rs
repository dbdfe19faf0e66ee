//! A cluster for the tests of programs.

use std::time::Duration;

use spinney::{Builder, Error, Store, testing};

use super::Shared;

#[rustfmt::skip]
mod cluster_items {
    use super::*;

    implements!(testing::Cluster: Shared);
    fn start(members: usize) -> Result<testing::Cluster, Error> { testing::Cluster::start(members) }
    fn start_with(
        members: usize,
        configure: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<testing::Cluster, Error> {
        testing::Cluster::start_with(members, configure)
    }
    fn store(this: &testing::Cluster, member: usize) -> Store { this.store(member) }
    fn leader(this: &testing::Cluster) -> Option<usize> { this.leader() }
    fn kill(this: &testing::Cluster, member: usize) { this.kill(member) }
    fn stop(this: &testing::Cluster, member: usize) { this.stop(member) }
    fn restart(this: &testing::Cluster, member: usize, wiped: bool) -> Result<Store, Error> {
        this.restart(member, wiped)
    }
    fn isolate(this: &testing::Cluster, members: &[usize]) { this.isolate(members) }
    fn heal(this: &testing::Cluster) { this.heal() }
    fn slow_disk(this: &testing::Cluster, member: usize, each_sync: Duration) { this.slow_disk(member, each_sync) }
    fn freeze(this: &testing::Cluster, member: usize, pause: Duration, clocks_stop: bool) {
        this.freeze(member, pause, clocks_stop)
    }
    fn set_clock_ahead(this: &testing::Cluster, member: usize, ahead: Duration) { this.set_clock_ahead(member, ahead) }
}
