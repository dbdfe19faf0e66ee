//! The edit log: the most recent writes to permanent keys, with the data that is needed to undo them.
//!
//! The history that is kept for watchers contains every change, so taking and releasing a lock a few hundred
//! times pushes everything else out of it. This log reaches further back, because it leaves out keys with a
//! TTL or a lease. An *edit* consists of the changes that one command made to permanent keys. The log shares
//! its memory with the watchers' history and with the tree's nodes.
//!
//! The edits of quiet keys outlast those of busy directories: see [`spared`].
//!
//! Start reading at [`EditLog::record`] and [`is_edit`].
//!
//! Invariants:
//! - The changes are in ascending index order, and no edit after the index `oldest` is missing.
//! - An edit is kept either as a whole or not at all.
//! - The content depends only on the Raft log and the limits. A member with smaller limits records the same
//!   edits, but keeps fewer of them.
//!
//! # Serialised form (format 1)
//!
//! ```text
//!   log      │ oldest │ was attributed │ edit │ edit │ …            oldest edit first
//!   edit     │ attribution │ number of changes │ change │ change │ …
//!   change   │ bytes of the change │ chunk │ chunk │ … │ empty chunk │
//! ```
//! If a change deleted a directory, the chunks store its content, in the same form as a serialised tree.
//! Changes are encoded by [`encode_change`], and all other fields by `codec`.

mod spared;

use std::collections::VecDeque;
use std::hint::black_box;
use std::iter::once;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use self::spared::SparedEdits;
use super::nodes::Nodes;
use super::{ChangeImage, Loader, NodeImages, SharedFiles, TreeDecodeError, encode_change};
use crate::base::model::codec;
use crate::base::model::edit::{Attribution, Edit};
use crate::base::model::event::{Action, Change, Effect, PREFETCH_BATCH_SIZE};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::options::{EDITS, HISTORY_BYTES};

/// Limits of the edit log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EditLimits {
    /// Maximum number of edits. Default: 10,000.
    pub edits: usize,
    /// Maximum memory in bytes for the changed nodes and the edit notes. Default: 32 MiB, which is half the
    /// limit of the history that is kept for watchers.
    pub bytes: usize,
}

impl EditLimits {
    /// Limits that keep all edits.
    pub const UNLIMITED: Self = Self { edits: usize::MAX, bytes: usize::MAX };

    /// Limits that keep no edit.
    pub(crate) const NONE: Self = Self { edits: 0, bytes: 0 };
}

impl Default for EditLimits {
    fn default() -> Self {
        Self { edits: EDITS.default_number(), bytes: HISTORY_BYTES.default_number::<usize>() / 2 }
    }
}

/// The most recent edits, oldest first. An edit is what one command changed in keys without a TTL or a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EditLog {
    limits: EditLimits,
    records: VecDeque<EditRecord>,
    /// Sum of the sizes of the records.
    bytes: usize,
    /// The earliest index whose state can be reconstructed, by undoing all records.
    oldest: Index,
    spared: SparedEdits,
}

/// The changes of one command in the edit log. The first change is stored inline, so that the usual edit with
/// a single change needs no allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
struct EditRecord {
    first: Effect,
    rest: Box<[Effect]>,
    attribution: Arc<Attribution>,
    /// The index of the edit's last change. It is cached here, like `bytes`, so that trimming the log does
    /// not have to look it up in the nodes.
    index: Index,
    bytes: usize,
}

impl EditRecord {
    fn effects(&self) -> impl DoubleEndedIterator<Item = &Effect> {
        once(&self.first).chain(&self.rest)
    }

    fn is_within(&self, dir: &Key) -> bool {
        self.effects().all(|effect| effect.change.key().is_within(dir))
    }

    /// Describes this edit with some of its `changes`. Returns `None` if there are none.
    fn to_edit(&self, changes: Vec<Arc<Change>>) -> Option<Edit> {
        let time = changes.first()?.time;
        let previous = Index::new(self.first.change.index().get() - 1);
        let Attribution { author, note } = (*self.attribution).clone();
        Some(Edit { index: self.index, previous, time, author, note, changes })
    }
}

impl EditLog {
    /// Creates an empty log for a tree at `index`.
    #[must_use]
    pub fn new(limits: EditLimits, index: Index) -> Self {
        Self { limits, oldest: index, spared: SparedEdits::after(index), ..Self::default() }
    }

    /// Sets the limits of the log, and drops the oldest edits until it fits them.
    #[must_use]
    pub fn with_limits(mut self, limits: EditLimits) -> Self {
        self.limits = limits;
        self.spared.trim(limits);
        self.trim();
        self
    }

    /// Records those `effects` of one command that concern permanent keys.
    ///
    /// The effects before the position `command_start` come from nodes that expired just before the command.
    /// If `attribution` is `None`, only these expiries are recorded: see
    /// [`Command::take_attribution`](super::Command::take_attribution).
    pub fn record(
        &mut self,
        effects: &[Effect],
        command_start: usize,
        attribution: Option<Arc<Attribution>>,
    ) {
        // Keeping a larger deleted directory would push most other edits out of the log.
        let bytes_max = self.limits.bytes / 2;

        // Group each expiry with the changes that follow from it. For example, when the v3 key `/a/b`
        // expires, the permanent file `/a/_%value` can move back to `/a`.
        for expiry in effects[..command_start].chunk_by(|_, next| next.change.action != Action::Expire) {
            if expiry.iter().any(is_edit) {
                self.push(expiry.iter().filter(|effect| is_edit(effect)).cloned(), Arc::default(), bytes_max);
            }
        }

        if let Some(attribution) = attribution {
            let edit = effects[command_start..].iter().filter(|effect| is_edit(effect)).cloned();
            self.push(edit, attribution, bytes_max);
        }
        self.trim();
    }

    /// Adds an edit, unless it has no effects. If a deleted directory takes the edit beyond `bytes_max`, the
    /// directory's content is dropped, so that this one deletion cannot be undone.
    fn push(
        &mut self,
        mut effects: impl Iterator<Item = Effect>,
        attribution: Arc<Attribution>,
        bytes_max: usize,
    ) {
        let Some(mut first) = effects.next() else { return };
        let mut rest: Box<[Effect]> = effects.collect();
        let mut bytes = attribution.note.as_ref().map_or(0, String::len);
        for Effect { change, removed, .. } in once(&mut first).chain(&mut rest) {
            bytes += change.bytes();
            let Some(directory) = removed else { continue };
            match add_content_bytes(bytes, directory, bytes_max) {
                Some(sum) => bytes = sum,
                None => *removed = None,
            }
        }

        let index = rest.last().unwrap_or(&first).change.index();
        self.bytes += bytes;
        self.records.push_back(EditRecord { first, rest, attribution, index, bytes });
    }

    /// Drops the oldest edits until the log fits its limits.
    fn trim(&mut self) {
        while (self.records.len() > self.limits.edits || self.bytes > self.limits.bytes)
            && let Some(dropped) = self.records.pop_front()
        {
            self.bytes -= dropped.bytes;
            self.oldest = dropped.index;

            // Now and then, load the records that will be dropped next into the CPU cache, so that their
            // cache misses overlap.
            if dropped.index.get().is_multiple_of(PREFETCH_BATCH_SIZE as u64) {
                for record in self.records.iter().take(PREFETCH_BATCH_SIZE) {
                    record.first.change.prefetch();
                }
            }
            self.spared.add(dropped, self.limits);
        }
    }

    /// Returns the approximate memory of the edits.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.spared.bytes
    }

    /// Returns the earliest index whose state can be reconstructed by undoing the edits in this log.
    #[must_use]
    pub fn oldest(&self) -> Index {
        self.oldest
    }

    /// Returns the index after which no edit at, above or below `key` is missing.
    pub(crate) fn oldest_for(&self, key: &Key) -> Index {
        self.spared.oldest_for(key)
    }

    /// Iterates over the edits up to and including the index `until`, newest first. Each edit lists only the
    /// changes that `wanted` accepts, and an edit without such changes is skipped.
    pub fn edits(&self, until: Index, wanted: impl Fn(&Change) -> bool) -> impl Iterator<Item = Edit> {
        let end = self.records.partition_point(|record| record.index <= until);
        let spared = self.spared.records.iter().filter(move |record| record.index <= until);
        prefetching(spared.chain(self.records.range(..end)).rev(), |change| _ = black_box(change.key().len()))
            .filter_map(move |record| {
                let changes = record.effects().map(|effect| &effect.change);
                record.to_edit(changes.filter(|change| wanted(change)).cloned().collect())
            })
    }

    /// Returns the edit that contains the change `index`, with only that change.
    pub(crate) fn edit_of(&self, index: Index) -> Option<Edit> {
        let records = if index > self.oldest { &self.records } else { &self.spared.records };
        let record = records.get(records.partition_point(|record| record.index < index))?;
        let position = record.rest.binary_search_by_key(&index, |effect| effect.change.index());
        let change = &position.map_or(&record.first, |position| &record.rest[position]).change;
        if change.index() == index { record.to_edit(vec![Arc::clone(change)]) } else { None }
    }

    /// Iterates over the changes after the index `from`, newest first. If the log does not reach back so far,
    /// returns [`EditLog::oldest`] as the error.
    pub(crate) fn since(&self, from: Index) -> Result<impl Iterator<Item = &Effect>, Index> {
        if from < self.oldest {
            return Err(self.oldest);
        }
        let effects = self.records.iter().rev().flat_map(|record| record.effects().rev());
        Ok(effects.take_while(move |effect| effect.change.index() > from))
    }

    /// Returns the changes to `key`, its ancestors and its descendants, newest first. Only changes after the
    /// index `from`, up to and including `to`, are returned.
    ///
    /// # Errors
    ///
    /// If the edits of `key` do not reach back to `from`, returns the oldest index that they reach.
    pub fn between(&self, key: &Key, from: Index, to: Index) -> Result<Vec<Effect>, Index> {
        let is_wanted = |change: &Change| change.key().is_nested_with(key) && change.index() <= to;
        let oldest = self.spared.oldest_for(key);
        if from < oldest {
            return Err(oldest);
        }
        let effects =
            self.spared.records.iter().chain(&self.records).rev().flat_map(|record| record.effects().rev());
        let later = effects.take_while(|effect| effect.change.index() > from);
        Ok(later.filter(|effect| is_wanted(&effect.change)).cloned().collect())
    }

    /// Like [`EditLog::between`], but returns only refreshes, which change a TTL and keep the value. If the
    /// log does not reach back to `from`, the result starts where the log does.
    pub(crate) fn refreshes(&self, key: &Key, from: Index, to: Index) -> Vec<Effect> {
        let mut effects = self.between(key, from.max(self.spared.oldest_for(key)), to).unwrap_or_default();
        effects.retain(|effect| effect.change.refresh);
        effects
    }

    /// Serialises the edit log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let Ok(()) = self.write::<!>(&mut |piece| {
            bytes.extend_from_slice(piece);
            Ok(())
        });
        bytes
    }

    /// Serialises the edit log, and passes it to `write` in pieces of at most one change or chunk.
    pub(crate) fn write<E>(&self, write: &mut dyn FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        // The small fields are collected here, until the bytes of a change or a chunk follow them.
        // The flag is unused, and keeps the format.
        let mut fields = codec::encode(&(self.oldest, false));
        let mut write_with_length = |bytes: &[u8], fields: &mut Vec<u8>| {
            codec::encode_into(&(bytes.len() as u64), fields);
            write(fields)?;
            fields.clear();
            write(bytes)
        };

        let mut image = Vec::new();
        let load = |change: &Change| once(&change.node).chain(&change.prev_node).for_each(Node::prefetch);
        for record in prefetching(self.records.iter(), load) {
            codec::encode_into(&(&*record.attribution, record.rest.len() as u64 + 1), &mut fields);
            for Effect { change, removed, .. } in record.effects() {
                image.clear();
                encode_change(change, &mut image);
                write_with_length(&image, &mut fields)?;
                if let Some(directory) = removed {
                    for chunk in NodeImages::new(&tree_around(directory), 0) {
                        // The first byte of a chunk is its tag, which the edit log does not store.
                        write_with_length(&chunk[1..], &mut fields)?;
                    }
                }
                // An empty chunk marks the end of the change.
                write_with_length(&[], &mut fields)?;
            }
        }
        write(&fields)
    }

    /// Decodes the edit log of a tree whose index is `index`. The log's size is unlimited until
    /// [`EditLog::with_limits`] is called.
    ///
    /// # Errors
    ///
    /// [`TreeDecodeError`] if the bytes are invalid, or if the indexes of the changes are not ascending or exceed
    /// `index`.
    pub fn decode(mut bytes: &[u8], index: Index) -> Result<Self, TreeDecodeError> {
        let mut all_at_once = |buffer: &mut Vec<u8>| {
            let block = std::mem::take(&mut bytes);
            buffer.extend_from_slice(block);
            Ok(!block.is_empty())
        };
        Self::read(&mut all_at_once, index, EditLimits::UNLIMITED, &mut SharedFiles::default())
    }

    /// Like [`EditLog::decode`], but never holds the whole encoded log, nor more edits than `limits` allow.
    /// `next_block` appends more of the encoded log to a buffer, or returns false at its end.
    pub(crate) fn read<E: From<TreeDecodeError>>(
        next_block: &mut dyn FnMut(&mut Vec<u8>) -> Result<bool, E>,
        index: Index,
        limits: EditLimits,
        files: &mut SharedFiles,
    ) -> Result<Self, E> {
        let mut input = EncodedEdits { next_block, buffer: Vec::new(), start: 0 };
        let (oldest, _): (Index, bool) = input.take()?;
        let mut log = Self::new(limits, oldest);
        let mut last = oldest;
        let mut effects = Vec::new();
        while input.has_more()? {
            let (attribution, count): (Attribution, u64) = input.take()?;
            for _ in 0..count {
                let effect = input.take_effect(files)?;
                if effect.change.index() <= last {
                    return Err(TreeDecodeError::Indexes.into());
                }
                last = effect.change.index();
                effects.push(effect);
            }

            let previous = log.records.back().map(|record| &record.attribution);
            let shared = previous.filter(|previous| ***previous == attribution).cloned();
            // A stored edit that fits into the log keeps its deleted directories, even if the limits were lowered.
            log.push(effects.drain(..), shared.unwrap_or_else(|| Arc::new(attribution)), usize::MAX);
            log.trim();
        }

        if last > index {
            return Err(TreeDecodeError::Indexes.into());
        }
        Ok(log)
    }
}

/// Calls `load` for a batch of `records` before it yields them, so that their cache misses overlap.
fn prefetching<'a>(
    records: impl Iterator<Item = &'a EditRecord> + Clone,
    load: impl Fn(&Change),
) -> impl Iterator<Item = &'a EditRecord> {
    let mut ahead = records.clone();
    records.enumerate().map(move |(position, record)| {
        if position.is_multiple_of(PREFETCH_BATCH_SIZE) {
            ahead.by_ref().take(PREFETCH_BATCH_SIZE).for_each(|record| load(&record.first.change));
        }
        record
    })
}

/// Returns `bytes` plus the size of everything below `directory`, or `None` as soon as a node takes the sum
/// beyond `limit`.
fn add_content_bytes(mut bytes: usize, directory: &Node, limit: usize) -> Option<usize> {
    for node in directory.descendants_with_hidden() {
        bytes += node.bytes();
        if bytes > limit {
            return None;
        }
    }
    Some(bytes)
}

/// Whether the effect belongs in the edit log, because it writes, replaces or deletes a node without a TTL or
/// a lease. Changes to the store's internal data in `/_spinney` are excluded.
pub fn is_edit(Effect { change, removed, .. }: &Effect) -> bool {
    let touches_permanent = (!change.action.is_removal() && is_permanent(&change.node))
        || change.prev_node.as_ref().is_some_and(is_permanent)
        || removed.as_ref().is_some_and(|directory| directory.descendants_with_hidden().any(is_permanent));
    let is_internal = || {
        change.key().strip_prefix("/_spinney").is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    touches_permanent && !is_internal()
}

/// Whether `node` stays until someone deletes it, because it has neither a TTL nor a lease. A directory that
/// a v3 put or a lease has created is not permanent, because it disappears with its last key.
pub(crate) fn is_permanent(node: &Node) -> bool {
    node.deadline().is_none() && node.lease().is_none() && !node.is_implicit_dir()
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
    buffer: Vec<u8>,
    /// The position in `buffer` of the first byte that has not been decoded.
    start: usize,
}

impl<E: From<TreeDecodeError>> EncodedEdits<'_, E> {
    /// Decodes one change, with the directory that it deleted if any.
    fn take_effect(&mut self, files: &mut SharedFiles) -> Result<Effect, E> {
        let image = ChangeImage::take(&mut self.take_bytes()?).map_err(TreeDecodeError::Decode)?;
        let change = files.share_change(image);
        if change.key().is_root() || change.prev_node.as_ref().is_some_and(|node| node.key() != change.key())
        {
            return Err(TreeDecodeError::Misplaced { name: change.key().to_string() }.into());
        }

        // Load the deleted directory from the chunks that precede the first empty chunk.
        let mut loader = None;
        while let chunk @ [_, ..] = self.take_bytes()? {
            loader.get_or_insert_with(Loader::new).chunk_with(chunk, |node| files.share(node))?;
        }
        let removed = loader.and_then(|loader| loader.into_root().descendant(change.key()).cloned());
        Ok(Effect::new(change, removed))
    }

    /// Decodes a length, and returns as many of the following bytes.
    fn take_bytes(&mut self) -> Result<&[u8], E> {
        let length: usize = self.take()?;
        if !self.fill(length)? {
            return Err(TreeDecodeError::BrokenEditLog.into());
        }
        self.start += length;
        Ok(&self.buffer[self.start - length..self.start])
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::ids::Timestamp;

    const LAST: Index = Index::new(4);

    /// Returns a log with two writes in one edit, an update with a note, and the deletion of their directory.
    fn three_edits() -> EditLog {
        let key = Key::from_canonical;
        let file =
            |path, index| Node::file(key(path), Index::new(index), Index::new(index), None, [7; 300].into());
        let effect = |action, node, previous, removed| {
            Effect::new(Arc::new(Change::new(action, node, previous, Timestamp::new(5))), removed)
        };
        let set = |path, index, previous| effect(Action::Set, file(path, index), previous, None);

        let mut tree = Nodes::new(tree_around(&file("/d/a", 3)));
        tree.insert(file("/d/b", 2), Index::new(1));
        let directory = tree.root().descendant("/d").unwrap();
        let tombstone = Node::directory(key("/d"), directory.created(), LAST, None);
        let deletion =
            effect(Action::Delete, tombstone, Some(directory.without_children()), Some(directory.clone()));

        let mut log = EditLog::new(EditLimits::UNLIMITED, Index::new(0));
        let noted = Attribution { author: None, note: Some("why".repeat(100)) };
        log.record(&[set("/d/a", 1, None), set("/d/b", 2, None)], 0, Some(Arc::default()));
        log.record(&[set("/d/a", 3, Some(file("/d/a", 1)))], 0, Some(Arc::new(noted)));
        log.record(&[deletion], 0, Some(Arc::default()));
        log
    }

    fn read_in_blocks(
        bytes: &[u8],
        block_bytes: usize,
        limits: EditLimits,
    ) -> Result<EditLog, TreeDecodeError> {
        let mut blocks = bytes.chunks(block_bytes);
        let mut next_block =
            |buffer: &mut Vec<u8>| Ok(blocks.next().map(|block| buffer.extend(block)).is_some());
        EditLog::read(&mut next_block, LAST, limits, &mut SharedFiles::default())
    }

    #[test]
    fn blocks_may_end_at_any_byte() {
        let log = three_edits();
        for block_bytes in [1, 2, 7, 301, usize::MAX] {
            assert_eq!(read_in_blocks(&log.encode(), block_bytes, EditLimits::UNLIMITED).unwrap(), log);
        }
    }

    #[test]
    fn reading_within_limits_keeps_what_trimming_keeps() {
        let log = three_edits();
        for edits in 0..=3 {
            for bytes in (0..log.bytes() + 500).step_by(500) {
                let limits = EditLimits { edits, bytes };
                assert_eq!(
                    read_in_blocks(&log.encode(), 64, limits).unwrap(),
                    log.clone().with_limits(limits)
                );
            }
        }
    }

    #[test]
    fn a_log_that_ends_within_an_edit_is_refused() {
        let bytes = three_edits().encode();
        let is_accepted = |end: &usize| read_in_blocks(&bytes[..*end], 64, EditLimits::UNLIMITED).is_ok();
        assert_eq!((0..=bytes.len()).filter(is_accepted).count(), 4, "after the header, and after each edit");
    }
}
