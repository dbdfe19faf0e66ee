//! Events of v3: the net result of a command for each key.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use crate::model::event::Effect;
use crate::model::key::Key;
use crate::node::Node;
use crate::tree::v3::{self, KeyRange, Revision};

/// Approximate size of an event besides its keys and values, in memory and in a response.
const EVENT_BYTES: usize = 128;

/// Put or deletion of one key in one revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    /// Path of the key's file.
    pub(super) path: Key,
    /// File after the revision. `None` if the key was deleted.
    pub file: Option<Node>,
    /// File before the revision, if there was one.
    pub previous: Option<Node>,
}

impl KeyEvent {
    /// Returns the key, as clients of v3 spell it.
    pub fn key(&self) -> Cow<'_, [u8]> {
        v3::key_of(&self.path).unwrap_or_default()
    }

    /// Returns the approximate size in bytes, including values that are shared.
    pub fn bytes(&self) -> usize {
        let values = self.file.iter().chain(&self.previous).map(|file| self.path.len() + file.value().len());
        EVENT_BYTES + self.path.len() + values.sum::<usize>()
    }
}

/// All events of one revision, in etcd's order: that of the operations, and for each operation that of the keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevisionEvents {
    /// Revision of the tree after these events.
    pub number: Revision,
    pub(super) events: Arc<[KeyEvent]>,
    /// Size of the events in bytes.
    pub(super) bytes: usize,
}

impl RevisionEvents {
    /// Creates a revision. No key may have two events.
    pub fn new(number: Revision, events: impl Into<Arc<[KeyEvent]>>) -> Self {
        let events = events.into();
        Self { number, bytes: events.iter().map(KeyEvent::bytes).sum(), events }
    }

    /// Returns the revision without previous files, and so without the values of deleted keys.
    pub fn without_previous(&self) -> Self {
        let events = self.events.iter().map(|event| KeyEvent { previous: None, ..event.clone() });
        Self::new(self.number, events.collect::<Arc<[_]>>())
    }

    /// Iterates over the events of the keys in `range`.
    pub fn events_in(&self, range: &KeyRange) -> impl Iterator<Item = &KeyEvent> {
        self.events.iter().filter(|event| range.contains(&event.key()))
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
            [only] if only.removed.is_none() => RevisionEvents::new(number, [file_event(only)]),
            _ => {
                RevisionEvents::new(number, net_events(own.iter().filter(|effect| effect.revision == number)))
            }
        })
    })
}

/// Returns one event for each key that `effects` change. It has the state before the first of them and after the last.
fn net_events<'a>(effects: impl Iterator<Item = &'a Effect>) -> Vec<KeyEvent> {
    let (mut events, mut positions) = (Vec::<KeyEvent>::new(), HashMap::<_, usize>::new());
    for effect in effects {
        let own = effect.removed.as_ref().map_or_else(|| vec![file_event(effect)], deletions);
        for event in own {
            match positions.entry(event.key().into_owned()) {
                Entry::Occupied(position) => events[*position.get()].file = event.file,
                Entry::Vacant(position) => {
                    position.insert(events.len());
                    events.push(event);
                }
            }
        }
    }
    // Such a key was created and deleted again.
    events.retain(|event| event.file.is_some() || event.previous.is_some());
    events
}

/// Returns the event of an effect on one file. A directory that replaces the file deletes its key.
fn file_event(Effect { change, .. }: &Effect) -> KeyEvent {
    let file = (!change.action.is_removal() && !change.node.is_dir()).then(|| change.node.clone());
    KeyEvent { path: change.key().clone(), file, previous: change.prev_node.clone() }
}

/// Returns a deletion for each key in a removed directory, in the order of the keys.
fn deletions(directory: &Node) -> Vec<KeyEvent> {
    let files = directory.descendants_with_hidden().filter(|node| !node.is_dir());
    let mut keys: Vec<_> = files.filter_map(|file| Some((v3::key_of(file.key())?, file))).collect();
    keys.sort_by(|(one, _), (other, _)| one.cmp(other));
    let deletion =
        |file: &Node| KeyEvent { path: file.key().clone(), file: None, previous: Some(file.clone()) };
    keys.into_iter().map(|(_, file)| deletion(file)).collect()
}
