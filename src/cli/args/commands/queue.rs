//! Arguments of `queue`.

use std::ffi::OsString;

use clap::Subcommand;

#[derive(Subcommand)]
#[command(
    disable_help_subcommand = true,
    after_help = "Examples:\n  spinney queue list\n  spinney queue list /mail\n  spinney queue retry /mail --failed"
)]
pub(crate) enum QueueCommand {
    /// List the tasks of a queue, or the queues below a directory
    #[command(
        after_help = "Tasks are listed in the order of their pushes. Long values are cut, and secrets are masked.\n\nExamples:\n  \
            spinney queue list\n  spinney queue list /mail\n  spinney queue list /mail --state failed"
    )]
    List {
        /// Directory of a queue, or one above queues
        #[arg(default_value = "/")]
        dir: OsString,
        /// List only the tasks in this state
        #[arg(long, value_parser = ["ready", "delayed", "running", "failed"])]
        state: Option<String>,
    },
    /// Remove a task, whatever its state
    #[command(
        after_help = "The worker of a running task loses its claim, and cannot finish the task.\n\nExit code: 4 if the id is not \
            in the queue.\n\nExamples:\n  spinney queue cancel /mail welcome-17"
    )]
    Cancel {
        /// Directory of the queue
        dir: OsString,
        /// Id of the task
        id: String,
    },
    /// Make a failed or delayed task ready now, with no attempts
    #[command(
        after_help = "Exit code: 4 if the id is not in the queue, or if its task is ready or running.\n\nExamples:\n  spinney queue \
            retry /mail welcome-17\n  spinney queue retry /mail --failed"
    )]
    Retry {
        /// Directory of the queue
        dir: OsString,
        /// Id of the task
        id: Option<String>,
        /// Retry all failed tasks
        #[arg(long)]
        failed: bool,
    },
}
