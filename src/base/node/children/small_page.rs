//! Page of a small directory: a few children in an array, without prefixes.

use std::cmp::Ordering;

use super::Named;
use super::leaf::Leaf;

/// Maximum number of children. The page is then no larger than the headers of the other kinds.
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

    /// Returns the position of the child with this name, or the position for a new one, which may be the
    /// length.
    pub(super) fn find(&self, name: &[u8]) -> Result<usize, usize> {
        let mut children = self.0.iter().flatten().enumerate();
        let found = children.find_map(|(position, child)| match child.name().as_bytes().cmp(name) {
            Ordering::Less => None,
            Ordering::Equal => Some(Ok(position)),
            Ordering::Greater => Some(Err(position)),
        });
        found.unwrap_or_else(|| Err(self.len()))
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

    /// Inserts `child` and returns the previous child with this name. A full page accepts no new name.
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
