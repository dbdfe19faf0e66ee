//! Ranges: the files of keys in byte order, which is not the order of the tree.
//!
//! ```text
//!   children by name    a           a-b    a0           a is a directory
//!   keys in order       a    a-b    a/x    a0           its content waits, because `-` < `/` < `0`
//! ```
//! In each directory, the file of a part sorts by the part, and the content of a child by the part and a slash. Plain
//! and escaped names are two sorted runs, which are merged. The root is the empty part among the children of `/~`.

use std::borrow::Cow;

use super::KeyRange;
use super::mapping::{self, ESCAPE, Level, RELATIVE};
use crate::base::node::{ChildIter, Node};

/// Least name after all escaped ones.
const AFTER_ESCAPED: &[u8] = b"_&";

/// Iterates over the files of the keys in `range`, in the order of the keys.
///
/// Finding the first file takes a few searches for each level. No key is built, and `count` needs no order.
pub fn range<'a, 'r>(root: &'a Node, range: &'r KeyRange) -> impl Iterator<Item = &'a Node> + use<'a, 'r> {
    if range.is_single() {
        return Files { single: mapping::get(root, &range.key), path: Vec::new(), skipped: None };
    }
    let bounds = Bounds { low: &range.key, high: (!range.is_open()).then_some(&range.end) };
    let mut top = Directory::open(root.child(RELATIVE), Level::Relative, bounds);
    top.waiting.insert(0, Child { part: Cow::default(), node: root });
    Files { single: None, path: vec![top], skipped: None }
}

/// Iterator over files. Its stack is on the heap, so the depth of the tree is not limited by the thread's stack.
struct Files<'a, 'r> {
    single: Option<&'a Node>,
    path: Vec<Directory<'a, 'r>>,
    /// While the iterator only counts: the number of keys in the directories that are wholly in the range.
    skipped: Option<usize>,
}

impl<'a> Iterator for Files<'a, '_> {
    type Item = &'a Node;

    fn next(&mut self) -> Option<&'a Node> {
        while let Some(directory) = self.path.last_mut() {
            if let Some(Child { part, node }) = directory.take_waiting() {
                let level = if node.key().is_root() { Level::Root } else { Level::Below };
                match (directory.bounds.below(&part), &mut self.skipped) {
                    (Some(Bounds { low: [], high: None }), Some(skipped)) => {
                        *skipped += count_below(node, level)
                    }
                    (Some(bounds), _) => self.path.push(Directory::open(Some(node), level, bounds)),
                    (None, _) => {}
                }
            } else if let Some(child) = directory.take_child() {
                let node = child.node;
                if node.is_dir() {
                    directory.waiting.push(child);
                }
                if let Some(file) = mapping::file_of(node) {
                    return Some(file);
                }
            } else {
                self.path.pop();
            }
        }
        self.single.take()
    }

    fn count(mut self) -> usize {
        self.skipped = Some(0);
        std::iter::from_fn(|| self.next()).count() + self.skipped.unwrap_or(0)
    }
}

/// Returns the number of keys below `directory`. Without an order, the processor loads many nodes at once.
fn count_below(directory: &Node, mut level: Level) -> usize {
    let (mut count, mut directories) = (0, vec![directory]);
    while let Some(children) = directories.pop().and_then(Node::entries) {
        children.iter().filter(|child| level.part_of(child.name()).is_some()).for_each(|child| {
            count += usize::from(mapping::file_of(child).is_some());
            directories.extend(child.is_dir().then_some(child));
        });
        level = Level::Below;
    }
    count
}

/// Bounds of a range, without the start that all keys in a directory share.
#[derive(Clone, Copy)]
struct Bounds<'r> {
    low: &'r [u8],
    /// Exclusive. `None` if the range ends after the directory.
    high: Option<&'r [u8]>,
}

impl<'r> Bounds<'r> {
    /// Returns the bounds for the content of the child `part`. `None` if all of it is outside.
    fn below(self, part: &[u8]) -> Option<Self> {
        let within = |bound: &'r [u8]| bound.strip_prefix(part)?.strip_prefix(b"/");
        let low = within(self.low).or_else(|| is_before_content(self.low, part).then_some(&[][..]))?;
        let high = self.high.and_then(within);
        let is_beyond = self.high.is_some_and(|bound| is_before_content(bound, part));
        (!is_beyond).then_some(Self { low, high })
    }
}

/// Whether `text` is less than `part` followed by a slash.
fn is_before_content(text: &[u8], part: &[u8]) -> bool {
    text.strip_prefix(part).map_or_else(|| text < part, |rest| rest.first().is_none_or(|&next| next < b'/'))
}

/// Child that v3 sees.
struct Child<'a> {
    part: Cow<'a, [u8]>,
    node: &'a Node,
}

/// Position in a directory.
struct Directory<'a, 'r> {
    bounds: Bounds<'r>,
    plain: Run<'a>,
    escaped: Run<'a>,
    /// Child directories whose content is still to come. Each part begins with the one before, and its content comes first.
    waiting: Vec<Child<'a>>,
}

impl<'a, 'r> Directory<'a, 'r> {
    fn open(node: Option<&'a Node>, level: Level, bounds: Bounds<'r>) -> Self {
        // No part has a slash, so what follows the first one decides nothing here.
        let low = bounds.low.split_inclusive(|&byte| byte == b'/').next().unwrap_or_default();
        let low_escaped = if low.is_empty() { Cow::Borrowed(ESCAPE) } else { mapping::escape(low).into() };
        let waiting = node.map_or_else(Vec::new, |node| straddling(node, level, low));
        let plain = Run::open(node, level, false, low, bounds.high);
        let escaped = Run::open(node, level, true, low_escaped.as_bytes(), bounds.high);
        Self { bounds, plain, escaped, waiting }
    }

    /// Takes the next directory whose content comes before all remaining children.
    fn take_waiting(&mut self) -> Option<Child<'a>> {
        let is_later = |run: &Run<'_>, part: &[u8]| {
            run.next.as_ref().is_none_or(|next| !is_before_content(&next.part, part))
        };
        self.waiting.pop_if(|last| is_later(&self.plain, &last.part) && is_later(&self.escaped, &last.part))
    }

    /// Takes the child with the least part.
    fn take_child(&mut self) -> Option<Child<'a>> {
        let is_escaped =
            |escaped: &Child<'_>| self.plain.next.as_ref().is_none_or(|plain| escaped.part < plain.part);
        let run = if self.escaped.next.as_ref().is_some_and(is_escaped) {
            &mut self.escaped
        } else {
            &mut self.plain
        };
        let child = run.next.take()?;
        run.advance(self.bounds.high);
        Some(child)
    }
}

/// Returns the child directories whose part is before `low`, but whose content may not be. The shortest comes first.
fn straddling<'a>(directory: &'a Node, level: Level, low: &[u8]) -> Vec<Child<'a>> {
    let begins_name = |start: &[u8]| {
        seek(Some(directory), start).next().is_some_and(|child| child.name().as_bytes().starts_with(start))
    };
    // The search ends with the longest name, so a huge bound does not take the square of its length.
    let is_possible = |part: &&[u8]| begins_name(part) || begins_name(mapping::escape(part).as_bytes());
    let parts = (0..low.len()).filter(|&end| low[end] <= b'/').map(|end| &low[..end]).take_while(is_possible);
    let directories =
        parts.filter_map(|part| directory.child(&level.name_of(part)).filter(|node| node.is_dir()));
    directories.filter_map(|node| Some(Child { part: level.part_of(node.name())?, node })).collect()
}

/// The children with plain names, or those with escaped names, in the order of their parts.
struct Run<'a> {
    directory: Option<&'a Node>,
    level: Level,
    is_escaped: bool,
    next: Option<Child<'a>>,
    rest: ChildIter<'a, Node>,
}

impl<'a> Run<'a> {
    fn open(
        directory: Option<&'a Node>,
        level: Level,
        is_escaped: bool,
        name: &[u8],
        high: Option<&[u8]>,
    ) -> Self {
        let mut run = Self { directory, level, is_escaped, next: None, rest: seek(directory, name) };
        run.advance(high);
        run
    }

    /// Finds the next child, if there is one with a part before `high`.
    fn advance(&mut self, high: Option<&[u8]>) {
        while let Some(node) = self.rest.next() {
            let name = node.name();
            if name.starts_with(ESCAPE) != self.is_escaped {
                if self.is_escaped {
                    return;
                }
                self.rest = seek(self.directory, AFTER_ESCAPED);
            } else if let Some(part) = self.level.part_of(name) {
                self.next = high.is_none_or(|high| *part < *high).then_some(Child { part, node });
                return;
            }
        }
    }
}

fn seek<'a>(directory: Option<&'a Node>, name: &[u8]) -> ChildIter<'a, Node> {
    directory.and_then(Node::entries).map_or_else(ChildIter::empty, |children| children.seek(name))
}
