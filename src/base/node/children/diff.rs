//! Compares two maps and skips the pages that they share.

use std::cmp::Ordering;
use std::sync::Arc;

use super::Named;
use super::iter::Iter;
use super::page::Page;

/// An iterator that walks two maps side by side in name order, and skips the B+-tree pages that they share.
///
/// The next item of each side is either a child, or a page that has not been entered yet. If both sides are
/// at the same page, both skip it. If they are at different pages, the iterator enters the one with the
/// smaller lower bound, or the taller one if the bounds are equal. This keeps the sides aligned, so that they
/// reach a shared page at the same time.
pub(super) struct Differences<'a, T> {
    left: DiffCursor<'a, T>,
    right: DiffCursor<'a, T>,
}

struct DiffCursor<'a, T> {
    front: Option<DiffItem<'a, T>>,
    rest: Iter<'a, T>,
}

/// The next item on one side of a comparison of two maps.
enum DiffItem<'a, T> {
    Child(&'a T),
    /// Page that was not entered yet, and the lower bound of its names.
    Page(&'a [u8], &'a Arc<Page<T>>),
}

/// What the comparison of two maps does next.
enum DiffStep {
    /// Returns the next child of the selected sides.
    Yield(Sides),
    /// Descends into the next page of the selected sides.
    Enter(Sides),
    /// Skips a page or a child that both maps share.
    SkipBoth,
}

/// Selects one of the two maps that are being compared, or both.
enum Sides {
    Left,
    Right,
    Both,
}

impl<'a, T: Named + Clone> Differences<'a, T> {
    pub(super) fn new(left: Option<&'a Arc<Page<T>>>, right: Option<&'a Arc<Page<T>>>) -> Self {
        let side = |root: Option<&'a Arc<Page<T>>>| DiffCursor {
            front: root.map(|root| DiffItem::Page(&[], root)),
            rest: Iter::empty(),
        };
        Self { left: side(left), right: side(right) }
    }
}

impl<'a, T: Named + Clone> Iterator for Differences<'a, T> {
    type Item = (Option<&'a T>, Option<&'a T>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match next_step(self.left.front.as_ref(), self.right.front.as_ref())? {
                DiffStep::Yield(Sides::Left) => return Some((self.left.take(), None)),
                DiffStep::Yield(Sides::Right) => return Some((None, self.right.take())),
                DiffStep::Yield(Sides::Both) => return Some((self.left.take(), self.right.take())),
                DiffStep::Enter(Sides::Left) => self.left.enter(),
                DiffStep::Enter(Sides::Right) => self.right.enter(),
                DiffStep::Enter(Sides::Both) => {
                    self.left.enter();
                    self.right.enter();
                }
                DiffStep::SkipBoth => {
                    self.left.advance();
                    self.right.advance();
                }
            }
        }
    }
}

/// Selects the next step. Returns `None` at the end of both maps.
fn next_step<T: Named + Clone>(
    left: Option<&DiffItem<'_, T>>,
    right: Option<&DiffItem<'_, T>>,
) -> Option<DiffStep> {
    use DiffItem::{Child, Page};
    Some(match (left, right) {
        (None, None) => return None,
        (Some(Child(_)), None) => DiffStep::Yield(Sides::Left),
        (None, Some(Child(_))) => DiffStep::Yield(Sides::Right),
        (Some(Page(..)), None) => DiffStep::Enter(Sides::Left),
        (None, Some(Page(..))) => DiffStep::Enter(Sides::Right),
        (Some(Child(left)), Some(Child(right))) if left.is_same(right) => DiffStep::SkipBoth,
        (Some(Child(left)), Some(Child(right))) => match left.name().cmp(right.name()) {
            Ordering::Less => DiffStep::Yield(Sides::Left),
            Ordering::Equal => DiffStep::Yield(Sides::Both),
            Ordering::Greater => DiffStep::Yield(Sides::Right),
        },
        (Some(Child(left)), Some(Page(low, _))) if left.name().as_bytes() < *low => {
            DiffStep::Yield(Sides::Left)
        }
        (Some(Child(_)), Some(Page(..))) => DiffStep::Enter(Sides::Right),
        (Some(Page(low, _)), Some(Child(right))) if right.name().as_bytes() < *low => {
            DiffStep::Yield(Sides::Right)
        }
        (Some(Page(..)), Some(Child(_))) => DiffStep::Enter(Sides::Left),
        (Some(Page(_, left)), Some(Page(_, right))) if Arc::ptr_eq(left, right) => DiffStep::SkipBoth,
        (Some(Page(left_low, left)), Some(Page(right_low, right))) => {
            match left_low.cmp(right_low).then_with(|| right.height().cmp(&left.height())) {
                Ordering::Less => DiffStep::Enter(Sides::Left),
                Ordering::Equal => DiffStep::Enter(Sides::Both),
                Ordering::Greater => DiffStep::Enter(Sides::Right),
            }
        }
    })
}

impl<'a, T: Named> DiffCursor<'a, T> {
    /// Moves to the next item.
    fn advance(&mut self) {
        self.front = match self.rest.items.next() {
            Some(child) => Some(DiffItem::Child(child)),
            None => self.rest.next_branch().map(|branch| DiffItem::Page(&branch.low, &branch.page)),
        };
    }

    /// Moves to the next item. Returns the current one if it is a child.
    fn take(&mut self) -> Option<&'a T> {
        let front = self.front.take();
        self.advance();
        match front {
            Some(DiffItem::Child(child)) => Some(child),
            _ => None,
        }
    }

    /// Descends into the page that this side is at, so that the page's first item comes next.
    fn enter(&mut self) {
        if let Some(DiffItem::Page(_, page)) = self.front {
            self.rest.enter(page);
        }
        self.advance();
    }
}
