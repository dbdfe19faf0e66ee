//! Declares the subcommands, with their flags and help texts. Their implementations are in `cli/commands/`.
//!
//! [`Command`] lists them all. Commands that imitate etcdctl declare even required arguments as optional, so
//! that they can report a missing argument in etcdctl's wording. Their hidden field `rest` accepts surplus
//! arguments, which are ignored.

mod access;
mod backups;
mod cluster;
mod extra;
mod keys;
mod queue;
mod render;
mod wrappers;

use clap::{Args, Subcommand};

pub(crate) use access::{AuthCommand, GrantRole, RoleCommand, UserCommand};
pub(crate) use backups::{Backup, Recover, SnapshotCommand, SnapshotRestore};
pub(crate) use cluster::{ClusterHealth, MemberCommand, Proxy};
pub(crate) use extra::{
    Completions, Diff, Edit, Export, History, Import, ImportMode, Revert, Settings, TextFormat, Tree, Undo,
    env_prefix,
};
pub(crate) use keys::{Directory, ExecWatch, Get, Ls, Mk, Rm, Rmdir, Set, Update, Watch};
pub(crate) use queue::QueueCommand;
pub(crate) use render::Render;
pub(crate) use wrappers::{Lock, Locks, OnChange, Register, Run, Supervision};

use super::serve::Serve;

/// A command of the CLI.
#[derive(Subcommand)]
#[command(disable_help_subcommand = true)]
pub(crate) enum Command {
    /// Serve a data directory over etcd's v2 and v3 APIs
    Serve(Box<Serve>),
    /// Forward requests to the members of a cluster, on a host without a member
    Proxy(Proxy),
    /// Show the value of a key
    Get(Get),
    /// List the keys in a directory
    Ls(Ls),
    /// Draw the keys below a directory as a tree
    Tree(Tree),
    /// Set the value of a key; creates the key if missing
    Set(Set),
    /// Create a key; fails if it exists
    Mk(Mk),
    /// Change the value of a key; fails if it is missing
    Update(Update),
    /// Remove a key or a directory
    Rm(Rm),
    /// Remove an empty directory or a key
    Rmdir(Rmdir),
    /// Create a directory; fails if it exists
    Mkdir(Directory),
    /// Create a directory, or replace an empty key with one
    Setdir(Directory),
    /// Change the TTL of a directory
    Updatedir(Directory),
    /// Watch a key for changes
    Watch(Watch),
    /// Run a program for each change of a key
    ExecWatch(ExecWatch),
    /// Run a program with the keys of a directory as environment variables
    Run(Run),
    /// Run a program while holding a lock
    Lock(Lock),
    /// Keep a key registered while a program runs and its check passes
    Register(Register),
    /// Write a file from a template and the keys that it reads
    Render(Render),
    /// List the holders and waiters of locks, and registered keys
    Locks(Locks),
    /// List queues and their tasks, and cancel or retry tasks
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Edit a value or a directory in an editor
    Edit(Edit),
    /// List the edits of a key or directory, with their authors
    History(History),
    /// Compare two states of a key or directory
    Diff(Diff),
    /// Undo one edit, and leave all other keys alone
    Undo(Undo),
    /// Restore a key or directory as it was after a change
    Revert(Revert),
    /// Show which edit of the settings is active on each member
    Settings(Settings),
    /// Export the keys below a directory to JSON, TOML, YAML, .env or .properties
    Export(Export),
    /// Import keys from a file, after showing the changes
    Import(Import),
    /// Check the health of each member
    ClusterHealth(ClusterHealth),
    /// List, add, remove and update members, and transfer leadership
    #[command(subcommand)]
    Member(MemberCommand),
    /// Same as `member transfer`, under etcdctl's name
    #[command(hide = true)]
    MoveLeader(Names),
    /// Manage users and their roles
    #[command(subcommand)]
    User(UserCommand),
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(RoleCommand),
    /// Enable or disable authentication
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Copy a data directory that no server has open
    Backup(Backup),
    /// Back up a running server or cluster, and restore it
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Make a new cluster from the data directory of one member, after quorum is lost
    Recover(Recover),
    /// Print a completion script for a shell
    Completions(Completions),
}

/// Positional arguments whose number the command checks, to report errors as etcdctl does.
#[derive(Args)]
pub(crate) struct Names {
    #[arg(hide = true)]
    pub(crate) names: Vec<String>,
}
