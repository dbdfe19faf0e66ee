//! Iteration over children in order.

use std::slice;

use super::Named;
use super::inner::Branch;
use super::leaf::LeafSlot;
use super::page::Page;

/// An iterator over a directory's children, sorted by name. Cloning it is cheap, because it stores only one
/// position per level of the B+-tree.
pub(crate) struct Iter<'a, T> {
    /// For each inner page from the root down to the current leaf, the branches that have not been visited
    /// yet.
    above: Vec<slice::Iter<'a, Branch<T>>>,
    pub(super) items: PageItems<'a, T>,
}

/// Remaining children of the current page.
pub(super) enum PageItems<'a, T> {
    Small(slice::Iter<'a, Option<T>>),
    Leaf(slice::Iter<'a, LeafSlot<T>>),
}

impl<'a, T: Named + Clone> Iter<'a, T> {
    pub(super) fn new(root: Option<&'a Page<T>>) -> Self {
        let mut iter = Self::empty();
        if let Some(root) = root {
            iter.enter(root);
        }
        iter
    }
}

impl<'a, T> Iter<'a, T> {
    pub(crate) fn empty() -> Self {
        Self { above: Vec::new(), items: PageItems::Small([].iter()) }
    }

    /// Descends into `page`, so that the iterator returns its children next.
    pub(super) fn enter(&mut self, page: &'a Page<T>) {
        match page {
            Page::Small(small) => self.items = PageItems::Small(small.0.iter()),
            Page::Leaf(leaf) => self.items = PageItems::Leaf(leaf.slots.iter()),
            Page::Inner(inner) => self.above.push(inner.branches.iter()),
        }
    }

    /// Descends into `page`, and skips the first `position` children below it.
    pub(super) fn enter_at(&mut self, mut page: &'a Page<T>, mut position: usize)
    where
        T: Named + Clone,
    {
        while let Page::Inner(inner) = page {
            // Skip the branches that end before the wanted child.
            let mut passed = 0;
            while let Some(branch) = inner.branches.get(passed)
                && branch.page.len() <= position
            {
                position -= branch.page.len();
                passed += 1;
            }
            let Some(branch) = inner.branches.get(passed) else { return };
            self.above.push(inner.branches[passed + 1..].iter());
            page = &branch.page;
        }

        match page {
            Page::Small(small) => {
                self.items = PageItems::Small(small.0.get(position..).unwrap_or_default().iter())
            }
            Page::Leaf(leaf) => {
                self.items = PageItems::Leaf(leaf.slots.get(position..).unwrap_or_default().iter())
            }
            Page::Inner(_) => unreachable!("the loop ends at a small page or a leaf"),
        }
    }

    /// Descends into `page`, and skips the children whose names are less than `name`.
    pub(super) fn enter_at_name(&mut self, page: &'a Page<T>, name: &[u8])
    where
        T: Named + Clone,
    {
        match page {
            Page::Small(small) => self.enter_at(page, small.find(name).unwrap_or_else(|position| position)),
            Page::Leaf(leaf) => self.enter_at(page, leaf.slots.partition_point(|slot| slot.name() < name)),
            Page::Inner(inner) => {
                let route = inner.route(name);
                self.above.push(inner.branches[route + 1..].iter());
                self.enter_at_name(&inner.branches[route].page, name);
            }
        }
    }

    /// Returns the next page that was not entered yet. All children of the current page must have been
    /// returned.
    pub(super) fn next_branch(&mut self) -> Option<&'a Branch<T>> {
        loop {
            match self.above.last_mut()?.next() {
                Some(branch) => return Some(branch),
                None => self.above.pop(),
            };
        }
    }
}

impl<'a, T> Iterator for Iter<'a, T> {
    type Item = &'a T;

    fn next(&mut self) -> Option<&'a T> {
        loop {
            if let Some(child) = self.items.next() {
                return Some(child);
            }
            let branch = self.next_branch()?;
            self.enter(&branch.page);
        }
    }

    /// Overridden to run one tight loop per page, which is twice as fast as calling `next` repeatedly.
    fn fold<B, F: FnMut(B, &'a T) -> B>(mut self, mut result: B, mut add: F) -> B {
        loop {
            result = match std::mem::replace(&mut self.items, PageItems::Small([].iter())) {
                PageItems::Small(children) => children.flatten().fold(result, &mut add),
                PageItems::Leaf(slots) => slots.fold(result, |result, slot| add(result, &slot.child)),
            };
            let Some(branch) = self.next_branch() else { return result };
            self.enter(&branch.page);
        }
    }
}

impl<T> Clone for Iter<'_, T> {
    fn clone(&self) -> Self {
        Self { above: self.above.clone(), items: self.items.clone() }
    }
}

impl<'a, T> PageItems<'a, T> {
    pub(super) fn next(&mut self) -> Option<&'a T> {
        match self {
            Self::Small(children) => children.next()?.as_ref(),
            Self::Leaf(slots) => slots.next().map(|slot| &slot.child),
        }
    }
}

impl<T> Clone for PageItems<'_, T> {
    fn clone(&self) -> Self {
        match self {
            Self::Small(children) => Self::Small(children.clone()),
            Self::Leaf(slots) => Self::Leaf(slots.clone()),
        }
    }
}
