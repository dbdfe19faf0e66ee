//! `run`: runs a command with the keys of a directory as its environment variables.

use std::future::poll_fn;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::task::Poll;

use crate::cli::args::{OnChange, Run};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::transfer::formats::default_prefix;
use crate::cli::wrap::{self, CommandExit, Order, RETRY_PAUSE, TimeLimits, Wrapper, note, now, variables};
use crate::store::{Store, parse};

pub(crate) fn run(context: &CommandContext, run: &Run) -> Result<CommandExit, CommandFailure> {
    let [dir] = &run.env[..] else {
        return Err(CommandFailure::plain(
            "--env takes one directory; for another directory, nest a second `run`",
        ));
    };
    let dir = parse(dir)?;
    let Some(prefix) = run.prefix.clone().or_else(|| default_prefix(&dir)) else {
        return Err(CommandFailure::plain(format_args!(
            "the name of {dir} cannot be used as a prefix for variables; set --prefix"
        )));
    };

    let store = context.mirror(&[&dir])?;
    let read = |store: &Store| match store.get(&dir).map_err(|error| explain(&error))? {
        directory if directory.is_dir() => variables::read(&directory, &prefix, &run.allow),
        _ => Err(format!("{dir} is a file; --env takes a directory")),
    };
    let watch = store.watch(&dir).recursive().start()?;
    // Wait until the leader confirms that the mirrored keys are current. A server without a leader may have
    // sent stale ones.
    store.latest().wait()?;
    let mut variables = read(&store).map_err(CommandFailure::plain)?;

    let words = &run.supervision.command;
    let Some(on_change) = run.on_change else {
        // Without --on-change there is nothing to supervise, so replace this process with the command. `exec`
        // returns only if it fails.
        let mut command = Command::new(&words[0]);
        context.share_connection(command.envs(&variables), run.supervision.passes_password_to(&words[0]))?;
        return Ok(wrap::cannot_run(&words[0], &command.args(&words[1..]).exec()));
    };

    let mut wrapper = Wrapper::new(context, &run.supervision)?;
    let mut debounce = run.quiet.debounce();
    let mut job = wrapper.start(&variables, TimeLimits::default())?;
    let mut is_restarting = false;
    loop {
        wrapper.report(&store);
        while let Poll::Ready(Some(_)) = wrapper.poll(poll_fn(|task| watch.poll_recv(task))) {
            debounce.change(now());
        }

        // Wake up regularly even if no key changes, because connection problems trigger no watch event but
        // have to be reported.
        wrapper.wait(Some(&job), debounce.deadline().or(Some(now() + RETRY_PAUSE)));
        match job.ending()? {
            Some(_) if is_restarting && wrapper.stopped_by.is_none() => {
                // Read the keys again, so that changes made while the old command was shutting down do not
                // cause a second restart.
                variables = read(&store).unwrap_or(variables);
                job = wrapper.start(&variables, TimeLimits::default())?;
                is_restarting = false;
            }
            Some(ending) => return Ok(ending),
            None => {}
        }

        // React to changed keys only once they have settled, and not during a shutdown.
        if !debounce.take(now()) || wrapper.stopped_by.is_some() {
            continue;
        }
        match (read(&store), on_change) {
            (Err(problem), _) => note(format_args!("the command keeps its variables: {problem}")),
            (Ok(new), _) if new == variables => {}
            (Ok(new), OnChange::Signal(signal)) => {
                variables = new;
                job.send(Order::Signal(signal));
            }
            (Ok(new), OnChange::Restart) => {
                note(format_args!("{dir} has changed: restarting the command"));
                variables = new;
                is_restarting = true;
                job.send(Order::Stop);
            }
        }
    }
}
