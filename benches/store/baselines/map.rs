//! A hash map with a lock: the simplest way to share keys between threads.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::shared::keys::{self, VALUE};

/// Values by path.
pub(crate) struct Map(RwLock<HashMap<String, Arc<[u8]>>>);

impl Map {
    /// Creates a map with `count` keys.
    pub(crate) fn filled(count: usize) -> Self {
        Self::of((0..count).map(keys::key))
    }

    pub(crate) fn of(keys: impl Iterator<Item = String>) -> Self {
        Self(RwLock::new(keys.map(|key| (key, Arc::from(VALUE))).collect()))
    }

    /// Returns a shared reference to the value.
    pub(crate) fn get(&self, key: &str) -> Option<Arc<[u8]>> {
        self.0.read().get(key).cloned()
    }
}
