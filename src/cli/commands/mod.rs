//! The subcommands of the CLI, except for `serve`.
//!
//! `cli/args/` defines their flags, and `cli/mod.rs` calls one function here for each subcommand. Most take a
//! `CommandContext`, which holds the global flags and connects to the servers. They return a `CommandFailure`
//! with the message and exit status to report. Subcommands that also exist in etcdctl imitate its output.
//!
//! | purpose | modules |
//! | --- | --- |
//! | read and write keys | `read`, `tree`, `write`, `edit`; without a server, `data_dir` |
//! | follow changes | `watch`, `render` |
//! | inspect and undo edits | `history`, `diff`, `settings` |
//! | run another program, using `cli/wrap/` | `run`, `lock`, `register` |
//! | list, cancel and retry tasks | `queue` |
//! | copy keys from and to files, using `cli/transfer/` | `import`, `export` |
//! | back up and recover | `backup`, `snapshot`, `recover` |
//! | operate a cluster | `member`, `health`, `auth` (with users and roles) |
//!
//! Start reading at [`read::get`], which is a short and typical subcommand.
//!
//! # Adding a subcommand
//!
//! 1. Declare a struct with its flags in `src/cli/args/commands/`, and add a variant to `Command` there. The
//!    doc comments become the help. A test requires a section `Examples:` in the struct's `after_help`.
//!    List the subcommand under a heading in `src/cli/args/groups.rs`, and update `tests/surface/commands.txt` as
//!    its failing test says.
//! 2. Implement it in a new file in this folder. Its HTTP requests belong in `src/cli/client/`. The server
//!    may be etcd or an older Spinney, which respond to an unknown route with status 404.
//! 3. In `src/cli/mod.rs`, call it from `dispatch`. Unless it imitates etcdctl, also list it in
//!    `check_output_format`, because an unknown `--output` is otherwise not refused before the command runs.
//! 4. If it connects to no server, list it in `is_client` in `src/cli/args/mod.rs`, and in the test
//!    `every_command_has_help_with_an_example`.
//! 5. Add a test to `tests/cli/`, and a line to `CHANGELOG.md`. Describe the subcommand in
//!    `docs/reference/cli.md`: `tests/cli/manual.rs` fails until that page names it.

pub(super) mod auth;
pub(super) mod backup;
pub(super) mod completions;
mod confirm;
pub(super) mod data_dir;
pub(super) mod diff;
pub(super) mod edit;
pub(super) mod export;
pub(super) mod health;
pub(super) mod history;
pub(super) mod import;
pub(super) mod lock;
pub(super) mod member;
pub(super) mod queue;
pub(super) mod read;
pub(super) mod recover;
pub(super) mod register;
pub(super) mod render;
pub(super) mod run;
pub(super) mod settings;
pub(super) mod snapshot;
pub(super) mod tree;
pub(super) mod watch;
pub(super) mod write;
