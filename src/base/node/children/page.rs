//! Functions that all three kinds of pages have.

use std::sync::Arc;

use super::Named;
use super::inner::{BRANCHES_MAX, Branch, Inner};
use super::leaf::{Leaf, SLOTS_MAX};
use super::small_page::{SMALL_PAGE_MAX, SmallPage};

/// Page of the B+-tree.
#[derive(Clone)]
pub(super) enum Page<T> {
    Small(SmallPage<T>),
    Leaf(Leaf<T>),
    Inner(Inner<T>),
}

/// Known position of a new child.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// In a page that is not the last of its level.
    Within,
    /// In the last page of its level.
    Edge,
    /// After all existing children.
    End,
}

pub(super) enum Inserted<T> {
    /// The name existed. Contains the replaced child.
    Replaced(T),
    /// The name is new. If the page was split, contains the new page to its right.
    Added(Option<Branch<T>>),
}

impl<T: Named + Clone> Page<T> {
    /// Number of children in this page and below it.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Small(small) => small.len(),
            Self::Leaf(leaf) => leaf.slots.len(),
            Self::Inner(inner) => inner.len,
        }
    }

    /// Number of children or branches in this page itself.
    pub(super) fn width(&self) -> usize {
        match self {
            Self::Small(small) => small.len(),
            Self::Leaf(leaf) => leaf.slots.len(),
            Self::Inner(inner) => inner.branches.len(),
        }
    }

    /// Maximum width of this kind of page.
    pub(super) fn width_max(&self) -> usize {
        match self {
            Self::Small(_) => SMALL_PAGE_MAX,
            Self::Leaf(_) => SLOTS_MAX,
            Self::Inner(_) => BRANCHES_MAX,
        }
    }

    /// Number of levels below.
    pub(super) fn height(&self) -> u16 {
        match self {
            Self::Small(_) | Self::Leaf(_) => 0,
            Self::Inner(inner) => inner.height,
        }
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&T> {
        let mut page = self;
        loop {
            match page {
                Self::Small(small) => return small.get(name),
                Self::Leaf(leaf) => return leaf.get(name),
                Self::Inner(inner) => page = &inner.branches[inner.route(name)].page,
            }
        }
    }

    pub(super) fn get_mut<'a>(mut page: &'a mut Arc<Self>, name: &[u8]) -> Option<&'a mut T> {
        loop {
            match Arc::make_mut(page) {
                Self::Small(small) => return small.get_mut(name),
                Self::Leaf(leaf) => return leaf.get_mut(name),
                Self::Inner(inner) => {
                    let route = inner.route(name);
                    page = &mut inner.branches[route].page;
                }
            }
        }
    }

    pub(super) fn last(&self) -> Option<&T> {
        let mut page = self;
        loop {
            match page {
                Self::Small(small) => return small.last(),
                Self::Leaf(leaf) => return leaf.slots.last().map(|slot| &slot.child),
                Self::Inner(inner) => page = &inner.branches.last()?.page,
            }
        }
    }

    pub(super) fn insert(page: &mut Arc<Self>, child: T, place: Place) -> Inserted<T> {
        let page = Arc::make_mut(page);
        if let Self::Small(small) = page
            && small.is_full()
            && small.get(child.name().as_bytes()).is_none()
        {
            *page = Self::Leaf(small.take_leaf());
        }
        match page {
            Self::Small(small) => small.insert(child).map_or(Inserted::Added(None), Inserted::Replaced),
            Self::Leaf(leaf) => leaf.insert(child, place),
            Self::Inner(inner) => inner.insert(child, place),
        }
    }

    /// Removes the child with this name. The page may be too narrow or empty after that.
    pub(super) fn remove(page: &mut Arc<Self>, name: &[u8]) -> Option<T> {
        match Arc::make_mut(page) {
            Self::Small(small) => small.remove(name),
            Self::Leaf(leaf) => leaf.remove(name),
            Self::Inner(inner) => inner.remove(name),
        }
    }

    /// Appends the content of `right`, the next page of the same height, to `left`.
    pub(super) fn merge(left: &mut Arc<Self>, right: Arc<Self>) {
        match (Arc::make_mut(left), Arc::unwrap_or_clone(right)) {
            (Self::Leaf(left), Self::Leaf(right)) => left.append_page(right),
            (Self::Inner(left), Self::Inner(right)) => left.append_page(right),
            _ => unreachable!("neighbours have the same kind"),
        }
    }

    /// Returns the page below if this is an inner page with a single branch.
    pub(super) fn only_branch(&self) -> Option<Arc<Self>> {
        match self {
            Self::Inner(inner) if inner.branches.len() == 1 => Some(Arc::clone(&inner.branches[0].page)),
            _ => None,
        }
    }

    /// Returns the children of a leaf as a small page, if they fill at most half of it.
    pub(super) fn as_small_page(&self) -> Option<SmallPage<T>> {
        match self {
            Self::Leaf(leaf) if leaf.slots.len() <= SMALL_PAGE_MAX / 2 => {
                let mut children = leaf.slots.iter().map(|slot| slot.child.clone());
                Some(SmallPage(std::array::from_fn(|_| children.next())))
            }
            _ => None,
        }
    }
}

/// Returns the position at which to split a full page of `width`, for a new item at `position`.
///
/// This is the middle, unless names seem to arrive in order. Then the side that will not grow stays full, or
/// nearly full if it is not the last page. A few existing names beyond the new one do not hide the order.
pub(super) fn split_point(position: usize, width: usize, place: Place) -> usize {
    let margin = width / 16;
    if position == width && place != Place::Within {
        width
    } else if position >= width - margin {
        width - margin
    } else if position <= margin {
        margin
    } else {
        width / 2
    }
}
