//! Defines the command line for clap. The doc comments on flags and commands are the text of `--help`.
//!
//! Start reading at [`Arguments`]. [`commands`] and [`serve`] declare the flags of each command, and
//! [`values`] parses their values. A boolean flag is called a *switch*. [`groups`] sorts the commands for the help.
//!
//! As in etcdctl, a flag may start with one dash or two, and a global flag may follow the command.
//! [`go_flags`] runs first, and rewrites such a command line to the form that clap expects.

mod commands;
pub(crate) mod go_flags;
pub(crate) mod groups;
mod serve;
pub(crate) mod values;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser};

pub(crate) use commands::{
    AuthCommand, Backup, ClusterHealth, Command, Completions, Diff, Directory, Edit, ExecWatch, Export, Get,
    GrantRole, History, Import, ImportMode, Ls, MemberCommand, Mk, Proxy, QueueCommand, Recover, Revert, Rm,
    Rmdir, RoleCommand, Set, Settings, SnapshotCommand, SnapshotRestore, TextFormat, Tree, Undo, Update,
    UserCommand, Watch, env_prefix,
};
pub(crate) use commands::{Lock, Locks, OnChange, Register, Render, Run, Supervision};
pub(crate) use serve::Serve;
#[cfg(feature = "cli")]
pub(crate) use serve::{ClientFlags, ClusterState, Durability, EnableV3, MemberTls, ServerTls, StoreLimits};
pub(crate) use values::non_empty;
#[cfg(feature = "cli")]
pub(crate) use values::switch;

/// Longer lines of help are hard to read, even in a wide terminal.
const HELP_COLUMNS_MAX: usize = 110;

/// Returns true if the command with this name connects to a server, and therefore uses the flags in
/// [`GlobalFlags`].
pub(crate) fn is_client(command: &str) -> bool {
    !matches!(command, "serve" | "backup" | "recover" | "completions")
}

/// The whole command line. It has no `Debug`, since it may contain passwords.
#[derive(Parser)]
#[command(
    name = "spinney",
    about = "A server of etcd's v2 and v3 APIs, and a client",
    long_about = "A server of etcd's v2 and v3 APIs, and a client. Commands, flags, output and exit codes are those of \
        etcdctl with ETCDCTL_API=2.",
    after_help = "Examples:\n  spinney serve --data-dir ./data\n  spinney set /message Hello\n  spinney get /message\n  \
        spinney ls --recursive /\n  spinney watch --forever --recursive /\n\n`spinney help COMMAND` shows the flags of \
        a command.\nFlags may come before or after the command. Words after -- are arguments, not flags.",
    disable_help_subcommand = true,
    disable_version_flag = true,
    args_override_self = true,
    max_term_width = HELP_COLUMNS_MAX
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) global: GlobalFlags,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

/// Flags of every command that connects to a server.
#[derive(Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct GlobalFlags {
    /// URLs of servers, or unix:PATH, separated by commas and tried in turn [default:
    /// http://127.0.0.1:2379,http://127.0.0.1:4001]
    #[arg(long, value_name = "URLS", env = "ETCDCTL_ENDPOINTS")]
    pub(crate) endpoints: Option<String>,
    /// Old name of --endpoints
    #[arg(long, value_name = "URLS", env = "ETCDCTL_ENDPOINT", hide = true)]
    pub(crate) endpoint: Option<String>,
    /// Old name of --endpoints
    #[arg(long, short = 'C', value_name = "URLS", env = "ETCDCTL_PEERS")]
    pub(crate) peers: Option<String>,
    /// Use only the given endpoints, and never fall back on the URLs that the members advertise
    #[arg(long)]
    pub(crate) no_sync: bool,
    /// Output format: simple, extended or json
    #[arg(long, short, value_name = "FORMAT", default_value = "simple")]
    pub(crate) output: String,
    /// Show secret values, which all commands but get, ls, watch and export otherwise mask
    #[arg(long)]
    pub(crate) reveal: bool,
    /// User and password, also from ETCDCTL_USER and ETCDCTL_PASSWORD; prompts for the password if none is given
    #[arg(long, short, value_name = "USER[:PASSWORD]", env = "ETCDCTL_USERNAME", hide_env_values = true)]
    pub(crate) username: Option<String>,
    /// Note to record with the edit (set, rm, edit, undo, import and others); `spinney history` shows it
    #[arg(long, short, value_name = "TEXT")]
    pub(crate) message: Option<String>,
    /// Fail if a running replica refuses edited settings, and undo the edit if it has a guard; this is the default
    #[arg(long, env = "SPINNEY_VERIFY", value_parser = values::switch, default_value = "true")]
    verify: bool,
    /// Keep an edit of settings, and only warn if replicas refuse it
    #[arg(long)]
    no_verify: bool,
    /// How long to wait for a response to begin, and for replicas to report whether they accept edited
    /// settings
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = values::duration)]
    pub(crate) timeout: Duration,
    /// Timeout for the whole command, except watches
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = values::duration)]
    pub(crate) total_timeout: Duration,
    /// CAs to trust instead of those of the system, in PEM
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CA_FILE", value_parser = values::path())]
    pub(crate) ca_file: Option<PathBuf>,
    /// Client certificate, in PEM
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT_FILE", value_parser = values::path())]
    pub(crate) cert_file: Option<PathBuf>,
    /// Private key of the client certificate, in PEM
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY_FILE", value_parser = values::path())]
    pub(crate) key_file: Option<PathBuf>,
    /// Rejected: discovery of servers by DNS is not supported
    #[arg(long, short = 'D', value_name = "DOMAIN", env = "ETCDCTL_DISCOVERY_SRV", hide = true)]
    pub(crate) discovery_srv: Option<String>,
    /// Accepted and ignored: belongs to --discovery-srv
    #[arg(long, hide = true)]
    pub(crate) insecure_discovery: bool,
    /// Print each request to stderr as a curl command
    #[arg(long)]
    pub(crate) debug: bool,
    /// Print the version
    #[arg(long, short = 'v')]
    pub(crate) version: bool,
}

impl GlobalFlags {
    pub(crate) fn verifies(&self) -> bool {
        self.verify && !self.no_verify
    }
}
