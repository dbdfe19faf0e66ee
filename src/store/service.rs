//! [`Service`]: lets a higher layer attach its state to a store, as `locks` does with the thread that renews
//! leases.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Store;
use crate::error::Error;

/// State that a higher layer attaches to a store, such as the thread that renews leases. All handles of the
/// store share it. A service starts on first use, and is dropped after the engine has closed.
pub(crate) trait Service: Any + Send + Sync {
    /// Gives the service a chance to submit its last writes, such as releasing locks. [`Store::close`] calls
    /// this before it closes the engine.
    fn close(&self);

    /// Like `close`, but for [`Store::shutdown`], which has its own thread, and can therefore wait for async tasks.
    fn shut_down(&self) {
        self.close();
    }

    /// Whether writes of this service are still in progress. [`Store::shutdown`] waits briefly for them.
    fn is_writing(&self) -> bool {
        false
    }
}

/// Services of one store, at most one of each type.
#[derive(Default)]
pub(super) struct Services(Mutex<ServiceRegistry>);

#[derive(Default)]
struct ServiceRegistry {
    running: Vec<Arc<dyn Service>>,
    is_closed: bool,
}

impl Services {
    /// Closes all running services with `close`. A service that starts after this call is closed at once.
    pub(super) fn close_with(&self, close: fn(&dyn Service)) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let running = state.running.clone();
        // Unlock first: closing a service wakes tasks, which may call the store and need this lock.
        drop(state);
        for service in &running {
            close(service.as_ref());
        }
    }

    /// Whether writes of any service are still in progress.
    pub(super) fn is_writing(&self) -> bool {
        let running = self.0.lock().running.clone();
        running.iter().any(|service| service.is_writing())
    }
}

impl ServiceRegistry {
    fn find<S: Service>(&self) -> Option<Arc<S>> {
        self.running
            .iter()
            .find_map(|service| (Arc::clone(service) as Arc<dyn Any + Send + Sync>).downcast().ok())
    }
}

impl Store {
    /// Returns the store's service of type `S`, and creates it with `start` on the first call. `start` runs
    /// while the list of services is locked, so it would deadlock if it asked for a service itself.
    pub(crate) fn service<S: Service>(
        &self,
        start: impl FnOnce() -> Result<S, Error>,
    ) -> Result<Arc<S>, Error> {
        let mut state = self.0.services.0.lock();
        if let Some(service) = state.find() {
            return Ok(service);
        }
        let service = Arc::new(start()?);
        if state.is_closed {
            service.close();
        }
        state.running.push(Arc::clone(&service) as Arc<dyn Service>);
        Ok(service)
    }

    /// Returns true once the program has begun to close the store or to shut it down.
    pub(crate) fn is_closing(&self) -> bool {
        self.0.services.0.lock().is_closed
    }

    /// Returns the service of type `S`, if it has started.
    pub(crate) fn running_service<S: Service>(&self) -> Option<Arc<S>> {
        self.0.services.0.lock().find()
    }
}
