//! Ring buffer of the last revisions.

use std::collections::VecDeque;

use super::HistoryError;
use super::event::{self, RevisionEvents};
use super::keys_at::Bookmarks;
use crate::base::model::event::{Effect, PREFETCH_BATCH_SIZE};
use crate::base::node::Node;
use crate::state::tree::v3::{REVISION_MAX, Revision};
use crate::state::watch::HistoryLimits;

/// Maximum number of revisions that a cursor reads at once. etcd uses the same limit.
const BATCH_REVISIONS_MAX: usize = 1_000;

/// Maximum size in bytes of the revisions that a cursor reads at once, although a single larger revision is
/// still returned whole. The limit exists because gRPC clients refuse messages over 4 MiB by default.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// The values that one revision deletes or overwrites count for at most the log's limit divided by this
/// number. See [`RevisionLog::weight_of`].
const REMOVED_SHARE: usize = 16;

/// The last revisions, oldest first and without a gap.
///
/// The newest revision is kept even if it exceeds the limits, because clients start to watch at the revision
/// of their last read.
#[derive(Debug, Default)]
pub struct RevisionLog {
    limits: HistoryLimits,
    revisions: VecDeque<RevisionEvents>,
    /// The total weight of `revisions`, which is what `limits.bytes` applies to.
    weight: usize,
    /// Rises whenever the content is replaced, after which a number may stand for a different revision.
    epoch: u64,
    /// Bookmarks refer to revisions by number, so they are discarded whenever the content is replaced.
    pub(super) bookmarks: Bookmarks,
}

impl RevisionLog {
    /// Creates an empty log.
    pub(crate) fn new(limits: HistoryLimits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// Rebuilds the log from saved `revisions`. `last` is the revision of their tree, and any later revisions are
    /// ignored.
    pub fn restore(limits: HistoryLimits, last: Revision, revisions: Vec<RevisionEvents>) -> Self {
        let mut log = Self::new(limits);
        for revision in revisions {
            log.push_saved(revision);
        }
        log.end_at(last);
        log
    }

    /// Adds the next revision from a snapshot, unless no tree can have its number.
    pub(super) fn push_saved(&mut self, revision: RevisionEvents) {
        if (1..=REVISION_MAX).contains(&revision.number) {
            self.push(revision);
        }
    }

    /// Makes the saved revisions end at `last`, the revision of their tree.
    pub(crate) fn end_at(&mut self, last: Revision) {
        while self.last() > last
            && let Some(newest) = self.revisions.pop_back()
        {
            self.weight -= self.weight_of(&newest);
        }
        self.advance_to(last);
    }

    /// Adds the v3 events in `effects` to the log. `revision` is the tree's revision after these effects.
    pub fn record(&mut self, effects: &[Effect], revision: Revision) {
        for events in event::revisions(effects) {
            self.push(events);
        }
        self.advance_to(revision);
    }

    /// Adds a revision, and drops the oldest ones that exceed the limits.
    ///
    /// If the revision does not directly follow the last one, the log is cleared first. That happens when
    /// another store's data is restored into this one, and to that store's clients the older numbers mean
    /// different revisions.
    pub(super) fn push(&mut self, revision: RevisionEvents) {
        if revision.number != self.last() + 1 {
            self.replace(Self::new(self.limits));
        }
        self.weight += self.weight_of(&revision);
        self.revisions.push_back(revision);

        while self.revisions.len() > 1
            && (self.revisions.len() > self.limits.revisions || self.weight > self.limits.bytes)
            && let Some(oldest) = self.revisions.pop_front()
        {
            self.weight -= self.weight_of(&oldest);
            if oldest.number % PREFETCH_BATCH_SIZE as Revision == 0 {
                self.prefetch_oldest();
            }
        }
    }

    /// Returns how many bytes `revision` counts toward the log's limit.
    ///
    /// One deletion can remove more than the whole limit. If it counted in full, it would push all earlier
    /// revisions out, and be dropped itself at the next write, before even the fastest watch has read them.
    /// So only new values always count in full. Memory is still bounded, because everything else in the log
    /// was in the tree just before the log's first revision.
    pub(super) fn weight_of(&self, revision: &RevisionEvents) -> usize {
        let removed_bytes_max = self.limits.bytes / REMOVED_SHARE;
        if revision.bytes <= removed_bytes_max {
            return revision.bytes;
        }
        revision.bytes.min(revision.written_bytes() + removed_bytes_max)
    }

    pub(super) fn weight(&self) -> usize {
        self.weight
    }

    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Replaces the content with that of `log`, and returns the old content.
    pub(super) fn replace(&mut self, log: Self) -> Self {
        let epoch = self.epoch + 1;
        std::mem::replace(self, Self { epoch, ..log })
    }

    /// Returns the revision with this `number`.
    pub(super) fn get(&self, number: Revision) -> Result<&RevisionEvents, HistoryError> {
        if number < self.first() {
            return Err(HistoryError::Compacted { floor: self.first() });
        }
        self.from(number).next().ok_or(HistoryError::Future)
    }

    /// Loads the nodes that will be dropped next into the CPU cache. Loading them together is faster than
    /// taking one cache miss for each.
    fn prefetch_oldest(&self) {
        for revision in self.revisions.iter().take(PREFETCH_BATCH_SIZE) {
            if let Some(event) = revision.events().first() {
                event.file.iter().chain(&event.previous).for_each(Node::prefetch);
            }
        }
    }

    /// Adds `revision` without events, unless the log has already reached it. The tree's revision rises
    /// without an event when v3 is enabled or a backup is restored.
    pub(super) fn advance_to(&mut self, revision: Revision) {
        if revision > self.last() {
            self.push(RevisionEvents::new(revision, Vec::new()));
        }
    }

    /// Returns the oldest revision in the log, or 0 if v3 is not enabled.
    pub(super) fn first(&self) -> Revision {
        self.revisions.front().map_or(0, |revision| revision.number)
    }

    /// Returns the newest revision in the log, or 0 if v3 is not enabled.
    pub(super) fn last(&self) -> Revision {
        self.revisions.back().map_or(0, |revision| revision.number)
    }

    /// Iterates over the revisions from `number` on.
    pub(super) fn from(&self, number: Revision) -> impl Iterator<Item = &RevisionEvents> {
        let skipped = usize::try_from(number.max(self.first()) - self.first()).unwrap_or(usize::MAX);
        self.revisions.range(skipped.min(self.revisions.len())..)
    }

    /// Returns the revisions `from..=until`, but stops early at [`BATCH_REVISIONS_MAX`] or
    /// [`BATCH_BYTES_MAX`]. Fails if `from` has already been dropped.
    pub(super) fn batch(&self, from: Revision, until: Revision) -> Result<Vec<RevisionEvents>, HistoryError> {
        if from < self.first() {
            return Err(HistoryError::Compacted { floor: self.first() });
        }

        let mut batch = Vec::new();
        let mut bytes = 0;
        for revision in self.from(from).take(BATCH_REVISIONS_MAX) {
            bytes += revision.bytes;
            // The first revision may have any size, because the reader could otherwise never get past it.
            let fits = bytes <= BATCH_BYTES_MAX || revision.number == from;
            if revision.number > until || !fits {
                break;
            }
            batch.push(revision.clone());
        }
        Ok(batch)
    }
}
