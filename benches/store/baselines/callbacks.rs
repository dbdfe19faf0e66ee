//! A loop over callbacks: the minimum cost of delivering an event to many listeners.

use std::sync::Arc;

use parking_lot::Mutex;

type Callback = Box<dyn Fn(&Arc<[u8]>) + Send + Sync>;

/// Callbacks that each store the last event, for a later read.
pub(crate) struct Callbacks(Vec<Callback>);

impl Callbacks {
    pub(crate) fn new(count: usize) -> Self {
        let callback = |_| -> Callback {
            let latest = Mutex::new(None);
            Box::new(move |event| *latest.lock() = Some(Arc::clone(event)))
        };
        Self((0..count).map(callback).collect())
    }

    /// Calls all callbacks.
    pub(crate) fn notify(&self, event: &Arc<[u8]>) {
        self.0.iter().for_each(|callback| callback(event));
    }
}
