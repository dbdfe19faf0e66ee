//! `register`: keeps a key while a command runs and a check passes.

use std::process::Stdio;
use std::task::Poll;
use std::time::Duration;

use crate::cli::args::Register;
use crate::cli::context::CommandContext;
use crate::cli::failure::{Failure, explain};
use crate::cli::wrap::{Ending, Job, Plan, RETRY_PAUSE, Wrapper, note, now};
use crate::error::ErrorKind::Unavailable;
use crate::locks::{Loss, Registration};
use crate::store::{Store, Waiter};

pub(crate) fn run(context: &CommandContext, flags: &Register) -> Result<Ending, Failure> {
    let mut store = context.mirror(&[&flags.key])?;
    // Refuses a TTL that is too short before the command starts.
    drop(store.lease(flags.ttl).wait()?);
    let ending = keep(context, &mut store, flags);
    store.close_after_releases();
    ending
}

fn keep(context: &CommandContext, store: &mut Store, flags: &Register) -> Result<Ending, Failure> {
    let mut wrapper = Wrapper::new(context, &flags.supervision)?;
    let start = |_| wrapper.start(&[].into(), Plan::default());
    let job = flags.supervision.command.first().map(start).transpose()?;
    let mut check = Check { running: None, next_at: now(), has_passed: None };
    let (mut claim, mut is_first) = (Claim::Absent(now()), true);
    loop {
        // This command takes nothing from the store, so it can announce its service to a cluster that was set up anew.
        if wrapper.reconnect(store, &flags.key) {
            claim = Claim::Absent(now());
        }
        let next_check = check.advance(&wrapper, flags)?;
        // After SIGTERM, clients should go elsewhere while the command finishes its requests.
        let is_wanted = check.has_passed.unwrap_or(flags.check.is_none()) && wrapper.stopped_by.is_none();
        claim =
            if is_wanted { claim.advance(&wrapper, store, flags, is_first)? } else { Claim::Absent(now()) };
        is_first &= !matches!(claim, Claim::Held(..));
        wrapper.wait(job.as_ref(), next_check.into_iter().chain([now() + RETRY_PAUSE]).min());
        let ending = match &job {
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
    Writing(Waiter<Registration>),
    Held(Waiter<Loss>, Registration),
    /// The key is not written before this time.
    Absent(Duration),
    /// Another client has written the key. The next look at it is at this time.
    Taken(Duration),
}

impl Claim {
    /// Returns the next state that has to wait for something. Only the first registration can fail: a later error must
    /// not stop a service.
    fn advance(
        mut self,
        wrapper: &Wrapper,
        store: &Store,
        flags: &Register,
        first: bool,
    ) -> Result<Self, Failure> {
        let (Register { key, value, ttl, .. }, later) = (flags, now() + RETRY_PAUSE);
        loop {
            self = match &mut self {
                Self::Writing(waiter) => match wrapper.poll(waiter) {
                    Poll::Pending => return Ok(self),
                    Poll::Ready(Ok(registration)) => Self::Held(registration.lost(), registration),
                    Poll::Ready(Err(error)) if !first || error.kind() == Unavailable => {
                        note(format_args!("{}; {key} is not registered", explain(&error)));
                        Self::Absent(later)
                    }
                    Poll::Ready(Err(error)) => return Err(error.into()),
                },
                Self::Held(lost, _registration) => match wrapper.poll(lost) {
                    Poll::Pending => return Ok(self),
                    Poll::Ready(Ok(Loss::Deleted { .. })) => {
                        note(format_args!("another client has written {key}; waiting until the key is free"));
                        Self::Taken(later)
                    }
                    Poll::Ready(_) => Self::Absent(later),
                },
                Self::Absent(until) | Self::Taken(until) if now() < *until => return Ok(self),
                Self::Taken(_) if store.get(key).is_ok() => return Ok(Self::Taken(later)),
                _ => Self::Writing(store.register(key, value.as_encoded_bytes(), *ttl)),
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
    fn advance(&mut self, wrapper: &Wrapper, flags: &Register) -> Result<Option<Duration>, Failure> {
        let Some(text) = &flags.check else { return Ok(None) };
        if let Some(job) = &self.running {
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
        let mut command = wrapper.command(&words[0])?;
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let plan = Plan { deadline: Some(now() + flags.ttl), ..Plan::default() };
        // A machine that is short of processes keeps its service, and the result of the last check.
        self.running = Job::start(command, &words, plan).map_err(note).ok();
        self.next_at = now() + RETRY_PAUSE;
        Ok(Some(self.next_at))
    }
}
