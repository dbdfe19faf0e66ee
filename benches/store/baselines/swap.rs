//! A value that is replaced atomically, and read without a lock.

use std::sync::Arc;

use arc_swap::ArcSwap;

/// Shared value.
pub(crate) struct Swap(ArcSwap<u64>);

impl Swap {
    pub(crate) fn new(value: u64) -> Self {
        Self(ArcSwap::new(Arc::new(value)))
    }

    pub(crate) fn load(&self) -> u64 {
        **self.0.load()
    }
}
