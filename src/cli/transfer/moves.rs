//! Keys of etcd's v3 API whose files have moved since a file or backup was written.
//!
//! While a key has keys below it, its file is `_%value` in a directory. Leased keys come and go, and an import leaves
//! them alone. So it writes the value where the key's file is now.

use super::current::{Content, Current};
use super::document::{Document, below, name};
use super::plan::Lifetimes;
use crate::state::tree::v3::OWN_VALUE;

/// Moves the values in `wanted`, with their TTLs, to the places of their keys in `current`.
pub(crate) fn follow_moves(wanted: &mut Document, current: &Current, lifetimes: &mut Option<Lifetimes>) {
    let mut move_ttl = |from: &str, to: &str| {
        let Some(lifetimes) = lifetimes else { return };
        let ttl = lifetimes.remove(from);
        lifetimes.extend(ttl.map(|ttl| (to.to_owned(), ttl)));
    };
    let key = &current.key;
    match (&mut *wanted, &current.content) {
        (Document::Directory(children), Content::Directory(nodes)) => {
            for node in nodes {
                if let Some(child) = children.get_mut(name(&node.key)) {
                    follow_moves(child, node, lifetimes);
                }
            }
        }
        (Document::Directory(children), _) if children.len() == 1 => {
            if let Some(value @ Document::Value(_)) = children.get(OWN_VALUE) {
                *wanted = value.clone();
                move_ttl(&below(key, OWN_VALUE), key);
            }
        }
        (Document::Value(_), Content::Directory(_)) if current.leaves().iter().any(|leaf| leaf.has_lease) => {
            *wanted = Document::Directory([(OWN_VALUE.to_owned(), wanted.clone())].into());
            move_ttl(key, &below(key, OWN_VALUE));
        }
        _ => {}
    }
}
