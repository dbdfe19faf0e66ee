//! Replaces the output files of `render`.
//!
//! The new content of a file is first *staged*: it is written to the file's state directory, and fsynced. A
//! rename then replaces the file atomically. No file is renamed until all are staged and checked, so that a
//! full disk or a refused file leaves all of them as they were.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use super::access::FileAccess;
use super::state::{self, RenderState, StateDirectory};
use crate::base::os::links::resolve;
use crate::cli::args::Render;
use crate::cli::failure::CommandFailure;
use crate::cli::wrap::note;

/// Extensions that mark a file as a template. Others, such as `conf`, are used for output files as well.
const TEMPLATE_EXTENSIONS: [&str; 8] = ["j2", "jinja", "jinja2", "tmpl", "tpl", "ctmpl", "template", "in"];

/// An output file, locked against other `render` processes.
pub(super) struct TargetFile<'a> {
    /// The path as the user gave it.
    pub(super) name: &'a Path,
    /// The absolute path, without symbolic links.
    pub(super) path: PathBuf,
    /// The new content, if it differs from the file. Dropping it removes the temporary file. That must happen
    /// under the lock, so this field comes before `directory`.
    pub(super) staged: Option<NamedTempFile>,
    pub(super) directory: StateDirectory,
}

/// Waits for the locks on all output files, and returns them in the order of the command line.
pub(super) fn lock_all(flags: &Render) -> Result<Vec<TargetFile<'_>>, CommandFailure> {
    check_distinct(flags)?;
    let mut files = Vec::new();
    for name in flags.files() {
        files.push((resolve(name).map_err(|error| write_failure(name, &error))?, name));
    }

    // All processes lock in the order of the paths, so that two of them cannot deadlock.
    files.sort();
    let mut targets = Vec::new();
    for (path, name) in files {
        let directory = StateDirectory::lock(&path, flags.state_dir.as_deref());
        let directory = directory.map_err(|error| write_failure(name, &error))?;
        targets.push(TargetFile { name, path, staged: None, directory });
    }
    targets.sort_by_cached_key(|target| flags.files().position(|name| name == target.name));
    Ok(targets)
}

/// Fails if an output file is also a template, or is given twice, possibly under different names.
pub(super) fn check_distinct(flags: &Render) -> Result<(), CommandFailure> {
    let templates: Vec<PathBuf> = flags.templates().filter_map(|path| path.canonicalize().ok()).collect();
    let mut seen = Vec::new();
    for name in flags.files() {
        // The file's directory may appear later. Until then, each attempt to write reports the error.
        let Ok(path) = resolve(name) else { continue };
        let problem = if templates.contains(&path) {
            "the file would replace its template"
        } else if seen.contains(&path) {
            "the file is given twice"
        } else {
            seen.push(path);
            continue;
        };
        return Err(CommandFailure::plain(format!(
            "{}: {problem}; choose another output file",
            name.display()
        )));
    }
    Ok(())
}

/// Fails if an output file is evidently another template, as when the shell expands `render *.j2` to two names.
pub(super) fn refuse_templates(flags: &Render) -> Result<(), CommandFailure> {
    for (template, name) in flags.templates().zip(flags.files()) {
        let Some(extension) = name.extension() else { continue };
        let is_template_extension =
            TEMPLATE_EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known));
        if !is_template_extension || template.extension() != Some(extension) {
            continue;
        }

        // An empty file is accepted, because users create one to choose the mode of the output.
        let Ok(path) = resolve(name) else { continue };
        let has_content = fs::metadata(&path).is_ok_and(|metadata| metadata.len() > 0);
        if has_content && !state::was_rendered(&path, flags.state_dir.as_deref()) {
            return Err(CommandFailure::plain(format!(
                "{} looks like a template, and would be overwritten; give pairs of TEMPLATE FILE, \
                 or empty this file if it is meant to be the output",
                name.display()
            )));
        }
    }
    Ok(())
}

/// Renames all staged files into place, and records for every file that it reflects the store at `index`.
pub(super) fn replace_all(
    targets: &mut [TargetFile<'_>],
    index: u64,
    needs_reload: bool,
) -> Result<(), CommandFailure> {
    let mut changed: Vec<_> = targets.iter_mut().filter(|target| target.staged.is_some()).collect();
    let previous: Vec<RenderState> = changed.iter().map(|target| target.directory.state).collect();

    // Save the states first, so that a crash after a rename loses neither the index nor the pending reload.
    let are_several = changed.len() > 1;
    for (target, previous) in changed.iter_mut().zip(&previous) {
        target.record(RenderState {
            index,
            reload_for: if needs_reload { Some(index) } else { previous.reload_for },
            is_incomplete: are_several || previous.is_incomplete,
        })?;
    }

    // Fsync the directories only after the last rename, to shorten the window in which old and new files are
    // mixed.
    for position in 0..changed.len() {
        let Err(error) = changed[position].replace() else { continue };
        if position == 0 {
            // All files are unchanged, so try to restore their states as well.
            for (target, previous) in changed.iter_mut().zip(&previous) {
                let _ = target.record(*previous);
            }
        }
        finish_writing(&changed[..position]);
        return Err(changed[position].failure(&error));
    }
    finish_writing(&changed);

    for target in targets {
        target.record(RenderState { index, is_incomplete: false, ..target.directory.state })?;
    }
    Ok(())
}

/// Makes the renames of the `replaced` files durable, and logs them.
fn finish_writing(replaced: &[&mut TargetFile<'_>]) {
    for target in replaced {
        state::sync_directory(&target.path.with_file_name(""));
        note(format_args!("wrote {}", target.name.display()));
    }
}

impl TargetFile<'_> {
    /// Stages `text`, unless the file already contains it. The staged file gets the permissions and owner of the
    /// output file, or those in `last_seen` if the output file has been deleted.
    pub(super) fn stage(&mut self, text: &str, last_seen: Option<&FileAccess>) -> io::Result<()> {
        let old = FileAccess::of(&self.path)?;
        if !self.path.try_exists()? || fs::read(&self.path)? != text.as_bytes() {
            let model = old.as_ref().or(last_seen);
            self.staged = Some(write_temporary(&self.directory.path, text.as_bytes(), model)?);
        }
        Ok(())
    }

    /// Renames the staged file to the output file.
    fn replace(&mut self) -> io::Result<()> {
        let Some(staged) = self.staged.take() else { return Ok(()) };
        let staged = match staged.persist(&self.path) {
            Ok(_) => return Ok(()),
            Err(failed) if failed.error.kind() == io::ErrorKind::CrossesDevices => failed.file,
            Err(failed) => return Err(failed.error),
        };

        // `--state-dir` is on another file system, and a rename cannot cross file systems. So a copy has to
        // pass through a directory beside the output file.
        let content = fs::read(staged.path())?;
        let model = FileAccess::of(staged.path())?;
        let nearby = state::default_path(&self.path);
        state::create_directory(&nearby, 0o700)?;
        let copy = write_temporary(&nearby, &content, model.as_ref());
        let result = copy.and_then(|copy| Ok(copy.persist(&self.path)?));
        let _ = fs::remove_dir(nearby);
        result.map(drop)
    }

    pub(super) fn record(&mut self, state: RenderState) -> Result<(), CommandFailure> {
        self.directory.record(state).map_err(|error| self.failure(&error))
    }

    pub(super) fn failure(&self, error: &io::Error) -> CommandFailure {
        write_failure(self.name, error)
    }
}

/// Writes and fsyncs a temporary file in `directory`, with the permissions and owner of `model`. Without a
/// model, only its owner can read it.
fn write_temporary(
    directory: &Path,
    content: &[u8],
    model: Option<&FileAccess>,
) -> io::Result<NamedTempFile> {
    // A process that was killed may have left its temporary file behind.
    let _ = fs::remove_file(directory.join("new"));
    let mut new = tempfile::Builder::new().prefix("new").rand_bytes(0).tempfile_in(directory)?;
    new.write_all(content)?;

    if let Some(model) = model {
        model.copy_to(new.as_file())?;
    }
    new.as_file().sync_all()?;
    Ok(new)
}

fn write_failure(file: &Path, error: &io::Error) -> CommandFailure {
    CommandFailure::plain(format_args!("cannot write {}: {error}", file.display()))
}
