//! `lock` runs a command while holding a lock, and `locks` lists the holders and waiters of locks.

use std::io::{self, Write as _};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::base::model::ids::Timestamp;
use crate::base::node::meaning::{TASKS_NAME, TICKETS_NAME};
use crate::cli::args;
use crate::cli::context::{CommandContext, process_name};
use crate::cli::failure::{CommandFailure, exit, explain};
use crate::cli::output::{self, Format};
use crate::cli::terminal;
use crate::cli::wrap::variables::Variables;
use crate::cli::wrap::{CommandExit, ControlMessage, RETRY_INTERVAL, TimeLimits, Wrapper, note, now};
use crate::error::{Error, ErrorKind};
use crate::locks::job::driver::JobDriver;
use crate::locks::job::planner::JobSpan;
use crate::locks::listing::{self, LockRole};
use crate::locks::{JobRun, Lock, Schedule};
use crate::store::{Store, Waiter, parse};

/// If the lock cannot be renewed, the command receives SIGTERM shortly before the lock expires. That margin
/// is the TTL divided by this number. With a larger margin, shorter outages of the cluster would stop the
/// command.
const MARGIN_DIVISOR: u32 = 5;

pub(crate) fn run(context: &CommandContext, flags: &args::Lock) -> Result<CommandExit, CommandFailure> {
    let store = context.mirror(&[&flags.key])?;
    let mut wrapper = Wrapper::new(context, &flags.supervision)?;
    let exit_status = if let Some(schedule) = flags.once {
        run_once(&store, &mut wrapper, flags, schedule, |wrapper, run| {
            hold(&store, wrapper, flags, run.lock(), Some(run.period()))
        })
    } else {
        match acquire(&store, &mut wrapper, flags) {
            Ok(Some(lock)) => hold(&store, &mut wrapper, flags, &lock, None),
            Ok(None) => {
                Ok(wrapper.stopped_by.map_or(CommandExit::Code(exit::LOCK_BUSY), CommandExit::Signal))
            }
            Err(failure) => Err(failure),
        }
    };
    // If the shutdown fails, the key expires by itself, so the outcome of the command stays the same.
    let _ = store.shutdown().wait();
    exit_status
}

/// Waits until the lock is acquired, and retries after transient errors. Returns `None` if a signal
/// interrupts the wait, or if `--try` was given and the lock is taken.
fn acquire(store: &Store, wrapper: &mut Wrapper, flags: &args::Lock) -> Result<Option<Lock>, CommandFailure> {
    let lock = match flags.permits {
        Some(permits) => store.semaphore(&flags.key, permits.get()),
        None if flags.shared => store.lock(&flags.key).shared(),
        None => store.lock(&flags.key),
    };
    let lock = lock.ttl(flags.ttl).value(process_name());
    let enter = || match (lock.clone(), flags.only_if_free) {
        (lock, true) => lock.try_acquire(),
        (lock, false) => Waiter::new(async { lock.acquire().await.map(Some) }),
    };

    let mut waiter = enter();
    let mut reported = String::new();
    while wrapper.stopped_by.is_none() {
        match wrapper.poll(&mut waiter) {
            Poll::Pending => wrapper.wait(None, None),
            Poll::Ready(Err(error)) if is_transient(&error) && !flags.only_if_free => {
                let problem = explain(&error);
                if problem != reported {
                    note(format_args!("{problem}; still waiting for the lock"));
                    reported = problem;
                }

                wrapper.wait(None, Some(now() + RETRY_INTERVAL));
                waiter = enter();
            }
            Poll::Ready(lock) => return Ok(lock?),
        }
    }
    Ok(None)
}

/// Returns true if a later attempt to acquire the lock can succeed.
///
/// That includes a cluster that has lost its data, because the mirror continues once the data is restored.
/// Taking the lock in the emptied cluster would be unsafe: it does not know the previous holder, and its
/// fencing tokens start again from the beginning.
fn is_transient(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::LeaseLost | ErrorKind::Unavailable)
        || matches!(error, Error::Stopped { .. })
}

/// Runs the command while `lock` is held, and returns its exit status. The supervisor process that runs the
/// command is told regularly until when the lock is guaranteed, so that it can stop the command in time.
fn hold(
    store: &Store,
    wrapper: &mut Wrapper,
    flags: &args::Lock,
    lock: &Lock,
    job_period: Option<Timestamp>,
) -> Result<CommandExit, CommandFailure> {
    // Read the clock first. If the process is paused between the two calls, the deadline then comes out too
    // early, which is safe, rather than too late.
    let deadline = || now() + lock.remaining();
    let mut variables = Variables::new();
    variables.insert("SPINNEY_LOCK_TOKEN".to_owned(), lock.token().to_string().into());
    if let Some(period) = job_period {
        variables.insert("SPINNEY_JOB_PERIOD".to_owned(), period.to_string().into());
    }

    let limits = TimeLimits {
        deadline: Some(deadline()),
        margin: flags.ttl / MARGIN_DIVISOR,
        // Work in the background needs the lock as much as the command does, and cannot be told from a daemon.
        wait_for_all: if flags.leave_daemons { None } else { Some(Duration::MAX) },
        ..TimeLimits::default()
    };
    let job = wrapper.start(&variables, limits)?;

    let mut lost = Some(lock.lost());
    loop {
        // Polling makes `wait` wake up when the lock is lost. A finished future is not polled again.
        if let Some(waiter) = &mut lost
            && wrapper.poll(waiter).is_ready()
        {
            lost = None;
        }

        // Send the deadline four times per margin, so that the supervisor learns of each renewal in time.
        job.send(ControlMessage::Deadline(deadline()));
        wrapper.wait(Some(&job), Some(now() + limits.margin / 4));
        wrapper.report(store);

        let Some(exit_status) = job.exit_status()? else { continue };
        if exit_status == CommandExit::Expired {
            note(format_args!("stopped the command: the lock {} has expired or was deleted", flags.key));
        }
        return Ok(exit_status);
    }
}

/// `lock --once`: runs a command for one period of a job, so that the same crontab line on several hosts runs
/// once.
///
/// Waits until the current period is done, or until this host holds the job's lock. With the lock, calls
/// `run_command`, and records the period as done if the command succeeds.
fn run_once(
    store: &Store,
    wrapper: &mut Wrapper,
    flags: &args::Lock,
    schedule: Schedule,
    run_command: impl FnOnce(&mut Wrapper, &JobRun) -> Result<CommandExit, CommandFailure>,
) -> Result<CommandExit, CommandFailure> {
    let job = store.job(&flags.key, schedule)?.ttl(flags.ttl).value(process_name());
    let job = job.on_error(|message| note(message));
    let mut driver = JobDriver::new(job, JobSpan::OnePeriod)?;

    let Some(run) = wait_for_run(wrapper, &mut driver)? else {
        return Ok(wrapper.stopped_by.map_or(CommandExit::Code(0), CommandExit::Signal));
    };

    let exit_status = run_command(wrapper, &run)?;
    if exit_status != CommandExit::Code(0) {
        // Dropping the driver releases the lock, so that a waiting host takes over.
        return Ok(exit_status);
    }

    // Many programs exit with 0 when they are asked to stop, although their work is incomplete. The command
    // has to be idempotent anyway, whereas a skipped period would go unnoticed.
    if let Some(signal) = wrapper.stopped_by {
        note("the command was asked to stop, so its period does not count as done");
        return Ok(CommandExit::Signal(signal));
    }

    // A signal does not interrupt the commit, because the command would then run again elsewhere. The driver
    // gives up by itself when the lock expires.
    driver.end_run(Ok(()));
    match driver.wait_for_next_run() {
        Ok(_) => Ok(exit_status),
        Err(error) => Err(CommandFailure::plain(format_args!(
            "the command has succeeded, but may run again, because that could not be recorded: {}",
            explain(&error)
        ))),
    }
}

/// Returns `None` if another host has completed the period, or if a signal interrupts the wait.
fn wait_for_run(wrapper: &mut Wrapper, driver: &mut JobDriver) -> Result<Option<JobRun>, CommandFailure> {
    let mut next_run = pin!(driver.next_run());
    while wrapper.stopped_by.is_none() {
        match wrapper.poll(next_run.as_mut()) {
            Poll::Ready(run) => return Ok(run?),
            Poll::Pending => wrapper.wait(None, None),
        }
    }
    Ok(None)
}

/// Opens a mirror of `dir`. If `dir` could hold the workers of a queue, the mirror also gets the parts that tell whether it
/// does, provided that the user may read them.
fn mirror_for_listing(context: &CommandContext, dir: &str) -> Result<Store, CommandFailure> {
    if let Ok(key) = parse(dir)
        && let Some(queue) = listing::possible_queues(&key).next()
    {
        let [tasks, tickets] =
            [TASKS_NAME, TICKETS_NAME].map(|part| format!("{}/{part}", queue.trim_end_matches('/')));
        match context.connector()?.mirror(dir).mirror(&tasks).mirror(&tickets).connect() {
            Err(Error::Unauthorized { .. }) => {}
            store => return Ok(store?),
        }
    }
    context.mirror(&[dir])
}

pub(crate) fn list(context: &CommandContext, flags: &args::Locks) -> Result<(), CommandFailure> {
    let store = mirror_for_listing(context, &flags.dir)?;
    let view = store.latest().wait()?;
    let entries = match view.get(&flags.dir) {
        // A lock's directory is deleted when its last holder releases it, so a missing directory means no
        // locks.
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        node => listing::list(view.root(), &node?, store.now()),
    };

    let mut out = io::BufWriter::new(io::stdout().lock());
    if context.format == Format::Json {
        writeln!(out, "{}", output::json(&entries))?;
        return Ok(out.flush()?);
    }

    for entry in entries {
        let key = terminal::name(&entry.key);
        let value = terminal::excerpt(entry.value.as_bytes());
        let state = if entry.state == LockRole::Holds { "holds" } else { "waits" };
        let age = entry.age_ms.map(|age| format!("  age {} s", age / 1000)).unwrap_or_default();
        let lease = entry.lease.map(|id| format!("  lease {id}")).unwrap_or_default();
        match entry.mode.zip(entry.token) {
            Some((mode, token)) => {
                writeln!(out, "{key}  {state}  {mode}  token {token}{age}{lease}  {value}")?
            }
            None => writeln!(out, "{key}  registered{lease}  {value}")?,
        }
    }
    Ok(out.flush()?)
}
