//! Collects the changes to send to a mirror, using one watch for each prefix that the mirror follows.
//!
//! Watch events cannot simply be forwarded. A watch delivers a transaction one change at a time, so the
//! mirror could see half of it. And when a directory above two prefixes is removed, both watches report the
//! removal. [`Feed`] therefore waits until every watch has reached an index between two commands, and then
//! returns the changes up to that index, sorted and without duplicates.
//!
//! A cursor in the store's history would need no merging, but all keys share that history. A burst of writes
//! to other keys could push the cursor out of it, and the mirror would then need a full copy. A watch buffers
//! its own events, and wakes the connection only for changes that concern its prefix.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::task::{Context, Poll};

use crate::base::model::event::{Change, Event};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::engine::mirror::protocol::{ChangeId, FRAME_BYTES_MAX, Position, Prefixes};
use crate::state::watch::{Watch, WatchRequest};
use crate::store::Store;

/// Capacity of each watch's channel. It takes 3 kB, and is enough for most transactions. If the channel
/// overflows, the watch catches up from the store's history.
const CHANNEL_EVENTS: usize = 128;

/// The changes within a mirror's prefixes, merged into one ordered stream.
pub(super) struct Feed<'a> {
    store: &'a Store,
    prefixes: &'a Prefixes,
    watches: Vec<Watch>,
    /// Changes that the watches have delivered and `take` has not returned yet, in any order.
    received: Vec<Arc<Change>>,
    /// Whether a change cannot be sent, because a watch missed it or it is too large for a frame.
    has_gap: bool,
}

/// Result of [`Feed::take`].
#[derive(Debug)]
pub(super) enum FeedOutcome {
    /// All changes up to the position, in order.
    Changes(Vec<Arc<Change>>, Position),
    /// At least one watch has not reached the requested index yet. Try again later.
    Behind,
    /// A change has dropped out of the history, or is too large for a frame. The mirror needs an image,
    /// followed by a new feed.
    Gap,
    /// The store is closed.
    Closed,
}

impl<'a> Feed<'a> {
    /// Starts a feed of the changes after `index`.
    pub(super) fn after(index: Index, store: &'a Store, prefixes: &'a Prefixes) -> Self {
        let watch = |prefix: &Key| {
            store.begin_watch(WatchRequest {
                key: prefix.clone(),
                recursive: true,
                hidden: true,
                since: Some(index.next()),
                capacity: CHANNEL_EVENTS,
            })
        };
        let watches = prefixes.keys().iter().map(watch).collect();
        Self { store, prefixes, watches, received: Vec::new(), has_gap: false }
    }

    /// Returns true if the mirror needs an update, because changes are waiting or some were missed.
    pub(super) fn has_updates(&self) -> bool {
        self.has_gap || !self.received.is_empty()
    }

    /// Buffers the next event from any of the watches. Returns `Ready` if a watch delivered an event or
    /// ended.
    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<()> {
        for watch in &self.watches {
            if let Poll::Ready(event) = watch.poll_recv(context) {
                if let Some(event) = event {
                    self.receive(event);
                }
                return Poll::Ready(());
            }
        }
        Poll::Pending
    }

    /// Removes and returns the changes up to `index`, which must not lie in the middle of a transaction.
    pub(super) fn take(&mut self, index: Index) -> FeedOutcome {
        let history = self.store.newest_until(index);

        // Drain the watches, and find the highest index that all of them have reached.
        let mut reached = history.last;
        for number in 0..self.watches.len() {
            let Some(position) = self.watches[number].position() else { return FeedOutcome::Closed };
            reached = reached.min(position);
            // Every event up to `position` is already in the channel, so reading its capacity is enough. The
            // loop is bounded because later events may keep arriving.
            for _ in 0..CHANNEL_EVENTS {
                let Ok(event) = self.watches[number].try_recv() else { break };
                self.receive(event);
            }
        }

        if self.has_gap {
            return FeedOutcome::Gap;
        }
        if reached < index {
            return FeedOutcome::Behind;
        }

        let newest = history.changes.first().map(|change| ChangeId::from(&**change));
        let position = Position { cluster: self.store.identity().cluster, index, newest };
        FeedOutcome::Changes(merge_until(&mut self.received, index), position)
    }

    fn receive(&mut self, event: Event) {
        match event {
            // A watch on `/` also receives changes in the internal `/_spinney`, which no mirror may see.
            Event::Change(change) if !self.prefixes.matches(&change) => {}
            Event::Change(change) if change.bytes() <= FRAME_BYTES_MAX => self.received.push(change),
            Event::Change(_) | Event::Resync(_) => self.has_gap = true,
        }
    }
}

/// Removes the changes up to `index` from `received`, and returns them sorted and without duplicates.
fn merge_until(received: &mut Vec<Arc<Change>>, index: Index) -> Vec<Arc<Change>> {
    received.sort_by_key(|change| change.index());
    let later = received.split_off(received.partition_point(|change| change.index() <= index));
    let mut due = std::mem::replace(received, later);
    due.dedup_by_key(|change| change.index());
    due
}
