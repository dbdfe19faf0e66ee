//! Ranges of keys, in etcd's notation.

use serde::{Deserialize, Serialize};

use crate::base::model::codec;

/// Keys from `key` up to `end`, in byte order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    /// First key of the range.
    #[serde(with = "codec::bytes")]
    pub key: Vec<u8>,
    /// The exclusive end of the range. If it is empty, the range contains only `key`. If it is a single zero
    /// byte, the range contains all keys from `key` on.
    #[serde(with = "codec::bytes")]
    pub end: Vec<u8>,
}

impl KeyRange {
    /// Creates a range from etcd's `key` and `range_end`.
    pub fn new(key: impl Into<Vec<u8>>, end: impl Into<Vec<u8>>) -> Self {
        Self { key: key.into(), end: end.into() }
    }

    /// Creates the range of one key.
    pub fn single(key: impl Into<Vec<u8>>) -> Self {
        Self::new(key, [])
    }

    /// Creates the range of all keys that begin with `prefix`.
    pub fn prefix(prefix: impl Into<Vec<u8>>) -> Self {
        let key = prefix.into();

        // Incrementing the last byte that is below 0xff gives the end. Without such a byte, the range is
        // unbounded.
        let Some(last) = key.iter().rposition(|&byte| byte < u8::MAX) else { return Self::new(key, [0]) };
        let end = [&key[..last], &[key[last] + 1]].concat();
        Self { key, end }
    }

    /// Whether the range consists of the single key `self.key`.
    #[must_use]
    pub fn is_single(&self) -> bool {
        self.end.is_empty()
    }

    /// Whether the range is unbounded, so that it contains all keys from `self.key` on.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.end == [0]
    }

    /// Whether `key` is in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_single() {
            key == self.key
        } else {
            *key >= *self.key && (self.is_open() || *key < *self.end)
        }
    }

    /// Whether `other` lies completely within this range.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let ends_within = || !self.is_single() && !other.is_open() && other.end <= self.end;
        self.contains(&other.key) && (other.is_single() || self.is_open() || ends_within())
    }

    /// Whether the two ranges have at least one key in common.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        let first = (&self.key).max(&other.key);
        self.contains(first) && other.contains(first)
    }
}
