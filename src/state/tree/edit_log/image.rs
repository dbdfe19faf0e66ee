//! The serialised form of the edit log (format 1).
//!
//! ```text
//!   log      │ oldest │ was signed │ edit │ edit │ …                oldest edit first
//!   edit     │ signature │ number of changes │ change │ change │ …
//!   change   │ bytes of the change │ chunk │ chunk │ … │ empty chunk │
//! ```
//! If a change deleted a directory, the chunks store its content, in the same form as a serialised tree.
//! Changes are encoded by [`encode_change`], and all other fields by `codec`.

use std::sync::Arc;

use serde::Deserialize;

use super::{EditLimits, EditLog};
use crate::base::model::codec::{self, Slice};
use crate::base::model::event::Effect;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::nodes::Nodes;
use crate::state::tree::{ImageError, Loader, NodeImages, decode_changes, encode_change};

impl EditLog {
    /// Serialises the edit log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = codec::encode(&(self.oldest, self.was_signed));
        let mut image = Vec::new();
        for record in &self.records {
            codec::encode_into(&(&*record.signature, record.rest.len() as u64 + 1), &mut bytes);
            for Effect { change, removed, .. } in record.effects() {
                image.clear();
                encode_change(change, &mut image);
                codec::encode_into(&Slice(&image), &mut bytes);
                if let Some(directory) = removed {
                    encode_directory(directory, &mut bytes);
                }
                // An empty chunk marks the end of the change.
                codec::encode_into(&Slice(&[]), &mut bytes);
            }
        }
        bytes
    }

    /// Decodes the edit log of a tree whose index is `index`. The log's size is unlimited until
    /// [`EditLog::with_limits`] is called.
    ///
    /// # Errors
    ///
    /// [`ImageError`] if the bytes are invalid, or if the indexes of the changes are not ascending or exceed
    /// `index`.
    pub fn decode(mut bytes: &[u8], index: Index) -> Result<Self, ImageError> {
        let (oldest, was_signed) = take(&mut bytes)?;
        let mut log = Self::new(EditLimits::NONE, oldest);
        let mut last = oldest;
        while !bytes.is_empty() {
            let (signature, count): (_, u64) = take(&mut bytes)?;
            let effects: Vec<_> = (0..count).map(|_| take_effect(&mut bytes)).collect::<Result<_, _>>()?;
            for next in effects.iter().map(|effect| effect.change.index()) {
                if next <= last {
                    return Err(ImageError::Indexes);
                }
                last = next;
            }
            log.push(effects.into_iter(), Arc::new(signature));
        }
        if last <= index { Ok(Self { was_signed, ..log }) } else { Err(ImageError::Indexes) }
    }
}

/// Appends a deleted directory to `bytes`, as the chunks of a tree that contains only this directory and its
/// parents.
fn encode_directory(directory: &Node, bytes: &mut Vec<u8>) {
    let mut nodes = Nodes::new(Node::directory(Key::root(), Index::new(0), Index::new(0), None));
    nodes.insert(directory.clone(), Index::new(0));
    for chunk in NodeImages::new(nodes.root(), 0) {
        // The first byte of a chunk is its tag, which the edit log does not store.
        codec::encode_into(&Slice(&chunk[1..]), bytes);
    }
}

/// Decodes one change, with the directory that it deleted if any, and advances `bytes` past it.
fn take_effect(bytes: &mut &[u8]) -> Result<Effect, ImageError> {
    let mut changes = Vec::new();
    decode_changes(take::<Slice<'_>>(bytes)?.0, &mut changes).map_err(ImageError::Decode)?;
    let change = changes.pop().ok_or(ImageError::Unknown)?;
    if change.key().is_root() || change.prev_node.as_ref().is_some_and(|node| node.key() != change.key()) {
        return Err(ImageError::Misplaced { name: change.key().to_string() });
    }

    // Load the deleted directory from the chunks that precede the first empty chunk.
    let mut loader = None;
    while let Slice(chunk @ [_, ..]) = take(bytes)? {
        loader.get_or_insert_with(Loader::new).chunk(chunk)?;
    }
    let removed = loader.and_then(|loader| loader.into_root().descendant(change.key()).cloned());
    Ok(Effect::new(change, removed))
}

/// Decodes the value at the start of `bytes`, and advances `bytes` past it.
fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, ImageError> {
    let (value, read) = codec::decode_prefix(bytes).map_err(ImageError::Decode)?;
    *bytes = &bytes[read..];
    Ok(value)
}
