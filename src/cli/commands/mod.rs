//! The subcommands of the `spinney` program, except for `serve`.
//!
//! `cli/args/` defines their flags, and `cli/mod.rs` calls one function here for each subcommand. Most take a
//! `CommandContext`, which holds the global flags and connects to the servers. They return a `Failure`
//! with the message and exit status to report. Subcommands that also exist in etcdctl imitate its output.
//!
//! | purpose | modules |
//! | --- | --- |
//! | read and write keys | `read`, `tree`, `write`, `remove`, `edit` |
//! | follow changes | `watch`, `exec_watch`, `render` |
//! | inspect and undo edits | `history`, `diff`, `settings` |
//! | run another program, using `cli/wrap/` | `run`, `lock`, `register` |
//! | copy keys from and to files, using `cli/transfer/` | `import`, `export` |
//! | back up and recover | `backup`, `snapshot`, `recover` |
//! | operate a cluster | `member`, `health`, `user`, `role`, `auth` |
//!
//! Start reading at [`read::get`], which is a short and typical subcommand.

pub(super) mod auth;
pub(super) mod backup;
mod compare;
pub(super) mod completions;
mod confirm;
pub(super) mod diff;
pub(super) mod edit;
pub(super) mod exec_watch;
pub(super) mod export;
pub(super) mod health;
pub(super) mod history;
pub(super) mod import;
pub(super) mod lock;
pub(super) mod member;
pub(super) mod read;
pub(super) mod recover;
pub(super) mod register;
pub(super) mod remove;
pub(super) mod render;
pub(super) mod role;
pub(super) mod run;
pub(super) mod settings;
pub(super) mod snapshot;
pub(super) mod tree;
pub(super) mod user;
pub(super) mod watch;
pub(super) mod write;
