//! Iteration over children in order.

use std::slice;

use super::Named;
use super::inner::Branch;
use super::leaf::Slot;
use super::page::Page;

/// Iterator over children, sorted by name. Cloning it copies one position for each level.
pub(crate) struct Iter<'a, T> {
    /// Remaining branches of the inner pages on the path, from the root on.
    pub(super) above: Vec<slice::Iter<'a, Branch<T>>>,
    pub(super) items: Items<'a, T>,
}

/// Remaining children of the current page.
pub(super) enum Items<'a, T> {
    Small(slice::Iter<'a, Option<T>>),
    Leaf(slice::Iter<'a, Slot<T>>),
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
        Self { above: Vec::new(), items: Items::Small([].iter()) }
    }

    /// Continues with the content of `page`.
    pub(super) fn enter(&mut self, page: &'a Page<T>) {
        match page {
            Page::Small(small) => self.items = Items::Small(small.0.iter()),
            Page::Leaf(leaf) => self.items = Items::Leaf(leaf.slots.iter()),
            Page::Inner(inner) => self.above.push(inner.branches.iter()),
        }
    }

    /// Continues with the child at `position` below `page`.
    pub(super) fn enter_at(&mut self, mut page: &'a Page<T>, mut position: usize)
    where
        T: Named + Clone,
    {
        while let Page::Inner(inner) = page {
            let is_before = |branch: &&Branch<T>| {
                let is_before = branch.page.len() <= position;
                position -= if is_before { branch.page.len() } else { 0 };
                is_before
            };
            let passed = inner.branches.iter().take_while(is_before).count();
            let Some(branch) = inner.branches.get(passed) else { return };
            self.above.push(inner.branches[passed + 1..].iter());
            page = &branch.page;
        }
        match page {
            Page::Small(small) => {
                self.items = Items::Small(small.0.get(position..).unwrap_or_default().iter())
            }
            Page::Leaf(leaf) => {
                self.items = Items::Leaf(leaf.slots.get(position..).unwrap_or_default().iter())
            }
            Page::Inner(_) => unreachable!("the loop ends at a small page or a leaf"),
        }
    }

    /// Continues with the first child below `page` whose name is not less than `name`.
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

    /// Runs one loop for each page, which takes half the time of repeated calls of `next`.
    fn fold<B, F: FnMut(B, &'a T) -> B>(mut self, mut result: B, mut add: F) -> B {
        loop {
            result = match std::mem::replace(&mut self.items, Items::Small([].iter())) {
                Items::Small(children) => children.flatten().fold(result, &mut add),
                Items::Leaf(slots) => slots.fold(result, |result, slot| add(result, &slot.child)),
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

impl<'a, T> Items<'a, T> {
    pub(super) fn next(&mut self) -> Option<&'a T> {
        match self {
            Self::Small(children) => children.next()?.as_ref(),
            Self::Leaf(slots) => slots.next().map(|slot| &slot.child),
        }
    }
}

impl<T> Clone for Items<'_, T> {
    fn clone(&self) -> Self {
        match self {
            Self::Small(children) => Self::Small(children.clone()),
            Self::Leaf(slots) => Self::Leaf(slots.clone()),
        }
    }
}
