//! Arguments of `run`, `lock`, `register` and `locks`.

use std::ffi::{OsStr, OsString};
use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use clap::Args;
use signal_hook::low_level::signal_name;

use super::env_prefix;
use crate::cli::args::values::{duration, number};
use crate::cli::wrap::debounce::Debounce;

#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  spinney run --env /app -- ./server\n  \
    spinney run --env /app --on-change restart -- ./server")]
pub(crate) struct Run {
    /// Directory whose keys become variables: /app/db/url is APP__DB__URL
    #[arg(long, value_name = "DIR", required = true)]
    pub(crate) env: Vec<String>,
    /// Prefix of the variable names; '' for none [default: the directory's name]
    #[arg(long, value_name = "NAME", value_parser = prefix)]
    pub(crate) prefix: Option<String>,
    /// Allow a key to set this variable even though it changes how programs run, as PATH does; may be
    /// repeated
    #[arg(long, value_name = "VARIABLE")]
    pub(crate) allow: Vec<String>,
    /// Restart the command when the variables change, or send it a signal such as HUP
    #[arg(long, value_name = "restart|SIGNAL", value_parser = on_change)]
    pub(crate) on_change: Option<OnChange>,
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
    Examples:\n  spinney lock /jobs/backup -- ./backup\n  spinney lock --try /jobs/backup -- ./backup")]
pub(crate) struct Lock {
    /// Directory of the lock
    pub(crate) key: String,
    /// Exit with status 123 if the lock is not free, instead of waiting
    #[arg(long = "try")]
    pub(crate) only_if_free: bool,
    /// Hold the lock together with other shared holders
    #[arg(long, conflicts_with = "permits")]
    pub(crate) shared: bool,
    /// Allow this many holders; all must give the same number
    #[arg(long, value_name = "N", value_parser = number::<NonZeroU32>)]
    pub(crate) permits: Option<NonZeroU32>,
    /// Seconds after which a holder that has crashed no longer blocks the others
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub(crate) ttl: Duration,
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
    /// Seconds after which the key expires if this process crashes
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub(crate) ttl: Duration,
    /// Shell command that must succeed within the TTL; while it fails, the key is deleted
    #[arg(long, value_name = "COMMAND")]
    pub(crate) check: Option<OsString>,
    /// Pause between two checks
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = duration, requires = "check")]
    pub(crate) check_interval: Duration,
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

/// Flags of all commands that run another one.
#[derive(Args, Debug)]
pub(crate) struct Supervision {
    /// Maximum time between SIGTERM and SIGKILL when spinney stops the command
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    pub(crate) kill_after: Duration,
    /// Give the store's user and password to the command, in ETCDCTL_USERNAME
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

/// Flags of the commands that react once to changes that come together.
#[derive(Args, Debug)]
pub(crate) struct DebounceFlags {
    /// Wait until nothing has changed for this long before reacting
    #[arg(long, value_name = "DURATION", default_value = "500ms", value_parser = duration)]
    quiet_for: Duration,
    /// React at most this long after a change, even if more changes keep arriving
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    max_wait: Duration,
}

impl DebounceFlags {
    pub(crate) fn debounce(&self) -> Debounce {
        Debounce::new(self.quiet_for, self.max_wait)
    }
}

fn prefix(text: &str) -> Result<String, &'static str> {
    if text.is_empty() { Ok(String::new()) } else { env_prefix(text) }
}

fn seconds(text: &str) -> Result<Duration, &'static str> {
    number::<u32>(text).map(|seconds| Duration::from_secs(seconds.into()))
}

fn on_change(text: &str) -> Result<OnChange, &'static str> {
    let name = format!("SIG{}", text.to_ascii_uppercase().trim_start_matches("SIG"));
    match (1..32).find(|number| signal_name(*number) == Some(&name)) {
        Some(number) => Ok(OnChange::Signal(number)),
        None if text == "restart" => Ok(OnChange::Restart),
        None => Err("should be restart, or the name of a signal such as HUP"),
    }
}
