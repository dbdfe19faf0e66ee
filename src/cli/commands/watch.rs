//! `watch`: waits for changes of a key.

use std::io::{self, Write as _};

use super::write::index;
use crate::cli::args::Watch;
use crate::cli::client::Watcher;
use crate::cli::context::{self, CommandContext};
use crate::cli::failure::CommandFailure;
use crate::cli::interrupt;
use crate::cli::output;

pub(crate) fn run(context: &CommandContext, watch: &Watch) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let key = context::key(watch.key.as_ref())?;
    interrupt::exit_cleanly()?;

    let mut watcher = Watcher::new(&cluster, key, watch.recursive, index(watch.after_index));
    loop {
        let answer = watcher.next().map_err(|error| CommandFailure::server(&error))?;
        if answer.node.dir {
            continue;
        }
        let mut out = io::stdout().lock();
        if watch.recursive {
            writeln!(out, "[{}] {}", answer.action, answer.node.key)?;
        }
        output::show(&mut out, &answer, &context.format)?;
        out.flush()?;
        if !watch.forever {
            return Ok(());
        }
    }
}
