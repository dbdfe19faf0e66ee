//! The host's side of the tests: runs each scenario on a fresh disk.
//!
//! The script `run` passes the directory that it has prepared, and the names of the scenarios, if any.

mod ledger;
mod machine;
mod power_cuts;

use std::env;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, bail};
use spinney_machine::Task;

use machine::Machine;

type Scenario = fn(&mut Machine) -> Result<()>;

const SCENARIOS: [(&str, Scenario); 3] =
    [("units", units), ("memory", memory), ("power_cuts", power_cuts::run)];

fn main() -> Result<()> {
    let mut arguments = env::args().skip(1);
    let directory = PathBuf::from(arguments.next().context("start this program with tests/machine/run")?);
    let chosen: Vec<String> = arguments.collect();

    let names = SCENARIOS.map(|(name, _)| name);
    if let Some(unknown) = chosen.iter().find(|name| !names.contains(&name.as_str())) {
        bail!("there is no scenario `{unknown}`; choose from {}", names.join(", "));
    }

    for (name, scenario) in SCENARIOS {
        if !chosen.is_empty() && !chosen.iter().any(|chosen| chosen == name) {
            continue;
        }
        println!("{name}");
        let start = Instant::now();
        let mut machine = Machine::create(&directory, name)?;
        scenario(&mut machine).with_context(|| {
            format!(
                "{name} has failed; its disk and the journal of each boot are in {}",
                machine.directory().display()
            )
        })?;
        machine.remove()?;
        println!("{name} passed in {} s", start.elapsed().as_secs());
    }
    Ok(())
}

fn units(machine: &mut Machine) -> Result<()> {
    machine.boot(Task::InstallUnits)?.wait_for_shutdown()?;
    machine.boot(Task::CheckUnitsAfterReboot)?.cut_power_when_done()?;
    Ok(())
}

fn memory(machine: &mut Machine) -> Result<()> {
    machine.boot(Task::FillMemory)?.cut_power_when_done()?;
    Ok(())
}
