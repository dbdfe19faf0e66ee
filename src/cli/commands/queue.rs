//! `queue`: lists queues and their tasks, and cancels and retries tasks.

use std::ffi::OsStr;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::base::model::ids::Timestamp;
use crate::base::model::key::Key;
use crate::cli::args::QueueCommand;
use crate::cli::client::{ClientError, ClusterClient, ListedTask, QueueCounts, TaskChange, TaskField};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::output::{self, Format};
use crate::cli::terminal;
use crate::compat::key_encoding;
use crate::typed::secret::REDACTED;

pub(crate) fn run(context: &CommandContext, command: &QueueCommand) -> Result<(), CommandFailure> {
    match command {
        QueueCommand::List { dir, state } => list(context, &parse_dir(dir)?, state.as_deref()),
        QueueCommand::Cancel { dir, id } => change(context, &parse_dir(dir)?, TaskChange::Cancel(id)),
        QueueCommand::Retry { dir, id: Some(id), failed: false } => {
            change(context, &parse_dir(dir)?, TaskChange::Retry(id))
        }
        QueueCommand::Retry { dir, id: None, failed: true } => {
            change(context, &parse_dir(dir)?, TaskChange::RetryFailed)
        }
        QueueCommand::Retry { .. } => Err(CommandFailure::plain(
            "give the directory of the queue, and either the id of a task, or --failed",
        )),
    }
}

fn parse_dir(dir: &OsStr) -> Result<Key, CommandFailure> {
    let dir = key_encoding::to_tree(dir.as_encoded_bytes());
    Key::parse(&dir)
        .map_err(|reason| CommandFailure::plain(format_args!("the key {} {reason}", terminal::name(&dir))))
}

/// Prints the counts of the queues at and below `dir`, and then its tasks if `dir` is a queue itself.
fn list(context: &CommandContext, dir: &Key, state: Option<&str>) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    let queues = all_queues(context, &cluster, dir).map_err(|error| CommandFailure::server(&error))?;
    let is_queue = queues.first().is_some_and(|queue| queue.key == *dir);
    if !is_queue && (state.is_some() || queues.is_empty() && !dir.is_root()) {
        let advice = "a queue exists from its first push on, and `spinney queue list` shows all queues";
        let dir = terminal::name(dir);
        return Err(CommandFailure::with_code(
            format_args!("{dir} is not a queue; {advice}"),
            exit::SERVER_ERROR,
        ));
    }

    // The JSON is written in pieces, so that memory does not grow with the queue.
    let is_json = context.format == Format::Json;
    let mut out = io::BufWriter::new(io::stdout().lock());
    if is_json {
        write!(out, r#"{{"queues":{},"tasks":["#, output::json(&queues))?;
    } else {
        queues.iter().try_for_each(|queue| show_counts(&mut out, queue))?;
    }

    let mut next = is_queue.then_some(0);
    let mut separator = "";
    while let Some(from) = next {
        let page = cluster.tasks(dir, state, from, context.global.reveal, context.deadline());
        let page = page.map_err(|error| CommandFailure::server(&error))?;
        for task in &page.tasks {
            if is_json {
                write!(out, "{separator}{}", output::json(task))?;
                separator = ",";
            } else {
                show_task(&mut out, task, page.now)?;
            }
        }
        next = page.next;
    }

    if is_json {
        writeln!(out, "]}}")?;
    }
    Ok(out.flush()?)
}

fn all_queues(
    context: &CommandContext,
    cluster: &ClusterClient,
    dir: &Key,
) -> Result<Vec<QueueCounts>, ClientError> {
    let mut queues = Vec::new();
    loop {
        let page = cluster.queues(dir, queues.len(), context.deadline())?;
        let is_last = page.queues.is_empty() || queues.len() + page.queues.len() >= page.total;
        queues.extend(page.queues);
        if is_last {
            return Ok(queues);
        }
    }
}

fn show_counts(out: &mut impl Write, queue: &QueueCounts) -> io::Result<()> {
    let QueueCounts { key, ready, delayed, running, failed, oldest_ready_age_ms } = queue;
    let key = terminal::name(key);
    write!(out, "{key}: {ready} ready, {delayed} delayed, {running} running, {failed} failed")?;
    if let Some(age_ms) = oldest_ready_age_ms {
        write!(out, "; the oldest has been ready for {} s", age_ms / 1000)?;
    }
    writeln!(out)
}

/// Prints `task` as one line, whatever its texts contain.
fn show_task(out: &mut impl Write, task: &ListedTask, now: u64) -> io::Result<()> {
    let (id, state) = (terminal::name(&task.id), terminal::name(&task.state));
    let age = now.saturating_sub(task.pushed) / 1000;
    write!(out, "{id}  {state}  attempts {}  age {age} s", task.attempts)?;

    let due = task.due.map(|due| Timestamp::new(due).to_string());
    for (label, text) in
        [("group", &task.group), ("worker", &task.worker), ("due", &due), ("reason", &task.reason)]
    {
        if let Some(text) = text {
            write!(out, "  {label} {}", terminal::name(text))?;
        }
    }

    let mut content = Vec::from_iter(task.fields.iter().map(describe_field));
    if task.cut {
        content.push("…".to_owned());
    } else if task.key.is_none() {
        content.push("(its content was removed)".to_owned());
    }
    if content.is_empty() { writeln!(out) } else { writeln!(out, "  {}", content.join(" ")) }
}

fn describe_field(field: &TaskField) -> String {
    let value = match (&field.value, &field.base64) {
        (Some(text), _) => terminal::quoted(text.as_bytes()),
        (None, Some(encoded)) => terminal::quoted(&STANDARD.decode(encoded).unwrap_or_default()),
        (None, None) => REDACTED.to_owned(),
    };
    let rest = if field.cut { "…" } else { "" };
    if field.name.is_empty() {
        value + rest
    } else {
        format!("{}={value}{rest}", terminal::name(&field.name))
    }
}

fn change(context: &CommandContext, dir: &Key, change: TaskChange<'_>) -> Result<(), CommandFailure> {
    let cluster = context.cluster()?;
    // Many failed tasks take many transactions.
    let deadline = if matches!(change, TaskChange::RetryFailed) {
        context.import_deadline()
    } else {
        context.deadline()
    };
    let changed = cluster.change_tasks(dir, change, deadline).map_err(|error| {
        explain_refusal(dir, &error).with_outcome(&cluster, "`spinney queue list` shows the tasks")
    })?;

    let line = match change {
        _ if context.format == Format::Json => output::json(&changed),
        TaskChange::Cancel(id) => format!("cancelled {}", terminal::name(id)),
        TaskChange::Retry(id) => format!("{} is ready", terminal::name(id)),
        TaskChange::RetryFailed => {
            format!("{} ready", output::count(changed.changed, "failed task is", "failed tasks are"))
        }
    };
    output::after_change(writeln!(io::stdout(), "{line}"))
}

fn explain_refusal(dir: &Key, error: &ClientError) -> CommandFailure {
    let ClientError::Refused(refusal) = error else { return CommandFailure::server(error) };
    let id = terminal::name(&refusal.cause);
    let text = match refusal.code {
        100 => format!("{} has no task {id}; it may be finished or cancelled already", terminal::name(dir)),
        101 => format!("the task {id} is ready or running; only a failed or delayed task can be retried"),
        209 => terminal::lines(&refusal.cause).into_owned(),
        _ => return CommandFailure::server(error),
    };
    CommandFailure::with_code(text, exit::SERVER_ERROR)
}
