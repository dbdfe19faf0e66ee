//! `register`: keeps a key while a command runs and a check passes.

use std::process::Stdio;
use std::task::Poll;
use std::time::Duration;

use crate::cli::args::Register;
use crate::cli::context::CommandContext;
use crate::cli::failure::{Failure, explain};
use crate::cli::wrap::{self, Ending, Job, Plan, RETRY_PAUSE, Wrapper, note, now};
use crate::error::ErrorKind;
use crate::locks::{Loss, Registration};
use crate::store::{Store, Waiter};

pub(crate) fn run(context: &CommandContext, flags: &Register) -> Result<Ending, Failure> {
    let store = context.mirror(&[&flags.key])?;
    // Refuses a TTL that is too short before the command starts.
    drop(store.lease(flags.ttl).wait()?);
    let ending = keep(context, &store, flags);
    // Waits for the deletion.
    store.close();
    ending
}

fn keep(context: &CommandContext, store: &Store, flags: &Register) -> Result<Ending, Failure> {
    let mut wrapper = Wrapper::new()?;
    let mut job = None;
    if !flags.command.is_empty() {
        let command = wrap::connected(Job::command()?, context, &flags.supervision, &flags.command)?;
        let plan = Plan { grace: flags.supervision.kill_after, ..Plan::default() };
        job = Some(Job::start(command, &flags.command, plan)?);
    }
    let mut check = Check { running: None, next_at: now(), has_passed: None };
    let mut claim = Claim::Absent;
    loop {
        let next_check = check.advance(context, flags)?;
        // After SIGTERM, clients should go elsewhere while the command finishes its requests.
        let is_wanted = check.has_passed.unwrap_or(flags.check.is_none()) && wrapper.stopped_by.is_none();
        claim = if is_wanted { claim.advance(&wrapper, store, flags)? } else { Claim::Absent };
        let next_attempt = if let Claim::Paused { until, .. } = claim { Some(until) } else { None };
        wrapper.wait(job.as_ref(), next_check.into_iter().chain(next_attempt).min());
        let ending = match &mut job {
            Some(job) => job.ending()?,
            None => wrapper.stopped_by.map(Ending::Signal),
        };
        if let Some(ending) = ending {
            return Ok(ending);
        }
    }
}

/// State of the key. Dropping it deletes the key.
enum Claim {
    Absent,
    Writing(Waiter<Registration>),
    Held {
        _registration: Registration,
        lost: Waiter<Loss>,
    },
    /// The cluster was unavailable, or the key `is_taken` by another process.
    Paused {
        until: Duration,
        is_taken: bool,
    },
}

impl Claim {
    /// Returns the next state that has to wait for something.
    fn advance(mut self, wrapper: &Wrapper, store: &Store, flags: &Register) -> Result<Self, Failure> {
        let pause = |is_taken| Self::Paused { until: now() + RETRY_PAUSE, is_taken };
        loop {
            self = match &mut self {
                Self::Absent => {
                    Self::Writing(store.register(&flags.key, flags.value.as_encoded_bytes(), flags.ttl))
                }
                Self::Writing(waiter) => match wrapper.result(waiter) {
                    Poll::Pending => return Ok(self),
                    Poll::Ready(Ok(held)) => Self::Held { lost: held.lost(), _registration: held },
                    Poll::Ready(Err(error))
                        if matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NoSpace) =>
                    {
                        note(format_args!("{}; {} is not registered yet", explain(&error), flags.key));
                        pause(false)
                    }
                    Poll::Ready(Err(error)) => return Err(error.into()),
                },
                Self::Held { lost, .. } => match wrapper.result(lost) {
                    Poll::Pending => return Ok(self),
                    Poll::Ready(Ok(Loss::Deleted { key, .. })) => {
                        note(format_args!("another client has written {key}; waiting until the key is free"));
                        pause(true)
                    }
                    Poll::Ready(_) => pause(false),
                },
                Self::Paused { until, .. } if now() < *until => return Ok(self),
                Self::Paused { is_taken: true, .. } if store.get(&flags.key).is_ok() => pause(true),
                Self::Paused { .. } => Self::Absent,
            };
        }
    }
}

/// State of `--check`.
struct Check {
    running: Option<Job>,
    next_at: Duration,
    /// Result of the last check that has ended.
    has_passed: Option<bool>,
}

impl Check {
    /// Takes the result of a check, and starts one that is due. Returns the time of the next start, if it is known.
    fn advance(&mut self, context: &CommandContext, flags: &Register) -> Result<Option<Duration>, Failure> {
        let Some(text) = &flags.check else { return Ok(None) };
        if let Some(job) = &mut self.running {
            let Some(ending) = job.ending()? else { return Ok(None) };
            let has_passed = Some(ending == Ending::Code(0));
            if has_passed == Some(false) && self.has_passed != has_passed {
                note(format_args!("the check has failed; {} is not registered until it passes", flags.key));
            }
            *self = Self { running: None, next_at: now().saturating_add(flags.check_interval), has_passed };
        }
        if now() < self.next_at {
            return Ok(Some(self.next_at));
        }
        let words = ["/bin/sh".into(), "-c".into(), text.clone()];
        let mut command = wrap::connected(Job::command()?, context, &flags.supervision, &words)?;
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let plan = Plan { deadline: Some(now() + flags.ttl), ..Plan::default() };
        self.running = Some(Job::start(command, &words, plan)?);
        Ok(None)
    }
}
