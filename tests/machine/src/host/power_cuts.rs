//! The scenario `power_cuts`: every acknowledged write must be there, with its value, after the next boot.
//!
//! A cluster, a standalone store and a control share the machine. The guest writes to all three, and reports each
//! acknowledgement. The host then kills qemu, boots again, and compares the stores with its ledger. The control
//! acknowledges writes before their fsync, so it must lose some.
//!
//! # What a cut loses
//!
//! Killing qemu loses the guest's memory, and so all writes that are only in its page cache. It does not lose
//! or reorder writes that have reached the virtual disk without a flush, and it tears no sector. So this scenario
//! notices a missing fsync of data, but says nothing about a disk with a volatile cache. It can also miss a
//! missing fsync of a directory, because on ext4 any fsync may commit the names of all files. The tests in
//! `src/consensus/wal/tests/power_loss.rs` cover such losses on a simulated disk.
//!
//! # How a cut hits its moment
//!
//! A [`Moment`] lasts milliseconds, which is too short to tell the host. So the guest freezes the cluster and the
//! standalone store, each when it reaches the moment, and the host cuts the power once both are frozen. The host
//! requires two pieces of evidence: the frozen store had the unfinished file, and the next boot finds the same
//! file, still unfinished. The guest fsyncs this one file, so that the store has to recover from it.
//!
//! At its first start, a store has acknowledged nothing yet. It must open after the cut, and the later cuts then
//! test the writes in that same directory.
//!
//! A frozen process first completes its system calls. So the last cut freezes nothing, and can interrupt an fsync.

use anyhow::{Context, Result, ensure};
use spinney_machine::{Moment, Report, Store, Task};

use crate::ledger::Ledger;
use crate::machine::Machine;

const CUTS: [Option<Moment>; 4] =
    [Some(Moment::FirstStart), Some(Moment::NewSegment), Some(Moment::Snapshot), None];

pub fn run(machine: &mut Machine) -> Result<()> {
    let mut ledger = Ledger::default();
    let mut lost_by_control = 0;

    let mut before = machine.boot(Task::WriteUntilCut(CUTS[0]))?.cut_power_when_done()?;
    for (number, moment) in CUTS.into_iter().enumerate() {
        record_writes(&mut ledger, &before);

        // The boot that shows the result of this cut also writes until the next one.
        let task = CUTS.get(number + 1).map_or(Task::ReadStores, |&next| Task::WriteUntilCut(next));
        let after = machine.boot(task)?.cut_power_when_done()?;

        if let Some(moment) = moment {
            println!("  cut during {moment}");
            for store in Store::DURABLE {
                check_hit(moment, store, &before, &after)?;
            }
        } else {
            println!("  cut during writes, with nothing frozen");
        }

        for store in Store::ALL {
            let lost = count_lost_writes(&mut ledger, store, &after)?;
            if store == Store::Control {
                lost_by_control += lost;
            } else {
                ensure!(lost == 0, "{store} has lost {lost} acknowledged writes");
            }
        }
        before = after;
    }

    for store in Store::DURABLE {
        ensure!(ledger.count(store) > 0, "{store} has acknowledged no write");
    }
    ensure!(lost_by_control > 0, "the control has lost no write, so these cuts prove nothing");
    Ok(())
}

fn record_writes(ledger: &mut Ledger, reports: &[Report]) {
    for report in reports {
        if let Report::Acknowledged { store, key, checksum } = report {
            ledger.record(*store, key, *checksum);
        }
    }
}

/// Fails unless the reports from before and after a cut prove that it has hit `store` at `moment`.
fn check_hit(moment: Moment, store: Store, before: &[Report], after: &[Report]) -> Result<()> {
    let frozen = before.iter().find_map(|report| match report {
        Report::Frozen { store: frozen, unit, files } if *frozen == store => Some((unit, files)),
        _ => None,
    });
    let (unit, files) = frozen.with_context(|| format!("{store} was not frozen"))?;
    let name = moment.unfinished_file(files).with_context(|| format!("{unit} was frozen with {files:?}"))?;

    let leftovers = after.iter().find_map(|report| match report {
        Report::Leftovers { unit: owner, files } if owner == unit => Some(files),
        _ => None,
    });
    let leftovers = leftovers.with_context(|| format!("the guest has not listed the files of {unit}"))?;
    let bytes = files[name];
    ensure!(
        leftovers.get(name) == Some(&bytes),
        "{unit} had {bytes} bytes of {name}, but the cut left {leftovers:?}"
    );

    println!("    hit {store}: {unit} was frozen with {bytes} bytes of {name}, which the next boot found");
    Ok(())
}

/// Returns how many acknowledged writes are missing in at least one unit of `store`.
fn count_lost_writes(ledger: &mut Ledger, store: Store, reports: &[Report]) -> Result<usize> {
    let acknowledged = ledger.count(store);
    let mut units = Vec::new();
    let mut lost = Vec::new();
    for report in reports {
        if let Report::Content { store: owner, unit, checksums } = report
            && *owner == store
        {
            units.push(unit.as_str());
            lost.extend(ledger.take_lost(store, checksums));
        }
    }
    ensure!(!units.is_empty(), "the guest has not read {store}");

    let example = lost.first().map_or(String::new(), |key| format!(", such as {key}"));
    println!(
        "    {store} ({}) opened, and lost {} of {acknowledged} acknowledged writes{example}",
        units.join(", "),
        lost.len()
    );
    Ok(lost.len())
}
