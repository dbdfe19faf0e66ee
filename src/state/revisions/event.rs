//! Events of v3: the net result of a command for each key.

use std::borrow::Cow;
use std::collections::HashMap;
use std::sync::Arc;

use crate::base::model::event::Effect;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::state::tree::v3::{self, KeyRange, Revision};

/// Approximate size of an event besides its keys and values, in memory and in a response.
const EVENT_BYTES: usize = 128;

/// Put or deletion of one key in one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// File after the revision. `None` if the key was deleted.
    pub file: Option<Node>,
    /// File before the revision, if there was one.
    pub previous: Option<Node>,
    /// Path of a deleted file that the event does not have: see [`RevisionEvents::without_previous`].
    pub(super) path: Option<Box<Key>>,
}

impl KeyEvent {
    /// Returns the key, as clients of v3 spell it.
    pub fn key(&self) -> Cow<'_, [u8]> {
        self.path().and_then(|path| v3::key_of(path)).unwrap_or_default()
    }

    fn path(&self) -> Option<&Key> {
        self.file.as_ref().or(self.previous.as_ref()).map(Node::key).or(self.path.as_deref())
    }

    /// Returns the approximate size in bytes, including values that are shared.
    pub fn bytes(&self) -> usize {
        let bytes =
            |file: &Option<Node>| file.as_ref().map_or(0, |file| file.key().len() + file.value().len());
        EVENT_BYTES + bytes(&self.file) + bytes(&self.previous)
    }
}

/// All events of one revision, in etcd's order: that of the operations, and for each operation that of the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    /// Revision of the tree after these events.
    pub number: Revision,
    events: Events,
    /// Size of the events in bytes.
    pub(super) bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Events {
    /// Most revisions have one event, and so need no allocation.
    One(KeyEvent),
    /// In the order of their keys, as each single operation has them.
    Sorted(Arc<[KeyEvent]>),
    Unsorted(Arc<[KeyEvent]>),
}

impl RevisionEvents {
    /// Creates a revision. No key may have two events.
    pub(super) fn new(number: Revision, events: Vec<KeyEvent>) -> Self {
        match <[_; 1]>::try_from(events) {
            Ok([event]) => Self::one(number, event),
            Err(events) => {
                let kind = if is_sorted(&events) { Events::Sorted } else { Events::Unsorted };
                Self { number, bytes: events.iter().map(KeyEvent::bytes).sum(), events: kind(events.into()) }
            }
        }
    }

    fn one(number: Revision, event: KeyEvent) -> Self {
        Self { number, bytes: event.bytes(), events: Events::One(event) }
    }

    /// Returns the revision without previous files, and so without the values of deleted keys.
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
            Events::One(event) => std::slice::from_ref(event),
            Events::Sorted(events) | Events::Unsorted(events) => events,
        }
    }

    /// Iterates over the events of the keys in `range`.
    pub fn events_in(&self, range: &KeyRange) -> impl Iterator<Item = &KeyEvent> {
        let mut events = self.events();
        // Otherwise each watch of one key would search all events of a large deletion.
        if matches!(self.events, Events::Sorted(_)) {
            events = &events[events.partition_point(|event| *event.key() < *range.key)..];
            events = &events[..events.partition_point(|event| range.contains(&event.key()))];
        }
        events.iter().filter(|event| range.contains(&event.key()))
    }
}

/// Iterates over the revisions that `effects` have taken.
pub(super) fn revisions(mut effects: &[Effect]) -> impl Iterator<Item = RevisionEvents> {
    std::iter::from_fn(move || {
        effects = &effects[effects.iter().position(|effect| effect.revision != 0)?..];
        let number = effects[0].revision;
        let own = effects.iter().take_while(|effect| effect.revision <= number).count();
        let own = effects.split_off(..own)?;
        Some(match own {
            [only] if only.removed.is_none() => RevisionEvents::one(number, file_event(only)),
            _ => RevisionEvents::new(number, net_events(own, number)),
        })
    })
}

/// Returns one event for each key that the effects with this revision change. It has the state before the first of
/// them and after the last.
fn net_events(effects: &[Effect], revision: Revision) -> Vec<KeyEvent> {
    let mut events = Vec::new();
    for effect in effects.iter().filter(|effect| effect.revision == revision) {
        match &effect.removed {
            Some(directory) => events.extend(deletions(directory)),
            None => events.push(file_event(effect)),
        }
    }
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
    // Such a key was created and deleted again.
    events.retain(|event| event.file.is_some() || event.previous.is_some());
    events
}

/// Whether the keys of `events` rise, so that none is there twice.
fn is_sorted(events: &[KeyEvent]) -> bool {
    events.is_sorted_by(|one, next| one.key() < next.key())
}

/// Returns the event of an effect on one file. A directory that replaces the file deletes its key.
fn file_event(Effect { change, .. }: &Effect) -> KeyEvent {
    let file = (!change.action.is_removal() && !change.node.is_dir()).then(|| change.node.clone());
    KeyEvent { file, previous: change.prev_node.clone(), path: None }
}

/// Returns a deletion for each key in a removed directory, in the order of the keys.
fn deletions(directory: &Node) -> impl Iterator<Item = KeyEvent> {
    let files = directory.descendants_with_hidden().filter(|node| !node.is_dir());
    let mut keys: Vec<_> = files.filter_map(|file| Some((v3::key_of(file.key())?, file))).collect();
    keys.sort_by(|(one, _), (other, _)| one.cmp(other));
    keys.into_iter().map(|(_, file)| KeyEvent { file: None, previous: Some(file.clone()), path: None })
}
