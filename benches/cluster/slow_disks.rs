//! Rows about three members whose disks are slow, as on shared storage.

use std::time::Duration;

use spinney::testing::Cluster;

use crate::members::{self, keys};
use crate::shared::table::{Table, Unit};
use crate::shared::throughput::per_second;
use crate::shared::turns::in_turns;
use crate::{Bench, Result};

/// Number of fsyncs that a round lasts.
const SYNCS_PER_ROUND: u32 = 20;

/// The baseline is the limit of such a disk: one write of each caller in each fsync.
pub(crate) fn sets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys();
    for sync in [10, 350].map(Duration::from_millis) {
        let cluster = Cluster::start(3)?;
        (0..3).for_each(|member| cluster.slow_disk(member, sync));
        let leader = cluster.store(cluster.leader().ok_or("there is no leader")?);

        for (callers, who) in [(1, "1 caller"), (64, "64 callers")] {
            let writer = || Ok(|key: &str| members::set(&leader, key));
            let sets = || Ok([per_second(&keys, callers, SYNCS_PER_ROUND * sync, 1, writer)?]);
            let limit = || Ok([callers as f64 / sync.as_secs_f64()]);
            let [[limit], [spinney]] = in_turns(bench.rounds, [Box::new(limit), Box::new(sets)])?;
            table
                .add(format!("durable set with syncs of {sync:?}, {who}"), Unit::PerSecond, &spinney)
                .baseline("one sync for each write", &limit);
        }
    }
    Ok(())
}
