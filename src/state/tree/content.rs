//! [`ContentImage`]: what a subtree holds, without the indexes and deadlines that only the log can assign.
//!
//! ```text
//!   node       │ flags │ length of the name │ name │ length of the value, or number of children │ value │
//! ```
//! The nodes follow each other in pre-order, and the numbers have four bytes. An image is part of a command, so this form is stored.

use std::fmt;
use std::iter::once;

use serde::{Deserialize, Serialize};

use crate::base::node::{Children, Node};

/// The names, values and kinds of the nodes at and below one key, and which of them are secret, expire or have a lease.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentImage(#[serde(with = "crate::base::model::codec::bytes")] Box<[u8]>);

impl ContentImage {
    /// Returns `None` if the image would be longer than `bytes_max`. That limit also bounds the work.
    #[must_use]
    pub fn of(top: &Node, bytes_max: usize) -> Option<Self> {
        let mut image = Vec::new();
        for node in once(top).chain(top.descendants_with_hidden()) {
            let (name, value) = (node.name().as_bytes(), node.value());
            if image.len() + HEADER_BYTES + name.len() + value.len() > bytes_max {
                return None;
            }
            let flags = [node.is_dir(), node.is_secret(), node.deadline().is_some(), node.lease().is_some()];
            image.push(flags.into_iter().rfold(0, |bits, flag| bits << 1 | u8::from(flag)));
            image.extend(u32::try_from(name.len()).ok()?.to_le_bytes());
            image.extend(name);
            image
                .extend(u32::try_from(node.entries().map_or(value.len(), Children::len)).ok()?.to_le_bytes());
            image.extend(value);
        }
        Some(Self(image.into()))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Whether the image has a value for the top key itself, as etcd's v3 API sees it: that of a file, or a directory's own value.
    #[cfg(feature = "http")]
    pub(crate) fn has_value_at_top(&self) -> bool {
        let mut rest = &self.0[..];
        let mut next_node = || {
            let is_dir = rest.split_off_first()? & 1 == 1;
            let number =
                |rest: &mut &[u8]| Some(u32::from_le_bytes(rest.split_off(..4)?.try_into().ok()?) as usize);
            let name_len = number(&mut rest)?;
            let name = rest.split_off(..name_len)?;
            let len = number(&mut rest)?;
            Some((name, if is_dir { Some(len) } else { rest.split_off(..len).map(|_| None)? }))
        };

        let Some((_, Some(_))) = next_node() else { return true };
        let mut deeper_nodes = 0_usize;
        while let Some((name, children)) = next_node() {
            if deeper_nodes == 0 && name == super::v3::OWN_VALUE.as_bytes() {
                return true;
            }
            deeper_nodes = deeper_nodes.saturating_sub(1).saturating_add(children.unwrap_or(0));
        }
        false
    }

    pub(super) fn matches(&self, top: &Node) -> bool {
        Self::of(top, self.bytes()).as_ref() == Some(self)
    }
}

const HEADER_BYTES: usize = 1 + 4 + 4;

/// An image can contain secrets.
impl fmt::Debug for ContentImage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ContentImage({} bytes)", self.bytes())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::{Store, Transaction};

    #[cfg(feature = "http")]
    #[test]
    fn only_a_file_or_an_own_value_is_a_value_at_the_top() {
        for (keys, expected) in
            [(&["/a"][..], true), (&["/a/B/_%value", "/a/c"], false), (&["/a/B/c/d", "/a/_%value"], true)]
        {
            let store = Store::in_memory();
            keys.iter().for_each(|key| drop(store.set(key, "x").unwrap()));
            assert_eq!(
                ContentImage::of(&store.get("/a").unwrap(), 999).unwrap().has_value_at_top(),
                expected,
                "{keys:?}"
            );
        }
    }

    #[test]
    fn an_image_shows_each_difference_except_the_indexes() {
        let hour = Duration::from_hours(1);
        let writes: [&dyn Fn(Transaction<'_>) -> Transaction<'_>; 9] = [
            &|txn| txn.set("/a/b", ""),
            &|txn| txn.set("/a/b", "1"),
            &|txn| txn.set("/a/c", ""),
            &|txn| txn.put("/a/b", |put| put.dir()),
            &|txn| txn.put("/a/b", |put| put.value("").ttl(hour)),
            &|txn| txn.put("/a/b", |put| put.value("").secret_if(true)),
            &|txn| txn.set("/a/b", "").set("/a/_c", ""),
            &|txn| txn.put("/a/b", |put| put.dir()).set("/a/c", ""),
            &|txn| txn.set("/a/b/c", ""),
        ];
        let node = |write: &dyn Fn(Transaction<'_>) -> Transaction<'_>, index| {
            let store = Store::in_memory();
            (0..index).for_each(|_| drop(store.set("/other", "").unwrap()));
            write(store.txn()).commit().unwrap();
            store.get("/a").unwrap()
        };
        for (position, write) in writes.iter().enumerate() {
            let image = ContentImage::of(&node(write, 0), usize::MAX).unwrap();
            let matches =
                Vec::from_iter((0..writes.len()).filter(|other| image.matches(&node(writes[*other], 3))));
            assert_eq!(matches, [position]);
            assert_eq!(ContentImage::of(&node(write, 0), image.bytes() - 1), None);
        }
        assert_eq!(
            *ContentImage::of(&node(writes[1], 0), 99).unwrap().0,
            *b"\x01\x01\0\0\0a\x01\0\0\0\0\x01\0\0\0b\x01\0\0\x001"
        );
    }
}
