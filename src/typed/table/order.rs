//! [`NodesInOrder`]: iterates over a directory in the order of the decoded names, without sorting all of them.
//!
//! Escapes make that order differ from the stored one: `a%2Fb` is stored before `a.b`, but `a/b` comes after it. In
//! both orders, though, the names with one prefix are neighbours. So the iterator keeps the rest of the directory as
//! groups of such names, and opens a group only when it gets there. It sorts a small group, and splits a large group by
//! the next byte.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::{Bound, RangeBounds};

use crate::base::collections::sort;
use crate::base::model::ids::Index;
use crate::base::node::{Children, Node};
use crate::error::Error;
use crate::typed::convert::names::{self, ESCAPE_BYTES};

/// A group with up to this many names in each spelling is sorted. Splitting it would cost more than that, and so would sorting far more
/// names than a page of results has.
const SORTED_NAMES_MAX: usize = 128;

/// The visible children of a directory whose decoded names are within two bounds.
pub(super) struct NodesInOrder {
    children: Children<Node>,
    bounds: (Bound<Vec<u8>>, Bound<Vec<u8>>),
    /// What remains, in order.
    parts: VecDeque<Part>,
    yielded: usize,
}

enum Part {
    Node(Node),
    Group(Group),
}

/// The children whose decoded names begin with `prefix`.
struct Group {
    prefix: Vec<u8>,
    /// How the stored names spell the prefix. There can be several ways: `..` is stored as `%2E%2E`, but `..a` as it is.
    spellings: Vec<Vec<u8>>,
}

impl NodesInOrder {
    /// Fails if `dir` is a file. `index` is only used in that error.
    pub(super) fn new(
        dir: Option<Node>,
        index: Index,
        start: Bound<&str>,
        end: Bound<&str>,
    ) -> Result<Self, Error> {
        let children = match &dir {
            None => Children::default(),
            Some(dir) => dir
                .entries()
                .cloned()
                .ok_or_else(|| Error::NotADirectory { key: dir.key().clone(), index })?,
        };
        let all = Group { prefix: Vec::new(), spellings: vec![Vec::new()] };
        let bounds = (start.map(Vec::from), end.map(Vec::from));
        Ok(Self { children, bounds, parts: VecDeque::from([Part::Group(all)]), yielded: 0 })
    }

    /// Returns the parts of `group` that can be within the bounds, in order.
    fn open(&self, group: &Group) -> Vec<Part> {
        let is_large = |spelling: &Vec<u8>| {
            let beyond = self.children.seek(spelling).nth(SORTED_NAMES_MAX);
            beyond.is_some_and(|node| node.name().as_bytes().starts_with(spelling))
        };
        if !group.spellings.iter().any(is_large) {
            return self.sorted_members(group);
        }

        let mut parts = self.split(group);
        parts.retain(|part| self.may_include(part));
        sort::by(&mut parts, |left, right| left.name().cmp(&right.name()));
        parts.dedup_by(|later, earlier| match (later, earlier) {
            (Part::Group(later), Part::Group(earlier)) if later.prefix == earlier.prefix => {
                earlier.spellings.append(&mut later.spellings);
                true
            }
            _ => false,
        });
        parts
    }

    fn sorted_members(&self, group: &Group) -> Vec<Part> {
        let mut members = Vec::with_capacity(SORTED_NAMES_MAX);
        for node in group.spellings.iter().flat_map(|spelling| self.starting_with(spelling, spelling)) {
            let stored = node.name();
            let name = names::decode(stored);
            if !stored.starts_with('_') && RangeBounds::<[u8]>::contains(&self.bounds(), name.as_bytes()) {
                members.push((name, node));
            }
        }
        // Without escapes, the stored order is right already.
        if !members.is_sorted_by(|left, right| left.0 <= right.0) {
            sort::by(&mut members, |left, right| left.0.cmp(&right.0));
        }
        members.into_iter().map(|(_, node)| Part::Node(node.clone())).collect()
    }

    fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        let (start, end) = &self.bounds;
        (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice))
    }

    /// Returns a group for each spelling of each byte that follows the prefix of `group`, and the names that end there.
    fn split(&self, group: &Group) -> Vec<Part> {
        let mut parts = Vec::new();
        for spelling in &group.spellings {
            let mut position = spelling.clone();
            while let Some(node) = self.starting_with(spelling, &position).next() {
                let name = node.name().as_bytes();
                // No name contains the byte 0 or 255. So appending 255 skips all names with a prefix, and appending 1
                // skips just one name.
                if let Some((byte, length)) = next_byte(&name[spelling.len()..]) {
                    let longer = &name[..spelling.len() + length];
                    position = [longer, &[u8::MAX]].concat();
                    let prefix = [&group.prefix[..], &[byte]].concat();
                    parts.push(Part::Group(Group { prefix, spellings: vec![longer.to_vec()] }));
                } else {
                    position = [name, &[1]].concat();
                    parts.push(Part::Node(node.clone()));
                }
            }
        }
        parts
    }

    /// Iterates over the children from the stored name `position` on, as long as their names begin with `spelling`.
    fn starting_with<'a>(
        &'a self,
        spelling: &'a [u8],
        position: &[u8],
    ) -> impl Iterator<Item = &'a Node> + use<'a> {
        self.children.seek(position).take_while(move |node| node.name().as_bytes().starts_with(spelling))
    }

    fn may_include(&self, part: &Part) -> bool {
        let (start, end) = self.bounds();
        let name = part.name();
        let start = match (part, start) {
            (Part::Node(node), _) if node.is_hidden() => return false,
            // The range starts within this group.
            (Part::Group(_), Bound::Included(first) | Bound::Excluded(first)) if first.starts_with(&name) => {
                Bound::Unbounded
            }
            _ => start,
        };
        RangeBounds::<[u8]>::contains(&(start, end), &*name)
    }

    /// Returns the number of remaining nodes, if that is known without visiting them.
    fn remaining(&self) -> Option<usize> {
        let (Bound::Unbounded, Bound::Unbounded) = self.bounds else { return None };
        let hidden = self.starting_with(b"_", b"_").count();
        Some(self.children.len() - hidden - self.yielded)
    }
}

impl Part {
    /// Returns the decoded name of a node, or the prefix of a group.
    fn name(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Group(group) => Cow::Borrowed(&group.prefix),
            Self::Node(node) => match names::decode(node.name()) {
                Cow::Borrowed(name) => Cow::Borrowed(name.as_bytes()),
                Cow::Owned(name) => Cow::Owned(name.into_bytes()),
            },
        }
    }
}

/// Decodes the first byte of `rest`, and returns it with its stored length.
///
/// A `%` that begins no escape counts as the end of the name. That is right for `%`, the empty name. Any other such
/// name is an error to a table, so its place does not matter.
fn next_byte(rest: &[u8]) -> Option<(u8, usize)> {
    match *rest.first()? {
        b'%' => Some((names::leading_escape(rest)?, ESCAPE_BYTES)),
        byte => Some((byte, 1)),
    }
}

impl Iterator for NodesInOrder {
    type Item = Node;

    fn next(&mut self) -> Option<Node> {
        loop {
            match self.parts.pop_front()? {
                Part::Node(node) => {
                    self.yielded += 1;
                    return Some(node);
                }
                Part::Group(group) => {
                    for part in self.open(&group).into_iter().rev() {
                        self.parts.push_front(part);
                    }
                }
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let remaining = self.remaining();
        (remaining.unwrap_or(0), remaining)
    }

    fn count(self) -> usize {
        self.remaining().unwrap_or_else(|| self.fold(0, |count, _| count + 1))
    }
}

impl DoubleEndedIterator for NodesInOrder {
    fn next_back(&mut self) -> Option<Node> {
        loop {
            match self.parts.pop_back()? {
                Part::Node(node) => {
                    self.yielded += 1;
                    return Some(node);
                }
                Part::Group(group) => self.parts.extend(self.open(&group)),
            }
        }
    }
}
