//! `render`: writes a file from a template and the keys that it reads.
//!
//! ```text
//!   source ── one view ──► template ── text ──► target: stage ─► check ─► record ─► rename ─► reload
//! ```
//!
//! - [`source`] keeps a local mirror of the keys that the template reads, and takes consistent views of it.
//! - [`template`] turns a view into text.
//! - [`target`] writes the text to a temporary file. Once the user's `--check` command accepts that file, it
//!   records the store's index and renames the file into place. Then the user's `--reload` command runs.
//!
//! A working file must not be replaced with older data, or with data from a different cluster. So `render`
//! remembers the index that it rendered, and the store's *lineage*, which identifies a cluster's data across
//! restores. Start reading at [`update`], which makes one pass through these steps.

mod source;
mod target;
mod template;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::io::{self, Write as _};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use crate::base::model::lineage::Lineage;
use crate::cli::args::Render;
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::wrap::{CommandExit, Job, TimeLimits, note, now, reap};
use crate::engine::mirror::protocol::{ForeignData, check_succession};
use source::RenderSource;
use target::{RenderState, TargetFile};
use template::Template;

/// The time limit for the user's `--check` or `--reload` command. Without it, a command that hangs would
/// block all later updates of the file.
const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `render --watch` waits before retrying after a failure. It also polls the mirror for problems at
/// this interval, because they trigger no watch event.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(crate) fn run(context: &CommandContext, flags: &Render) -> Result<(), CommandFailure> {
    let mut source = RenderSource::new(Template::load(&flags.template)?, context.connector()?);
    if flags.file == Path::new("-") {
        let (text, _) = source.render()?;
        return Ok(io::stdout().write_all(text.as_bytes())?);
    }
    if flags.file.canonicalize().is_ok_and(|file| flags.template.canonicalize().ok() == Some(file)) {
        return Err(CommandFailure::plain("the file would replace its template; choose another output file"));
    }

    let mut debounce = flags.quiet.debounce();
    let mut problem = None;
    loop {
        let result = update(context, flags, &mut source);
        if !flags.watch {
            return result;
        }

        // Report each problem only once, and report when it is over.
        let previous = problem;
        problem = result.err().map(|failure| failure.text().trim_end().to_owned());
        match &problem {
            _ if problem == previous => {}
            Some(problem) => note(format_args!("{problem}; trying again")),
            None => note(format_args!("{} is up to date", flags.file.display())),
        }

        // Wait until keys have changed and the changes have settled, or until a failed update is due for a
        // retry.
        while !debounce.take(now()) {
            if source.wait(debounce.deadline().map_or(RETRY_PAUSE, |due| due.saturating_sub(now()))) {
                debounce.change(now());
            } else if problem.is_some() && debounce.deadline().is_none() {
                break;
            }

            // Collect child processes that have exited, so that they do not remain as zombies.
            while reap().is_some() {}
        }
    }
}

/// Brings the file up to date, and runs the `--reload` command if a reload is pending. It may be pending from
/// an earlier attempt, so it runs even if this attempt fails to write the file.
fn update(context: &CommandContext, flags: &Render, source: &mut RenderSource) -> Result<(), CommandFailure> {
    let failed = |error| write_failure(&flags.file, &error);
    let mut target = TargetFile::lock(&flags.file).map_err(failed)?;
    let written = write_file(context, flags, source, &mut target);

    if let Some(reload) = &flags.reload
        && let Some(index) = target.state.reload_for
    {
        // Release the lock first. The reload may restart a service that runs `render` for the same file as it
        // starts, and would otherwise wait for the lock.
        drop(target);
        hook(context, "--reload", reload, &flags.file)?;

        // If another process has replaced the file in the meantime, its reload remains pending.
        let mut target = TargetFile::lock(&flags.file).map_err(failed)?;
        let reload_for = target.state.reload_for.filter(|newest| *newest != index);
        target.record(RenderState { reload_for, ..target.state }).map_err(failed)?;
    }
    written
}

/// Renders the template, and replaces the file if the text has changed and the `--check` command accepts it.
fn write_file(
    context: &CommandContext,
    flags: &Render,
    source: &mut RenderSource,
    target: &mut TargetFile,
) -> Result<(), CommandFailure> {
    let file = flags.file.display();
    let failed = |error| write_failure(&flags.file, &error);
    let (text, index) = source.render()?;

    // Refuse data that is older than what was rendered before, or that comes from a different cluster.
    let RenderState { index: newest, reload_for } = target.state;
    let rendered = target.lineage().map_err(failed)?;
    let objection = match check_succession(rendered.as_ref(), source.lineage.as_ref()) {
        _ if index < newest => {
            Some(format!("the store is at index {index}, older than the {newest} that was rendered"))
        }
        Err(foreign) => Some(format!("{file} stays as it is, because the server has {foreign}")),
        // A server of version 0.3 reports no lineage. If the file was rendered from a cluster that a later
        // version created, such a server must belong to a different cluster.
        Ok(()) if source.lineage.is_none() && rendered.as_ref().is_some_and(Lineage::is_stamped) => {
            Some(format!("{file} stays as it is, because the server has {}", ForeignData::Stranger))
        }
        Ok(()) => None,
    };
    if let Some(what) = objection {
        source.disconnect();
        let hint = format!("check --endpoints, or remove {}", target.state_path.display());
        return Err(CommandFailure::with_code(format_args!("{what}; {hint}"), exit::SERVER_ERROR));
    }
    target.record_lineage(source.lineage.as_ref()).map_err(failed)?;

    let Some(new) = target.stage(&text).map_err(failed)? else {
        // The file already contains this text, so only the index has to be recorded.
        return target.record(RenderState { index, reload_for }).map_err(failed);
    };
    if let Some(check) = &flags.check {
        hook(context, "--check", check, new.path())?;
    }

    let reload_for = if flags.reload.is_some() { Some(index) } else { reload_for };
    target.replace(new, RenderState { index, reload_for }).map_err(failed)?;
    note(format_args!("wrote {file}"));
    Ok(())
}

fn write_failure(file: &Path, error: &io::Error) -> CommandFailure {
    CommandFailure::plain(format_args!("cannot write {}: {error}", file.display()))
}

/// Runs the shell command `text` with the path `file` in the variable `SPINNEY_FILE`, and waits for it.
/// `flag` names the option that supplied the command, for error messages. The command is stopped if this
/// process exits.
fn hook(context: &CommandContext, flag: &str, text: &OsStr, file: &Path) -> Result<(), CommandFailure> {
    let mut command = Job::command()?;
    context.share_connection(command.env("SPINNEY_FILE", file).stdin(Stdio::null()), false)?;
    let plan =
        TimeLimits { grace: RETRY_PAUSE, deadline: Some(now() + HOOK_TIMEOUT), ..TimeLimits::default() };
    let job = Job::start(command, &["/bin/sh".into(), "-c".into(), text.into()], plan)?;

    let what = loop {
        match job.ending()? {
            None => std::thread::sleep(Duration::from_millis(10)),
            Some(CommandExit::Code(0)) => return Ok(()),
            Some(CommandExit::Code(code)) => break format!("failed with status {code}"),
            Some(CommandExit::Signal(signal)) => break format!("was ended by signal {signal}"),
            Some(CommandExit::Expired) => break format!("took more than {HOOK_TIMEOUT:?}"),
        }
    };
    Err(CommandFailure::plain(format_args!("the command of {flag} {what}")))
}
