//! Encodes the response to a read of a key or directory.
//!
//! A large listing is encoded in chunks while the client receives it. A slow client therefore never holds the
//! whole JSON in memory: only one chunk, and the nodes as they were at the time of the read.

use std::borrow::Cow;
use std::vec;

use crate::base::model::ids::Timestamp;
use crate::base::node::Node;
use crate::compat::key_encoding;
use crate::http::transport::chunks::{Encoder, JsonChunks, JsonOutput};
use crate::http::v2::encode::{begin_node, end_node, field};

/// Maximum number of a directory's children that are scanned or copied at once, so that each encoding step is
/// short.
const CHILDREN_BATCH: usize = 64;

/// Which nodes below a directory are in a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListingScope {
    /// Whether the contents of all directories below are included.
    pub(super) recursive: bool,
    /// Whether hidden nodes (names that start with `_`) are included. etcd silently ignores this parameter,
    /// so the response confirms it with `"hidden":true`.
    pub(super) hidden: bool,
}

impl ListingScope {
    fn includes(self, child: &Node) -> bool {
        !child.is_hidden() || self.hidden && !key_encoding::is_reserved_key(child.key())
    }
}

/// Encodes the response to a read of `found`.
pub(super) fn encode(
    found: Node,
    scope: ListingScope,
    now: Timestamp,
    has_facts: bool,
) -> JsonChunks<Listing> {
    let mut out = JsonOutput::for_values(found.value().len());
    out.text().extend_from_slice(br#"{"action":"get","node":"#);
    let mut listing = Listing { open: Vec::new(), scope, now, has_facts };
    listing.add(&mut out, found, true);
    JsonChunks::new(out, listing)
}

/// An encoder that writes the nodes below a directory depth-first, and then closes the response.
pub(super) struct Listing {
    /// The stack of directories whose JSON is not finished yet. The innermost directory is last.
    open: Vec<DirectoryCursor>,
    scope: ListingScope,
    now: Timestamp,
    has_facts: bool,
}

impl Listing {
    /// Writes the JSON of `node`. If `with_children` is true and the node is a non-empty directory, its
    /// object is left open and pushed onto `self.open`, so that later steps write the children.
    fn add(&mut self, out: &mut JsonOutput, node: Node, with_children: bool) {
        begin_node(out, &node, true, self.now);
        if with_children && node.entries().is_some_and(|entries| !entries.is_empty()) {
            self.open.push(DirectoryCursor::new(node));
        } else {
            end_node(out.text(), &node, self.has_facts);
        }
    }
}

impl Encoder for Listing {
    fn step(&mut self, out: &mut JsonOutput) -> bool {
        let Some(directory) = self.open.last_mut() else {
            out.text().extend_from_slice(if self.scope.hidden { b",\"hidden\":true}\n" } else { b"}\n" });
            return false;
        };
        match directory.next(self.scope) {
            NextChild::Later => {}
            NextChild::Child(child) => {
                if directory.has_listed {
                    out.text().push(b',');
                } else {
                    field(out.text(), "nodes").push(b'[');
                    directory.has_listed = true;
                }
                self.add(out, child, self.scope.recursive);
            }
            NextChild::End => {
                if directory.has_listed {
                    out.text().push(b']');
                }
                end_node(out.text(), &directory.node, self.has_facts);
                self.open.pop();
            }
        }
        true
    }
}

/// A cursor over the children of a directory, sorted by their names as the client sees them.
///
/// The tree stores names that are not UTF-8 in an escaped form (see [`key_encoding`]), which sorts
/// differently. All other names are already in the right order. So a first pass collects and sorts the
/// children with escaped names, and a second pass merges them with the rest.
struct DirectoryCursor {
    node: Node,
    /// How many children have been scanned for escaped names (the first pass).
    scanned: usize,
    /// The children whose names the tree stores in escaped form. Once all are collected, they are sorted in
    /// descending order, so that `pop` returns the next one.
    escaped: Vec<Node>,
    /// The position in the directory from which `batch` is refilled next (the second pass).
    copied: usize,
    /// The next few children whose names are not escaped, in order.
    batch: vec::IntoIter<Node>,
    /// True once a child has been written, which means that the JSON list `nodes` is open.
    has_listed: bool,
}

/// The result of advancing a cursor over a directory's children.
enum NextChild {
    Child(Node),
    /// The cursor has examined a batch of children, but cannot return one yet. Call it again.
    Later,
    End,
}

impl DirectoryCursor {
    fn new(node: Node) -> Self {
        let batch = vec::IntoIter::default();
        Self { node, scanned: 0, escaped: Vec::new(), copied: 0, batch, has_listed: false }
    }

    fn next(&mut self, scope: ListingScope) -> NextChild {
        let Some(entries) = self.node.entries() else { return NextChild::End };
        let batch_at = |position, is_escaped| {
            let batch = entries.iter_from(position).take(CHILDREN_BATCH);
            let batch = batch.filter(move |child| matches!(wire_name(child), Cow::Owned(_)) == is_escaped);
            batch.filter(move |child| scope.includes(child)).cloned()
        };

        // First pass: collect the children with escaped names.
        if self.scanned < entries.len() {
            self.escaped.extend(batch_at(self.scanned, true));
            self.scanned += CHILDREN_BATCH;
            if self.scanned < entries.len() {
                return NextChild::Later;
            }
            self.escaped.sort_by_cached_key(|child| std::cmp::Reverse(wire_name(child).into_owned()));
        }

        // Second pass: fetch the next batch of the remaining children.
        if self.batch.len() == 0 && self.copied < entries.len() {
            self.batch = batch_at(self.copied, false).collect::<Vec<_>>().into_iter();
            self.copied += CHILDREN_BATCH;
            if self.batch.len() == 0 {
                return NextChild::Later;
            }
        }

        // Merge the two sorted sequences by taking the smaller name.
        let plain = self.batch.as_slice().first();
        let escaped =
            self.escaped.pop_if(|escaped| plain.is_none_or(|plain| wire_name(escaped) < wire_name(plain)));
        escaped.or_else(|| self.batch.next()).map_or(NextChild::End, NextChild::Child)
    }
}

/// Returns the name of `node` as the client sees it. The result is `Cow::Owned` if the stored name is
/// escaped.
fn wire_name(node: &Node) -> Cow<'_, [u8]> {
    key_encoding::to_wire(node.name())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::http::transport::chunks::CHUNK_BYTES;
    use crate::store::Store;

    /// Encodes a response in chunks of this size.
    fn encode_in_chunks(node: &Node, scope: ListingScope, chunk: usize) -> String {
        String::from_utf8(encode(node.clone(), scope, Timestamp::default(), false).concat(chunk)).unwrap()
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn children_are_in_the_order_of_their_names_on_the_wire(
            names in prop::collection::btree_set(prop::collection::vec(prop::sample::select(&b"_ab\0\xff"[..]), 1..5), 0..200),
        ) {
            let store = Store::in_memory();
            store.set("/_hidden", "").unwrap();
            for name in &names {
                store.set(key_encoding::to_tree(&[b"/", &name[..]].concat()), "").unwrap();
            }
            let mut directory = DirectoryCursor::new(store.view().root().clone());
            let mut listed = Vec::new();
            loop {
                match directory.next(ListingScope { recursive: false, hidden: false }) {
                    NextChild::Child(child) => listed.push(wire_name(&child).into_owned()),
                    NextChild::Later => {}
                    NextChild::End => break,
                }
            }
            prop_assert_eq!(listed, Vec::from_iter(names.into_iter().filter(|name| name[0] != b'_')));
        }
    }

    #[test]
    fn a_listing_is_the_same_in_chunks_of_any_size() {
        let store = Store::in_memory();
        for n in 0..300 {
            store.set(format!("/wide/{n:03}"), n).unwrap();
            store.set(format!("/wide/_{n:03}"), "hidden").unwrap();
        }
        store.set("/large", "é".repeat(CHUNK_BYTES)).unwrap();
        store.set("/deep/er/_hidden", "1").unwrap();
        store.set("/odd/a\u{10FF00}", "first on the wire").unwrap();
        store.set("/odd/ab", "second").unwrap();
        let root = store.view();
        let scope = ListingScope { recursive: true, hidden: false };
        let whole = encode_in_chunks(root.root(), scope, usize::MAX);
        let parsed: serde_json::Value = serde_json::from_str(&whole).unwrap();
        let children = |node: &serde_json::Value| node["nodes"].as_array().map_or(0, Vec::len);
        let top = &parsed["node"]["nodes"];
        let counts: Vec<_> = top.as_array().unwrap().iter().map(children).collect();
        assert_eq!(counts, [1, 0, 2, 300], "{top}");
        assert_eq!(top[2]["nodes"][0]["value"], "first on the wire");
        assert_eq!(top[1]["value"].as_str().map(str::len), Some(2 * CHUNK_BYTES));
        for chunk in [1, 100, 5_000] {
            assert!(encode_in_chunks(root.root(), scope, chunk) == whole, "chunks of {chunk}");
        }
        let top_only = encode_in_chunks(root.root(), ListingScope { recursive: false, ..scope }, 100);
        assert!(top_only.contains("/wide") && !top_only.contains("/wide/000"));

        store.set("/_spinney/auth/users/root", "internal").unwrap();
        let all = encode_in_chunks(store.view().root(), ListingScope { hidden: true, ..scope }, 100);
        let parsed: serde_json::Value = serde_json::from_str(&all).unwrap();
        let counts: Vec<_> = parsed["node"]["nodes"].as_array().unwrap().iter().map(children).collect();
        assert_eq!((counts, &parsed["hidden"]), (vec![1, 0, 2, 600], &true.into()));
        assert!(all.contains("/deep/er/_hidden") && !all.contains("internal"));
    }
}
