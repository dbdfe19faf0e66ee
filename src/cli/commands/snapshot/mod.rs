//! `snapshot`: saves, verifies and restores backups of a running server or cluster.
//!
//! As in etcdctl, a *snapshot* here is a backup of the whole store in a single file. [`save`] downloads one,
//! [`status`] verifies it, and [`restore`] writes it to a new data directory or back to a running server.

mod restore;
mod save;

use std::fs::File;
use std::io::{self, BufReader, Write as _};
use std::path::Path;

use serde_json::json;

use crate::cli::args::SnapshotCommand;
use crate::cli::context::CommandContext;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::output::Format;
use crate::consensus::wal::WalError;
use crate::error::Error;
use crate::store::{BackupInfo, Store};

pub(crate) fn run(context: &CommandContext, command: &SnapshotCommand) -> Result<(), CommandFailure> {
    match command {
        SnapshotCommand::Save { file } => save::run(context, file),
        SnapshotCommand::Status { file } => status(context, file),
        SnapshotCommand::Restore(restore) => restore::run(context, restore),
    }
}

fn status(context: &CommandContext, path: &Path) -> Result<(), CommandFailure> {
    let (file, bytes) = open(path)?;
    let info = Store::verify_backup(file).map_err(|error| unreadable(path, &error))?;
    let BackupInfo { cluster, index, time: saved, files, .. } = info;
    let mut out = io::stdout();
    if context.format == Format::Json {
        let status = json!({ "cluster": cluster.to_string(), "index": index.get(), "keys": files, "saved": saved.to_string(), "bytes": bytes });
        writeln!(out, "{status}")?;
        return Ok(());
    }
    writeln!(out, "cluster: {cluster}\nindex: {index}\nkeys: {files}\nsaved: {saved}\nsize: {bytes} bytes")?;
    writeln!(out, "checksums: valid")?;
    Ok(())
}

/// Builds the error message for a backup file at `path` that could not be read.
fn unreadable(path: &Path, error: &Error) -> CommandFailure {
    match error {
        Error::Log(WalError::NotAFileOfOurs { .. }) => {
            CommandFailure::plain(format_args!("{} is not a backup of Spinney", path.display()))
        }
        _ => CommandFailure::plain(format_args!("{}: {}", path.display(), explain(error))),
    }
}

/// Opens the file at `path`. Returns it with its size.
fn open(path: &Path) -> Result<(BufReader<File>, u64), CommandFailure> {
    let opened = File::open(path).and_then(|file| {
        let bytes = file.metadata()?.len();
        Ok((BufReader::new(file), bytes))
    });
    opened.map_err(|error| CommandFailure::plain(format_args!("{}: {error}", path.display())))
}
