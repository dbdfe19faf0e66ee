//! Arguments of the commands that read, write and watch keys, such as `get`, `set`, `rm` and `watch`. They
//! are compatible with etcdctl.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use crate::cli::args::values::{integer, number, ttl};

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney get [OPTIONS] <KEY>",
    after_help = "Examples:\n  spinney get /message\n  spinney -o extended get /message\n  spinney -o json get --quorum \
        /message\n  spinney get --at 1234 /message\n  spinney get --data-dir ./data /message"
)]
pub(crate) struct Get {
    /// Key to read
    pub(crate) key: Option<OsString>,
    /// Sort the response
    #[arg(long)]
    pub(crate) sort: bool,
    /// Linearizable read: the response includes every write acknowledged before
    #[arg(long, short)]
    pub(crate) quorum: bool,
    /// Show the value after the change with this index: see `spinney history`
    #[arg(long, value_name = "INDEX", value_parser = number::<u64>)]
    pub(crate) at: Option<u64>,
    /// Read this data directory instead of a server; no server may have it open
    #[arg(long, value_name = "DIR", conflicts_with = "quorum")]
    pub(crate) data_dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney ls [OPTIONS] [KEY]",
    after_help = "Examples:\n  spinney ls /services\n  spinney ls --recursive --sort -p /\n  spinney ls --data-dir ./data /"
)]
pub(crate) struct Ls {
    /// Directory to list [default: /]
    pub(crate) key: Option<OsString>,
    /// Sort the keys
    #[arg(long)]
    pub(crate) sort: bool,
    /// Include all keys below the directory
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Append a slash to directories
    #[arg(short = 'p')]
    pub(crate) slash: bool,
    /// Linearizable read: the response includes every write acknowledged before
    #[arg(long, short)]
    pub(crate) quorum: bool,
    /// Read this data directory instead of a server; no server may have it open
    #[arg(long, value_name = "DIR", conflicts_with = "quorum")]
    pub(crate) data_dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney set [OPTIONS] <KEY> [VALUE]",
    after_help = "Examples:\n  spinney set /message Hello\n  spinney set --ttl 30 /session alive\n  spinney set \
        --swap-with-value Hello /message Goodbye\n  spinney set /config < config.json\n  spinney set --data-dir \
        ./data /message Hello"
)]
pub(crate) struct Set {
    /// Key to write; created if missing
    pub(crate) key: Option<OsString>,
    /// Value; read from stdin if missing
    pub(crate) value: Option<OsString>,
    /// Time to live, in seconds or with a unit, such as 90 or 5m
    #[arg(long, value_name = "TTL", default_value = "0", value_parser = ttl, hide_default_value = true)]
    pub(crate) ttl: i64,
    /// Compare-and-swap: set the key only if this is its value
    #[arg(long, value_name = "VALUE")]
    pub(crate) swap_with_value: Option<OsString>,
    /// Compare-and-swap: set the key only if this is the index of its last change
    #[arg(long, value_name = "INDEX", default_value = "0", value_parser = integer, hide_default_value = true)]
    pub(crate) swap_with_index: i64,
    /// Write to this data directory instead of a server; it must exist, and no server may have it open
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney mk [OPTIONS] <KEY> [VALUE]",
    after_help = "Examples:\n  spinney mk /lock me --ttl 30\n  spinney mk --in-order /queue job"
)]
pub(crate) struct Mk {
    /// Key to create; must not exist
    pub(crate) key: Option<OsString>,
    /// Value; read from stdin if missing
    pub(crate) value: Option<OsString>,
    /// Create the key in the directory KEY, with a name that sorts after all earlier ones
    #[arg(long)]
    pub(crate) in_order: bool,
    /// Time to live, in seconds or with a unit, such as 90 or 5m
    #[arg(long, value_name = "TTL", default_value = "0", value_parser = ttl, hide_default_value = true)]
    pub(crate) ttl: i64,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney update [OPTIONS] <KEY> [VALUE]",
    after_help = "Examples:\n  spinney update /message Goodbye\n  spinney update --ttl 30 /session alive"
)]
pub(crate) struct Update {
    /// Key to change; must exist
    pub(crate) key: Option<OsString>,
    /// Value; read from stdin if missing
    pub(crate) value: Option<OsString>,
    /// Time to live, in seconds or with a unit, such as 90 or 5m
    #[arg(long, value_name = "TTL", default_value = "0", value_parser = ttl, hide_default_value = true)]
    pub(crate) ttl: i64,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney rm [OPTIONS] <KEY>",
    after_help = "Examples:\n  spinney rm /message\n  spinney rm --recursive /services\n  spinney rm --with-value me \
        /lock\n  spinney rm --data-dir ./data /message"
)]
pub(crate) struct Rm {
    /// Key to remove
    pub(crate) key: Option<OsString>,
    /// Allow removing an empty directory
    #[arg(long)]
    pub(crate) dir: bool,
    /// Remove a directory with all keys below it
    #[arg(long, short)]
    pub(crate) recursive: bool,
    /// Compare-and-delete: remove the key only if this is its value
    #[arg(long, value_name = "VALUE")]
    pub(crate) with_value: Option<OsString>,
    /// Compare-and-delete: remove the key only if this is the index of its last change
    #[arg(long, value_name = "INDEX", default_value = "0", value_parser = integer, hide_default_value = true)]
    pub(crate) with_index: i64,
    /// Write to this data directory instead of a server; it must exist, and no server may have it open
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
#[command(override_usage = "spinney rmdir <KEY>", after_help = "Examples:\n  spinney rmdir /empty")]
pub(crate) struct Rmdir {
    /// Empty directory or key to remove
    pub(crate) key: Option<OsString>,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney mkdir [OPTIONS] <KEY>\n       spinney setdir [OPTIONS] <KEY>\n       spinney updatedir \
        [OPTIONS] <KEY>",
    after_help = "Examples:\n  spinney mkdir /services\n  spinney setdir --ttl 30 /sessions\n  spinney updatedir --ttl \
        60 /sessions"
)]
pub(crate) struct Directory {
    /// Path of the directory
    pub(crate) key: Option<OsString>,
    /// Time to live, in seconds or with a unit, such as 90 or 5m
    #[arg(long, value_name = "TTL", default_value = "0", value_parser = ttl, hide_default_value = true)]
    pub(crate) ttl: i64,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney watch [OPTIONS] <KEY>",
    after_help = "Examples:\n  spinney watch /message\n  spinney watch --forever --recursive /\n  spinney watch \
        --after-index 7 /message"
)]
pub(crate) struct Watch {
    /// Key to watch; may be missing
    pub(crate) key: Option<OsString>,
    /// Continue after the first change, until interrupted
    #[arg(long, short)]
    pub(crate) forever: bool,
    /// Start with the first change after this index
    #[arg(long, value_name = "INDEX", default_value = "0", value_parser = integer, hide_default_value = true)]
    pub(crate) after_index: i64,
    /// Include all keys below the key
    #[arg(long, short)]
    pub(crate) recursive: bool,
}

#[derive(Args, Debug)]
#[command(
    override_usage = "spinney exec-watch [OPTIONS] <KEY> [--] <PROGRAM> [ARGUMENTS]...",
    after_help = "The program runs for one change at a time, in their order. Its environment describes the change: \
        ETCD_WATCH_ACTION, ETCD_WATCH_KEY, ETCD_WATCH_VALUE, ETCD_WATCH_MODIFIED_INDEX. ETCD_WATCH_VALUE is unset if \
        the value is binary, or too large for a variable.\n\nExamples:\n  spinney exec-watch --recursive /config -- sh -c \
        'echo $ETCD_WATCH_KEY'"
)]
pub(crate) struct ExecWatch {
    /// Key to watch
    pub(crate) key: Option<OsString>,
    /// Program to run, with its arguments
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) program: Vec<OsString>,
    /// Start with the first change after this index
    #[arg(long, value_name = "INDEX", default_value = "0", value_parser = integer, hide_default_value = true)]
    pub(crate) after_index: i64,
    /// Include all keys below the key
    #[arg(long, short)]
    pub(crate) recursive: bool,
}
