//! Compares two maps and skips the pages that they share.

use std::cmp::Ordering;
use std::sync::Arc;

use super::Named;
use super::iter::Iter;
use super::page::Page;

/// Iterator over two maps at once that skips shared pages.
///
/// Each side has a next item: a child, or a page that was not entered yet. If both sides have the same page,
/// both skip it. Otherwise the iterator enters the page with the lower bound `low`; if both are equal, it
/// enters the higher page. So both sides reach shared pages at the same time.
pub(super) struct Differences<'a, T> {
    left: Side<'a, T>,
    right: Side<'a, T>,
}

struct Side<'a, T> {
    front: Option<Front<'a, T>>,
    rest: Iter<'a, T>,
}

/// Next item of a map.
enum Front<'a, T> {
    Child(&'a T),
    /// Page that was not entered yet, and the lower bound of its names.
    Page(&'a [u8], &'a Arc<Page<T>>),
}

/// Next step, given the next items of both sides.
enum Step {
    Yield(Sides),
    Enter(Sides),
    SkipBoth,
}

/// Selects the left side, the right side or both.
type Sides = (bool, bool);
const LEFT: Sides = (true, false);
const RIGHT: Sides = (false, true);
const BOTH: Sides = (true, true);

impl<'a, T: Named + Clone> Differences<'a, T> {
    pub(super) fn new(left: Option<&'a Arc<Page<T>>>, right: Option<&'a Arc<Page<T>>>) -> Self {
        let side = |root: Option<&'a Arc<Page<T>>>| Side {
            front: root.map(|root| Front::Page(&[], root)),
            rest: Iter::empty(),
        };
        Self { left: side(left), right: side(right) }
    }
}

impl<'a, T: Named + Clone> Iterator for Differences<'a, T> {
    type Item = (Option<&'a T>, Option<&'a T>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match step(self.left.front.as_ref(), self.right.front.as_ref())? {
                Step::Yield((left, right)) => {
                    return Some((
                        left.then(|| self.left.take()).flatten(),
                        right.then(|| self.right.take()).flatten(),
                    ));
                }
                Step::Enter((left, right)) => {
                    if left {
                        self.left.enter();
                    }
                    if right {
                        self.right.enter();
                    }
                }
                Step::SkipBoth => {
                    self.left.advance();
                    self.right.advance();
                }
            }
        }
    }
}

/// Selects the next step. Returns `None` at the end of both maps.
fn step<T: Named + Clone>(left: Option<&Front<'_, T>>, right: Option<&Front<'_, T>>) -> Option<Step> {
    use Front::{Child, Page};
    Some(match (left, right) {
        (None, None) => return None,
        (Some(Child(_)), None) => Step::Yield(LEFT),
        (None, Some(Child(_))) => Step::Yield(RIGHT),
        (Some(Page(..)), None) => Step::Enter(LEFT),
        (None, Some(Page(..))) => Step::Enter(RIGHT),
        (Some(Child(left)), Some(Child(right))) => match left.name().cmp(right.name()) {
            Ordering::Less => Step::Yield(LEFT),
            Ordering::Equal => Step::Yield(BOTH),
            Ordering::Greater => Step::Yield(RIGHT),
        },
        (Some(Child(left)), Some(Page(low, _))) if left.name().as_bytes() < *low => Step::Yield(LEFT),
        (Some(Child(_)), Some(Page(..))) => Step::Enter(RIGHT),
        (Some(Page(low, _)), Some(Child(right))) if right.name().as_bytes() < *low => Step::Yield(RIGHT),
        (Some(Page(..)), Some(Child(_))) => Step::Enter(LEFT),
        (Some(Page(_, left)), Some(Page(_, right))) if Arc::ptr_eq(left, right) => Step::SkipBoth,
        (Some(Page(left_low, left)), Some(Page(right_low, right))) => {
            match left_low.cmp(right_low).then_with(|| right.height().cmp(&left.height())) {
                Ordering::Less => Step::Enter(LEFT),
                Ordering::Equal => Step::Enter(BOTH),
                Ordering::Greater => Step::Enter(RIGHT),
            }
        }
    })
}

impl<'a, T: Named> Side<'a, T> {
    /// Moves to the next item.
    fn advance(&mut self) {
        self.front = match self.rest.items.next() {
            Some(child) => Some(Front::Child(child)),
            None => self.rest.next_branch().map(|branch| Front::Page(&branch.low, &branch.page)),
        };
    }

    /// Moves to the next item. Returns the current one if it is a child.
    fn take(&mut self) -> Option<&'a T> {
        let front = self.front.take();
        self.advance();
        match front {
            Some(Front::Child(child)) => Some(child),
            _ => None,
        }
    }

    /// Replaces the next item, a page, by the first item in it.
    fn enter(&mut self) {
        if let Some(Front::Page(_, page)) = self.front {
            self.rest.enter(page);
        }
        self.advance();
    }
}
