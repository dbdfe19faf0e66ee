//! The stored forms of the [`EditLog`].
//!
//! ```text
//!   format 2   │ start │ start of keys with a TTL │ plain lane │ work lane │
//!   lane       │ last dropped │ gaps │ number of spared edits │ number of recent edits │ edit │ edit │ …
//!
//!   format 1   │ start │ unused flag │ edit │ edit │ …
//!   its spared │ start of format 1 │ busy directories with their last dropped edits │ a log in format 1 │
//!
//!   edit       │ attribution │ number of changes │ change │ change │ …
//!   change     │ bytes of the change │ chunk │ chunk │ … │ empty chunk │
//! ```
//! Edits are stored oldest first. If a change deleted a directory, the chunks store its content, in the same form as a
//! serialised tree. Changes are encoded by [`encode_change`], and all other fields by `codec`.

use std::iter::once;
use std::ops::Range;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::gaps::Gaps;
use super::lane::{Lane, LaneKind};
use super::record::EditRecord;
use super::{EditLimits, EditLog, LAST_INDEX, prefetching};
use crate::base::model::codec;
use crate::base::model::edit::Attribution;
use crate::base::model::event::{Change, Effect};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::nodes::Nodes;
use crate::state::tree::{ChangeImage, Loader, NodeImages, SharedFiles, TreeDecodeError, encode_change};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EditFormat {
    /// Format 1, which 0.11 reads and writes: one list without gaps, and without the edits of only keys with a TTL.
    OneList,
    /// Format 2.
    Lanes,
}

impl EditLog {
    /// Serialises the edit log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let Ok(()) = self.write::<!>(EditFormat::Lanes, &mut |piece| {
            bytes.extend_from_slice(piece);
            Ok(())
        });
        bytes
    }

    /// Serialises the edit log, and passes it to `write` in pieces of at most one change or chunk.
    pub(crate) fn write<E>(
        &self,
        format: EditFormat,
        write: &mut dyn FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut output = EditWriter { write, fields: Vec::new() };
        match format {
            EditFormat::OneList => {
                // A gap can end within an edit, but this format has to begin between two.
                let oldest = self.oldest();
                let first = self.records(LAST_INDEX).take_while(|record| record.index > oldest).last();
                let oldest = first
                    .filter(|first| first.first_change().index() <= oldest)
                    .map_or(oldest, |first| first.index);
                output.put(&(oldest, false));
                let complete = self.records(LAST_INDEX).take_while(|record| record.index > oldest);
                let records = Vec::from_iter(complete.filter(|record| !record.is_expiring()));
                output.put_records(records.into_iter().rev())?;
            }
            EditFormat::Lanes => {
                output.put(&(self.start, self.expiring_start));
                for lane in [&self.plain, &self.work] {
                    output.put(&(
                        lane.last_dropped,
                        &lane.gaps,
                        lane.spared.len() as u64,
                        lane.recent.len() as u64,
                    ));
                    output.put_records(lane.spared.iter().chain(&lane.recent))?;
                }
            }
        }
        (output.write)(&output.fields)
    }

    /// Decodes the edit log of a tree whose index is `index`. The log's size is unlimited until
    /// [`EditLog::with_limits`] is called.
    ///
    /// # Errors
    ///
    /// [`TreeDecodeError`] if the bytes are invalid, or if the indexes of the changes are not ascending or exceed
    /// `index`.
    pub fn decode(bytes: &[u8], index: Index) -> Result<Self, TreeDecodeError> {
        Self::decode_as(EditFormat::Lanes, bytes, index)
    }

    pub(super) fn decode_as(
        format: EditFormat,
        mut bytes: &[u8],
        index: Index,
    ) -> Result<Self, TreeDecodeError> {
        let mut all_at_once = |buffer: &mut Vec<u8>| {
            let block = std::mem::take(&mut bytes);
            buffer.extend_from_slice(block);
            Ok(!block.is_empty())
        };
        Self::read(format, &mut all_at_once, index, EditLimits::UNLIMITED, &mut SharedFiles::default())
    }

    /// Like [`EditLog::decode`], but never holds the whole encoded log, nor more recent edits than `limits` allow.
    /// `next_block` appends more of the encoded log to a buffer, or returns false at its end.
    pub(crate) fn read<E: From<TreeDecodeError>>(
        format: EditFormat,
        next_block: &mut dyn FnMut(&mut Vec<u8>) -> Result<bool, E>,
        index: Index,
        limits: EditLimits,
        files: &mut SharedFiles,
    ) -> Result<Self, E> {
        let mut input = EncodedEdits {
            next_block,
            files,
            buffer: Vec::new(),
            start: 0,
            last_index: Index::default(),
            tree_index: index,
            attribution: Arc::default(),
        };
        let start: Index = input.take()?;
        if start > index {
            return Err(TreeDecodeError::Indexes.into());
        }

        let mut log = Self::new(limits, start);
        match format {
            EditFormat::OneList => {
                let _unused: bool = input.take()?;
                log.expiring_start = index;
                input.last_index = start;
                while input.has_more()? {
                    log.plain.push(input.take_record()?);
                    log.trim();
                }
            }
            EditFormat::Lanes => {
                log.expiring_start = input.take()?;
                log.read_lane(LaneKind::Plain, &mut input)?;
                log.read_lane(LaneKind::Work, &mut input)?;
                if input.has_more()? {
                    return Err(TreeDecodeError::BrokenEditLog.into());
                }
            }
        }
        Ok(log)
    }

    fn read_lane<E: From<TreeDecodeError>>(
        &mut self,
        kind: LaneKind,
        input: &mut EncodedEdits<'_, E>,
    ) -> Result<(), E> {
        let (last_dropped, gaps, spared, recent): (Index, Gaps, u64, u64) = input.take()?;
        let limits = self.limits;
        let lane = self.lane_mut(kind);
        lane.last_dropped = last_dropped;
        lane.gaps = gaps;

        input.last_index = Index::default();
        for _ in 0..spared {
            lane.spare(input.take_record()?);
            lane.trim_spared(limits);
        }
        for _ in 0..recent {
            self.lane_mut(kind).push(input.take_record()?);
            self.trim();
        }
        Ok(())
    }

    fn lane_mut(&mut self, kind: LaneKind) -> &mut Lane {
        match kind {
            LaneKind::Plain => &mut self.plain,
            LaneKind::Work => &mut self.work,
        }
    }

    /// Adds the spared edits that 0.11 has stored beside a log in format 1, which has just been read.
    pub(crate) fn decode_spared(&mut self, bytes: &[u8]) -> Result<(), TreeDecodeError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let ((end, busy), length): ((Index, Vec<(Key, Index)>), _) =
            codec::decode_prefix(bytes).map_err(TreeDecodeError::Decode)?;
        let stored = Self::decode_as(EditFormat::OneList, &bytes[length..], self.start)?;
        if end != self.start {
            return Err(TreeDecodeError::Indexes);
        }

        self.start = stored.start;
        self.plain.last_dropped = self.plain.last_dropped.max(end);
        for (dir, until) in busy {
            self.plain.gaps.add_all_kinds(&dir, until);
        }
        self.plain.spare_older(stored.plain.recent);
        self.plain.trim_spared(self.limits);
        Ok(())
    }
}

struct EditWriter<'a, E> {
    write: &'a mut dyn FnMut(&[u8]) -> Result<(), E>,
    /// The small fields are collected here, until the bytes of a change or a chunk follow them.
    fields: Vec<u8>,
}

impl<E> EditWriter<'_, E> {
    fn put(&mut self, value: &impl Serialize) {
        codec::encode_into(value, &mut self.fields);
    }

    fn put_bytes(&mut self, bytes: &[u8]) -> Result<(), E> {
        self.put(&(bytes.len() as u64));
        (self.write)(&self.fields)?;
        self.fields.clear();
        (self.write)(bytes)
    }

    fn put_records<'a>(&mut self, records: impl Iterator<Item = &'a EditRecord> + Clone) -> Result<(), E> {
        let mut image = Vec::new();
        let load = |change: &Change| once(&change.node).chain(&change.prev_node).for_each(Node::prefetch);
        for record in prefetching(records, load) {
            self.put(&(&*record.attribution, record.changes().count() as u64));
            for Effect { change, removed, .. } in record.effects() {
                image.clear();
                encode_change(change, &mut image);
                self.put_bytes(&image)?;
                if let Some(directory) = removed {
                    for chunk in NodeImages::new(&tree_around(directory), 0) {
                        // The first byte of a chunk is its tag, which the edit log does not store.
                        self.put_bytes(&chunk[1..])?;
                    }
                }
                // An empty chunk marks the end of the change.
                self.put_bytes(&[])?;
            }
        }
        Ok(())
    }
}

/// Returns the root of a tree that contains only `directory` and its parents.
fn tree_around(directory: &Node) -> Node {
    let mut nodes = Nodes::new(Node::directory(Key::root(), Index::new(0), Index::new(0), None));
    nodes.insert(directory.clone(), Index::new(0));
    nodes.root().clone()
}

/// A serialised edit log that arrives in blocks, which may end at any byte.
struct EncodedEdits<'a, E> {
    /// See [`EditLog::read`].
    next_block: &'a mut dyn FnMut(&mut Vec<u8>) -> Result<bool, E>,
    files: &'a mut SharedFiles,
    buffer: Vec<u8>,
    /// The position in `buffer` of the first byte that has not been decoded.
    start: usize,
    /// The index of the next change must be greater than this one, and at most `tree_index`.
    last_index: Index,
    tree_index: Index,
    /// The attribution of the last edit, which the next one shares if it is equal.
    attribution: Arc<Attribution>,
}

impl<E: From<TreeDecodeError>> EncodedEdits<'_, E> {
    fn take_record(&mut self) -> Result<EditRecord, E> {
        let (attribution, count): (Attribution, u64) = self.take()?;
        if *self.attribution != attribution {
            self.attribution = Arc::new(attribution);
        }

        let mut effects = Vec::new();
        for _ in 0..count {
            let effect = self.take_effect()?;
            if effect.change.index() <= self.last_index || effect.change.index() > self.tree_index {
                return Err(TreeDecodeError::Indexes.into());
            }
            self.last_index = effect.change.index();
            effects.push(effect);
        }

        // A stored edit that fits into the log keeps its deleted directories, even if the limits were lowered.
        let record = EditRecord::new(effects.into_iter(), Arc::clone(&self.attribution), usize::MAX);
        Ok(record.ok_or(TreeDecodeError::BrokenEditLog)?)
    }

    /// Decodes one change, with the directory that it deleted if any.
    fn take_effect(&mut self) -> Result<Effect, E> {
        let bytes = self.take_bytes()?;
        let image = ChangeImage::take(&mut &self.buffer[bytes]).map_err(TreeDecodeError::Decode)?;
        let change = self.files.share_change(image);
        if change.key().is_root() || change.prev_node.as_ref().is_some_and(|node| node.key() != change.key())
        {
            return Err(TreeDecodeError::Misplaced { name: change.key().to_string() }.into());
        }

        // Load the deleted directory from the chunks that precede the first empty chunk.
        let mut loader = None;
        while let chunk = self.take_bytes()?
            && !chunk.is_empty()
        {
            loader
                .get_or_insert_with(Loader::new)
                .chunk_with(&self.buffer[chunk], |node| self.files.share(node))?;
        }
        let removed = loader.and_then(|loader| loader.into_root().descendant(change.key()).cloned());
        Ok(Effect::new(change, removed))
    }

    /// Decodes a length, and returns the position of as many following bytes in the buffer.
    fn take_bytes(&mut self) -> Result<Range<usize>, E> {
        let length: usize = self.take()?;
        if !self.fill(length)? {
            return Err(TreeDecodeError::BrokenEditLog.into());
        }
        self.start += length;
        Ok(self.start - length..self.start)
    }

    fn take<T: DeserializeOwned>(&mut self) -> Result<T, E> {
        loop {
            let available = &self.buffer[self.start..];
            match codec::decode_prefix(available) {
                Ok((value, read)) => {
                    self.start += read;
                    return Ok(value);
                }
                // The value may continue in the next block.
                Err(error) => {
                    if !self.fill(available.len() + 1)? {
                        return Err(TreeDecodeError::Decode(error).into());
                    }
                }
            }
        }
    }

    fn has_more(&mut self) -> Result<bool, E> {
        self.fill(1)
    }

    /// Reads blocks until `length` bytes are available. Returns false if the log ends earlier.
    fn fill(&mut self, length: usize) -> Result<bool, E> {
        while self.buffer.len() - self.start < length {
            self.buffer.drain(..self.start);
            self.start = 0;
            if !(self.next_block)(&mut self.buffer)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
