//! Arguments of `backup` and `recover`, which need a data directory that no server has open.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use crate::cli::args::values::path;

#[derive(Args, Debug)]
#[command(
    after_help = "The copy is a data directory with a new cluster id. Its index jumps ahead, beyond every index that a \
        client has seen.\n\n\
        Examples:\n  spinney backup --data-dir ./data --backup-dir ./copy\n  spinney serve --data-dir ./copy"
)]
pub(crate) struct Backup {
    /// Data directory to copy; no server may have it open
    #[arg(long, value_name = "DIR", default_value = "", value_parser = path(), hide_default_value = true)]
    pub(crate) data_dir: PathBuf,
    /// Directory for the copy, empty or missing
    #[arg(long, value_name = "DIR", default_value = "", value_parser = path(), hide_default_value = true)]
    pub(crate) backup_dir: PathBuf,
    /// Rejected: the log is part of the data directory
    #[arg(long, value_name = "DIR", hide = true)]
    pub(crate) wal_dir: Option<PathBuf>,
    /// Rejected, like --wal-dir
    #[arg(long, value_name = "DIR", hide = true)]
    pub(crate) backup_wal_dir: Option<PathBuf>,
    /// Accepted and ignored: a backup always has the keys of etcd's v3 API
    #[arg(long, hide = true)]
    pub(crate) with_v3: bool,
    #[arg(hide = true)]
    rest: Vec<OsString>,
}

#[derive(Args, Debug)]
#[command(
    after_help = "Use this when the cluster has permanently lost quorum. Switch the lost machines off first: \
        if they are only partitioned, they keep serving (split brain). Of the directories with the cluster's id, \
        choose the one with the greatest term, and then the greatest index. \
        It becomes a new cluster of one member: its keys stay, the cluster id changes, and the index jumps ahead.\nThe other \
        members cannot continue with their old directories. Move those away, because they may hold the only copy of \
        some writes, and start the members with --initial-cluster-state existing.\n\nExamples:\n  spinney recover --dry-run n2.spinney\n  \
        spinney recover n2.spinney"
)]
pub(crate) struct Recover {
    /// Data directory of the member to keep
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Do not ask for confirmation
    #[arg(long, short)]
    pub(crate) yes: bool,
    /// Show what would be kept and lost, and change nothing; exit code 1 if the directory can be recovered
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
}
