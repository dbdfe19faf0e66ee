//! Rows about three members in this process. The main baseline is a log that is replicated over TCP and fsynced by a
//! quorum, without Raft.

use spinney::Store;

use crate::bare::Bare;
use crate::members::{self, Members, keys};
use crate::shared::table::{Table, Threshold, Unit};
use crate::shared::throughput::per_second;
use crate::shared::turns::{in_turns, in_warm_turns};
use crate::{Bench, Result, thresholds};

/// Number of callers that read at the same time.
const READERS: usize = 64;

pub(crate) fn sets(callers: usize, threshold: Threshold, bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys();
    let bare = Bare::start(bench.scratch)?;
    let members = Members::start(bench.scratch)?;

    let sets = || {
        let leader = members.leader()?;
        Ok([per_second(&keys, callers, bench.slice, 1, || Ok(|key: &str| members::set(&leader, key)))?])
    };
    let [[baseline], [spinney]] =
        in_warm_turns(bench.rounds, [Box::new(|| bare_commits(&bare, callers, bench)), Box::new(sets)])?;

    let plural = if callers == 1 { "" } else { "s" };
    table
        .add(format!("durable set at the leader, {callers} caller{plural}"), Unit::PerSecond, &spinney)
        .baseline("a replicated log", &baseline)
        .threshold(threshold);
    Ok(())
}

/// Returns the number of records per second that `callers` threads commit to the baseline.
fn bare_commits(bare: &Bare, callers: usize, bench: &Bench<'_>) -> Result<[f64; 1]> {
    let committer = || {
        let mut commit = bare.committer();
        Ok(move |_: &str| {
            commit();
            Ok(())
        })
    };
    Ok([per_second(&keys(), callers, bench.slice, 1, committer)?])
}

pub(crate) fn gets(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let keys = keys();
    let bare = Bare::start(bench.scratch)?;
    let members = Members::start(bench.scratch)?;
    let with_leases = Members::start_with_leases(&bench.scratch.join("leases"))?;

    let linearizable = |store: Store| {
        let reader = || Ok(|key: &str| Ok(store.get_latest(key).map(drop)?));
        Ok([per_second(&keys, READERS, bench.slice, 1, reader)?])
    };
    let local = |store: Store| {
        let reader = || Ok(|key: &str| Ok(store.get(key).map(drop)?));
        Ok([per_second(&keys, 1, bench.slice, 64, reader)?])
    };
    let [[commits], [latest], [leased], [local]] = in_warm_turns(
        bench.rounds,
        [
            Box::new(|| bare_commits(&bare, READERS, bench)),
            Box::new(|| linearizable(members.leader()?)),
            Box::new(|| linearizable(with_leases.leader()?)),
            Box::new(|| local(members.leader()?)),
        ],
    )?;

    // A linearizable read needs the same round trip as a write, but no fsync.
    table
        .add(format!("linearizable get, {READERS} callers"), Unit::PerSecond, &latest)
        .baseline("writes to a replicated log", &commits)
        .threshold(thresholds::LINEARIZABLE_GET);
    table
        .add(format!("linearizable get with leases, {READERS} callers"), Unit::PerSecond, &leased)
        .baseline("without leases", &latest)
        .threshold(thresholds::LEASED_GET);
    table.add("local get, 1 caller", Unit::PerSecond, &local);
    Ok(())
}

/// Measures a leader that shuts down cleanly. That should cost a few writes, and not an election timeout.
pub(crate) fn handovers(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let members = Members::start(bench.scratch)?;
    let rounds = if bench.is_quick { 5 } else { 20 };
    let [[transfer, set]] = in_turns(rounds, [Box::new(|| members.close_leader())])?;
    table
        .add("a leader closes: until the next write", Unit::Milliseconds, &transfer)
        .baseline("an ordinary write", &set)
        .threshold(thresholds::LEADERSHIP_TRANSFER);
    Ok(())
}

pub(crate) fn catch_up(bench: &Bench<'_>, table: &mut Table) -> Result<()> {
    let members = Members::start(bench.scratch)?;
    let [[writing, catching_up, longest_set]] =
        in_turns(bench.slow_rounds(5), [Box::new(|| members.catch_up())])?;
    table
        .add("a member restarts and catches up on 200,000 entries", Unit::Milliseconds, &catching_up)
        .baseline("writing them", &writing)
        .threshold(thresholds::CATCH_UP);
    table.add("longest set while a member catches up", Unit::Milliseconds, &longest_set);
    Ok(())
}
