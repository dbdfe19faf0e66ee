//! Content of snapshots and backups: the tree, the edits, the history and the applied proposals at one index.
//!
//! ```text
//!   header   identity, last entry, membership │ meta: index, time
//!   part     length u32 │ 3 │ applied proposals           left out if there are none
//!   part     length u32 │ 1 │ block                       the next 64 KiB of the edit log, lineage or term history
//!   part     length u32 │ 1 │ change │ change │ …         history, oldest first
//!   part     length u32 │ 4 │ event │ … │ revision │ …    history of v3, oldest first; only if v3 is enabled
//!   part     length u32 │ 2 │ nodes                       the tree's image
//! ```
//! The length is little-endian and counts the bytes after it. The next byte is the kind of the part.
//!
//! A block has the form of a change with an index that no tree reaches, and its key names the format of its value. Each
//! version drops such changes from the history. So earlier versions read these snapshots, and only lose the blocks that
//! they do not know. If they must not read a snapshot, its header has a [`SnapshotFormat`] that they refuse.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};

use crate::base::model::codec;
use crate::base::model::dedup::AppliedProposals;
use crate::base::model::entry::{EntryId, Membership};
use crate::base::model::event::{Action, Change};
use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::Key;
use crate::base::model::lineage::Lineage;
use crate::base::model::term_history::TermHistory;
use crate::base::node::Node;
use crate::consensus::wal::{
    Identity, SnapshotFormat, SnapshotHeader, SnapshotKind, SnapshotReader, WalError,
};
use crate::state::revisions::{RevisionEvents, decode_revisions, revision_items};
use crate::state::tree::{
    EditLimits, EditLog, ImageError, Loader, NodeImages, Tree, decode_changes, encode_change, v3,
};

const CHANGES: u8 = 1;
const NODES: u8 = 2;
const SESSIONS: u8 = 3;
const REVISIONS: u8 = 4;

/// Index of all blocks, and the key of each kind. A key ends with the number of the format.
const BLOCK_INDEX: Index = Index::new(u64::MAX);
const EDITS_KEY: &str = "/_spinney/edits/1";
const LINEAGE_KEY: &str = "/_spinney/lineage/1";
const TERMS_KEY: &str = "/_spinney/terms/1";

/// Size at which a part with changes is complete.
const PART_BYTES: usize = 64 << 10;

/// Index and log time of a tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    /// Index of the last change.
    pub(crate) index: Index,
    /// Log time of the last entry.
    pub(crate) time: Timestamp,
}

/// Content to write. Later changes of the tree do not affect it.
pub(crate) struct SnapshotContent {
    pub(crate) meta: SnapshotMeta,
    pub(crate) root: Node,
    /// Number of files below the root.
    pub(crate) files: usize,
    pub(crate) history: Vec<Arc<Change>>,
    pub(crate) revisions: Vec<RevisionEvents>,
    pub(crate) edits: Option<EditLog>,
    pub(crate) lineage: Lineage,
    pub(crate) terms: TermHistory,
    pub(crate) applied_proposals: AppliedProposals,
}

/// Content of a snapshot that was read.
#[derive(Default)]
pub(crate) struct LoadedSnapshot {
    pub(crate) tree: Tree,
    /// Oldest change first.
    pub(crate) history: Vec<Arc<Change>>,
    pub(crate) revisions: Vec<RevisionEvents>,
    /// The caller sets its limits.
    pub(crate) edits: EditLog,
    pub(crate) terms: TermHistory,
    pub(crate) applied_proposals: AppliedProposals,
}

impl SnapshotContent {
    /// Returns the header of a snapshot with this content.
    pub(crate) fn header(
        &self,
        kind: SnapshotKind,
        identity: Identity,
        last: EntryId,
        membership: Membership,
    ) -> SnapshotHeader {
        // A backup needs no protection, because a restore begins a new history in any version.
        let format = if self.lineage.is_stamped() && kind == SnapshotKind::Snapshot {
            SnapshotFormat::WithStamp
        } else if v3::revision(&self.root) != 0 {
            SnapshotFormat::WithV3
        } else {
            SnapshotFormat::Plain
        };
        SnapshotHeader { kind, identity, last, membership, format, meta: codec::encode(&self.meta) }
    }

    /// Writes the content. Stops early if `stop` is set.
    ///
    /// Returns the errors of `writer`, and one that says that it was stopped.
    pub(crate) fn write(&self, writer: &mut dyn Write, stop: &AtomicBool) -> io::Result<()> {
        if self.applied_proposals != AppliedProposals::default() {
            let mut part = vec![SESSIONS];
            codec::encode_into(&self.applied_proposals, &mut part);
            write_part(writer, &part)?;
        }
        if let Some(edits) = &self.edits {
            write_blocks(writer, EDITS_KEY, &edits.encode())?;
        }
        // Any other lineage follows from the cluster id in the header.
        if self.lineage.is_stamped() || self.lineage.has_ancestors() {
            write_blocks(writer, LINEAGE_KEY, &codec::encode(&self.lineage))?;
        }
        if !self.terms.is_empty() {
            write_blocks(writer, TERMS_KEY, &codec::encode(&self.terms))?;
        }
        write_items(writer, CHANGES, &self.history, |change, part| encode_change(change, part))?;
        let items = self.revisions.iter().flat_map(revision_items);
        write_items(writer, REVISIONS, items, |item, part| codec::encode_into(&item, part))?;
        for nodes in NodeImages::new(&self.root, NODES) {
            if stop.load(Ordering::Relaxed) {
                return Err(io::Error::other("stopped"));
            }
            write_part(writer, &nodes)?;
        }
        Ok(())
    }
}

/// Writes `bytes` in as many blocks with this `key` as they fill.
fn write_blocks(writer: &mut dyn Write, key: &str, bytes: &[u8]) -> io::Result<()> {
    for block in bytes.chunks(PART_BYTES) {
        let file = Node::file(Key::from_canonical(key), BLOCK_INDEX, BLOCK_INDEX, None, block.into());
        let mut part = vec![CHANGES];
        encode_change(&Change::new(Action::Set, file, None, Timestamp::default()), &mut part);
        write_part(writer, &part)?;
    }
    Ok(())
}

/// Returns the bytes that [`write_blocks`] has written with this `key`, if there are any.
fn join_blocks(blocks: &[Arc<Change>], key: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    for block in blocks.iter().filter(|block| block.key() == key) {
        bytes.extend(block.node.value());
    }
    if bytes.is_empty() { None } else { Some(bytes) }
}

/// Writes `items` in as many parts of this `kind` as they fill.
fn write_items<T>(
    writer: &mut dyn Write,
    kind: u8,
    items: impl IntoIterator<Item = T>,
    encode: impl Fn(T, &mut Vec<u8>),
) -> io::Result<()> {
    let mut part = vec![kind];
    for item in items {
        encode(item, &mut part);
        if part.len() >= PART_BYTES {
            write_part(writer, &part)?;
            part.truncate(1);
        }
    }
    if part.len() > 1 { write_part(writer, &part) } else { Ok(()) }
}

fn write_part(writer: &mut dyn Write, part: &[u8]) -> io::Result<()> {
    let length = u32::try_from(part.len()).map_err(io::Error::other)?;
    writer.write_all(&length.to_le_bytes())?;
    writer.write_all(part)
}

/// Reads the next part. Returns `false` at the end.
fn read_part(reader: &mut impl Read, part: &mut Vec<u8>) -> io::Result<bool> {
    let mut length = [0; 4];
    if reader.read(&mut length[..1])? == 0 {
        return Ok(false);
    }
    reader.read_exact(&mut length[1..])?;
    let length = u64::from(u32::from_le_bytes(length));
    part.clear();
    // Memory is allocated for bytes that arrive, not for the claimed length.
    if reader.take(length).read_to_end(part)? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(true)
}

/// Reads a whole snapshot.
///
/// Fails if the file cannot be read or has impossible content. The error names the file.
pub(crate) fn open<R: Read>(
    snapshot: SnapshotReader<R>,
) -> Result<(SnapshotHeader, SnapshotMeta, LoadedSnapshot), WalError> {
    open_with(snapshot, |meta, reader| load(reader, Loader::new(), meta))
}

/// Reads a snapshot to continue it at time `now`. Each TTL has as much time left as in the snapshot. Also returns the
/// time of the snapshot.
pub(crate) fn open_moved<R: Read>(
    snapshot: SnapshotReader<R>,
    now: Timestamp,
) -> Result<(LoadedSnapshot, Timestamp), WalError> {
    let (_, meta, loaded) = open_with(snapshot, |meta, reader| {
        load(reader, Loader::moving(meta.time, now), SnapshotMeta { time: now, ..meta })
    })?;
    Ok((loaded, meta.time))
}

fn load<R: Read>(
    reader: &mut SnapshotReader<R>,
    mut loader: Loader,
    meta: SnapshotMeta,
) -> io::Result<LoadedSnapshot> {
    let (loaded, lineage) = read(reader, &mut loader, meta.index)?;
    let mut tree = loader.finish(meta.index, meta.time);
    tree.set_lineage(lineage);
    tree.set_default_lineage(reader.header().identity.cluster);
    Ok(LoadedSnapshot { tree, ..loaded })
}

/// Checks a whole snapshot as [`open`] does, without loading its tree into memory. Also returns the number of its
/// files.
pub(crate) fn check<R: Read>(
    snapshot: SnapshotReader<R>,
) -> Result<(SnapshotHeader, SnapshotMeta, usize), WalError> {
    open_with(snapshot, |meta, reader| {
        let mut loader = Loader::counting();
        read(reader, &mut loader, meta.index)?;
        Ok(loader.files())
    })
}

fn open_with<R: Read, T>(
    mut snapshot: SnapshotReader<R>,
    read: impl FnOnce(SnapshotMeta, &mut SnapshotReader<R>) -> io::Result<T>,
) -> Result<(SnapshotHeader, SnapshotMeta, T), WalError> {
    let header = snapshot.header().clone();
    let meta = codec::decode(&header.meta).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error));
    let opened = meta.and_then(|meta: SnapshotMeta| {
        // No tree can have counted that far, and the index would soon overflow.
        if meta.index.get() > u64::MAX / 2 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, format!("an index of {}", meta.index)));
        }
        Ok((meta, read(meta, &mut snapshot)?))
    });
    let (meta, read) = opened.map_err(|error| snapshot.error(error))?;
    Ok((header, meta, read))
}

/// Reads the output of [`SnapshotContent::write`] for a tree at `index`. The nodes go into `loader`, and the result has the
/// other parts.
///
/// Returns the errors of `reader`, and [`io::ErrorKind::InvalidData`] with an [`ImageError`] if the content
/// is impossible.
fn read(reader: &mut impl Read, loader: &mut Loader, index: Index) -> io::Result<(LoadedSnapshot, Lineage)> {
    let invalid = |error: ImageError| io::Error::new(io::ErrorKind::InvalidData, error);
    let (mut loaded, mut part, mut events) = (LoadedSnapshot::default(), Vec::new(), Vec::new());
    while read_part(reader, &mut part)? {
        let taken = match part.split_first() {
            Some((&CHANGES, changes)) => {
                decode_changes(changes, &mut loaded.history).map_err(ImageError::Decode)
            }
            Some((&REVISIONS, items)) => {
                decode_revisions(items, &mut events, &mut loaded.revisions).map_err(ImageError::Decode)
            }
            Some((&NODES, nodes)) => loader.chunk(nodes),
            Some((&SESSIONS, bytes)) => codec::decode(bytes)
                .map(|applied_proposals| loaded.applied_proposals = applied_proposals)
                .map_err(ImageError::Decode),
            _ => Err(ImageError::Unknown),
        };
        taken.map_err(invalid)?;
    }

    let blocks: Vec<_> = loaded.history.extract_if(.., |change| change.index() == BLOCK_INDEX).collect();
    loaded.edits = match join_blocks(&blocks, EDITS_KEY) {
        Some(bytes) => EditLog::decode(&bytes, index).map_err(invalid)?,
        // The edits begin after the snapshot.
        None => EditLog::new(EditLimits::default(), index),
    };
    if let Some(bytes) = join_blocks(&blocks, TERMS_KEY) {
        loaded.terms = codec::decode(&bytes).map_err(ImageError::Decode).map_err(invalid)?;
    }
    let lineage = match join_blocks(&blocks, LINEAGE_KEY) {
        Some(bytes) => codec::decode(&bytes).map_err(ImageError::Decode).map_err(invalid)?,
        None => Lineage::default(),
    };
    Ok((loaded, lineage))
}
