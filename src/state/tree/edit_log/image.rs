//! Serialised edit log, format 1.
//!
//! ```text
//!   log      │ oldest │ was signed │ edit │ edit │ …                oldest edit first
//!   edit     │ signature │ number of changes │ change │ change │ …
//!   change   │ bytes of the change │ chunk │ chunk │ … │ no bytes │   the chunks have a deleted directory
//! ```
//! Fields are encoded by `codec`, changes as in the history, and chunks as those of a tree.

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
    /// Returns the bytes of the log.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let (mut bytes, mut image) = (codec::encode(&(self.oldest, self.was_signed)), Vec::new());
        for record in &self.records {
            codec::encode_into(&(&*record.signature, record.rest.len() as u64 + 1), &mut bytes);
            for Effect { change, removed, .. } in record.effects() {
                image.clear();
                encode_change(change, &mut image);
                codec::encode_into(&Slice(&image), &mut bytes);
                if let Some(directory) = removed {
                    let mut nodes =
                        Nodes::new(Node::directory(Key::root(), Index::new(0), Index::new(0), None));
                    nodes.insert(directory.clone(), Index::new(0));
                    for chunk in NodeImages::new(nodes.root(), 0) {
                        codec::encode_into(&Slice(&chunk[1..]), &mut bytes);
                    }
                }
                codec::encode_into(&Slice(&[]), &mut bytes);
            }
        }
        bytes
    }

    /// Reads the log of a tree at `index`. It has no limits until [`EditLog::with_limits`] sets them.
    ///
    /// # Errors
    ///
    /// [`ImageError`] if the bytes are invalid, or the indexes do not rise up to `index` at most.
    pub fn decode(mut bytes: &[u8], index: Index) -> Result<Self, ImageError> {
        let (oldest, was_signed) = take(&mut bytes)?;
        let mut log = Self::new(EditLimits::NONE, oldest);
        let mut last = oldest;
        while !bytes.is_empty() {
            let (signature, count): (_, u64) = take(&mut bytes)?;
            let effects: Vec<_> = (0..count).map(|_| take_effect(&mut bytes)).collect::<Result<_, _>>()?;
            for next in effects.iter().map(|effect| effect.change.index()) {
                last = Some(next).filter(|next| *next > last).ok_or(ImageError::Indexes)?;
            }
            log.push(effects.into_iter(), Arc::new(signature));
        }
        if last <= index { Ok(Self { was_signed, ..log }) } else { Err(ImageError::Indexes) }
    }
}

fn take_effect(bytes: &mut &[u8]) -> Result<Effect, ImageError> {
    let mut changes = Vec::new();
    decode_changes(take::<Slice<'_>>(bytes)?.0, &mut changes).map_err(ImageError::Decode)?;
    let change = changes.pop().ok_or(ImageError::Unknown)?;
    if change.key().is_root() || change.prev_node.as_ref().is_some_and(|node| node.key() != change.key()) {
        return Err(ImageError::Misplaced { name: change.key().to_string() });
    }
    let mut loader = None;
    while let Slice(chunk @ [_, ..]) = take(bytes)? {
        loader.get_or_insert_with(Loader::new).chunk(chunk)?;
    }
    let removed = loader.and_then(|loader| loader.into_root().descendant(change.key()).cloned());
    Ok(Effect::new(change, removed))
}

/// Decodes the value at the start of `bytes`, and removes it from them.
fn take<'a, T: Deserialize<'a>>(bytes: &mut &'a [u8]) -> Result<T, ImageError> {
    let (value, read) = codec::decode_prefix(bytes).map_err(ImageError::Decode)?;
    *bytes = &bytes[read..];
    Ok(value)
}
