//! The two steps of an update: [`Renderer::write_files`], and then [`Renderer::reload`].

use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use super::access::FileAccess;
use super::preview::CheckPreview;
use super::source::{RenderSource, Rendering};
use super::state::RenderState;
use super::target::{self, TargetFile};
use crate::base::model::lineage::Lineage;
use crate::cli::args::Render;
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit};
use crate::cli::terminal::shell_word;
use crate::cli::wrap::{CommandExit, Job, TimeLimits, now};
use crate::engine::mirror::protocol::{ForeignData, check_succession};

/// The time between SIGTERM and SIGKILL when a `--check` or `--reload` command is stopped.
const COMMAND_GRACE: Duration = Duration::from_secs(2);

/// Brings the output files up to date, and runs the user's commands for them.
pub(super) struct Renderer<'a> {
    context: &'a CommandContext,
    flags: &'a Render,
    pub(super) source: RenderSource,
    /// The permissions and owner that each output file had when it was last seen. A deleted file gets them
    /// back, because its program might otherwise be unable to read it.
    last_seen: Vec<Option<FileAccess>>,
    installed: Option<InstalledTexts>,
}

/// The content of each output file after the last successful update, and the store index that it reflects.
struct InstalledTexts {
    texts: Vec<String>,
    index: u64,
}

impl<'a> Renderer<'a> {
    pub(super) fn new(context: &'a CommandContext, flags: &'a Render, source: RenderSource) -> Self {
        let last_seen = flags.files().map(|file| FileAccess::of(file).unwrap_or_default()).collect();
        Self { context, flags, source, last_seen, installed: None }
    }

    /// Remembers the current permissions and owners of the output files. Returns false if a file is missing.
    pub(super) fn inspect_files(&mut self) -> bool {
        let mut all_exist = true;
        for (file, last_seen) in self.flags.files().zip(&mut self.last_seen) {
            match FileAccess::of(file) {
                Ok(Some(access)) => *last_seen = Some(access),
                _ => all_exist = false,
            }
        }
        all_exist
    }

    /// Renders the templates, and replaces the files whose text has changed. If any template or check fails, no
    /// file is replaced. Returns true if a file was replaced.
    pub(super) fn write_files(&mut self) -> Result<bool, CommandFailure> {
        let mut targets = target::lock_all(self.flags)?;
        let rendering = self.source.render()?;

        // Check the store before reporting template errors. If the cluster was wiped, the templates' keys are
        // missing, but that is only a symptom.
        if let Err(refusal) = check_store(&targets, &rendering) {
            self.source.disconnect();
            return Err(refusal);
        }

        let texts = rendering.texts?;
        for ((target, text), last_seen) in targets.iter_mut().zip(&texts).zip(&self.last_seen) {
            let recorded = target.directory.record_lineage(rendering.lineage.as_ref());
            recorded.map_err(|error| target.failure(&error))?;
            target.stage(text, last_seen.as_ref()).map_err(|error| target.failure(&error))?;
        }
        self.check(&targets)?;

        let has_changes = targets.iter().any(|target| target.staged.is_some());
        target::replace_all(&mut targets, rendering.index, !self.flags.reload.is_empty())?;
        self.installed = Some(InstalledTexts { texts, index: rendering.index });
        Ok(has_changes)
    }

    /// Writes deleted files again with the content of the last successful update. This does not need the store,
    /// so it also works when [`Self::write_files`] fails. Returns true if a file was restored.
    pub(super) fn restore_deleted_files(&self) -> Result<bool, CommandFailure> {
        let Some(installed) = &self.installed else { return Ok(false) };
        let targets = target::lock_all(self.flags)?;

        let mut deleted = Vec::new();
        for ((mut target, text), last_seen) in targets.into_iter().zip(&installed.texts).zip(&self.last_seen)
        {
            // Our text is stale if another process, or an update that failed halfway, has written the file since.
            let state = target.directory.state;
            let is_stale = state.index != installed.index || state.is_incomplete;
            if !is_stale && !target.path.exists() {
                target.stage(text, last_seen.as_ref()).map_err(|error| target.failure(&error))?;
                deleted.push(target);
            }
        }

        target::replace_all(&mut deleted, installed.index, !self.flags.reload.is_empty())?;
        Ok(!deleted.is_empty())
    }

    /// Runs each `--check` command for each file that has new content.
    fn check(&self, targets: &[TargetFile<'_>]) -> Result<(), CommandFailure> {
        if self.flags.check.is_empty() {
            return Ok(());
        }
        for target in targets.iter().filter(|target| target.staged.is_some()) {
            let preview = CheckPreview::build(target, targets).map_err(|error| target.failure(&error))?;
            for (mut label, check) in labelled("--check", &self.flags.check) {
                if targets.len() > 1 {
                    label += &format!(" for {}", target.name.display());
                }
                self.run_command(&label, check, &preview.file)?;
            }
        }
        Ok(())
    }

    /// Runs each `--reload` command once if any file is waiting for a reload. The file may have been replaced
    /// by an earlier attempt or process, so call this even if [`Self::write_files`] has failed.
    pub(super) fn reload(&self) -> Result<(), CommandFailure> {
        if self.flags.reload.is_empty() {
            return Ok(());
        }

        // Release the locks before the command runs. The command may restart a service that runs `render` for
        // the same files as it starts, and would otherwise deadlock on those locks.
        let targets = target::lock_all(self.flags)?;
        let states: Vec<RenderState> = targets.iter().map(|target| target.directory.state).collect();
        drop(targets);

        if states.iter().any(|state| state.is_incomplete) {
            return Ok(());
        }
        let pending = self.flags.files().zip(&states).find(|(_, state)| state.reload_for.is_some());
        let Some((file, _)) = pending else { return Ok(()) };

        // The commands may reload different services, so a failure does not hold up the remaining commands.
        let mut outcome = Ok(());
        for (label, reload) in labelled("--reload", &self.flags.reload) {
            let result = self.run_command(&label, reload, file);
            outcome = outcome.and(result);
        }
        outcome?;

        // If another process has replaced a file in the meantime, its reload remains pending.
        for (target, reloaded) in target::lock_all(self.flags)?.iter_mut().zip(&states) {
            if target.directory.state.reload_for == reloaded.reload_for {
                target.record(RenderState { reload_for: None, ..target.directory.state })?;
            }
        }
        Ok(())
    }

    /// Runs the shell command `text` with the path `file` in the variable `SPINNEY_FILE`, and waits for it.
    /// `label` names the command in error messages. The command is stopped if this process exits.
    fn run_command(&self, label: &str, text: &OsStr, file: &Path) -> Result<(), CommandFailure> {
        let mut command = Job::command()?;
        command.env("SPINNEY_FILE", file).stdin(Stdio::null());
        self.context.share_connection(&mut command, self.flags.pass_password)?;

        let timeout = self.flags.command_timeout;
        let deadline = Some(now().saturating_add(timeout));
        let limits = TimeLimits { grace: COMMAND_GRACE, deadline, ..TimeLimits::default() };
        let job = Job::start(command, &["/bin/sh".into(), "-c".into(), text.into()], limits)?;

        let what = loop {
            match job.exit_status()? {
                None => std::thread::sleep(Duration::from_millis(10)),
                Some(CommandExit::Code(0)) => return Ok(()),
                Some(CommandExit::Code(code)) => break format!("failed with status {code}"),
                Some(CommandExit::Signal(signal)) => break format!("was ended by signal {signal}"),
                Some(CommandExit::Expired) => {
                    break format!("took more than {timeout:?}, the limit of --command-timeout");
                }
            }
        };
        Err(CommandFailure::plain(format_args!("the command of {label} {what}")))
    }
}

/// Returns the `commands` of `flag`, each with its name for messages. Messages omit a command's text, because
/// it may contain a secret.
fn labelled<'a>(flag: &'a str, commands: &'a [OsString]) -> impl Iterator<Item = (String, &'a OsString)> {
    commands.iter().zip(1..).map(move |(command, number)| {
        let label = if commands.len() == 1 { flag.to_owned() } else { format!("{flag} number {number}") };
        (label, command)
    })
}

/// Fails if, for any of the files, `rendering` comes from a different store or from older data than the file
/// does.
fn check_store(targets: &[TargetFile<'_>], rendering: &Rendering) -> Result<(), CommandFailure> {
    let mut first_refusal = None;
    let mut directories = Vec::new();
    for target in targets {
        let lineage = target.directory.lineage().map_err(|error| target.failure(&error))?;
        if let Some(why) = refusal_reason(target.directory.state.index, lineage.as_ref(), rendering) {
            first_refusal.get_or_insert(format!("{} stays as it is, because {why}", target.name.display()));
            directories.push(shell_word(target.directory.path.as_os_str().as_encoded_bytes()).to_string());
        }
    }

    let Some(what) = first_refusal else { return Ok(()) };
    let remedy = format!("if this is the right store, run `rm -r {}`", directories.join(" "));
    Err(CommandFailure::with_code(format_args!("{what}; {remedy}"), exit::SERVER_ERROR))
}

/// Returns the reason, if any, why `new` must not replace a file that was rendered at `index` from the store
/// that `lineage` identifies.
fn refusal_reason(index: u64, lineage: Option<&Lineage>, new: &Rendering) -> Option<String> {
    if let Err(foreign) = check_succession(lineage, new.lineage.as_ref()) {
        return Some(format!("the server has {foreign}"));
    }

    // A store that has never been written has no lineage, and so cannot be the cluster that the file came from.
    if new.lineage.is_none() && lineage.is_some_and(Lineage::has_incarnation) {
        return Some(format!("the server has {}", ForeignData::Unrelated));
    }

    if new.index < index {
        return Some(format!(
            "the store is at index {}, older than the {index} that was rendered",
            new.index
        ));
    }
    None
}
