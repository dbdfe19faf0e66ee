//! Encodes the v3 history for snapshots.
//!
//! A revision is stored as one item per event, followed by an item with its number. This allows a large
//! revision to be split across several parts of the snapshot.

use serde::{Deserialize, Serialize};

use super::{KeyEvent, RevisionEvents};
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::key::Key;
use crate::state::tree::NodeImage;
use crate::state::tree::v3::Revision;

#[derive(Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "only one exists at a time")]
enum RevisionItem<'a> {
    /// Path, file and previous file of an event.
    Event(Option<Box<Key>>, #[serde(borrow)] Option<NodeImage<'a>>, Option<NodeImage<'a>>),
    /// Ends a revision and gives its number. All events since the previous `End` belong to it.
    End(Revision),
}

/// Yields the items that represent `revision` in a snapshot: its events, then its number. Encode each with
/// [`codec::encode_into`].
pub(crate) fn revision_items(revision: &RevisionEvents) -> impl Iterator<Item = impl Serialize> {
    let events = revision.events().iter().map(|KeyEvent { path, file, previous }| {
        RevisionItem::Event(
            path.clone(),
            file.as_ref().map(NodeImage::of),
            previous.as_ref().map(NodeImage::of),
        )
    });
    events.chain([RevisionItem::End(revision.number)])
}

/// Decodes one part of a snapshot, and appends each completed revision to `revisions`. A revision may
/// continue in the next part, so `events` carries its events over to the next call.
pub(crate) fn decode_revisions(
    mut bytes: &[u8],
    events: &mut Vec<KeyEvent>,
    revisions: &mut Vec<RevisionEvents>,
) -> Result<(), DecodeError> {
    while !bytes.is_empty() {
        let (item, read) = codec::decode_prefix(bytes)?;
        match item {
            RevisionItem::Event(path, file, previous) => {
                let file = file.map(NodeImage::into_node);
                let previous = previous.map(NodeImage::into_node);
                events.push(KeyEvent { path, file, previous });
            }
            RevisionItem::End(number) => revisions.push(RevisionEvents::new(number, std::mem::take(events))),
        }
        bytes = &bytes[read..];
    }
    Ok(())
}
