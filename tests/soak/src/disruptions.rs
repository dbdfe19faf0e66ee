//! Restarts, kills and pauses the members, one at a time, in a cycle that takes about half a minute.
//!
//! The cycle repeats until the end, so whatever memory a disruption needs, it has needed long before the last third.

use std::time::Duration;
use std::{fmt, mem};

use anyhow::Result;

use crate::cluster::Cluster;
use crate::service::Service;
use crate::tasks::Tasks;

/// The time with three healthy members before each disruption.
const CALM_TIME: Duration = Duration::from_secs(5);

/// Longer than the election timeout, so that a paused leader is replaced.
const PAUSE_TIME: Duration = Duration::from_millis(1_500);

/// Short enough that a stopped member can usually catch up from the leader's log.
const STOPPED_TIME: Duration = Duration::from_secs(1);

/// Long enough that a killed member needs the leader's snapshot.
const KILLED_TIME: Duration = Duration::from_secs(12);

#[derive(Default)]
pub struct Disruptions {
    pauses: u32,
    stops: u32,
    kills: u32,
}

impl Disruptions {
    /// Disrupts the cluster until the soak ends. All members are up afterwards.
    pub fn run(&mut self, cluster: &Cluster, service: &Service, tasks: &Tasks) -> Result<()> {
        let [mut to_stop, mut to_kill] = cluster.restarted();

        while tasks.sleep(CALM_TIME) {
            service.wait_until_busy();
            // Once elected, the steady member would otherwise lead forever, and no leader would be stopped or killed.
            cluster.steady().pause(PAUSE_TIME)?;
            self.pauses += 1;
            tasks.sleep(CALM_TIME);

            service.wait_until_busy();
            to_stop.stop()?;
            self.stops += 1;
            tasks.sleep(STOPPED_TIME);
            to_stop.restart()?;
            tasks.sleep(CALM_TIME);

            service.wait_until_busy();
            to_kill.kill()?;
            self.kills += 1;
            tasks.sleep(KILLED_TIME);
            to_kill.restart()?;

            mem::swap(&mut to_stop, &mut to_kill);
        }
        Ok(())
    }
}

impl fmt::Display for Disruptions {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { pauses, stops, kills } = self;
        write!(formatter, "{stops} restarts after SIGTERM, {kills} after SIGKILL, and {pauses} pauses.")
    }
}
