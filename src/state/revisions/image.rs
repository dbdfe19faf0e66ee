//! Revisions in snapshots: the events of each, followed by its number. A revision may span several parts.

use serde::{Deserialize, Serialize};

use super::{KeyEvent, RevisionEvents};
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::key::Key;
use crate::state::tree::NodeImage;
use crate::state::tree::v3::Revision;

#[derive(Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "only one exists at a time")]
enum Item<'a> {
    /// Path, file and previous file of an event.
    Event(Option<Box<Key>>, #[serde(borrow)] Option<NodeImage<'a>>, Option<NodeImage<'a>>),
    /// Number of the revision that has the events since the last such item.
    End(Revision),
}

/// Iterates over the items of `revision`, for [`codec::encode_into`].
pub(crate) fn revision_items(revision: &RevisionEvents) -> impl Iterator<Item = impl Serialize> {
    let events = revision.events().iter().map(|KeyEvent { path, file, previous }| {
        Item::Event(path.clone(), file.as_ref().map(NodeImage::of), previous.as_ref().map(NodeImage::of))
    });
    events.chain([Item::End(revision.number)])
}

/// Appends the revisions that end in `bytes` to `revisions`. `events` has those of a revision that has yet to end.
pub(crate) fn decode_revisions(
    mut bytes: &[u8],
    events: &mut Vec<KeyEvent>,
    revisions: &mut Vec<RevisionEvents>,
) -> Result<(), DecodeError> {
    while !bytes.is_empty() {
        let (item, read) = codec::decode_prefix(bytes)?;
        match item {
            Item::Event(path, file, previous) => {
                let (file, previous) = (file.map(NodeImage::into_node), previous.map(NodeImage::into_node));
                events.push(KeyEvent { path, file, previous });
            }
            Item::End(number) => revisions.push(RevisionEvents::new(number, std::mem::take(events))),
        }
        bytes = &bytes[read..];
    }
    Ok(())
}
