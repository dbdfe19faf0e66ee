//! `run`: runs a command with the keys of a directory as variables.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::task::Poll;

use crate::cli::args::{OnChange, Run};
use crate::cli::context::CommandContext;
use crate::cli::failure::{Failure, explain};
use crate::cli::transfer::formats::default_prefix;
use crate::cli::wrap::variables::{self, Variables};
use crate::cli::wrap::{self, Ending, Job, Order, Plan, Wrapper, note, now};
use crate::store::{Store, parse};

pub(crate) fn run(context: &CommandContext, run: &Run) -> Result<Ending, Failure> {
    let dir = parse(&run.env)?;
    let prefix = run.prefix.clone().or_else(|| default_prefix(&dir));
    let prefix =
        prefix.ok_or_else(|| Failure::plain(format_args!("the name of {dir} is no prefix; set --prefix")))?;
    let store = context.mirror(&[&dir])?;
    let read = |store: &Store| match store.get(&dir).map_err(|error| explain(&error))? {
        directory if directory.is_dir() => variables::read(&directory, &prefix, &run.allow),
        _ => Err(format!("{dir} is a file; --env takes a directory")),
    };
    let watch = store.watch(&dir).recursive().start()?;
    // Without a leader, a new mirror has old content.
    store.latest().wait()?;
    let mut variables = read(&store).map_err(Failure::plain)?;
    let prepare = |mut command: Command, variables: &Variables| {
        command.envs(variables);
        wrap::connected(command, context, &run.supervision, &run.command)
    };
    let Some(on_change) = run.on_change else {
        let error = prepare(Command::new(&run.command[0]), &variables)?.args(&run.command[1..]).exec();
        return Ok(wrap::cannot_run(&run.command[0], &error));
    };

    let plan = Plan { grace: run.supervision.kill_after, ..Plan::default() };
    let start = |variables: &Variables| Job::start(prepare(Job::command()?, variables)?, &run.command, plan);
    let (mut wrapper, mut debounce) = (Wrapper::new()?, run.quiet.debounce());
    let (mut job, mut is_restarting) = (start(&variables)?, false);
    loop {
        while let Poll::Ready(Some(_)) = wrapper.poll(|context| watch.poll_recv(context)) {
            debounce.change(now());
        }
        wrapper.wait(Some(&job), debounce.deadline());
        match job.ending()? {
            Some(_) if is_restarting && wrapper.stopped_by.is_none() => {
                // The changes that came while the old command was ending need no second restart.
                variables = read(&store).unwrap_or(variables);
                (job, is_restarting) = (start(&variables)?, false);
            }
            Some(ending) => return Ok(ending),
            None => {}
        }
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
                (variables, is_restarting) = (new, true);
                job.send(Order::Stop);
            }
        }
    }
}
