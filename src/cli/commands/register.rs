//! `register`: announces a service by keeping a key alive for as long as its command runs and its health
//! check passes.

use std::process::Stdio;
use std::task::Poll;
use std::time::Duration;

use crate::cli::args::Register;
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::wrap::{self, CommandExit, Job, RETRY_INTERVAL, TimeLimits, Wrapper, note, now};
use crate::error::ErrorKind::Unavailable;
use crate::locks::Registration;
use crate::store::{Store, Waiter};

pub(crate) fn run(context: &CommandContext, flags: &Register) -> Result<CommandExit, CommandFailure> {
    let mut store = wrap::connect(context, &[&flags.key], flags.cache.as_deref())?;
    // Take a lease and drop it at once, so that a TTL that is too short is rejected before the command
    // starts.
    drop(store.lease(flags.ttl).wait()?);
    let exit_status = keep_registered(context, &mut store, flags);
    // If the shutdown fails, the key expires by itself, so the outcome of the command stays the same.
    let _ = store.shutdown().wait();
    exit_status
}

/// Starts the command, if there is one, and keeps the key registered until the command exits. Without a
/// command, it runs until a signal arrives.
fn keep_registered(
    context: &CommandContext,
    store: &mut Store,
    flags: &Register,
) -> Result<CommandExit, CommandFailure> {
    let mut wrapper = Wrapper::new(context, &flags.supervision)?;
    // The key has to be deleted as soon as the user presses Ctrl-C.
    wrapper.keeps_terminal = true;
    let job = if flags.supervision.command.is_empty() {
        None
    } else {
        Some(wrapper.start(&[].into(), TimeLimits::default())?)
    };

    let mut check = HealthCheck { running: None, position: 0, next_at: now(), has_passed: None };
    let mut state = RegistrationState::Absent(now());
    // A refusal of the first write stops the command, so that a mistake is noticed at once. After a start
    // during an outage, that write can come hours later, and must not stop a working service.
    let mut is_first = !wrap::awaits_cluster(store);
    loop {
        // If the cluster has lost its data or was set up anew, reconnect and register again. This is safe
        // because `register` does not depend on anything that it has read from the store.
        if wrapper.reconnect(store, &flags.key, flags.cache.as_deref()) {
            state = RegistrationState::Absent(now());
        }

        let next_check = check.advance(&wrapper, flags)?;
        // Remove the key as soon as a shutdown begins, so that clients go elsewhere while the command
        // finishes its requests.
        let is_wanted = check.has_passed.unwrap_or(flags.check.is_empty()) && wrapper.stopped_by.is_none();
        state = if is_wanted {
            state.advance(&wrapper, store, flags, is_first)?
        } else {
            RegistrationState::Absent(now())
        };
        if matches!(state, RegistrationState::Held(..)) {
            is_first = false;
        }

        let next_retry = now() + RETRY_INTERVAL;
        let wake_at = next_check.map_or(next_retry, |next_check| next_check.min(next_retry));
        wrapper.wait(job.as_ref(), Some(wake_at));
        let exit_status = match &job {
            Some(job) => job.exit_status()?,
            None => wrapper.stopped_by.map(CommandExit::Signal),
        };
        if let Some(exit_status) = exit_status {
            return Ok(exit_status);
        }
    }
}

/// The state of the key that announces the service. Dropping this state deletes the key if this process holds
/// the key.
enum RegistrationState {
    /// The request that registers the key is in progress.
    Writing(Waiter<Registration>),
    /// The key was written. From now on, the registration keeps the key alive, and prints its own problems.
    Held(Registration),
    /// The key is not registered. The next attempt is due at this time on the monotonic clock.
    Absent(Duration),
}

impl RegistrationState {
    /// Advances the registration as far as possible without blocking, and returns the new state.
    ///
    /// An error is returned only if the key has never been registered (`first`) and the error is not
    /// `Unavailable`. Other errors are printed and retried, because they must not stop a running service.
    fn advance(
        mut self,
        wrapper: &Wrapper,
        store: &Store,
        flags: &Register,
        first: bool,
    ) -> Result<Self, CommandFailure> {
        let Register { key, value, ttl, .. } = flags;
        let retry_at = now() + RETRY_INTERVAL;
        loop {
            self = match &mut self {
                Self::Writing(waiter) => match wrapper.poll(waiter) {
                    Poll::Pending => return Ok(self),
                    Poll::Ready(Ok(registration)) => Self::Held(registration),
                    Poll::Ready(Err(error)) if !first || error.kind() == Unavailable => {
                        note(format_args!("{}; {key} is not registered", explain(&error)));
                        Self::Absent(retry_at)
                    }
                    Poll::Ready(Err(error)) => return Err(error.into()),
                },
                Self::Held(registration) if registration.check() => return Ok(self),
                Self::Held(_) => Self::Absent(retry_at),
                Self::Absent(until) if now() < *until => return Ok(self),
                Self::Absent(_) => {
                    Self::Writing(Registration::start(store, key, value.as_encoded_bytes(), *ttl))
                }
            };
        }
    }
}

/// Periodically runs the health check, which passes if each command of `--check` succeeds in turn.
struct HealthCheck {
    running: Option<Job>,
    /// The index of the `--check` command that is running, or runs next.
    position: usize,
    next_at: Duration,
    /// Whether the most recent check passed, or `None` if no check has finished yet.
    has_passed: Option<bool>,
}

impl HealthCheck {
    /// Collects the result of a finished check, and starts the next check if it is due. Returns the time at
    /// which to call this again, or `None` if an earlier check is still running or none is configured.
    fn advance(&mut self, wrapper: &Wrapper, flags: &Register) -> Result<Option<Duration>, CommandFailure> {
        if flags.check.is_empty() {
            return Ok(None);
        }
        if let Some(job) = &self.running {
            let Some(exit_status) = job.exit_status()? else { return Ok(None) };
            self.record(exit_status == CommandExit::Code(0), flags);
        }
        if now() < self.next_at {
            return Ok(Some(self.next_at));
        }

        let words = ["/bin/sh".into(), "-c".into(), flags.check[self.position].clone()];
        let mut command = wrapper.command(&words[0])?;
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let limits = TimeLimits { deadline: Some(now() + flags.ttl), ..TimeLimits::default() };
        // If the check cannot be started, for example because the machine has run out of processes, keep the
        // previous result and retry later. A healthy service thus stays registered.
        self.running = Job::start(command, &words, limits).map_err(note).ok();
        self.next_at = now() + RETRY_INTERVAL;
        Ok(Some(self.next_at))
    }

    /// Records the result of the command that has exited, and schedules the next command.
    fn record(&mut self, has_succeeded: bool, flags: &Register) {
        self.running = None;
        if has_succeeded && self.position + 1 < flags.check.len() {
            self.position += 1;
            self.next_at = now();
            return;
        }

        if !has_succeeded && self.has_passed != Some(false) {
            note(format_args!("the check has failed; {} is not registered until it passes", flags.key));
        }
        self.has_passed = Some(has_succeeded);
        self.position = 0;
        self.next_at = now().saturating_add(flags.check_interval);
    }
}
