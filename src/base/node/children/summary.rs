//! [`Summary`]: the newest index and the number of nodes in a subtree, which tell whether it has changed.
//!
//! Each branch caches its summary until a write passes through it. So after a few writes, summarizing a large directory
//! visits only a few pages. That matters because the tree's lock is held meanwhile.

use std::sync::atomic::{AtomicU64, Ordering};

use super::Children;
use super::page::Page;
use crate::base::model::ids::Index;
use crate::base::node::Node;

/// Filling a cache is a recursive call. Deeper branches are not cached, so that the stack stays small.
const RECURSION_DEPTH_MAX: usize = 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The greatest `modified` index.
    pub(crate) newest: Index,
    pub(crate) nodes: u64,
}

impl Summary {
    fn add(&mut self, other: Self) {
        self.newest = self.newest.max(other.newest);
        self.nodes += other.nodes;
    }
}

/// The summary of a branch, or zero nodes if it is unknown. Threads that fill it at the same time store the same values.
#[derive(Default)]
pub(super) struct SummaryCache {
    newest: AtomicU64,
    nodes: AtomicU64,
}

impl SummaryCache {
    fn get(&self) -> Option<Summary> {
        let nodes = self.nodes.load(Ordering::Acquire);
        (nodes > 0).then(|| Summary { newest: Index::new(self.newest.load(Ordering::Relaxed)), nodes })
    }

    fn fill(&self, summary: Summary) -> Summary {
        self.newest.store(summary.newest.get(), Ordering::Relaxed);
        self.nodes.store(summary.nodes, Ordering::Release);
        summary
    }

    pub(super) fn clear(&mut self) {
        *self.nodes.get_mut() = 0;
    }
}

impl Clone for SummaryCache {
    fn clone(&self) -> Self {
        let copy = Self::default();
        copy.fill(self.get().unwrap_or_default());
        copy
    }
}

impl Children<Node> {
    /// Summarizes these children and everything below them.
    pub(crate) fn summary(&self) -> Summary {
        self.0.as_deref().map_or_else(Summary::default, |root| summarize(root, 0))
    }
}

fn summarize(root: &Page<Node>, depth: usize) -> Summary {
    let mut total = Summary::default();
    let mut unvisited = Vec::new();
    let mut next = Some(root);
    while let Some(page) = next {
        let mut visit = |child| {
            total.add(Summary { newest: Node::modified(child), nodes: 1 });
            unvisited.extend(child.entries().and_then(|children| children.0.as_deref()));
        };
        match page {
            Page::Small(small) => small.0.iter().flatten().for_each(visit),
            Page::Leaf(leaf) => leaf.slots.iter().for_each(|slot| visit(&slot.child)),
            Page::Inner(inner) if depth == RECURSION_DEPTH_MAX => {
                unvisited.extend(inner.branches.iter().map(|branch| &*branch.page));
            }
            Page::Inner(inner) => {
                for branch in &inner.branches {
                    let fill = || branch.summary.fill(summarize(&branch.page, depth + 1));
                    total.add(branch.summary.get().unwrap_or_else(fill));
                }
            }
        }
        next = unvisited.pop();
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::model::random::Random;
    use crate::store::Store;

    fn assert_is_right(root: &Node) {
        let newest = root.descendants_with_hidden().map(Node::modified).max().unwrap_or_default();
        let nodes = root.descendants_with_hidden().count() as u64;
        assert_eq!(root.entries().unwrap().summary(), Summary { newest, nodes });
    }

    #[test]
    fn no_write_leaves_a_stale_summary() {
        const NAMES: u64 = 3_000;
        let mut random = Random::new(1);
        let store = Store::in_memory();
        let mut views = Vec::new();

        // The directory grows to three levels of pages, and shrinks again.
        for step in 0..8 * NAMES {
            let entry = format!("/table/{}", random.below(NAMES));
            if step > 2 * NAMES || random.one_in(8) {
                let _ = store.remove(entry).recursive().send();
            } else {
                store.set(format!("{entry}/{}", random.below(3)), step).unwrap();
            }
            let view = store.view();
            view.root().entries().unwrap().summary();
            if random.one_in(200) {
                assert_is_right(view.root());
                views.push(view);
            }
        }
        views.iter().for_each(|view| assert_is_right(view.root()));
    }

    #[test]
    fn branches_below_the_deepest_cache_count() {
        let store = Store::in_memory();
        for depth in 1..RECURSION_DEPTH_MAX + 4 {
            for name in 0..100 {
                store.set(format!("{}/{name}", "/d".repeat(depth)), "").unwrap();
            }
        }
        assert_is_right(store.view().root());
    }
}
