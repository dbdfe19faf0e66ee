//! `lock --once` runs a command for one period of a job, so that the same crontab line on several hosts runs once.

use std::pin::pin;
use std::task::Poll;

use crate::cli::args;
use crate::cli::context::process_name;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::wrap::{CommandExit, Wrapper, note};
use crate::locks::job::driver::JobDriver;
use crate::locks::job::planner::JobSpan;
use crate::locks::{JobRun, Schedule};
use crate::store::Store;

/// Waits until the current period is done, or until this host holds the job's lock. With the lock, calls
/// `run_command`, and records the period as done if the command succeeds.
pub(super) fn run(
    store: &Store,
    wrapper: &mut Wrapper,
    flags: &args::Lock,
    schedule: Schedule,
    run_command: impl FnOnce(&mut Wrapper, &JobRun) -> Result<CommandExit, CommandFailure>,
) -> Result<CommandExit, CommandFailure> {
    let job = store.job(&flags.key, schedule)?.ttl(flags.ttl).value(process_name());
    let job = job.on_error(|message| note(message));
    let mut driver = JobDriver::new(job, JobSpan::OnePeriod)?;

    let Some(run) = wait_for_turn(wrapper, &mut driver)? else {
        return Ok(wrapper.stopped_by.map_or(CommandExit::Code(0), CommandExit::Signal));
    };

    let ending = run_command(wrapper, &run)?;
    if ending != CommandExit::Code(0) {
        // Dropping the driver releases the lock, so that a waiting host takes over.
        return Ok(ending);
    }

    // Many programs exit with 0 when they are asked to stop, although their work is incomplete. The command
    // has to be idempotent anyway, whereas a skipped period would go unnoticed.
    if wrapper.stopped_by.is_some() {
        note("the command was asked to stop, so its period does not count as done");
        return Ok(ending);
    }

    // A signal does not interrupt the commit, because the command would then run again elsewhere. The driver
    // gives up by itself when the lock expires.
    driver.end_run(Ok(()));
    match driver.wait_for_next_run() {
        Ok(_) => Ok(ending),
        Err(error) => Err(CommandFailure::plain(format_args!(
            "the command has succeeded, but may run again, because that could not be recorded: {}",
            explain(&error)
        ))),
    }
}

/// Returns `None` if another host has completed the period, or if a signal interrupts the wait.
fn wait_for_turn(wrapper: &mut Wrapper, driver: &mut JobDriver) -> Result<Option<JobRun>, CommandFailure> {
    let mut turn = pin!(driver.next_run());
    while wrapper.stopped_by.is_none() {
        match wrapper.poll(turn.as_mut()) {
            Poll::Ready(run) => return Ok(run?),
            Poll::Pending => wrapper.wait(None, None),
        }
    }
    Ok(None)
}
