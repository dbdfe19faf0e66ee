//! Arguments of `run`, `lock`, `register` and `locks`.

use std::ffi::{OsStr, OsString};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use signal_hook::consts::{SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU};
use signal_hook::low_level::signal_name;

use super::env_prefix;
use crate::cli::args::values::{duration, number};
use crate::cli::wrap::debounce::Debounce;
use crate::locks::Schedule;

/// By default, `--max-wait` is this many times `--quiet-for`, so that it never cuts the quiet time short.
const MAX_WAIT_FACTOR: u32 = 4;

/// The lowest default of `--max-wait`. It lets a script finish a series of edits before the first reaction.
const MAX_WAIT_DEFAULT_MIN: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  spinney run --env /app -- ./server\n  \
    spinney run --env /app --on-change restart -- ./server")]
pub(crate) struct Run {
    /// Directory whose keys become variables: /app/db/url is APP__DB__URL; may be repeated, and a later
    /// directory wins
    #[arg(long, value_name = "DIR", required = true)]
    pub(crate) env: Vec<String>,
    /// Prefix of the variable names; '' for none [default: each directory's name]
    #[arg(long, value_name = "NAME", value_parser = prefix)]
    pub(crate) prefix: Vec<String>,
    /// Allow a key to set this variable even though it changes how programs run, as PATH does, or a process
    /// keeps the key alive; may be repeated
    #[arg(long, value_name = "VARIABLE")]
    pub(crate) allow: Vec<String>,
    /// Restart the command when the variables change, or send it a signal such as HUP
    #[arg(long, value_name = "restart|SIGNAL", value_parser = on_change)]
    pub(crate) on_change: Option<OnChange>,
    /// Delay each restart or signal by a random jitter of at most this duration, so that hosts do not all
    /// react at once
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "on_change")]
    pub(crate) splay: Option<Duration>,
    /// Save the keys in this file, and start from it while the cluster is down
    #[arg(long, value_name = "FILE")]
    pub(crate) cache: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) quiet: DebounceFlags,
    #[command(flatten)]
    pub(crate) supervision: Supervision,
}

/// What `spinney run` does to its program when the keys behind the program's environment variables change.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OnChange {
    Restart,
    Signal(i32),
}

#[derive(Args, Debug)]
#[command(after_help = "The command finds the fencing token in SPINNEY_LOCK_TOKEN.\n\n\
    Examples:\n  spinney lock /jobs/backup -- ./backup\n  spinney lock --try /jobs/backup -- ./backup\n  \
    spinney lock --once 'every 1h' /jobs/backup -- ./backup")]
pub(crate) struct Lock {
    /// Directory of the lock
    pub(crate) key: String,
    /// Exit with status 123 if the lock is not free, instead of waiting
    #[arg(long = "try")]
    pub(crate) only_if_free: bool,
    /// Skip the command if it has succeeded on any host in this period: 'every 10m' or 'daily at 02:00 UTC'
    #[arg(long, value_name = "SCHEDULE", conflicts_with_all = ["only_if_free", "shared", "permits"])]
    pub(crate) once: Option<Schedule>,
    /// Hold the lock together with other shared holders
    #[arg(long, conflicts_with = "permits")]
    pub(crate) shared: bool,
    /// Allow this many holders; all must give the same number
    #[arg(long, value_name = "N", value_parser = number::<NonZeroU32>)]
    pub(crate) permits: Option<NonZeroU32>,
    /// Time after which a holder that has crashed no longer blocks the others, in seconds or with a unit
    #[arg(long, value_name = "TTL", default_value = "10s", value_parser = ttl)]
    pub(crate) ttl: Duration,
    /// Release the lock when the command exits, and let its daemons keep running [default: keep the lock until all
    /// processes that the command has started have exited]
    #[arg(long, conflicts_with = "wait_for_all")]
    pub(crate) leave_daemons: bool,
    #[command(flatten)]
    pub(crate) supervision: Supervision,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  spinney register /services/web/1 10.0.0.1:80 -- ./server\n  \
    spinney register /services/db/1 10.0.0.2:5432 --check pg_isready")]
#[command(mut_arg("command", |command| command.required(false)))]
pub(crate) struct Register {
    /// Key to keep alive
    pub(crate) key: String,
    /// Value of the key, such as an address
    pub(crate) value: OsString,
    /// Time after which the key expires if this process crashes, in seconds or with a unit
    #[arg(long, value_name = "TTL", default_value = "10s", value_parser = ttl)]
    pub(crate) ttl: Duration,
    /// Shell command that must succeed within the TTL; while it fails, the key is deleted; may be repeated
    #[arg(long, value_name = "COMMAND")]
    pub(crate) check: Vec<OsString>,
    /// Interval between two checks
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration, requires = "check")]
    pub(crate) check_interval: Duration,
    /// Remember the cluster in this file, so that the command can start while the cluster is down
    #[arg(long, value_name = "FILE")]
    pub(crate) cache: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) supervision: Supervision,
}

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  spinney locks\n  spinney locks -o json /jobs")]
pub(crate) struct Locks {
    /// Directory to search
    #[arg(default_value = "/")]
    pub(crate) dir: String,
}

/// Flags of the subcommands that run a child command.
#[derive(Args, Debug)]
pub(crate) struct Supervision {
    /// Maximum time between the stop signal and SIGKILL when spinney stops the command
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub(crate) kill_after: Duration,
    /// Signal that asks the command to stop, also when spinney receives SIGTERM [default: TERM]
    #[arg(long, value_name = "SIGNAL", value_parser = stop_signal)]
    pub(crate) stop_signal: Option<i32>,
    /// After the command has exited, wait this long for all processes that it started, even daemons; then
    /// stop them, and fail [default: no limit for lock; otherwise 200ms, and daemons keep running]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) wait_for_all: Option<Duration>,
    /// Give the store's user and password to the command, in ETCDCTL_USER and ETCDCTL_PASSWORD
    #[arg(long)]
    pass_password: bool,
    /// Program to run, with its arguments
    #[arg(required = true, trailing_var_arg = true)]
    pub(crate) command: Vec<OsString>,
}

impl Supervision {
    /// Returns true if `program` receives the store's password in its environment. That requires
    /// `--pass-password`, unless the program is `spinney` itself, which needs the password to connect.
    pub(crate) fn passes_password_to(&self, program: &OsStr) -> bool {
        self.pass_password || Path::new(program).ends_with("spinney")
    }
}

/// Flags of the commands that debounce a burst of changes.
#[derive(Args, Debug)]
pub(crate) struct DebounceFlags {
    /// Wait until nothing has changed for this long before reacting
    #[arg(long, value_name = "DURATION", default_value = "500ms", value_parser = duration)]
    quiet_for: Duration,
    /// React at most this long after a change, even if more changes keep arriving [default: four times
    /// --quiet-for, and at least 5s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    max_wait: Option<Duration>,
}

impl DebounceFlags {
    pub(crate) fn debounce(&self) -> Debounce {
        let default = self.quiet_for.saturating_mul(MAX_WAIT_FACTOR).max(MAX_WAIT_DEFAULT_MIN);
        Debounce::new(self.quiet_for, self.max_wait.unwrap_or(default))
    }

    /// Returns a warning if the flags contradict each other.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        let is_cut_short = self.max_wait.is_some_and(|max_wait| max_wait < self.quiet_for);
        is_cut_short
            .then_some("--quiet-for has no effect, because --max-wait is shorter; raise or omit --max-wait")
    }
}

fn prefix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Ok(String::new()) } else { env_prefix(text) }
}

/// Parses a duration whose unit may be left out for seconds.
fn ttl(text: &str) -> Result<Duration, &'static str> {
    let ttl = duration(text).or_else(|_| text.parse().map(Duration::from_secs));
    match ttl {
        Ok(ttl) if ttl.as_secs() > u32::MAX.into() => Err("is too large"),
        Ok(ttl) if !text.starts_with('-') => Ok(ttl),
        _ => Err("should be a number of seconds, or a duration such as 30s or 5m"),
    }
}

/// Returns the number of the signal with a name such as `HUP` or `sighup`.
fn signal_number(text: &str) -> Option<i32> {
    let name = format!("SIG{}", text.to_ascii_uppercase().trim_start_matches("SIG"));
    (1..32).find(|number| signal_name(*number) == Some(&name))
}

fn stop_signal(text: &str) -> Result<i32, &'static str> {
    match signal_number(text) {
        Some(SIGCHLD | SIGCONT | SIGSTOP | SIGTSTP | SIGTTIN | SIGTTOU) | None => {
            Err("should be the name of a signal that ends a program, such as TERM, INT or QUIT")
        }
        Some(number) => Ok(number),
    }
}

fn on_change(text: &str) -> Result<OnChange, &'static str> {
    match signal_number(text) {
        Some(number) => Ok(OnChange::Signal(number)),
        None if text == "restart" => Ok(OnChange::Restart),
        None => Err("should be restart, or the name of a signal such as HUP"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_of_max_wait_never_shortens_the_quiet_time() {
        for quiet_for in [1, 6, 600].map(Duration::from_secs) {
            let mut debounce = DebounceFlags { quiet_for, max_wait: None }.debounce();
            debounce.change(Duration::ZERO);
            assert_eq!(debounce.deadline(), Some(quiet_for));
        }
    }
}
