//! Response bodies of reads. A large one is encoded in pieces, while the client receives it. So a slow client
//! costs the memory of a piece, and of the nodes at the time of the read.

use std::borrow::Cow;
use std::vec;

use crate::base::model::ids::Timestamp;
use crate::base::node::Node;
use crate::compat::key_encoding;
use crate::http::transport::pieces::{Encoder, Output, Pieces};
use crate::http::v2::encode::{begin_node, end_node, field};

/// Number of children that one step looks at, or copies from a directory.
const CHILDREN_BATCH: usize = 64;

/// Which nodes below a directory are in a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    /// Whether the contents of all directories below are included.
    pub(super) recursive: bool,
    /// Whether hidden nodes are included. The response has a field for that, since etcd ignores the parameter.
    pub(super) hidden: bool,
}

impl Scope {
    fn includes(self, child: &Node) -> bool {
        !child.is_hidden() || self.hidden && !key_encoding::is_own(child.key())
    }
}

/// Encodes the response to a read of `found`.
pub(super) fn encode(found: Node, scope: Scope, now: Timestamp) -> Pieces<Listing> {
    let mut out = Output::for_values(found.value().len());
    out.text().extend_from_slice(br#"{"action":"get","node":"#);
    let mut listing = Listing { open: Vec::new(), scope, now };
    listing.add(&mut out, found, true);
    Pieces::new(out, listing)
}

/// Encoder of the nodes below a directory, and of the end of the response.
pub(super) struct Listing {
    /// The directory that is being encoded, after its parents.
    open: Vec<Directory>,
    scope: Scope,
    now: Timestamp,
}

impl Listing {
    /// Encodes a node. A directory with `lists` is only begun, and pushed to `open`.
    fn add(&mut self, out: &mut Output, node: Node, lists: bool) {
        begin_node(out, &node, true, self.now);
        if lists && node.entries().is_some_and(|entries| !entries.is_empty()) {
            self.open.push(Directory::new(node));
        } else {
            end_node(out.text(), &node);
        }
    }
}

impl Encoder for Listing {
    fn step(&mut self, out: &mut Output) -> bool {
        let Some(directory) = self.open.last_mut() else {
            out.text().extend_from_slice(if self.scope.hidden { b",\"hidden\":true}\n" } else { b"}\n" });
            return false;
        };
        match directory.next(self.scope) {
            Next::Later => {}
            Next::Child(child) => {
                if std::mem::replace(&mut directory.has_listed, true) {
                    out.text().push(b',');
                } else {
                    field(out.text(), "nodes").push(b'[');
                }
                self.add(out, child, self.scope.recursive);
            }
            Next::End => {
                if directory.has_listed {
                    out.text().push(b']');
                }
                end_node(out.text(), &directory.node);
                self.open.pop();
            }
        }
        true
    }
}

/// Cursor over the children of a directory, in the order of their names on the wire.
///
/// The tree has that order, except for names that are not UTF-8. A first pass collects those, and the second pass
/// merges them with the others.
struct Directory {
    node: Node,
    /// Number of children that the first pass has seen.
    scanned: usize,
    /// Children with such names. After the first pass they are sorted, and the next one is the last.
    encoded: Vec<Node>,
    /// Number of children that the second pass has seen.
    copied: usize,
    /// Copies of the next children with other names.
    batch: vec::IntoIter<Node>,
    /// Whether the output has a child.
    has_listed: bool,
}

/// Result of a step in a directory.
enum Next {
    Child(Node),
    /// The step has done its share of work without reaching a child.
    Later,
    End,
}

impl Directory {
    fn new(node: Node) -> Self {
        let batch = vec::IntoIter::default();
        Self { node, scanned: 0, encoded: Vec::new(), copied: 0, batch, has_listed: false }
    }

    fn next(&mut self, scope: Scope) -> Next {
        let Some(entries) = self.node.entries() else { return Next::End };
        let batch_at = |position, is_encoded| {
            let batch = entries.iter_from(position).take(CHILDREN_BATCH);
            let batch = batch.filter(move |child| matches!(wire_name(child), Cow::Owned(_)) == is_encoded);
            batch.filter(move |child| scope.includes(child)).cloned()
        };
        if self.scanned < entries.len() {
            self.encoded.extend(batch_at(self.scanned, true));
            self.scanned += CHILDREN_BATCH;
            if self.scanned < entries.len() {
                return Next::Later;
            }
            self.encoded.sort_by_cached_key(|child| std::cmp::Reverse(wire_name(child).into_owned()));
        }
        if self.batch.len() == 0 && self.copied < entries.len() {
            self.batch = batch_at(self.copied, false).collect::<Vec<_>>().into_iter();
            self.copied += CHILDREN_BATCH;
            if self.batch.len() == 0 {
                return Next::Later;
            }
        }
        let plain = self.batch.as_slice().first();
        let encoded =
            self.encoded.pop_if(|encoded| plain.is_none_or(|plain| wire_name(encoded) < wire_name(plain)));
        encoded.or_else(|| self.batch.next()).map_or(Next::End, Next::Child)
    }
}

fn wire_name(node: &Node) -> Cow<'_, [u8]> {
    key_encoding::to_wire(node.name())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::http::transport::pieces::PIECE_BYTES;
    use crate::store::Store;

    /// Encodes a response in pieces of this size.
    fn encode_in_pieces(node: &Node, scope: Scope, piece: usize) -> String {
        String::from_utf8(encode(node.clone(), scope, Timestamp::default()).concat(piece)).unwrap()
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
            let (mut directory, mut listed) = (Directory::new(store.view().root().clone()), Vec::new());
            loop {
                match directory.next(Scope { recursive: false, hidden: false }) {
                    Next::Child(child) => listed.push(wire_name(&child).into_owned()),
                    Next::Later => {}
                    Next::End => break,
                }
            }
            prop_assert_eq!(listed, Vec::from_iter(names.into_iter().filter(|name| name[0] != b'_')));
        }
    }

    #[test]
    fn a_listing_is_the_same_in_pieces_of_any_size() {
        let store = Store::in_memory();
        for n in 0..300 {
            store.set(format!("/wide/{n:03}"), n).unwrap();
            store.set(format!("/wide/_{n:03}"), "hidden").unwrap();
        }
        store.set("/large", "é".repeat(PIECE_BYTES)).unwrap();
        store.set("/deep/er/_hidden", "1").unwrap();
        store.set("/odd/a\u{10FF00}", "first on the wire").unwrap();
        store.set("/odd/ab", "second").unwrap();
        let root = store.view();
        let scope = Scope { recursive: true, hidden: false };
        let whole = encode_in_pieces(root.root(), scope, usize::MAX);
        let parsed: serde_json::Value = serde_json::from_str(&whole).unwrap();
        let children = |node: &serde_json::Value| node["nodes"].as_array().map_or(0, Vec::len);
        let top = &parsed["node"]["nodes"];
        let counts: Vec<_> = top.as_array().unwrap().iter().map(children).collect();
        assert_eq!(counts, [1, 0, 2, 300], "{top}");
        assert_eq!(top[2]["nodes"][0]["value"], "first on the wire");
        assert_eq!(top[1]["value"].as_str().map(str::len), Some(2 * PIECE_BYTES));
        for piece in [1, 100, 5_000] {
            assert!(encode_in_pieces(root.root(), scope, piece) == whole, "pieces of {piece}");
        }
        let top_only = encode_in_pieces(root.root(), Scope { recursive: false, ..scope }, 100);
        assert!(top_only.contains("/wide") && !top_only.contains("/wide/000"));

        store.set("/_spinney/auth/users/root", "internal").unwrap();
        let all = encode_in_pieces(store.view().root(), Scope { hidden: true, ..scope }, 100);
        let parsed: serde_json::Value = serde_json::from_str(&all).unwrap();
        let counts: Vec<_> = parsed["node"]["nodes"].as_array().unwrap().iter().map(children).collect();
        assert_eq!((counts, &parsed["hidden"]), (vec![1, 0, 2, 600], &true.into()));
        assert!(all.contains("/deep/er/_hidden") && !all.contains("internal"));
    }
}
