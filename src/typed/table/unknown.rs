//! Finds what an entry holds beyond its type, such as the fields of a newer version, so that an update does not drop it.
//!
//! The type cannot name such data. But its own encoding of the entry lacks the data, and it reads the same without it.

use std::iter::once;

use foldhash::HashMap;

use super::codec::EntryCodec;
use super::refused;
use crate::base::model::key::{self, Key};
use crate::base::node::Node;
use crate::error::Error;
use crate::typed::convert::content::Content;

/// Each probe decodes the entry once more.
const PROBES_MAX: usize = 64;

/// An update of the stored entry `old`, whose value the table encodes as `before`.
pub(super) struct EntryUpdate<'a, T> {
    pub(super) codec: &'a EntryCodec<T>,
    pub(super) old: &'a Node,
    pub(super) before: &'a Content,
    pub(super) after: &'a Content,
}

impl<'a, T: PartialEq> EntryUpdate<'a, T> {
    /// Returns the stored nodes that have to be written again beside `after`, which is the encoding of `value`. Fails if
    /// the update cannot keep something.
    pub(super) fn unknown_nodes(&self, value: &T) -> Result<Vec<&'a Node>, Error> {
        if let (false, Content::Value(leaf)) = (self.old.is_dir(), self.before) {
            return if self.has_ignored_text(&leaf.bytes) {
                Err(would_drop(self.old.key()))
            } else {
                Ok(Vec::new())
            };
        }

        let mut extra = Vec::new();
        find_extra(self.old, self.before, &mut extra);
        extra.retain(|node| !self.after.contains(self.path(node)));
        if extra.is_empty() {
            return Ok(extra);
        }

        // A field that is stored under an alias is extra, too, but the type reads it.
        let reads_as = |content: &Content, value: &T| self.read(content).is_some_and(|read| read == *value);
        let stored = Content::of(self.old);
        if extra.len() <= PROBES_MAX
            && let Some(old_value) = self.read(&stored)
        {
            extra.retain(|node| {
                let mut without = stored.clone();
                without.at_mut(self.path(node)).into_iter().for_each(|part| *part = Content::Missing(0));
                reads_as(&without, &old_value)
            });
        }

        let mut kept = Vec::new();
        let mut whole = self.after.clone();
        for node in extra {
            if self.stays(node)? {
                let parent = key::parent(self.path(node)).unwrap_or_default();
                if let Some(Content::Directory(children)) = whole.at_mut(parent) {
                    children.insert(node.name().to_owned(), Content::of(node));
                }
                kept.push(node);
            }
        }
        match kept.first() {
            Some(node) if !reads_as(&whole, value) => Err(would_drop(node.key())),
            _ => Ok(kept),
        }
    }

    fn path(&self, node: &'a Node) -> &'a str {
        &node.key()[self.old.key().len()..]
    }

    fn read(&self, content: &Content) -> Option<T> {
        self.codec.decode(Some(&content.to_node(self.old.key()))).ok()?
    }

    /// Whether the part that owns the unknown `node` is still there. Fails if the edit may have moved or replaced that part.
    fn stays(&self, node: &'a Node) -> Result<bool, Error> {
        let (mut before, mut after) = (self.before, self.after);
        for name in key::parts(key::parent(self.path(node)).unwrap_or_default()) {
            let (Some(old_part), new_part) = (before.child(name), after.child(name)) else { break };
            let is_item = matches!(before, Content::List(_));
            match new_part {
                Some(new_part) if !is_item || new_part == old_part => (before, after) = (old_part, new_part),
                None if !has_new_child(before, after) && !contains_part(after, old_part) => return Ok(false),
                _ => return Err(would_drop(node.key())),
            }
        }
        let is_item = matches!(after, Content::List(_)) && !node.name().starts_with('_');
        if is_item || after.children().is_none() { Err(would_drop(node.key())) } else { Ok(true) }
    }

    /// Whether the value of the file `old` has a word that is not in `encoded`, and on which the decoded value does not depend.
    fn has_ignored_text(&self, encoded: &[u8]) -> bool {
        let stored = self.old.value();
        if stored == encoded {
            return false;
        }
        let read = |bytes: &[u8]| self.read(&Content::untyped(bytes));
        let Some(value) = read(stored) else { return false };

        let mut known = HashMap::<&[u8], usize>::default();
        words(encoded).for_each(|(word, _)| *known.entry(word).or_default() += 1);
        let mut all = HashMap::<&[u8], usize>::default();
        words(stored).for_each(|(word, _)| *all.entry(word).or_default() += 1);
        let lost = words(stored).filter(|(word, _)| all.get(word) > known.get(word));

        // Words that are missing altogether come first, because one of them is the name of each unknown field.
        let (missing, rarer): (Vec<_>, Vec<_>) = lost.partition(|(word, _)| !known.contains_key(word));
        let names = missing.into_iter().chain(rarer).filter(|(word, _)| word[0].is_ascii_alphabetic());
        let is_ignored = |(_, start): (&[u8], usize)| {
            let mut altered = stored.to_vec();
            altered[start] = if stored[start].eq_ignore_ascii_case(&b'q') { b'z' } else { b'q' };
            read(&altered).is_some_and(|other| other == value)
        };
        // A binary format has its new fields at the end.
        let has_more_bytes = stored.strip_prefix(encoded).is_some_and(|rest| {
            rest.iter().any(|byte| !byte.is_ascii_graphic() && !byte.is_ascii_whitespace())
        });
        has_more_bytes || names.take(PROBES_MAX).any(is_ignored)
    }
}

/// Collects the topmost nodes below `stored` that `encoded` lacks.
fn find_extra<'a>(stored: &'a Node, encoded: &Content, extra: &mut Vec<&'a Node>) {
    for child in stored.entries().into_iter().flat_map(|children| children.iter()) {
        match encoded.child(child.name()) {
            Some(part) => find_extra(child, part, extra),
            None => extra.push(child),
        }
    }
}

fn has_new_child(before: &Content, after: &Content) -> bool {
    after.children().unwrap_or_default().keys().any(|name| before.child(name).is_none())
}

fn contains_part(parent: &Content, part: &Content) -> bool {
    parent.children().unwrap_or_default().into_values().any(|child| child == part)
}

/// Iterates over the runs of letters and digits, each with its offset.
fn words(bytes: &[u8]) -> impl Iterator<Item = (&[u8], usize)> {
    let runs = bytes.chunk_by(|left, right| left.is_ascii_alphanumeric() == right.is_ascii_alphanumeric());
    let with_offsets = runs.scan(0, |end, run| Some((run, std::mem::replace(end, *end + run.len()))));
    with_offsets.filter(|(run, _)| run[0].is_ascii_alphanumeric())
}

/// Iterates over `node` and all nodes below it, each directory before its children.
pub(super) fn with_descendants(node: &Node) -> impl Iterator<Item = &Node> {
    once(node).chain(node.descendants_with_hidden())
}

fn would_drop(key: &Key) -> Error {
    let reason = "the update cannot keep a field that this type does not know: update the entry with the version that \
                  knows the field, or replace it with `insert`";
    refused(key, reason)
}
