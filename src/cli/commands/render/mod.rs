//! `render`: writes a file from a template and the keys that it reads.
//!
//! ```text
//!   source ── one view ──► template ── text ──► target: stage ─► check ─► record ─► rename ─► reload
//! ```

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
use crate::cli::failure::{Failure, exit};
use crate::cli::wrap::{Ending, Job, Plan, note, now, reap};
use crate::engine::mirror::protocol::{ForeignData, check_succession};
use source::Source;
use target::{State, Target};
use template::Template;

/// Maximum time of a check or a reload. One that hangs would hold back all later changes.
const HOOK_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between attempts after a failure, and between looks at the mirror's problems, which cause no event.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

pub(crate) fn run(context: &CommandContext, flags: &Render) -> Result<(), Failure> {
    let mut source = Source::new(Template::load(&flags.template)?, context.connector()?);
    if flags.file == Path::new("-") {
        return Ok(io::stdout().write_all(source.render()?.0.as_bytes())?);
    }
    if flags.file.canonicalize().is_ok_and(|file| flags.template.canonicalize().ok() == Some(file)) {
        return Err(Failure::plain("the file would replace its template; name another one"));
    }
    let (mut debounce, mut problem) = (flags.quiet.debounce(), None);
    loop {
        let result = update(context, flags, &mut source);
        if !flags.watch {
            return result;
        }
        let previous = problem;
        problem = result.err().map(|failure| failure.text().trim_end().to_owned());
        match &problem {
            _ if problem == previous => {}
            Some(problem) => note(format_args!("{problem}; trying again")),
            None => note(format_args!("{} is up to date", flags.file.display())),
        }
        while !debounce.take(now()) {
            if source.wait(debounce.deadline().map_or(RETRY_PAUSE, |due| due.saturating_sub(now()))) {
                debounce.change(now());
            } else if problem.is_some() && debounce.deadline().is_none() {
                break;
            }
            while reap().is_some() {}
        }
    }
}

/// Brings the file up to date, and runs the reload if one is due. That may be left from an earlier attempt.
fn update(context: &CommandContext, flags: &Render, source: &mut Source) -> Result<(), Failure> {
    let file = flags.file.display();
    let failed = |error| Failure::plain(format_args!("cannot write {file}: {error}"));
    let mut target = Target::lock(&flags.file).map_err(failed)?;
    let written = source.render().and_then(|(text, index)| {
        let State { index: newest, reload_for } = target.state;
        let rendered = target.lineage().map_err(failed)?;
        let objection = match check_succession(rendered.as_ref(), source.lineage.as_ref()) {
            _ if index < newest => {
                Some(format!("the store is at index {index}, older than the {newest} that was rendered"))
            }
            Err(foreign) => Some(format!("{file} stays as it is, because the server has {foreign}")),
            // A server of 0.3 names no lineage, but it cannot belong to a cluster that a later version has created.
            Ok(()) if source.lineage.is_none() && rendered.as_ref().is_some_and(Lineage::is_stamped) => {
                Some(format!("{file} stays as it is, because the server has {}", ForeignData::Stranger))
            }
            Ok(()) => None,
        };
        if let Some(what) = objection {
            source.disconnect();
            let way_out = format!("check --endpoints, or remove {}", target.state_path.display());
            return Err(Failure::with_code(format_args!("{what}; {way_out}"), exit::SERVER_ERROR));
        }
        target.record_lineage(source.lineage.as_ref()).map_err(failed)?;

        let Some(new) = target.stage(&text).map_err(failed)? else {
            return target.record(State { index, reload_for }).map_err(failed);
        };
        flags.check.iter().try_for_each(|check| hook(context, "--check", check, new.path()))?;
        let reload_for = flags.reload.is_some().then_some(index).or(reload_for);
        target.replace(new, State { index, reload_for }).map_err(failed)?;
        note(format_args!("wrote {file}"));
        Ok(())
    });
    if let Some((reload, index)) = flags.reload.as_ref().zip(target.state.reload_for) {
        // The reload may restart a service that renders this file before it starts.
        drop(target);
        hook(context, "--reload", reload, &flags.file)?;
        let mut target = Target::lock(&flags.file).map_err(failed)?;
        let reload_for = target.state.reload_for.filter(|newest| *newest != index);
        target.record(State { reload_for, ..target.state }).map_err(failed)?;
    }
    written
}

/// Runs the shell command `text` of `flag`, with `file` in `SPINNEY_FILE`. It ends with this process, at the latest.
fn hook(context: &CommandContext, flag: &str, text: &OsStr, file: &Path) -> Result<(), Failure> {
    let mut command = Job::command()?;
    context.share_connection(command.env("SPINNEY_FILE", file).stdin(Stdio::null()), false)?;
    let plan = Plan { grace: RETRY_PAUSE, deadline: Some(now() + HOOK_TIMEOUT), ..Plan::default() };
    let job = Job::start(command, &["/bin/sh".into(), "-c".into(), text.into()], plan)?;
    let what = loop {
        match job.ending()? {
            None => std::thread::sleep(Duration::from_millis(10)),
            Some(Ending::Code(0)) => return Ok(()),
            Some(Ending::Code(code)) => break format!("failed with status {code}"),
            Some(Ending::Signal(signal)) => break format!("was ended by signal {signal}"),
            Some(Ending::Expired) => break format!("took more than {HOOK_TIMEOUT:?}"),
        }
    };
    Err(Failure::plain(format_args!("the command of {flag} {what}")))
}
