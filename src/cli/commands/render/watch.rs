//! The loop of `render --watch`, which decides when the files are updated and reports problems.

use std::io;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};
use signal_hook::consts::SIGHUP;
use signal_hook::iterator::Signals;

use super::load_templates;
use super::update::Renderer;
use crate::base::os::threads::spawn;
use crate::cli::args::Render;
use crate::cli::failure::CommandFailure;
use crate::cli::wrap::debounce::Debounce;
use crate::cli::wrap::{note, now, reap};

/// How long `render --watch` waits before retrying after a failure. It also polls for deleted files and for
/// problems of the mirror at this interval, because they trigger no watch event.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum backoff between retries of a failing reload. A program that was repaired gets its
/// configuration within this time.
const RELOAD_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// Exponential backoff for a failing reload, because each attempt may restart a service.
#[derive(Default)]
struct ReloadBackoff {
    /// The delay after the most recent failure, or zero if the reload has not failed.
    delay: Duration,
    retry_at: Duration,
}

impl ReloadBackoff {
    /// Records a failure at the time `now`, and returns the delay until the next attempt.
    fn record_failure(&mut self, now: Duration) -> Duration {
        self.delay = (self.delay * 2).clamp(RETRY_INTERVAL, RELOAD_BACKOFF_MAX);
        self.retry_at = now + self.delay;
        self.delay
    }

    fn allows_attempt(&self, now: Duration) -> bool {
        self.retry_at <= now
    }

    fn is_failing(&self) -> bool {
        !self.delay.is_zero()
    }
}

struct RenderLoop<'a> {
    flags: &'a Render,
    renderer: Renderer<'a>,
    debounce: Debounce,
    hangups: Receiver<()>,
    /// The reason why the last attempt to write the files failed, remembered so that it is printed only once.
    write_problem: Option<String>,
    backoff: ReloadBackoff,
}

/// Keeps the files up to date until a signal terminates the process.
pub(super) fn run(flags: &Render, renderer: Renderer<'_>) -> Result<(), CommandFailure> {
    if let Some(warning) = flags.quiet.warning() {
        note(warning);
    }

    let mut watcher = RenderLoop {
        flags,
        renderer,
        debounce: flags.quiet.debounce(),
        hangups: receive_hangups()?,
        write_problem: None,
        backoff: ReloadBackoff::default(),
    };
    loop {
        watcher.update();
        watcher.wait();
    }
}

impl RenderLoop<'_> {
    fn update(&mut self) {
        let had_problem = self.has_problem();
        let written = self.renderer.write_files();

        let problem = written.as_ref().err().map(|failure| failure.text().trim_end());
        if problem != self.write_problem.as_deref()
            && let Some(problem) = problem
        {
            note(format_args!("{problem}; trying again"));
        }
        self.write_problem = problem.map(str::to_owned);

        // A failure to restore is not logged, because the update is already reported as failed, and is retried.
        let has_written = written.or_else(|_| self.renderer.restore_deleted_files()).unwrap_or(false);

        // New content is reloaded without backoff, because it may be the correction that the program needs.
        if has_written || self.backoff.allows_attempt(now()) {
            match self.renderer.reload() {
                Ok(()) => self.backoff = ReloadBackoff::default(),
                Err(failure) => {
                    let delay = self.backoff.record_failure(now());
                    note(format_args!("{}; trying again in {delay:?}", failure.text().trim_end()));
                }
            }
        }

        if had_problem && !self.has_problem() {
            for file in self.flags.files() {
                note(format_args!("{} is up to date", file.display()));
            }
        }
    }

    fn has_problem(&self) -> bool {
        self.write_problem.is_some() || self.backoff.is_failing()
    }

    /// Waits until keys have changed and the changes have settled, SIGHUP arrives, a file is missing, or a
    /// failed step is due for a retry.
    fn wait(&mut self) {
        while !self.debounce.take(now()) {
            // Reap child processes that have exited, so that they do not remain as zombies.
            while reap().is_some() {}

            let timeout = self.debounce.deadline().map_or(RETRY_INTERVAL, |due| due.saturating_sub(now()));
            if self.renderer.source.wait(timeout, &self.hangups) {
                self.debounce.change(now());
            }

            let all_files_exist = self.renderer.inspect_files();
            if self.hangups.try_recv().is_ok() {
                self.read_templates_again();
                return;
            }

            // While changes are still settling, the update that follows them also serves as the retry.
            let is_reload_due = self.backoff.is_failing() && self.backoff.allows_attempt(now());
            let needs_retry = !all_files_exist || self.write_problem.is_some() || is_reload_due;
            if needs_retry && self.debounce.deadline().is_none() {
                return;
            }
        }
    }

    /// Replaces all templates with the current content of their files, unless one of them is invalid.
    fn read_templates_again(&mut self) {
        match load_templates(self.flags) {
            Ok(templates) => {
                self.renderer.source.set_templates(templates);
                note("read the templates again");
            }
            Err(failure) => {
                note(format_args!("{}; keeping the previous templates", failure.text().trim_end()))
            }
        }
    }
}

/// Installs a handler for SIGHUP, and returns a channel that receives a message when that signal arrives.
fn receive_hangups() -> io::Result<Receiver<()>> {
    let mut signals = Signals::new([SIGHUP])?;
    let (sender, receiver) = bounded(1);
    spawn("spinney-hangup", move || {
        for _ in signals.forever() {
            // If the channel is full, the templates are about to be read anyway.
            let _ = sender.try_send(());
        }
    })?;
    Ok(receiver)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_after_a_failed_reload_doubles_up_to_a_minute() {
        let mut backoff = ReloadBackoff::default();
        let mut now = Duration::ZERO;
        for delay in [2, 4, 8, 16, 32, 60, 60].map(Duration::from_secs) {
            assert!(backoff.allows_attempt(now));
            assert_eq!(backoff.record_failure(now), delay);

            now += delay;
            assert!(!backoff.allows_attempt(now - Duration::from_millis(1)));
        }
    }
}
