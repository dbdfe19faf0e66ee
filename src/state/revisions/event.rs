//! Converts the changes that a command made to the tree into v3 events, with one event for each changed key.
//!
//! # Encoding in snapshots
//!
//! A revision is stored as one item per event, followed by an item with its number. This allows a large
//! revision to be split across several parts of the snapshot.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::RevisionLog;
use crate::base::model::codec::{self, DecodeError};
use crate::base::model::event::Effect;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::v3::{self, KeyRange, Revision};
use crate::state::tree::{NodeImage, SharedFiles};

/// Approximate overhead of an event in bytes, in addition to its keys and values. Used both for memory and
/// for the size of responses.
const EVENT_BYTES: usize = 128;

/// Put or deletion of one key in one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// File after the revision. `None` if the key was deleted.
    pub file: Option<Node>,
    /// File before the revision, if there was one.
    pub previous: Option<Node>,
    /// The path of the key, set by [`RevisionEvents::without_previous`]. A deletion whose `previous` was
    /// stripped has no file left to take the path from.
    path: Option<Box<Key>>,
}

impl KeyEvent {
    /// Returns the key as v3 clients see it, rather than its path in the tree.
    pub fn key(&self) -> Cow<'_, [u8]> {
        self.path().and_then(|path| v3::key_of(path)).unwrap_or_default()
    }

    fn path(&self) -> Option<&Key> {
        self.file.as_ref().or(self.previous.as_ref()).map(Node::key).or(self.path.as_deref())
    }

    /// Returns the approximate size in bytes. Values count in full, even if their memory is shared with the
    /// tree or other events.
    pub fn bytes(&self) -> usize {
        let bytes =
            |file: &Option<Node>| file.as_ref().map_or(0, |file| file.key().len() + file.value().len());
        EVENT_BYTES + bytes(&self.file) + bytes(&self.previous)
    }
}

/// All events of one revision. As in etcd, they are ordered by the operation that caused them, and within an
/// operation by key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    /// Revision of the tree after these events.
    pub number: Revision,
    events: EventList,
    /// Size of the events in bytes.
    pub(super) bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum EventList {
    /// A single event. This is the usual case, so it is stored without an allocation.
    One(KeyEvent),
    /// Events that are sorted by key, which allows a binary search. A single operation always produces this
    /// order.
    Sorted(Arc<[KeyEvent]>),
    Unsorted(Arc<[KeyEvent]>),
}

impl RevisionEvents {
    /// Creates a revision. No key may have two events.
    pub(super) fn new(number: Revision, events: Vec<KeyEvent>) -> Self {
        match <[_; 1]>::try_from(events) {
            Ok([event]) => Self::one(number, event),
            Err(events) => {
                let bytes = events.iter().map(KeyEvent::bytes).sum();
                let events = if is_sorted(&events) {
                    EventList::Sorted(events.into())
                } else {
                    EventList::Unsorted(events.into())
                };
                Self { number, events, bytes }
            }
        }
    }

    fn one(number: Revision, event: KeyEvent) -> Self {
        Self { number, bytes: event.bytes(), events: EventList::One(event) }
    }

    /// Returns a copy whose events have no `previous` file, so that overwritten and deleted values take no
    /// space.
    pub fn without_previous(&self) -> Self {
        let strip = |event: &KeyEvent| KeyEvent {
            file: event.file.clone(),
            previous: None,
            path: event.path().cloned().map(Box::new),
        };
        Self::new(self.number, self.events().iter().map(strip).collect())
    }

    pub(super) fn events(&self) -> &[KeyEvent] {
        match &self.events {
            EventList::One(event) => std::slice::from_ref(event),
            EventList::Sorted(events) | EventList::Unsorted(events) => events,
        }
    }

    /// Returns the size of the files that the revision has written, and at least that of an empty event.
    pub(super) fn written_bytes(&self) -> usize {
        let files = self.events().iter().filter_map(|event| event.file.as_ref());
        let bytes: usize = files.map(|file| EVENT_BYTES + file.key().len() + file.value().len()).sum();
        bytes.max(EVENT_BYTES)
    }

    /// Iterates over the events of the keys in `range`, each with its position among all events of the
    /// revision. Events outside `positions` are skipped.
    pub(super) fn events_in<'a>(
        &'a self,
        range: &'a KeyRange,
        positions: Range<usize>,
    ) -> impl Iterator<Item = (usize, &'a KeyEvent)> {
        let events = self.events();
        let mut end = positions.end.min(events.len());
        let mut start = positions.start.min(end);

        // Use a binary search if possible. Otherwise every watch of a single key would scan all events of a
        // large deletion.
        let is_sorted = matches!(self.events, EventList::Sorted(_));
        if is_sorted {
            start += events[start..end].partition_point(|event| *event.key() < *range.key);
            end = start + events[start..end].partition_point(|event| range.contains(&event.key()));
        }
        (start..end)
            .zip(&events[start..end])
            .filter(move |(_, event)| is_sorted || range.contains(&event.key()))
    }
}

/// Groups the tree's `effects` by revision, and yields the v3 events of each revision in order.
pub(super) fn revisions(mut effects: &[Effect]) -> impl Iterator<Item = RevisionEvents> {
    std::iter::from_fn(move || {
        // Effects with revision 0 do not change a v3 key.
        let start = effects.iter().position(|effect| effect.revision != 0)?;
        effects = &effects[start..];

        let number = effects[0].revision;
        let count = effects.iter().take_while(|effect| effect.revision <= number).count();
        let own = effects.split_off(..count)?;
        Some(match own {
            [only] if only.removed.is_none() => RevisionEvents::one(number, file_event(only)),
            _ => RevisionEvents::new(number, net_events(own, number)),
        })
    })
}

/// Returns one event for each key that `effects` change in `revision`. If a key changes several times, its
/// event contains the state before the first change and after the last.
fn net_events(effects: &[Effect], revision: Revision) -> Vec<KeyEvent> {
    let mut events = Vec::new();
    for effect in effects.iter().filter(|effect| effect.revision == revision) {
        match &effect.removed {
            Some(directory) => events.extend(deletions(directory)),
            None => events.push(file_event(effect)),
        }
    }

    // Merge the events of keys that changed more than once. Strictly ascending keys cannot contain such
    // duplicates.
    if !is_sorted(&events) {
        let mut positions = HashMap::new();
        for event in std::mem::take(&mut events) {
            let position = *positions.entry(event.key().into_owned()).or_insert(events.len());
            match events.get_mut(position) {
                Some(first) => first.file = event.file,
                None => events.push(event),
            }
        }
    }

    // A key that was created and deleted within the same revision produces no event.
    events.retain(|event| event.file.is_some() || event.previous.is_some());
    events
}

/// Whether the keys of `events` are strictly ascending, which also means that no key occurs twice.
fn is_sorted(events: &[KeyEvent]) -> bool {
    events.is_sorted_by(|one, next| one.key() < next.key())
}

/// Converts a change to a single file into an event. If a directory replaces the file, v3 sees a deletion of
/// the key.
fn file_event(Effect { change, .. }: &Effect) -> KeyEvent {
    let is_deleted = change.action.is_removal() || change.node.is_dir();
    let file = if is_deleted { None } else { Some(change.node.clone()) };
    KeyEvent { file, previous: change.prev_node.clone(), path: None }
}

/// Returns a deletion for each key in a removed directory, in the order of the keys.
fn deletions(directory: &Node) -> impl Iterator<Item = KeyEvent> {
    let files = directory.descendants_with_hidden().filter(|node| !node.is_dir());
    let mut keys: Vec<_> = files.filter_map(|file| Some((v3::key_of(file.key())?, file))).collect();
    keys.sort_by(|(one, _), (other, _)| one.cmp(other));
    keys.into_iter().map(|(_, file)| KeyEvent { file: None, previous: Some(file.clone()), path: None })
}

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

/// Decodes one part of a snapshot, and adds each completed revision to `log`. A revision may
/// continue in the next part, so `events` carries its events over to the next call.
pub(crate) fn decode_revisions(
    mut bytes: &[u8],
    events: &mut Vec<KeyEvent>,
    log: &mut RevisionLog,
    files: &mut SharedFiles,
) -> Result<(), DecodeError> {
    while !bytes.is_empty() {
        let (item, read) = codec::decode_prefix(bytes)?;
        match item {
            RevisionItem::Event(path, file, previous) => {
                let previous = previous.map(|previous| files.share(previous));
                let file = file.map(|file| files.share_written(file.replacing(previous.as_ref())));
                events.push(KeyEvent { path, file, previous });
            }
            RevisionItem::End(number) => log.push_saved(RevisionEvents::new(number, std::mem::take(events))),
        }
        bytes = &bytes[read..];
    }
    Ok(())
}
