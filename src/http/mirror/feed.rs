//! [`Feed`]: the changes of a mirror's prefixes, merged from one watch for each.
//!
//! A watch delivers a transaction in pieces, and two watches both deliver the removal of a directory above them. So the
//! feed hands out changes only up to an index that the tree had, when each watch has reached it, and each change once.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::task::{Context, Poll};

use crate::base::model::event::{Change, Event};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::engine::mirror::protocol::{FRAME_BYTES_MAX, Position, Prefixes, Stamp};
use crate::state::watch::{Watch, WatchRequest};
use crate::store::Store;

/// Capacity of the channel of each watch. It takes 3 kB, and holds most edits. The history serves larger ones.
const CHANNEL_EVENTS: usize = 128;

/// Changes of the prefixes after an index.
pub(super) struct Feed<'a> {
    store: &'a Store,
    prefixes: &'a Prefixes,
    watches: Vec<Watch>,
    /// Changes that were received and not taken, in any order.
    received: Vec<Arc<Change>>,
    /// Whether a watch has missed changes.
    has_gap: bool,
}

/// Result of [`Feed::take`].
#[derive(Debug)]
pub(super) enum Taken {
    /// All changes up to the position, in order.
    Changes(Vec<Arc<Change>>, Position),
    /// A watch has not reached the index yet.
    Behind,
    /// The history no longer has the next change, or no frame holds it. The mirror needs an image, and a new feed.
    Gap,
    /// The store is closed.
    Closed,
}

impl<'a> Feed<'a> {
    /// Starts a feed of the changes after `index`.
    pub(super) fn after(index: Index, store: &'a Store, prefixes: &'a Prefixes) -> Self {
        let watch = |prefix: &Key| {
            let (key, since) = (prefix.clone(), Some(index.next()));
            store.begin_watch(WatchRequest {
                key,
                recursive: true,
                hidden: true,
                since,
                capacity: CHANNEL_EVENTS,
            })
        };
        let watches = prefixes.keys().iter().map(watch).collect();
        Self { store, prefixes, watches, received: Vec::new(), has_gap: false }
    }

    /// Whether there are changes to take, or a gap.
    pub(super) fn has_news(&self) -> bool {
        self.has_gap || !self.received.is_empty()
    }

    /// Polls the watches. Returns `Ready` if one had an event or has ended.
    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let polled = self.watches.iter().map(|watch| watch.poll_recv(context)).find(Poll::is_ready);
        polled.unwrap_or(Poll::Pending).map(|event| event.into_iter().for_each(|event| self.receive(event)))
    }

    /// Takes the changes up to `index`, which has to be an index that the tree has had between two commands.
    pub(super) fn take(&mut self, index: Index) -> Taken {
        let history = self.store.newest_until(index);
        let mut reached = history.last;
        for number in 0..self.watches.len() {
            let Some(position) = self.watches[number].position() else { return Taken::Closed };
            reached = reached.min(position);
            // All events up to the position are among these. Later ones may keep arriving.
            for _ in 0..CHANNEL_EVENTS {
                let Ok(event) = self.watches[number].try_recv() else { break };
                self.receive(event);
            }
        }
        if self.has_gap {
            return Taken::Gap;
        }
        if reached < index {
            return Taken::Behind;
        }
        let newest = history.changes.first().map(|change| Stamp::from(&**change));
        let position = Position { cluster: self.store.identity().cluster, index, newest };
        Taken::Changes(merge_until(&mut self.received, index), position)
    }

    fn receive(&mut self, event: Event) {
        match event {
            // The watch of the root gets the changes of `/_spinney`, too.
            Event::Change(change) if !self.prefixes.matches(&change) => {}
            Event::Change(change) if change.bytes() <= FRAME_BYTES_MAX => self.received.push(change),
            Event::Change(_) | Event::Resync(_) => self.has_gap = true,
        }
    }
}

/// Removes the changes up to `index` from `received`. Returns them in order, and each once.
fn merge_until(received: &mut Vec<Arc<Change>>, index: Index) -> Vec<Arc<Change>> {
    received.sort_by_key(|change| change.index());
    let later = received.split_off(received.partition_point(|change| change.index() <= index));
    let mut due = std::mem::replace(received, later);
    due.dedup_by_key(|change| change.index());
    due
}
