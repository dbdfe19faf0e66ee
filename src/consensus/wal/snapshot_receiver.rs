//! Receives a snapshot from a peer in parts, and reads parts of a snapshot to send.
//!
//! ```text
//!   0…7.snap.received.tmp ── write, write, … ── finish: fsynced, checked ── install: renamed ──► 0…7.snap
//! ```
//! If the member crashes during the transfer, the file still has a temporary name, and is removed at the next
//! start. A file that was already renamed is removed, too, unless the log contains the record that announces
//! the snapshot. In both cases the peer sends the snapshot again.

use std::io::{Read, Seek, SeekFrom};
use std::sync::Arc;

use super::disk::{Disk, Files, Sink};
use super::error::WalError;
use super::snapshot::{SnapshotReader, name_of};
use super::{RECEIVED_SUFFIX, UNFINISHED_SUFFIX};
use crate::base::model::ids::LogIndex;

/// Writes a snapshot that arrives from a peer to a temporary file, part by part.
pub struct SnapshotReceiver {
    files: Files,
    index: LogIndex,
    sink: Box<dyn Sink>,
    offset: u64,
}

impl SnapshotReceiver {
    /// Starts to receive the snapshot that covers the log up to `index`. Any parts left by an earlier attempt
    /// are discarded.
    pub fn create(disk: &Arc<dyn Disk>, index: LogIndex) -> Result<Self, WalError> {
        let files = Files(Arc::clone(disk));
        let sink = files.create(&received_name(index))?;
        Ok(Self { files, index, sink, offset: 0 })
    }

    /// Number of bytes received.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    /// Appends the next part.
    ///
    /// After a disk error, this receiver can no longer complete the snapshot.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), WalError> {
        let name = received_name(self.index);
        self.sink.write_all(bytes).map_err(self.files.io_error("write", &name))?;
        self.offset += bytes.len() as u64;
        Ok(())
    }

    /// Makes the snapshot durable and opens it. The caller checks that it is complete by reading it to the
    /// end.
    pub fn finish(mut self) -> Result<SnapshotReader<Box<dyn super::Source>>, WalError> {
        let name = received_name(self.index);
        self.sink.sync().map_err(self.files.io_error("sync", &name))?;
        drop(self.sink);
        self.files.sync_directory()?;
        SnapshotReader::new(self.files.open(&name)?, self.files.path(&name))
    }
}

/// Gives the received snapshot that covers the log up to `index` its final file name, and fsyncs the
/// directory.
pub fn install_snapshot(disk: &Arc<dyn Disk>, index: LogIndex) -> Result<(), WalError> {
    Files(Arc::clone(disk)).rename(&received_name(index), &name_of(index))
}

/// Reads up to `bytes` bytes at `offset` from the file of the snapshot that covers the log up to `index`.
/// Returns the data, and true if it reaches the end of the file.
///
/// Fails on disk errors, for example if the snapshot was removed in the meantime.
pub fn read_snapshot_part(
    disk: &Arc<dyn Disk>,
    index: LogIndex,
    offset: u64,
    bytes: u64,
) -> Result<(Vec<u8>, bool), WalError> {
    let files = Files(Arc::clone(disk));
    let name = name_of(index);
    let mut source = files.open(&name)?;
    let mut read = || {
        let length = source.seek(SeekFrom::End(0))?;
        source.seek(SeekFrom::Start(offset))?;
        let mut part = Vec::new();
        (&mut source).take(bytes).read_to_end(&mut part)?;
        let is_last_part = offset + part.len() as u64 >= length;
        Ok((part, is_last_part))
    };
    read().map_err(files.io_error("read", &name))
}

/// Returns the file name of a snapshot that is being received.
fn received_name(index: LogIndex) -> String {
    name_of(index) + RECEIVED_SUFFIX + UNFINISHED_SUFFIX
}
