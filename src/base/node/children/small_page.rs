//! The compact form of a small directory: up to four children in a plain array.

use std::cmp::Ordering;

use super::Named;
use super::leaf::Leaf;

/// The maximum number of children in a small page. An array of this size is no larger than the other variants
/// of `Page`.
pub(super) const SMALL_PAGE_MAX: usize = 4;

/// Up to [`SMALL_PAGE_MAX`] children, sorted by name, at the start of the array.
#[derive(Clone)]
pub(super) struct SmallPage<T>(pub(super) [Option<T>; SMALL_PAGE_MAX]);

impl<T: Named> SmallPage<T> {
    pub(super) fn new(child: T) -> Self {
        Self([Some(child), None, None, None])
    }

    pub(super) fn len(&self) -> usize {
        self.0.iter().flatten().count()
    }

    /// Returns `Ok` with the position of the child `name`, or `Err` with the position at which to insert it.
    pub(super) fn find(&self, name: &[u8]) -> Result<usize, usize> {
        for (position, child) in self.0.iter().flatten().enumerate() {
            match child.name().as_bytes().cmp(name) {
                Ordering::Less => {}
                Ordering::Equal => return Ok(position),
                Ordering::Greater => return Err(position),
            }
        }
        Err(self.len())
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&T> {
        self.0[self.find(name).ok()?].as_ref()
    }

    pub(super) fn get_mut(&mut self, name: &[u8]) -> Option<&mut T> {
        self.0[self.find(name).ok()?].as_mut()
    }

    pub(super) fn last(&self) -> Option<&T> {
        self.0.iter().flatten().last()
    }

    pub(super) fn is_full(&self) -> bool {
        self.0[SMALL_PAGE_MAX - 1].is_some()
    }

    /// Inserts `child`, and returns the child with the same name that it replaces, if any. If the name is
    /// new, the page must not be full.
    pub(super) fn insert(&mut self, child: T) -> Option<T> {
        match self.find(child.name().as_bytes()) {
            Ok(position) => self.0[position].replace(child),
            Err(position) => {
                debug_assert!(!self.is_full());
                self.0[position..].rotate_right(1);
                self.0[position].replace(child)
            }
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<T> {
        let position = self.find(name).ok()?;
        let removed = self.0[position].take();
        self.0[position..].rotate_left(1);
        removed
    }

    /// Moves the children to a leaf, which can hold more.
    pub(super) fn take_leaf(&mut self) -> Leaf<T> {
        Leaf::new(self.0.iter_mut().filter_map(Option::take))
    }
}
