//! Rows about members in their own processes, compared with etcd if it is installed.

use std::time::{Duration, Instant};

use crate::processes::{Kind, Trio};
use crate::shared::load::{self, fill, put};
use crate::shared::servers::Contestant;
use crate::shared::table::{Table, Threshold, Unit};
use crate::shared::turns::{Series, Turn, in_turns, in_warm_turns};
use crate::usage::Usage;
use crate::{Bench, Result, thresholds};

/// Number of keys in the rows about throughput.
const KEYS: usize = 1_000;

/// Minimum time for which a rate is measured. In this time, the slowest cluster completes a few hundred writes.
const SLICE_MIN: Duration = Duration::from_millis(300);

/// A cluster of Spinney, and one of etcd if that is available.
struct Clusters([Option<Trio>; 2]);

impl Clusters {
    fn start(bench: &Bench<'_>) -> Result<Self> {
        let spinney = Trio::start(Kind::Spinney, bench.scratch)?;
        let etcd = if bench.values_only { None } else { Trio::start(Kind::Etcd, bench.scratch)? };
        for trio in spinney.iter().chain(&etcd) {
            fill(trio.addresses()[0], KEYS)?;
        }
        Ok(Self([spinney, etcd]))
    }

    /// Returns the turns of Spinney and of etcd, each of which calls `measure`.
    fn turns<'a, const VALUES: usize>(
        &'a mut self,
        measure: &'a dyn Fn(&mut Trio) -> Result<[f64; VALUES]>,
    ) -> [Turn<'a, VALUES>; 2] {
        self.0.each_mut().map(|trio| -> Turn<'a, VALUES> {
            match trio {
                Some(trio) => Box::new(move || measure(trio)),
                None => Box::new(|| Ok([f64::NAN; VALUES])),
            }
        })
    }
}

/// Measures the rate of writes, and the CPU time of the whole machine for each.
pub(crate) fn puts(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let mut clusters = Clusters::start(bench)?;
    let requests: Vec<Vec<u8>> = (0..KEYS).map(put).collect();
    for (connections, threshold) in
        [(1, thresholds::PUT_1), (16, thresholds::PUT_16), (64, thresholds::PUT_64)]
    {
        let measure = |trio: &mut Trio| {
            let began = Instant::now();
            let before = Usage::now()?;
            // A follower forwards writes to the leader, so each member is the first one once.
            let mut members = trio.addresses();
            let mut sum = 0.0;
            for _ in 0..members.len() {
                members.rotate_left(1);
                sum += load::rate(&members, connections, bench.slice.max(SLICE_MIN), &requests)?;
            }
            let rate = sum / members.len() as f64;
            let each = Usage::now()?.each_since(before, rate * began.elapsed().as_secs_f64());
            Ok([rate, each.kernel_ns, each.user_ns])
        };
        let [[rate, kernel, user], [etcd_rate, etcd_kernel, etcd_user]] =
            in_warm_turns(bench.rounds, clusters.turns(&measure))?;

        let title = format!("PUT to three servers, {}", load::connections(connections));
        table.add(&title, Unit::PerSecond, &rate).baseline("etcd", &etcd_rate).threshold(threshold);
        table
            .add(format!("{title}: time in the kernel"), Unit::Nanoseconds, &kernel)
            .baseline("etcd", &etcd_kernel);
        table
            .add(format!("{title}: time in servers and clients"), Unit::Nanoseconds, &user)
            .baseline("etcd", &etcd_user);
    }
    Ok(())
}

pub(crate) fn killed(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    failovers("killed", Trio::kill_leader, thresholds::LEADER_KILLED, bench, table)
}

pub(crate) fn frozen(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    failovers("frozen", Trio::freeze_leader, thresholds::LEADER_FROZEN, bench, table)
}

/// Measures the median and the longest time for which `stop_leader` interrupts writes.
fn failovers(
    how: &str,
    stop_leader: fn(&mut Trio) -> Result<f64>,
    threshold: Threshold,
    bench: &Bench<'_>,
    table: &mut Table,
) -> Result<()> {
    let mut clusters = Clusters::start(bench)?;
    let rounds = if bench.is_quick { 5 } else { 20 };
    let [[spinney], [etcd]] = in_turns(rounds, clusters.turns(&|trio| Ok([stop_leader(trio)?])))?;

    let title = format!("the leader is {how}: until the next write");
    table.add(&title, Unit::Milliseconds, &spinney).baseline("etcd", &etcd).threshold(threshold);
    table
        .add(format!("{title}, worst of {rounds}"), Unit::Milliseconds, &spinney.worst())
        .baseline("etcd", &etcd.worst());
    Ok(())
}

/// Measures the memory of a member, and that of a server without a cluster, with the same keys.
pub(crate) fn memory(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = bench.server_keys();
    let trio = Trio::start(Kind::Spinney, bench.scratch)?.ok_or("no spinney")?;
    fill(trio.addresses()[0], keys)?;
    (0..3).try_for_each(|member| trio.wait_until_caught_up(member))?;
    let member = Series::of([trio.own_bytes()?]);
    drop(trio);

    let server = Contestant::spinney(&bench.scratch.join("alone"))?;
    fill(server.address, keys)?;
    let alone = Series::of([server.own_bytes()?]);

    let row = table.add(format!("memory of a member, {keys} keys"), Unit::Bytes, &member);
    row.baseline("a server without a cluster", &alone);
    // With the few keys of a quick run, the ratio mostly shows the buffers of a member, whose size is fixed.
    if !bench.is_quick {
        row.threshold(thresholds::MEMBER_MEMORY);
    }
    Ok(())
}
