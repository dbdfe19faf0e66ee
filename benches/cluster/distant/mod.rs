//! Rows about three servers that are far apart. Their clients are close to the leader.

mod delay_line;

use std::time::Duration;

use crate::processes::{Kind, Trio};
use crate::shared::load;
use crate::shared::table::{Table, Unit};
use crate::shared::turns::{Series, in_warm_turns};
use crate::{Bench, Result, thresholds};

/// About the round trip across the Atlantic.
const ROUND_TRIP: Duration = Duration::from_millis(80);

/// Responses come in waves, so a turn must last many round trips for the last wave not to matter.
const ROUND_TRIPS_PER_TURN: u32 = 50;

fn start(kind: Kind, round_trip: Duration, bench: &Bench<'_>) -> Result<Option<Trio>> {
    let directory = bench.scratch.join(format!("{round_trip:?}"));
    Trio::start_behind(kind, &directory, |server| delay_line::start(server, round_trip))
}

pub(crate) fn puts(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let spinney = start(Kind::Spinney, ROUND_TRIP, bench)?;
    let etcd = if bench.values_only { None } else { start(Kind::Etcd, ROUND_TRIP, bench)? };

    let requests: Vec<Vec<u8>> = (0..1_000).map(load::put).collect();
    let measure = |trio: &Option<Trio>| {
        let Some(trio) = trio else { return Ok([f64::NAN]) };
        let leader = trio.addresses()[trio.leader()?];
        Ok([load::rate(&[leader], 64, ROUND_TRIPS_PER_TURN * ROUND_TRIP, &requests)?])
    };
    let [[rate], [etcd_rate]] =
        in_warm_turns(bench.rounds, [Box::new(|| measure(&spinney)), Box::new(|| measure(&etcd))])?;
    table
        .add(format!("PUT to servers {ROUND_TRIP:?} apart, 64 connections"), Unit::PerSecond, &rate)
        .baseline("etcd", &etcd_rate)
        .threshold(thresholds::DISTANT_PUT);
    Ok(())
}

/// Kills leaders at the distances at which the pre-votes of the survivors cross. A split vote costs a second term.
pub(crate) fn failovers(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let kills_per_distance = if bench.is_quick { 10 } else { 30 };
    let mut terms = Vec::new();
    for round_trip in [10, 16, 24].map(Duration::from_millis) {
        let mut trio = start(Kind::Spinney, round_trip, bench)?.ok_or("no spinney")?;
        for _ in 0..kills_per_distance {
            terms.push(trio.count_terms_of_failover()? as f64);
        }
    }
    table
        .add("terms of failovers, servers 10 to 24 ms apart", Unit::Count, &Series::of([terms.iter().sum()]))
        .baseline("killed leaders", &Series::of([terms.len() as f64]))
        .threshold(thresholds::TERMS_PER_FAILOVER);
    Ok(())
}
