//! The guest's side of the tests: does the host's task, as root in the emulated machine.
//!
//! It installs units and changes kernel settings, so it does nothing unless it finds the host's port.

mod client;
mod command;
mod deploy;
mod freezer;
mod host;
mod manual;
mod memory_usage;
mod scenarios;
mod unit;
mod wait;

use std::thread;

use anyhow::Result;
use spinney_machine::{Report, Task};

use scenarios::{memory, power_cuts, units};

fn main() -> Result<()> {
    let task = host::connect()?;
    let result = match task {
        Task::InstallUnits => units::install_and_exercise(),
        Task::CheckUnitsAfterReboot => units::check_after_reboot(),
        Task::FillMemory => memory::run(),
        Task::WriteUntilCut(moment) => power_cuts::write_until_cut(moment),
        Task::ReadStores => power_cuts::read_stores(),
    };
    match result {
        Ok(()) => host::report(&Report::Done),
        Err(error) => host::report_failure(&error),
    }

    if task == Task::InstallUnits {
        unit::systemctl(&["poweroff"], &[])?;
    }

    // Threads may still be writing to the stores, and must go on until the power is off.
    thread::sleep(wait::PATIENCE);
    Ok(())
}
