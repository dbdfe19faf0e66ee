//! Children of a directory by name: a copy-on-write B+-tree.
//!
//! ```text
//!   Children ──► nothing                                          an empty directory
//!            ──► Small   │ child │ child │ child │   │            up to 4, in one allocation
//!            ──► Leaf    │ prefix child │ prefix child │ …        up to 64
//!            ──► Inner   │ prefix low page │ prefix low page │ …  up to 32 pages below, Inner or Leaf
//! ```
//! Pages are in `Arc`s. A write changes pages in place if no other map shares them, and copies the pages on
//! its path otherwise. So cloning a map increments one reference count, and the first write after that copies
//! one page for each level, whatever the size of the directory.
//!
//! Names are stored only in the children. Beside each child, its leaf has a *prefix*: the eight bytes of the
//! name after the first `skip` bytes, which all names of the page share. Most comparisons need only the
//! prefixes and do not access the children's memory. This holds even if all names start alike, as the
//! numbered keys of a queue do. Inner pages contain the shortest texts that separate the pages below (`low`),
//! not names, so a removal does not change them.
//!
//! Invariants:
//!
//! - Names are in bytewise order, and all leaves have the same depth.
//! - `low <= names below < low of the next branch`. The first `low` of an inner page is the `low` of its own
//!   branch in the page above, and empty at the root.
//! - The names of a page share their first `skip` bytes. In an inner page, this holds for each `low` except
//!   the first.
//! - No page is empty. A `SmallPage` is always the root. An inner root has at least two branches.
//! - After a removal, a page is merged with a neighbour under the same parent if both together fill at most
//!   half a page. So pages stay more than a quarter full on average. If names are inserted in order, pages
//!   are nearly full.

mod diff;
mod inner;
mod iter;
mod leaf;
mod name_prefix;
mod page;
mod small_page;

#[cfg(test)]
mod tests;

use std::sync::Arc;

pub(crate) use iter::Iter;

use diff::Differences;
use inner::Inner;
use page::{Inserted, Page, Place};
use small_page::SmallPage;

/// Value with a name. The name has no zero byte and must not change while the value is in a map.
pub(crate) trait Named {
    /// The name.
    fn name(&self) -> &str;
}

/// Ordered map from names to children. Cloning it increments one reference count.
///
/// It has the size of one pointer, because every node contains this field and most nodes are files.
#[derive(Clone)]
pub(crate) struct Children<T>(Option<Arc<Page<T>>>);

impl<T> Default for Children<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Named + Clone> Children<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.as_deref().map_or(0, Page::len)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&T> {
        self.0.as_deref()?.get(name.as_bytes())
    }

    /// Returns the child with this name for a change. Its name must stay the same. Shared pages on the path
    /// are copied.
    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut T> {
        Page::get_mut(self.0.as_mut()?, name.as_bytes())
    }

    /// Returns the last child in order.
    pub(crate) fn last(&self) -> Option<&T> {
        self.0.as_deref()?.last()
    }

    /// Inserts `child`. Returns the previous child with this name.
    pub(crate) fn insert(&mut self, child: T) -> Option<T> {
        self.insert_at(child, Place::Edge)
    }

    /// Does the same as [`Children::insert`], but is faster if the name sorts after all others. A map that is
    /// built in order has full pages.
    pub(crate) fn append(&mut self, child: T) -> Option<T> {
        let is_greatest = self.last().is_none_or(|last| last.name() < child.name());
        self.insert_at(child, if is_greatest { Place::End } else { Place::Edge })
    }

    fn insert_at(&mut self, child: T, place: Place) -> Option<T> {
        let Some(root) = &mut self.0 else {
            self.0 = Some(Arc::new(Page::Small(SmallPage::new(child))));
            return None;
        };
        match Page::insert(root, child, place) {
            Inserted::Replaced(previous) => Some(previous),
            Inserted::Added(None) => None,
            Inserted::Added(Some(right)) => {
                let left = Arc::clone(root);
                self.0 = Some(Arc::new(Page::Inner(Inner::over(left, right))));
                None
            }
        }
    }

    /// Removes and returns the child with this name. Shared pages on the path are copied.
    pub(crate) fn remove(&mut self, name: &str) -> Option<T> {
        let root = self.0.as_mut()?;
        let removed = Page::remove(root, name.as_bytes())?;
        while let Some(only) = root.only_branch() {
            *root = only;
        }
        if root.width() == 0 {
            self.0 = None;
        } else if let Some(small) = root.as_small_page() {
            *root = Arc::new(Page::Small(small));
        }
        Some(removed)
    }

    /// Iterates over all children, sorted by name in bytewise order.
    pub(crate) fn iter(&self) -> Iter<'_, T> {
        Iter::new(self.0.as_deref())
    }

    /// Iterates over the children from `position` on, in order. Finding the position takes one step for each
    /// level.
    pub(crate) fn iter_from(&self, position: usize) -> Iter<'_, T> {
        let mut iter = Iter::empty();
        if let Some(root) = self.0.as_deref() {
            iter.enter_at(root, position);
        }
        iter
    }

    /// Iterates over the children whose name is not less than `name`, in order. `name` may be any bytes.
    pub(crate) fn seek(&self, name: &[u8]) -> Iter<'_, T> {
        let mut iter = Iter::empty();
        if let Some(root) = self.0.as_deref() {
            iter.enter_at_name(root, name);
        }
        iter
    }

    /// Compares two maps. Yields the two children of each name, in order, but skips pages that both maps
    /// share.
    ///
    /// If one map is a clone of the other with a few changes, this visits little more than the changes.
    /// Children in pages that are not shared are yielded even if they are equal.
    pub(crate) fn differences<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = (Option<&'a T>, Option<&'a T>)> {
        Differences::new(self.0.as_ref(), other.0.as_ref())
    }
}

impl<T: Named + Clone + PartialEq> PartialEq for Children<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.differences(other).all(|(mine, theirs)| mine == theirs)
    }
}

impl<T: Named + Clone + Eq> Eq for Children<T> {}
