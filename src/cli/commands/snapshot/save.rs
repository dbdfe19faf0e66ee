//! `snapshot save`: downloads a backup to a file.

use std::fs::{self, File};
use std::io::{self, BufReader, Seek as _, Write as _};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::base::model::lineage::{Lineage, Relation};
use crate::cli::client::{ClientError, Request};
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, exit, explain};
use crate::cli::output::{after_change, count};
use crate::cli::signals;
use crate::engine::verify_backup;
use crate::store::BackupInfo;

pub(super) fn run(context: &CommandContext, path: &Path) -> Result<(), CommandFailure> {
    let wrong =
        |error: &dyn std::fmt::Display| CommandFailure::plain(format_args!("{}: {error}", path.display()));
    if path == Path::new("-") {
        return Err(CommandFailure::plain(
            "a backup cannot be written to stdout: it is verified before the file appears; name a file",
        ));
    }

    let target = target(path).map_err(|error| wrong(&error))?;
    let directory = target.parent().filter(|directory| !directory.as_os_str().is_empty());
    let directory = directory.unwrap_or(Path::new("."));
    fs::metadata(directory)
        .map_err(|error| CommandFailure::plain(format_args!("{}: {error}", directory.display())))?;

    // Download to a temporary file, which is deleted if anything fails. Only its owner can read it, which
    // matters because the backup contains password hashes.
    let mut file = tempfile::Builder::new()
        .prefix(".spinney-")
        .suffix(".part")
        .tempfile_in(directory)
        .map_err(|error| wrong(&error))?;

    // A signal terminates the process without running destructors, so the handler has to delete the file.
    let unfinished = file.path().to_owned();
    signals::handle(move |signal| {
        let _ = fs::remove_file(unfinished);
        signal.end();
    })?;

    let request = Request::new("GET", "/spinney/v1/snapshot").wait();
    context.cluster()?.download(&request, file.as_file_mut()).map_err(|errors| match &errors[..] {
        [.., (_, ClientError::FileWrite(error))] => wrong(error),
        errors => download_failure(errors),
    })?;

    let info = finish(file, &target, directory).map_err(|error| wrong(&error))?;
    let BackupInfo { cluster, index, files, .. } = info;
    let keys = count(files, "key", "keys");
    after_change(writeln!(
        io::stdout(),
        "{} has cluster {cluster} up to index {index}: {keys}",
        path.display()
    ))
}

/// Returns the path of the file to write, after following symbolic links.
fn target(path: &Path) -> io::Result<PathBuf> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => fs::canonicalize(path),
        Ok(_) => Err(io::Error::other("exists, and is not a file")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(path.to_owned()),
        Err(error) => Err(error),
    }
}

/// Verifies the downloaded backup, and moves it to `target`.
fn finish(mut file: NamedTempFile, target: &Path, directory: &Path) -> Result<BackupInfo, String> {
    let text = |error: io::Error| error.to_string();
    file.as_file().sync_all().map_err(text)?;
    file.rewind().map_err(text)?;
    let (summary, lineage) = verify_backup(BufReader::new(file.as_file()))
        .map_err(|error| format!("the server sent an incomplete backup: {}", explain(&error)))?;
    let info = BackupInfo::from(summary);

    keep_unless_continued(target, &info, &lineage).map_err(text)?;
    file.persist(target).map_err(|error| error.error.to_string())?;
    // Make the rename durable. Ignore errors, because some file systems neither support nor need an fsync of
    // a directory.
    let _ = File::open(directory).and_then(|directory| directory.sync_all());
    Ok(info)
}

/// Renames the backup at `target` if the `new` backup does not continue its data. After the loss of all
/// disks, for example, a nightly job would otherwise replace the only good backup with a backup of an empty
/// store.
fn keep_unless_continued(target: &Path, new: &BackupInfo, lineage: &Lineage) -> io::Result<()> {
    if !fs::metadata(target).is_ok_and(|metadata| metadata.len() > 0) {
        return Ok(());
    }
    let old = File::open(target).ok().and_then(|file| verify_backup(BufReader::new(file)).ok());
    let (what, time) = match old {
        None => ("is not a backup that can be read".to_owned(), new.time),
        Some((summary, old_lineage)) => {
            let old = BackupInfo::from(summary);
            let what = match lineage.relation_to(&old_lineage) {
                Relation::Same | Relation::Unknown if new.index >= old.index => return Ok(()),
                Relation::Same | Relation::Unknown => "newer data than the server",
                Relation::Stranger => "the data of another store",
                _ => "data from the other side of a restore or a recovery",
            };
            (format!("has {what} ({})", count(old.files, "key", "keys")), old.time)
        }
    };

    let mut kept = target.as_os_str().to_owned();
    kept.push(format!(".{time}").replace(':', ""));
    fs::rename(target, &kept)?;
    // Continue if stderr is closed.
    let _ =
        writeln!(io::stderr(), "warning: {} {what}, so it is kept as {}", target.display(), kept.display());
    Ok(())
}

/// Builds the error message for a failed download from the error of each endpoint, and adds advice for the
/// common causes.
fn download_failure(errors: &[(String, ClientError)]) -> CommandFailure {
    let mut text = "no server sent a complete backup".to_owned();
    for (endpoint, error) in errors {
        text += &format!("\n{endpoint}: {}", error.to_string().trim_end());
    }
    text += match errors.last() {
        Some((_, ClientError::Refused(refusal))) if refusal.code == 110 => {
            "\nOnly users with the role root may save a backup; use --username root."
        }
        Some((_, ClientError::UnexpectedStatus(404 | 405))) => {
            "\nThe server cannot send backups: it is etcd, or an older version of Spinney."
        }
        _ if errors.iter().any(|(_, error)| error.code() == Some(300)) => {
            "\nA cluster without a majority sends no backup. `spinney backup` copies the directory of a stopped member."
        }
        _ => "",
    };
    CommandFailure::with_code(text, exit::SERVER_ERROR)
}
