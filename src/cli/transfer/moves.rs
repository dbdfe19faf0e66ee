//! Handles keys of etcd's v3 API that have moved within the tree since they were exported or backed up.
//!
//! In the v3 API, `/a` can have a value while `/a/b` exists, too. The tree then makes `/a` a directory, and
//! stores its value in `/a/_%value`. If `/a/b` is attached to a lease, it can appear or disappear at any
//! time, and an import must not touch it. So the import writes the value of `/a` to wherever that value is
//! stored now.

use super::current::{StoredContent, StoredNode};
use super::document::{Document, below, name};
use super::plan::Lifetimes;
use crate::state::tree::v3::OWN_VALUE;

/// Moves the values to be imported (`wanted`) between `KEY` and `KEY/_%value`, to match where the store
/// (`current`) keeps each v3 key now. Their TTLs in `lifetimes` move with them.
pub(crate) fn follow_moves(wanted: &mut Document, current: &StoredNode, lifetimes: &mut Option<Lifetimes>) {
    let mut move_ttl = |from: &str, to: &str| {
        let Some(lifetimes) = lifetimes else { return };
        if let Some(ttl) = lifetimes.remove(from) {
            lifetimes.insert(to.to_owned(), ttl);
        }
    };

    let key = &current.key;
    match (&mut *wanted, &current.content) {
        (Document::Directory(children), StoredContent::Directory(nodes)) => {
            for node in nodes {
                if let Some(child) = children.get_mut(name(&node.key)) {
                    follow_moves(child, node, lifetimes);
                }
            }
        }
        // The key was a directory at the time of the export, but is a plain value now.
        (Document::Directory(children), _) if children.len() == 1 => {
            if let Some(value @ Document::Value(_)) = children.get(OWN_VALUE) {
                *wanted = value.clone();
                move_ttl(&below(key, OWN_VALUE), key);
            }
        }
        // The key was a plain value at the time of the export, but now there are leased keys below it.
        (Document::Value(_), StoredContent::Directory(_))
            if current.leaves().iter().any(|leaf| leaf.has_lease) =>
        {
            *wanted = Document::Directory([(OWN_VALUE.to_owned(), wanted.clone())].into());
            move_ttl(key, &below(key, OWN_VALUE));
        }
        _ => {}
    }
}
