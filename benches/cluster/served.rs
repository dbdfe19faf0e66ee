//! Rows about members in their own processes, compared with etcd if it is installed, or with the earlier version of
//! the program that `SPINNEY_EARLIER` names.

use std::cell::RefCell;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::processes::{Kind, Trio};
use crate::shared::load::{self, fill, put};
use crate::shared::servers::Contestant;
use crate::table::{Reach, Row, Table, Unit};
use crate::turns::{Series, Turn, in_turns};
use crate::usage::Usage;
use crate::{Options, Result};

/// Number of keys in the rows about throughput.
const KEYS: usize = 1_000;

/// Numbers of connections, each with the promised ratio to etcd.
const PUTS: [(usize, f64); 3] = [(1, 2.0), (16, 2.5), (64, 3.0)];

/// The aim for the ratio to an earlier version.
const SHARE_OF_EARLIER: f64 = 0.97;

const KILLED: &str = "a leader is killed: until the next write";
const FROZEN: &str = "a leader is frozen: until the next write";

pub(crate) fn measure(options: &Options, scratch: &Path, table: &mut Table) -> Result<()> {
    let puts = PUTS.map(|(connections, times)| (connections, times, put_row(connections)));
    let names = puts.iter().map(|(_, _, name)| name.as_str()).chain([KILLED, FROZEN]);
    if names.into_iter().any(|name| options.wants(name)) {
        let contestants = Contestants::start(scratch)?;
        for (connections, times, name) in puts.into_iter().filter(|(_, _, name)| options.wants(name)) {
            contestants.puts(options, connections, times, name)?.into_iter().for_each(|row| table.add(row));
        }
        if options.wants(KILLED) {
            let rows = contestants.ends(options, KILLED, (150.0, Some(700.0)), Trio::kill_leader)?;
            rows.into_iter().for_each(|row| table.add(row));
        }
        if options.wants(FROZEN) {
            let rows = contestants.ends(options, FROZEN, (800.0, None), Trio::freeze_leader)?;
            rows.into_iter().for_each(|row| table.add(row));
        }
    }
    let name = format!("memory of a member, {} keys; a store alone", options.keys);
    if options.wants(&name) {
        table.add(memory(options.keys, name, scratch)?);
    }
    Ok(())
}

fn put_row(connections: usize) -> String {
    format!("HTTP PUT to three processes, {connections} connections; three {}", Kind::baseline().1)
}

struct Contestants {
    spinney: RefCell<Trio>,
    baseline: Option<RefCell<Trio>>,
}

impl Contestants {
    fn start(scratch: &Path) -> Result<Self> {
        let spinney = Trio::start(Kind::Spinney, scratch)?.ok_or("no spinney")?;
        let baseline = Trio::start(Kind::baseline().0, scratch)?;
        if baseline.is_none() {
            eprintln!("etcd is not installed: nothing is compared with it");
        }
        for trio in [Some(&spinney), baseline.as_ref()].into_iter().flatten() {
            fill(trio.addresses()[0], KEYS)?;
        }
        Ok(Self { spinney: RefCell::new(spinney), baseline: baseline.map(RefCell::new) })
    }

    /// Measures both clusters in turns.
    fn in_turns<const VALUES: usize>(
        &self,
        rounds: usize,
        turn: impl Fn(&mut Trio) -> Result<[f64; VALUES]>,
    ) -> Result<[(Series, Option<Series>); VALUES]> {
        let turn = |trio: &RefCell<Trio>| turn(&mut trio.borrow_mut());
        let spinney: Turn<'_, VALUES> = Box::new(|| turn(&self.spinney));
        let Some(baseline) = &self.baseline else {
            let [spinney] = in_turns(rounds, [spinney])?;
            return Ok(spinney.map(|series| (series, None)));
        };
        let [spinney, baseline] = in_turns(rounds, [spinney, Box::new(|| turn(baseline))])?;
        let mut baseline = baseline.into_iter();
        Ok(spinney.map(|series| (series, baseline.next())))
    }

    /// Measures the rate of writes, and the processor time of the whole machine for each.
    fn puts(&self, options: &Options, connections: usize, times: f64, what: String) -> Result<[Row; 3]> {
        let times = if Kind::baseline().0 == Kind::Earlier { SHARE_OF_EARLIER } else { times };
        let requests: Vec<Vec<u8>> = (0..KEYS).map(put).collect();
        // In this time, the slowest cluster completes a few hundred writes.
        let slice = options.slice.max(Duration::from_millis(300));
        let [rate, kernel, user] = self.in_turns(options.rounds, |trio| {
            let (began, before) = (Instant::now(), Usage::now()?);
            // A follower forwards writes to the leader, so each member is the first one once.
            let mut members = trio.addresses();
            let rates = (0..members.len()).map(|_| {
                members.rotate_left(1);
                load::rate(&members, connections, slice, &requests)
            });
            let rates: Vec<f64> = rates.collect::<Result<_>>()?;
            let rate = rates.iter().sum::<f64>() / rates.len() as f64;
            let each = Usage::now()?.each_since(before, rate * began.elapsed().as_secs_f64());
            Ok([rate, each.kernel_ns, each.user_ns])
        })?;
        let row = |what: &str, unit, (spinney, limit), reach| Row {
            what: what.to_owned(),
            unit,
            spinney,
            limit,
            reach,
        };
        Ok([
            row(&what, Unit::PerSecond, rate, Reach::TimesAtLeast(times)),
            row("the same: time in the kernel, a PUT", Unit::Nanoseconds, kernel, Reach::ToCompare),
            row("the same: time in servers and clients, a PUT", Unit::Nanoseconds, user, Reach::ToCompare),
        ])
    }

    /// Measures failovers: the median and the maximum.
    fn ends(
        &self,
        options: &Options,
        what: &str,
        (median, worst): (f64, Option<f64>),
        end: impl Fn(&mut Trio) -> Result<f64>,
    ) -> Result<[Row; 2]> {
        let [(spinney, limit)] = self.in_turns(options.ends, |trio| Ok([end(trio)?]))?;
        let (unit, reach) = (Unit::Milliseconds, worst.map_or(Reach::ToCompare, Reach::AtMost));
        let highest = Row {
            what: format!("the same, the worst of {}", options.ends),
            unit,
            spinney: spinney.worst(),
            limit: limit.as_ref().map(Series::worst),
            reach,
        };
        Ok([
            Row {
                what: format!("{what}; {}", Kind::baseline().1),
                unit,
                spinney,
                limit,
                reach: Reach::AtMost(median),
            },
            highest,
        ])
    }
}

/// Measures the memory of a member, and that of a server without a cluster, with the same keys.
fn memory(keys: usize, what: String, scratch: &Path) -> Result<Row> {
    let directory = scratch.join("memory");
    let member = || {
        let trio = Trio::start(Kind::Spinney, &directory)?.ok_or("no spinney")?;
        fill(trio.addresses()[0], keys)?;
        (0..3).try_for_each(|member| trio.wait_until_whole(member))?;
        Ok([trio.own_bytes()?])
    };
    let alone = || {
        let alone = Contestant::spinney(&directory.join("alone"))?;
        fill(alone.address, keys)?;
        Ok([alone.own_bytes()?])
    };
    let [[spinney], [limit]] = in_turns(1, [Box::new(member), Box::new(alone)])?;
    Ok(Row { what, unit: Unit::Bytes, spinney, limit: Some(limit), reach: Reach::TimesAtMost(1.2) })
}
