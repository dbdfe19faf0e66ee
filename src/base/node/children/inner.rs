//! Inner pages: they lead to the page that contains a name.

use std::cmp::Ordering;
use std::sync::Arc;

use super::Named;
use super::name_prefix::{prefix, shared};
use super::page::{Inserted, Page, Place, split_point};

/// Maximum number of pages below an inner page: 1 KiB of branches.
pub(super) const BRANCHES_MAX: usize = 32;

/// Pages in the order of their names.
#[derive(Clone)]
pub(super) struct Inner<T> {
    /// Number of children below this page.
    pub(super) len: usize,
    /// Number of bytes that each `low` except the first shares. The prefixes follow after them.
    pub(super) skip: u16,
    /// Number of levels below. Each page below has a height that is one less.
    pub(super) height: u16,
    pub(super) branches: Vec<Branch<T>>,
}

/// Page with the lower bound of its names.
#[derive(Clone)]
pub(super) struct Branch<T> {
    /// Prefix of `low`. Not used in the first branch of an inner page.
    pub(super) prefix: u64,
    /// Lower bound: names in this page are not less, and names in the previous page are less.
    pub(super) low: Arc<[u8]>,
    pub(super) page: Arc<Page<T>>,
}

impl<T> Branch<T> {
    /// Creates a branch. Its prefix is set when it is inserted.
    pub(super) fn new(low: Arc<[u8]>, page: Arc<Page<T>>) -> Self {
        Self { prefix: 0, low, page }
    }
}

impl<T: Named + Clone> Branch<T> {
    /// Sets the lower bound of this page, and of the first page in each level below.
    fn set_low(&mut self, low: &Arc<[u8]>) {
        self.low = Arc::clone(low);
        // Leaves have no lower bounds, so they can stay shared.
        if self.page.height() > 0
            && let Page::Inner(inner) = Arc::make_mut(&mut self.page)
        {
            inner.branches[0].set_low(low);
        }
    }
}

impl<T: Named + Clone> Inner<T> {
    /// Creates a root above the two pages that result from a split of the old root.
    pub(super) fn over(left: Arc<Page<T>>, right: Branch<T>) -> Self {
        Self::new(left.height() + 1, vec![Branch::new(Arc::default(), left), right])
    }

    fn new(height: u16, branches: Vec<Branch<T>>) -> Self {
        let len = branches.iter().map(|branch| branch.page.len()).sum();
        let mut inner = Self { len, skip: 0, height, branches };
        inner.fit_skip();
        inner
    }

    /// Returns the position of the branch that contains `name` or the place for it.
    pub(super) fn route(&self, name: &[u8]) -> usize {
        let later = &self.branches[1..];
        let skip = usize::from(self.skip);
        if skip > 0 {
            let begin = &name[..skip.min(name.len())];
            match begin.cmp(&later[0].low[..skip]) {
                Ordering::Less => return 0,
                Ordering::Equal => {}
                Ordering::Greater => return later.len(),
            }
        }
        let prefix = prefix(name, self.skip);
        later.partition_point(|branch| {
            branch.prefix < prefix || branch.prefix == prefix && *branch.low <= *name
        })
    }

    pub(super) fn insert(&mut self, child: T, place: Place) -> Inserted<T> {
        let last = self.branches.len() - 1;
        let route = if place == Place::End { last } else { self.route(child.name().as_bytes()) };
        let place = if route == last { place } else { Place::Within };
        let inserted = Page::insert(&mut self.branches[route].page, child, place);
        let Inserted::Added(split) = inserted else { return inserted };
        self.len += 1;
        Inserted::Added(split.and_then(|right| self.add(route + 1, right, place)))
    }

    /// Inserts a branch at `position`. If that splits the page, returns the new page to the right.
    fn add(&mut self, position: usize, branch: Branch<T>, place: Place) -> Option<Branch<T>> {
        if self.branches.len() < BRANCHES_MAX {
            self.put(position, branch);
            return None;
        }
        let middle = split_point(position, self.branches.len(), place);
        let mut right = self.branches.split_off(middle);
        if position < middle {
            self.branches.insert(position, branch);
        } else {
            right.insert(position - middle, branch);
        }
        let right = Self::new(self.height, right);
        self.len -= right.len;
        self.branches.shrink_to_fit();
        self.fit_skip();
        Some(Branch::new(Arc::clone(&right.branches[0].low), Arc::new(Page::Inner(right))))
    }

    /// Inserts a branch at `position`, which is not the first one. The page must not be full.
    fn put(&mut self, position: usize, mut branch: Branch<T>) {
        branch.prefix = prefix(&branch.low, self.skip);
        let begins_alike =
            self.branches.get(1).is_some_and(|second| shared(&second.low, &branch.low) >= self.skip);
        let is_like = |neighbour: &Branch<T>| neighbour.prefix == branch.prefix;
        let is_ambiguous = self.branches.get(position).is_some_and(is_like)
            || position > 1 && is_like(&self.branches[position - 1]);
        self.branches.reserve_exact(1);
        self.branches.insert(position, branch);
        if !begins_alike || is_ambiguous {
            self.fit_skip();
        }
    }

    pub(super) fn remove(&mut self, name: &[u8]) -> Option<T> {
        let route = self.route(name);
        let removed = Page::remove(&mut self.branches[route].page, name)?;
        self.len -= 1;
        self.rebalance(route);
        Some(removed)
    }

    /// Removes the page at `position` if it is empty. Merges it with a neighbour if both together fill at
    /// most half a page.
    fn rebalance(&mut self, position: usize) {
        let width = self.width(position);
        if width == 0 {
            self.drop_branch(position);
        } else if width < self.branches[position].page.width_max() / 2 {
            let fits = |&left: &usize| {
                left + 1 < self.branches.len()
                    && self.width(left) + self.width(left + 1) <= self.branches[left].page.width_max() / 2
            };
            if let Some(left) = (position.saturating_sub(1)..=position).find(fits) {
                let right = self.branches.remove(left + 1);
                Page::merge(&mut self.branches[left].page, right.page);
                self.fit_skip();
            }
        }
    }

    fn width(&self, position: usize) -> usize {
        self.branches[position].page.width()
    }

    fn drop_branch(&mut self, position: usize) {
        let dropped = self.branches.remove(position);
        if position == 0
            && let Some(first) = self.branches.first_mut()
        {
            // Names of the removed page's range now belong to this page.
            first.set_low(&dropped.low);
        }
        self.fit_skip();
    }

    /// Appends the content of `right`, the next page.
    pub(super) fn append_page(&mut self, right: Self) {
        self.len += right.len;
        self.branches.extend(right.branches);
        self.fit_skip();
    }

    /// Sets `skip` to the number of bytes that each `low` except the first shares, and updates the prefixes.
    fn fit_skip(&mut self) {
        self.skip = match &self.branches[..] {
            [_, second, .., last] => shared(&second.low, &last.low),
            _ => 0,
        };
        for branch in &mut self.branches {
            branch.prefix = prefix(&branch.low, self.skip);
        }
    }
}
