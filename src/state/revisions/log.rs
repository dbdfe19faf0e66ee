//! Ring buffer of the last revisions.

use std::collections::VecDeque;

use super::HistoryError;
use super::event::{self, RevisionEvents};
use crate::base::model::event::{Effect, PREFETCHED};
use crate::base::node::Node;
use crate::state::tree::v3::Revision;
use crate::state::watch::HistoryLimits;

/// Maximum number of revisions in a batch. The value is etcd's.
const BATCH_REVISIONS_MAX: usize = 1_000;

/// Maximum size of a batch in bytes, unless it is one revision. gRPC clients refuse messages over 4 MiB by default.
pub const BATCH_BYTES_MAX: usize = 1 << 20;

/// The last revisions, oldest first and without a gap.
///
/// The newest revision stays whatever the limits are: clients start to watch at the revision of their last read.
#[derive(Debug, Default)]
pub struct RevisionLog {
    limits: HistoryLimits,
    revisions: VecDeque<RevisionEvents>,
    bytes: usize,
}

impl RevisionLog {
    /// Creates the log of a tree at the revision `last`, from the revisions of its snapshot.
    pub fn restore(limits: HistoryLimits, last: Revision, revisions: Vec<RevisionEvents>) -> Self {
        let mut log = Self { limits, ..Self::default() };
        let possible = revisions.into_iter().filter(|revision| (1..=last).contains(&revision.number));
        possible.for_each(|revision| log.push(revision));
        log.advance_to(last);
        log
    }

    /// Adds the revisions in `effects`, after which the tree is at `revision`.
    pub fn record(&mut self, effects: &[Effect], revision: Revision) {
        event::revisions(effects).for_each(|revision| self.push(revision));
        self.advance_to(revision);
    }

    /// Adds a revision, and drops the oldest ones that exceed the limits.
    ///
    /// A gap clears the log: to the clients of a store that was restored here, its numbers stand for other revisions.
    pub(super) fn push(&mut self, revision: RevisionEvents) {
        if revision.number != self.last() + 1 {
            (self.revisions, self.bytes) = Default::default();
        }
        self.bytes += revision.bytes;
        self.revisions.push_back(revision);
        while self.revisions.len() > 1
            && (self.revisions.len() > self.limits.revisions || self.bytes > self.limits.bytes)
            && let Some(oldest) = self.revisions.pop_front()
        {
            self.bytes -= oldest.bytes;
            if oldest.number % PREFETCHED as Revision == 0 {
                let firsts =
                    self.revisions.iter().take(PREFETCHED).filter_map(|revision| revision.events().first());
                firsts.flat_map(|event| [&event.file, &event.previous]).flatten().for_each(Node::prefetch);
            }
        }
    }

    /// Follows a tree that has reached `revision` without an event, because v3 was enabled or a backup restored.
    pub(super) fn advance_to(&mut self, revision: Revision) {
        if revision > self.last() {
            self.push(RevisionEvents::new(revision, Vec::new()));
        }
    }

    /// Oldest revision; 0 without v3.
    pub(super) fn first(&self) -> Revision {
        self.revisions.front().map_or(0, |revision| revision.number)
    }

    /// Newest revision; 0 without v3.
    pub(super) fn last(&self) -> Revision {
        self.revisions.back().map_or(0, |revision| revision.number)
    }

    /// Iterates over the revisions from `number` on.
    pub(super) fn from(&self, number: Revision) -> impl Iterator<Item = &RevisionEvents> {
        let skipped = usize::try_from(number.max(self.first()) - self.first()).unwrap_or(usize::MAX);
        self.revisions.range(skipped.min(self.revisions.len())..)
    }

    /// Returns the first revisions from `from` to `until`, as many as fit into a batch.
    pub(super) fn batch(&self, from: Revision, until: Revision) -> Result<Vec<RevisionEvents>, HistoryError> {
        if from < self.first() {
            return Err(HistoryError::Compacted { floor: self.first() });
        }
        let mut bytes = 0;
        let fits = |revision: &&RevisionEvents| {
            bytes += revision.bytes;
            revision.number <= until && (bytes <= BATCH_BYTES_MAX || revision.number == from)
        };
        Ok(self.from(from).take(BATCH_REVISIONS_MAX).take_while(fits).cloned().collect())
    }
}
