//! `lock`, which runs a command while it holds a lock, and `locks`, which lists them.

use std::io::{self, Write as _};
use std::process;
use std::task::Poll;

use crate::cli::args;
use crate::cli::context::CommandContext;
use crate::cli::failure::{Failure, exit, explain};
use crate::cli::output::{self, Format};
use crate::cli::terminal;
use crate::cli::wrap::{Ending, Order, Plan, RETRY_PAUSE, Wrapper, note, now};
use crate::error::ErrorKind;
use crate::locks::Lock;
use crate::locks::listing::{self, State};
use crate::store::{Store, Waiter};

/// The command gets SIGTERM a fifth of the TTL before the lock counts as lost. More would shorten the outage that it
/// survives. The supervisor learns of a renewal within a quarter of this margin.
const MARGIN_DIVISOR: u32 = 5;

pub(crate) fn run(context: &CommandContext, flags: &args::Lock) -> Result<Ending, Failure> {
    let store = context.mirror(&[&flags.key])?;
    let mut wrapper = Wrapper::new(context, &flags.supervision)?;
    let ending = acquire(&store, &mut wrapper, flags).and_then(|lock| match lock {
        Some(lock) => hold(&store, &mut wrapper, flags, &lock),
        None => Ok(wrapper.stopped_by.map_or(Ending::Code(exit::LOCK_BUSY), Ending::Signal)),
    });
    store.close_after_releases();
    ending
}

/// Waits for the lock. Returns `None` after a signal, or if `--try` does not find it free.
fn acquire(store: &Store, wrapper: &mut Wrapper, flags: &args::Lock) -> Result<Option<Lock>, Failure> {
    let lock = match flags.permits {
        Some(permits) => store.semaphore(&flags.key, permits.get()),
        None if flags.shared => store.lock(&flags.key).shared(),
        None => store.lock(&flags.key),
    };
    let holder = format!("{}:{}", rustix::system::uname().nodename().to_string_lossy(), process::id());
    let lock = lock.ttl(flags.ttl).value(holder);
    let enter = || match (lock.clone(), flags.only_if_free) {
        (lock, true) => lock.try_acquire(),
        (lock, false) => Waiter::new(async { lock.acquire().await.map(Some) }),
    };
    let is_temporary = |kind| matches!(kind, ErrorKind::LeaseLost | ErrorKind::Unavailable);
    let mut waiter = enter();
    while wrapper.stopped_by.is_none() {
        match wrapper.poll(&mut waiter) {
            Poll::Pending => wrapper.wait(None, None),
            Poll::Ready(Err(error)) if is_temporary(error.kind()) && !flags.only_if_free => {
                note(format_args!("{}; still waiting for the lock", explain(&error)));
                wrapper.wait(None, Some(now() + RETRY_PAUSE));
                waiter = enter();
            }
            Poll::Ready(lock) => return Ok(lock?),
        }
    }
    Ok(None)
}

/// Runs the command. Its supervisor always knows until when the lock is certain to be held.
fn hold(store: &Store, wrapper: &mut Wrapper, flags: &args::Lock, lock: &Lock) -> Result<Ending, Failure> {
    // The clock is read first, so a pause between the two calls makes the deadline earlier.
    let deadline = || now() + lock.remaining();
    let token = [("SPINNEY_LOCK_TOKEN".to_owned(), lock.token().to_string().into())].into();
    let plan = Plan { deadline: Some(deadline()), margin: flags.ttl / MARGIN_DIVISOR, ..Plan::default() };
    let job = wrapper.start(&token, plan)?;
    let mut lost = Some(lock.lost());
    loop {
        lost.take_if(|lost| wrapper.poll(lost).is_ready());
        job.send(Order::Deadline(deadline()));
        wrapper.wait(Some(&job), Some(now() + plan.margin / 4));
        wrapper.report(store);
        let Some(ending) = job.ending()? else { continue };
        if ending == Ending::Expired {
            note(format_args!("stopped the command: the lock {} has expired or was deleted", flags.key));
        }
        return Ok(ending);
    }
}

pub(crate) fn list(context: &CommandContext, flags: &args::Locks) -> Result<(), Failure> {
    let store = context.mirror(&[&flags.dir])?;
    let entries = match store.latest().wait()?.get(&flags.dir) {
        // The last release deletes the directory of a lock.
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        node => listing::list(&node?, store.now()),
    };
    let mut out = io::BufWriter::new(io::stdout().lock());
    if context.format == Format::Json {
        writeln!(out, "{}", output::json(&entries))?;
        return Ok(out.flush()?);
    }
    for entry in entries {
        let (key, value) = (terminal::name(&entry.key), terminal::excerpt(entry.value.as_bytes()));
        let state = if entry.state == State::Holds { "holds" } else { "waits" };
        let age = entry.age_ms.map(|age| format!("  age {} s", age / 1000)).unwrap_or_default();
        match entry.mode.zip(entry.token) {
            Some((mode, token)) => writeln!(out, "{key}  {state}  {mode}  token {token}{age}  {value}")?,
            None => writeln!(out, "{key}  registered  {value}")?,
        }
    }
    Ok(out.flush()?)
}
