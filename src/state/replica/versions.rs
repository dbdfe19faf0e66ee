//! [`Versions`]: the content of a directory after each command that changes it.
//!
//! A watch delivers a transaction one change at a time, and does not tell where it ends. Two successive versions do, and
//! they share everything that has not changed.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::base::model::event::Effect;
use crate::base::model::ids::Index;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::state::tree::Tree;

/// A subscriber has fallen behind if it has not taken this many versions.
const VERSIONS_MAX: usize = 4_096;

/// The same applies if these versions hold this much memory, in changed nodes and in copied pages of directories.
const BYTES_MAX: usize = 32 << 20;

/// The subscribers of a store. The writer takes their locks while it holds that of the tree.
#[derive(Default)]
pub(crate) struct Versions {
    /// Lets writes skip the lock.
    is_used: AtomicBool,
    by_dir: Mutex<BTreeMap<Key, Subscribers>>,
}

struct Subscribers {
    dir: Key,
    queues: Vec<Arc<VersionQueue>>,
}

/// The versions that one subscriber has yet to take.
#[derive(Default)]
pub(crate) struct VersionQueue(Mutex<Backlog>);

#[derive(Default)]
struct Backlog {
    versions: VecDeque<(Version, usize)>,
    bytes: usize,
    /// Whether later versions are missing. The subscriber frees the useless ones, because the writer holds the tree's lock.
    has_gap: bool,
}

/// An index between two commands, and the node at that index.
pub(crate) type Version = (Index, Option<Node>);

/// The subscriber has missed versions. It has to read the tree, and ignore the versions up to that index.
pub(crate) struct FellBehind;

impl Versions {
    /// Starts to record the versions of `dir`. A subsequent read of the tree shows all versions that are left out.
    pub(crate) fn subscribe(&self, dir: &Key) -> Arc<VersionQueue> {
        let queue = Arc::<VersionQueue>::default();
        let mut by_dir = self.by_dir.lock();
        let subscribers =
            by_dir.entry(dir.clone()).or_insert_with(|| Subscribers { dir: dir.clone(), queues: Vec::new() });
        subscribers.queues.push(Arc::clone(&queue));
        self.is_used.store(true, Ordering::Relaxed);
        queue
    }

    /// Ends a subscription.
    pub(crate) fn unsubscribe(&self, dir: &Key, queue: &Arc<VersionQueue>) {
        let mut by_dir = self.by_dir.lock();
        let Some(subscribers) = by_dir.get_mut(dir) else { return };
        subscribers.queues.retain(|other| !Arc::ptr_eq(other, queue));
        if subscribers.queues.is_empty() {
            by_dir.remove(dir);
        }
        self.is_used.store(!by_dir.is_empty(), Ordering::Relaxed);
    }

    /// Records the directories that the `effects` of one command have changed in `tree`.
    #[inline]
    pub(super) fn record(&self, tree: &Tree, effects: &[Effect]) {
        if self.is_used.load(Ordering::Relaxed) {
            self.record_for_subscribers(tree, effects);
        }
    }

    fn record_for_subscribers(&self, tree: &Tree, effects: &[Effect]) {
        let by_dir = self.by_dir.lock();
        let changes = || effects.iter().map(|effect| &effect.change).filter(|change| !change.refresh);
        let changed_bytes: usize = changes().map(|change| change.bytes()).sum();
        let mut recorded = BTreeSet::new();

        for Subscribers { dir, queues } in
            changes().flat_map(|change| key::nested_values(&by_dir, change.key()))
        {
            if recorded.insert(dir) {
                let version = (tree.index(), tree.root().descendant(dir).cloned());
                let paths = changes().filter_map(|change| key::below(change.key(), dir));
                let page_bytes =
                    LazyCell::new(|| version.1.as_ref().map_or(0, |dir| dir.page_bytes_to(paths)));
                queues.iter().for_each(|queue| queue.push(&version, changed_bytes, || *page_bytes));
            }
        }
    }

    /// Tells all subscribers that they have missed versions, because the tree was replaced.
    pub(super) fn note_gap(&self) {
        let by_dir = self.by_dir.lock();
        for queue in by_dir.values().flat_map(|subscribers| &subscribers.queues) {
            queue.0.lock().has_gap = true;
        }
    }
}

impl VersionQueue {
    fn push(&self, version: &Version, changed_bytes: usize, page_bytes: impl FnOnce() -> usize) {
        let mut backlog = self.0.lock();
        backlog.has_gap |= backlog.versions.len() == VERSIONS_MAX || backlog.bytes > BYTES_MAX;
        if backlog.has_gap {
            return;
        }
        // A subscriber that keeps up spares the writer the walk through the pages.
        let bytes = changed_bytes + if backlog.versions.is_empty() { 0 } else { page_bytes() };
        backlog.versions.push_back((version.clone(), bytes));
        backlog.bytes += bytes;
    }

    /// Takes the oldest version. After an error, the recording begins again.
    pub(crate) fn pop(&self) -> Result<Option<Version>, FellBehind> {
        let mut backlog = self.0.lock();
        if backlog.has_gap {
            let useless = std::mem::take(&mut *backlog);
            // The writer must not wait for this lock while the versions are freed.
            drop(backlog);
            drop(useless);
            return Err(FellBehind);
        }
        let Some((version, bytes)) = backlog.versions.pop_front() else { return Ok(None) };
        backlog.bytes -= bytes;
        Ok(Some(version))
    }
}
