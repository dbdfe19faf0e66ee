//! Arguments of `snapshot`, `backup` and `recover`. `backup` and `recover` need a data directory that no
//! server has open.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::ImportMode;
use crate::cli::args::values::path;

#[derive(Subcommand)]
#[command(
    disable_help_subcommand = true,
    after_help = "Examples:\n  spinney snapshot save backup.snap\n  spinney snapshot restore backup.snap --data-dir ./data"
)]
pub(crate) enum SnapshotCommand {
    /// Save a backup of a running server or cluster to a file
    #[command(
        after_help = "Any member can send the backup. It is consistent and contains every write acknowledged before, with \
            users, roles and hidden keys. The file appears, or replaces an older one, after it is complete and verified. If \
            authentication is enabled, the user needs the role root.\n\nExamples:\n  spinney snapshot save backup.snap\n  \
            spinney --endpoints http://n1:2379,http://n2:2379 -u root snapshot save b.snap"
    )]
    Save {
        /// File for the backup, which only its owner may read
        file: PathBuf,
        /// Save what the member in --endpoints has, even without a quorum; acknowledged writes may be missing
        #[arg(long)]
        stale: bool,
    },
    /// Verify a backup, and show its index, size and number of keys
    #[command(
        after_help = "Exit code: 1 if the file is corrupt or incomplete.\n\nExamples:\n  spinney snapshot status backup.snap\n  \
            spinney -o json snapshot status backup.snap"
    )]
    Status {
        /// File with the backup
        file: PathBuf,
    },
    /// Restore a backup to a new data directory, or one directory of keys to a running server
    Restore(SnapshotRestore),
}

#[derive(Args, Debug)]
#[command(
    mut_arg("complete", |arg| arg.hide(true)),
    mut_arg("prune", |arg| arg.help("With --prefix: remove keys that are not in the backup. Keys with a TTL are kept")),
    after_help = "With --data-dir, the command restores the whole backup for a server, or for the first member of a new \
        cluster. Stop all members of the old cluster first, and keep their directories, which may hold the only copy of \
        some writes. Other members join with new directories and --initial-cluster-state existing. The index jumps \
        ahead.\n\nWith --prefix, the command restores the keys below one directory, with hidden keys, to the servers in \
        --endpoints. It shows the changes and asks for confirmation, like `spinney import`. It replaces an existing queue only if \
        --prefix is the queue's own directory.\n\nKeys with a TTL keep \
        their deadline, unless a program renews them. With --data-dir, such keys get the time that they had left when \
        the backup was saved. With --prefix, they are left out.\n\nExamples:\n  spinney snapshot restore backup.snap --data-dir ./data\n  \
        spinney snapshot restore backup.snap --prefix /app"
)]
pub(crate) struct SnapshotRestore {
    /// File with the backup
    pub(crate) file: PathBuf,
    /// New data directory, empty or missing
    #[arg(long, value_name = "DIR", conflicts_with_all = ["prefix", "prune", "dry_run", "hidden", "one_by_one"])]
    pub(crate) data_dir: Option<PathBuf>,
    /// Key or directory to restore to the servers in --endpoints
    #[arg(long, value_name = "KEY")]
    pub(crate) prefix: Option<OsString>,
    #[command(flatten)]
    pub(crate) mode: ImportMode,
    /// Accepted if it lists one member. Several are rejected, because a restored cluster starts with one
    #[arg(long, value_name = "NAME=URL", hide = true)]
    pub(crate) initial_cluster: Option<String>,
    /// Accepted and ignored: `serve --name` sets the name
    #[arg(long, value_name = "NAME", hide = true)]
    name: Option<String>,
    /// Accepted and ignored: a restored cluster always gets a new id
    #[arg(long, value_name = "TOKEN", hide = true)]
    initial_cluster_token: Option<String>,
    /// Accepted and ignored: `serve --initial-advertise-peer-urls` sets the URLs
    #[arg(long, value_name = "URLS", hide = true)]
    initial_advertise_peer_urls: Option<String>,
}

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
