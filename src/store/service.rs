//! [`Service`]: state that a layer above keeps in a store, such as the thread that renews leases.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Store;
use crate::error::Error;

/// State that all handles of a store share. It starts on first use, and is dropped after the engine has closed.
pub(crate) trait Service: Any + Send + Sync {
    /// Submits the last writes. [`Store::close`] calls this before it closes the engine.
    fn close(&self);
}

/// Services of one store, at most one of each type.
#[derive(Default)]
pub(super) struct Services(Mutex<State>);

#[derive(Default)]
struct State {
    running: Vec<Arc<dyn Service>>,
    is_closed: bool,
}

impl Services {
    /// Closes all services, also those that start later.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let running = state.running.clone();
        // A service wakes tasks, which may use the store.
        drop(state);
        running.iter().for_each(|service| service.close());
    }
}

impl State {
    fn find<S: Service>(&self) -> Option<Arc<S>> {
        self.running
            .iter()
            .find_map(|service| (Arc::clone(service) as Arc<dyn Any + Send + Sync>).downcast().ok())
    }
}

impl Store {
    /// Returns the service of type `S`. The first call runs `start`, which must not ask for a service.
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

    /// Returns the service of type `S`, if it has started.
    pub(crate) fn running_service<S: Service>(&self) -> Option<Arc<S>> {
        self.0.services.0.lock().find()
    }
}
