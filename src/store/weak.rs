//! [`WeakStore`]: a handle that does not keep the store open.

use std::sync::{Arc, Weak};
use std::time::Duration;

use super::{Handle, ShutdownDuties, Store};
use crate::engine::Engine;

/// Handle of a store that does not keep it open, from [`Store::downgrade`]. Use it in callbacks and
/// background threads that must not outlive the store's owner.
///
/// ```
/// let store = spinney::Store::in_memory();
/// let weak = store.downgrade();
/// let subscription = store.watch("/jobs").start()?.on_event(move |event| {
///     if let Some(store) = weak.upgrade() {
///         store.set("/last", event.index().get()).ok();
///     }
/// })?;
/// # let weak = store.downgrade();
/// drop(store);
/// # drop(subscription);
/// # assert!(weak.upgrade().is_none());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct WeakStore {
    handle: Weak<Handle>,
    engine: Weak<Engine>,
}

impl WeakStore {
    /// Returns a handle that keeps the store open. `None` if the store is closed.
    #[must_use]
    pub fn upgrade(&self) -> Option<Store> {
        self.handle.upgrade().map(Store)
    }

    /// Returns a handle for one of the store's own background threads, or `None` if the store is gone.
    ///
    /// This handle does not keep the store open. After the program has dropped its last handle, reads through
    /// this one still work, but writes fail with [`Error::Closed`](crate::Error::Closed). It cannot be used
    /// to start a lease.
    pub(crate) fn upgrade_in_background(&self) -> Option<Store> {
        let engine = self.engine.upgrade()?.as_ref().clone();
        let handle = Handle {
            engine,
            services: Arc::default(),
            election_timeout: Duration::ZERO,
            background: None,
            closes_on_drop: false,
            duties: ShutdownDuties::default(),
        };
        Some(Store(Arc::new(handle)))
    }

    /// Whether the program still has a handle of the store.
    pub(crate) fn has_handles(&self) -> bool {
        self.handle.strong_count() > 0
    }
}

impl Store {
    /// Returns a handle that does not keep the store open: see [`WeakStore`].
    #[must_use]
    pub fn downgrade(&self) -> WeakStore {
        let engine = self.0.background.as_ref().map(Arc::downgrade).unwrap_or_default();
        WeakStore { handle: Arc::downgrade(&self.0), engine }
    }
}

impl std::fmt::Debug for WeakStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WeakStore").finish_non_exhaustive()
    }
}
