//! Iterates over a range of v3 keys in byte order.
//!
//! A plain depth-first walk gives the wrong order, because some bytes sort before the slash:
//!
//! ```text
//!   children by name    a           a-b    a0           a is a directory
//!   keys in order       a    a-b    a/x    a0           a/x comes after a-b, because `-` < `/` < `0`
//! ```
//! A *part* is the text of a key between two slashes. Within a directory, a child's own key sorts by its
//! part, whereas the keys below the child sort by its part followed by a slash. The walk therefore postpones
//! each subdirectory until it has returned the siblings that sort before the subdirectory's content.
//!
//! Escaped names (see `mapping.rs`) are stored together under the prefix `_%`, rather than where their parts
//! belong. The plain and the escaped children thus form two sorted *runs*, which the walk merges.
//!
//! The walk starts in `/~`, which stores the keys without a leading slash. A key with a leading slash has an
//! empty first part, so the root is treated as a child of `/~` whose part is empty.

use std::borrow::Cow;

use super::KeyRange;
use super::mapping::{self, ESCAPE, Level, RELATIVE};
use crate::base::node::{ChildIter, Node};

/// The smallest name that sorts after all escaped names, which begin with `_%`.
const AFTER_ESCAPED: &[u8] = b"_&";

/// Iterates over the files that store the v3 keys in `range`, in the byte order of the keys.
///
/// Finding the first file takes a few searches per directory level. The iterator never builds the keys
/// themselves. Its `count` method is faster than iterating, because it can visit the files in any order.
pub fn range<'a, 'r>(root: &'a Node, range: &'r KeyRange) -> impl Iterator<Item = &'a Node> + use<'a, 'r> {
    if range.is_single() {
        return RangeFiles { single: mapping::get(root, &range.key), path: Vec::new(), skipped: None };
    }

    let high = if range.is_open() { None } else { Some(range.end.as_slice()) };
    let bounds = RelativeBounds { low: &range.key, high };
    let mut top = DirectoryCursor::open(root.child(RELATIVE), Level::Relative, bounds);

    // The first part of a key with a leading slash is empty, so the root acts as the child of `/~` with the
    // empty part.
    top.waiting.insert(0, VisibleChild { part: Cow::default(), node: root });
    RangeFiles { single: None, path: vec![top], skipped: None }
}

/// An iterator over the files of a key range. It keeps its own stack instead of recursing, so that a deep
/// tree cannot overflow the thread's stack.
struct RangeFiles<'a, 'r> {
    /// If the range is a single key, the file to return.
    single: Option<&'a Node>,
    /// The directories that are being walked, outermost first.
    path: Vec<DirectoryCursor<'a, 'r>>,
    /// `Some` only while `count` runs. Directories that lie completely within the range are then not walked
    /// in order, and the number of their keys is added here instead.
    skipped: Option<usize>,
}

impl<'a> Iterator for RangeFiles<'a, '_> {
    type Item = &'a Node;

    fn next(&mut self) -> Option<&'a Node> {
        while let Some(directory) = self.path.last_mut() {
            if let Some(VisibleChild { part, node }) = directory.take_waiting() {
                let level = if node.key().is_root() { Level::Root } else { Level::Below };
                match (directory.bounds.below(&part), &mut self.skipped) {
                    (Some(RelativeBounds { low: [], high: None }), Some(skipped)) => {
                        *skipped += count_below(node, level)
                    }
                    (Some(bounds), _) => self.path.push(DirectoryCursor::open(Some(node), level, bounds)),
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

/// Returns the number of v3 keys below `directory`. This is faster than a walk in key order, because the CPU
/// can load many nodes in parallel.
fn count_below(directory: &Node, mut level: Level) -> usize {
    let mut count = 0;
    let mut directories = vec![directory];
    while let Some(children) = directories.pop().and_then(Node::entries) {
        children.iter().filter(|child| level.part_of(child.name()).is_some()).for_each(|child| {
            count += usize::from(mapping::file_of(child).is_some());
            if child.is_dir() {
                directories.push(child);
            }
        });
        level = Level::Below;
    }
    count
}

/// The bounds of a key range relative to one directory: the prefix that all keys in the directory share is
/// stripped.
#[derive(Clone, Copy)]
struct RelativeBounds<'r> {
    /// The inclusive lower bound. It is empty if the range begins before the directory.
    low: &'r [u8],
    /// The exclusive upper bound, or `None` if the range extends beyond the directory.
    high: Option<&'r [u8]>,
}

impl<'r> RelativeBounds<'r> {
    /// Returns the bounds relative to the subdirectory `part`, or `None` if all keys below it are outside the
    /// range.
    fn below(self, part: &[u8]) -> Option<Self> {
        let within = |bound: &'r [u8]| bound.strip_prefix(part)?.strip_prefix(b"/");
        let low = match within(self.low) {
            Some(low) => low,
            None if is_before_content(self.low, part) => &[],
            // The range begins after the subdirectory.
            None => return None,
        };

        let ends_before = self.high.is_some_and(|bound| is_before_content(bound, part));
        if ends_before {
            return None;
        }
        Some(Self { low, high: self.high.and_then(within) })
    }
}

/// Whether `text` sorts before `part` followed by a slash, and thus before all keys in the subdirectory
/// `part`.
fn is_before_content(text: &[u8], part: &[u8]) -> bool {
    match text.strip_prefix(part) {
        Some(rest) => rest.first().is_none_or(|&next| next < b'/'),
        None => text < part,
    }
}

/// A child node that is visible to v3, with the part of the key that its name stands for.
struct VisibleChild<'a> {
    part: Cow<'a, [u8]>,
    node: &'a Node,
}

/// The progress of a range iterator within one directory.
struct DirectoryCursor<'a, 'r> {
    bounds: RelativeBounds<'r>,
    plain: ChildRun<'a>,
    escaped: ChildRun<'a>,
    /// A stack of the subdirectories that have been passed, but not yet entered. Each one's part extends the
    /// part beneath it, as `a-b` extends `a`. The keys of the topmost one come first, as `a-b/x` sorts before
    /// `a/x`.
    waiting: Vec<VisibleChild<'a>>,
}

impl<'a, 'r> DirectoryCursor<'a, 'r> {
    fn open(node: Option<&'a Node>, level: Level, bounds: RelativeBounds<'r>) -> Self {
        // Cut the lower bound after its first slash. No child's part contains a slash, so the rest cannot
        // affect where to start in this directory.
        let low = bounds.low.split_inclusive(|&byte| byte == b'/').next().unwrap_or_default();
        let low_escaped = if low.is_empty() { Cow::Borrowed(ESCAPE) } else { mapping::escape(low).into() };
        let waiting = node.map_or_else(Vec::new, |node| straddling(node, level, low));
        let plain = ChildRun::open(node, level, false, low, bounds.high);
        let escaped = ChildRun::open(node, level, true, low_escaped.as_bytes(), bounds.high);
        Self { bounds, plain, escaped, waiting }
    }

    /// Takes the next postponed subdirectory if it is time to enter it, because its keys sort before all
    /// remaining children.
    fn take_waiting(&mut self) -> Option<VisibleChild<'a>> {
        let is_later = |run: &ChildRun<'_>, part: &[u8]| {
            run.next.as_ref().is_none_or(|next| !is_before_content(&next.part, part))
        };
        self.waiting.pop_if(|last| is_later(&self.plain, &last.part) && is_later(&self.escaped, &last.part))
    }

    /// Takes the next child in key order, from either the plain or the escaped names.
    fn take_child(&mut self) -> Option<VisibleChild<'a>> {
        let escaped_is_first = match (&self.escaped.next, &self.plain.next) {
            (Some(escaped), Some(plain)) => escaped.part < plain.part,
            (Some(_), None) => true,
            (None, _) => false,
        };
        let run = if escaped_is_first { &mut self.escaped } else { &mut self.plain };
        let child = run.next.take()?;
        run.advance(self.bounds.high);
        Some(child)
    }
}

/// Returns the subdirectories that sort before the lower bound `low`, but may contain keys that do not. For
/// example, `a` sorts before the bound `a-b`, but `a/x` sorts after it. The shortest part comes first.
fn straddling<'a>(directory: &'a Node, level: Level, low: &[u8]) -> Vec<VisibleChild<'a>> {
    let begins_name = |start: &[u8]| {
        seek(Some(directory), start).next().is_some_and(|child| child.name().as_bytes().starts_with(start))
    };

    // The candidates are the prefixes of `low` that are followed by a slash or a smaller byte.
    let mut found = Vec::new();
    for (end, &byte) in low.iter().enumerate() {
        if byte > b'/' {
            continue;
        }
        let prefix = &low[..end];

        // If no name begins with this prefix, no longer prefix can match either. Stopping here keeps a huge
        // bound from taking quadratic time.
        if !begins_name(prefix) && !begins_name(mapping::escape(prefix).as_bytes()) {
            break;
        }
        if let Some(node) = directory.child(&level.name_of(prefix))
            && node.is_dir()
            && let Some(part) = level.part_of(node.name())
        {
            found.push(VisibleChild { part, node });
        }
    }
    found
}

/// A cursor that visits, in key order, either a directory's children with plain names or its children with
/// escaped names.
struct ChildRun<'a> {
    directory: Option<&'a Node>,
    level: Level,
    is_escaped: bool,
    next: Option<VisibleChild<'a>>,
    rest: ChildIter<'a, Node>,
}

impl<'a> ChildRun<'a> {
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

    /// Loads the next child into `self.next`, unless the run is finished or has reached the exclusive upper
    /// bound `high`.
    fn advance(&mut self, high: Option<&[u8]>) {
        while let Some(node) = self.rest.next() {
            let name = node.name();
            if name.starts_with(ESCAPE) != self.is_escaped {
                // All escaped names are adjacent. The escaped run ends after them, and the plain run jumps
                // over them.
                if self.is_escaped {
                    return;
                }
                self.rest = seek(self.directory, AFTER_ESCAPED);
            } else if let Some(part) = self.level.part_of(name) {
                let is_in_range = high.is_none_or(|high| *part < *high);
                self.next = if is_in_range { Some(VisibleChild { part, node }) } else { None };
                return;
            }
        }
    }
}

/// Iterates over the children of `directory`, starting at the first whose name is not less than `name`.
fn seek<'a>(directory: Option<&'a Node>, name: &[u8]) -> ChildIter<'a, Node> {
    directory.and_then(Node::entries).map_or_else(ChildIter::empty, |children| children.seek(name))
}
