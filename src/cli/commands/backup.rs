//! `backup`: copies a data directory that no server has open.

use std::io::{BufReader, BufWriter, Seek as _, Write as _};
use std::path::Path;

use crate::cli::args::Backup;
use crate::cli::failure::{CommandFailure, explain};
use crate::cli::output::count;
use crate::cli::ownership;
use crate::cli::transfer::backend::not_a_data_directory;
use crate::cli::transfer::reject_etcd_directory;
use crate::consensus::wal::WalError;
use crate::error::Error;
use crate::store::{BackupInfo, Store};

pub(crate) fn run(backup: &Backup) -> Result<(), CommandFailure> {
    if backup.wal_dir.is_some() || backup.backup_wal_dir.is_some() {
        return Err(CommandFailure::plain(
            "--wal-dir and --backup-wal-dir are not supported: the log is part of the data directory",
        ));
    }
    let from = directory("data-dir", &backup.data_dir)?;
    let to = directory("backup-dir", &backup.backup_dir)?;
    reject_etcd_directory(from)?;
    // The copy never overwrites a store, but finds that store only after it has opened `to` for writing.
    ownership::check_existing(to)?;

    let (info, warnings) = copy(from, to).map_err(|error| match error {
        Error::Log(WalError::InUse { .. }) => CommandFailure::plain(format_args!(
            "{}; use `spinney snapshot save` for a running server",
            explain(&error)
        )),
        _ => not_a_data_directory(&error).unwrap_or_else(|| CommandFailure::plain(explain(&error))),
    })?;

    for warning in &warnings {
        eprintln!("{warning}");
    }
    let from = from.display();
    let to = to.display();
    let keys = count(info.files, "key", "keys");
    eprintln!("copied {from} to {to}: {keys}; the next index is {}", info.index.next().get());
    Ok(())
}

fn directory<'a>(flag: &str, path: &'a Path) -> Result<&'a Path, CommandFailure> {
    if path.as_os_str().is_empty() {
        return Err(CommandFailure::plain(format_args!("--{flag} is missing")));
    }
    Ok(path)
}

/// Copies the data directory `from` to `to`. Returns a summary of the copy, and the warnings from opening
/// `from`.
///
/// All data goes to a temporary file first, so that a corrupt source leaves no partial copy behind. That file
/// is created on the same disk as `to`, because /tmp may be small or missing.
fn copy(from: &Path, to: &Path) -> Result<(BackupInfo, Vec<String>), Error> {
    let write_error =
        |source| Error::Backup { what: "cannot write a temporary file".to_owned(), source: Some(source) };
    let directory = to.ancestors().find(|directory| directory.is_dir()).unwrap_or(Path::new("."));
    let mut image = tempfile::tempfile_in(directory).map_err(write_error)?;

    let store = Store::open_read_only(from)?;
    let mut writer = BufWriter::new(&mut image);
    store.backup(&mut writer)?;
    writer.flush().map_err(write_error)?;
    drop(writer);
    let warnings = store.status().warnings;
    drop(store);

    image.rewind().map_err(write_error)?;
    Ok((Store::restore(BufReader::new(image), to)?, warnings))
}
