//! The lifetime of a store: what its handles share, and how it shuts down.
//!
//! Clones of a [`Store`] share one [`Handle`], which closes the engine when the last clone is dropped. A [`WeakStore`]
//! does not keep the store open. Higher layers attach a [`Service`] or an HTTP server, which stop before the engine.
//!
//! Any number of threads may close the store at once. [`Engine::close_after`] lets one of them run the steps.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::Store;
use crate::base::os::threads::spawn;
use crate::engine::{Clock, Engine};
use crate::error::Error;

/// Longest election timeout of a cluster with default options. The minimum TTL of a lock depends on it. A
/// standalone store uses this value too, so that a TTL that is too short is refused before the application
/// ever runs in a cluster.
const ELECTION_TIMEOUT_DEFAULT: Duration = Duration::from_millis(600);

/// How long a shutdown waits until the keys of locks, leases and registrations are deleted. The time is
/// enough for an election. In a longer outage, the keys are left to expire.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between checks of whether the keys of locks, leases and registrations are deleted.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a store waits for its HTTP server to stop. The server itself gives its requests five seconds.
const SERVER_STOP_TIMEOUT: Duration = Duration::from_secs(6);

/// Limit for a whole shutdown, in case a disk or a callback hangs. It is longer than the default timeouts of all
/// steps together, and shorter than the 30 seconds after which Kubernetes kills a process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

/// State that the handles of a store share. It closes the engine when the last handle is dropped.
pub(super) struct Handle {
    engine: Engine,
    services: Arc<Services>,
    /// See [`Store::passive_service`].
    passive_services: Arc<Services>,
    election_timeout: Duration,
    /// A clone of `engine`, from which [`WeakStore`] creates handles for the store's own background threads.
    /// In those handles this field is `None`.
    background: Option<Arc<Engine>>,
    /// False in the handles of the store's own threads and of its own server, which do not keep it open.
    closes_on_drop: bool,
    shutdown: Arc<ShutdownState>,
}

/// What a store has to do when it shuts down, besides closing its engine.
#[derive(Default)]
struct ShutdownState {
    /// The HTTP server that was opened together with the store. Dropping the box stops the server.
    server: Mutex<Option<Box<dyn Send>>>,
    leaves_cluster: AtomicBool,
    /// Lets only the first shutdown run the steps, and makes concurrent shutdowns wait for it.
    once: OnceLock<()>,
}

impl ShutdownState {
    /// Stops the HTTP server that the store owns, if there is one.
    fn stop_server(&self) {
        let Some(server) = self.server.lock().take() else { return };
        // Dropping the server joins its threads, which may be running the application's code. So join them on
        // another thread, and give up after a while.
        let _ = run_with_timeout(SERVER_STOP_TIMEOUT, move || drop(server));
    }
}

impl Handle {
    /// Implements [`Store::close`].
    pub(super) fn close(&self) {
        self.services.close_with(Service::close);
        self.close_server_and_engine();
    }

    fn close_server_and_engine(&self) {
        let engine = self.engine.clone();
        let shutdown = Arc::clone(&self.shutdown);
        let services = Arc::clone(&self.services);
        let close = move || {
            // In a forked child, this leaks the server, whose sockets belong to the parent.
            engine.close_after(move || shutdown.stop_server());
            drop(services);
        };

        // The queued writes cannot complete until the caller has returned, so another thread has to wait for them.
        if self.engine.is_inside_guarded_write() {
            let was_sealed = self.engine.seal();
            if was_sealed || spawn("spinney-stop", close.clone()).is_ok() {
                return;
            }
        }
        close();
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.closes_on_drop {
            self.close_server_and_engine();
        }
    }
}

impl Store {
    pub(super) fn new(engine: Engine) -> Self {
        Self::with_election_timeout(engine, ELECTION_TIMEOUT_DEFAULT)
    }

    pub(super) fn with_election_timeout(engine: Engine, election_timeout: Duration) -> Self {
        let background = Some(Arc::new(engine.clone()));
        Self(Arc::new(Handle {
            engine,
            services: Arc::default(),
            passive_services: Arc::default(),
            election_timeout,
            background,
            closes_on_drop: true,
            shutdown: Arc::default(),
        }))
    }

    /// Longest time without a leader before a member of the cluster starts an election.
    pub(crate) fn election_timeout(&self) -> Duration {
        self.0.election_timeout
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.0.engine
    }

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

    /// Returns the store's service of type `S`, which is plain data and is never closed.
    ///
    /// Background handles lack the other services, because those own such handles and would never be dropped. They do
    /// share the passive services, so `S` must not own a handle.
    pub(crate) fn passive_service<S: Service + Default>(&self) -> Arc<S> {
        let mut state = self.0.passive_services.0.lock();
        if let Some(service) = state.find() {
            return service;
        }
        let service = Arc::new(S::default());
        state.running.push(Arc::clone(&service) as Arc<dyn Service>);
        service
    }

    /// Returns true once the application has begun to close the store or to shut it down.
    pub(crate) fn is_closing(&self) -> bool {
        self.0.services.0.lock().is_closed
    }

    /// Returns the service of type `S`, if it has started.
    pub(crate) fn running_service<S: Service>(&self) -> Option<Arc<S>> {
        self.0.services.0.lock().find()
    }

    /// Implements [`Store::shutdown`]. Blocks for at most [`SHUTDOWN_TIMEOUT`].
    pub(super) fn run_shutdown(self) -> Result<(), Error> {
        self.engine().check_process()?;
        self.engine().begin_closing();
        let outcome = run_with_timeout(SHUTDOWN_TIMEOUT, move || {
            let mut result = Ok(());
            self.0.shutdown.once.get_or_init(|| result = self.run_shutdown_steps());
            self.engine().check_no_write_is_lost().and(result)
        })?;
        outcome.unwrap_or_else(|panic| resume_unwind(panic))
    }

    fn run_shutdown_steps(&self) -> Result<(), Error> {
        // Release first, because a member can no longer write after it has left.
        self.0.services.close_with(Service::shut_down);
        let left = self.engine().close_after(|| {
            let deadline = Clock::deadline(RELEASE_TIMEOUT);
            while self.0.services.is_writing() && !Clock::until(deadline).is_zero() {
                thread::sleep(RELEASE_POLL_INTERVAL);
            }

            // The requests that the server is still handling need the cluster, too.
            self.0.shutdown.stop_server();
            self.leave_if_configured()
        });
        self.engine().wait_for_callbacks();
        // If a `close` came first, this reports that the member can no longer leave.
        left.unwrap_or_else(|| self.leave_if_configured())
    }

    fn leave_if_configured(&self) -> Result<(), Error> {
        #[cfg(feature = "cluster")]
        if self.0.shutdown.leaves_cluster.load(Ordering::Relaxed)
            && let Some(cluster) = self.cluster()
        {
            return match cluster.leave() {
                // The last voter cannot leave. That is the normal end of a deployment, and not a failure.
                Err(Error::Denied { reason: crate::error::LeaderError::Pointless }) => Ok(()),
                left => left,
            };
        }
        Ok(())
    }

    /// Makes [`Store::shutdown`] remove this member from its cluster.
    pub(crate) fn leave_at_shutdown(&self) {
        self.0.shutdown.leaves_cluster.store(true, Ordering::Relaxed);
    }

    /// Returns a handle for the server that will be passed to [`Store::own_server`]. It works like a clone, but
    /// does not keep the store open. Otherwise the store and its server would keep each other alive forever.
    pub(crate) fn handle_for_own_server(&self) -> Self {
        Self(Arc::new(Handle {
            engine: self.0.engine.clone(),
            services: Arc::clone(&self.0.services),
            passive_services: Arc::clone(&self.0.passive_services),
            election_timeout: self.0.election_timeout,
            background: self.0.background.clone(),
            closes_on_drop: false,
            shutdown: Arc::default(),
        }))
    }

    /// Keeps `server` until the store closes, and then drops it before the engine stops.
    pub(crate) fn own_server(&self, server: Box<dyn Send>) {
        *self.0.shutdown.server.lock() = Some(server);
    }
}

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
    passive_services: Arc<Services>,
}

impl WeakStore {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        let engine = handle.background.as_ref().map(Arc::downgrade).unwrap_or_default();
        Self {
            handle: Arc::downgrade(handle),
            engine,
            passive_services: Arc::clone(&handle.passive_services),
        }
    }

    /// Returns a handle that keeps the store open, or `None` once all handles have been dropped.
    ///
    /// After [`Store::shutdown`] or [`Store::close`], this still returns a handle while another one exists. Writes
    /// through that handle fail with [`Error::Closed`].
    #[must_use]
    pub fn upgrade(&self) -> Option<Store> {
        self.handle.upgrade().map(Store)
    }

    /// Returns a handle for one of the store's own background threads, or `None` if the store is gone.
    ///
    /// This handle does not keep the store open. After the application has dropped its last handle, reads
    /// through this handle still work, but writes fail with [`Error::Closed`]. It cannot be used to start a
    /// lease.
    pub(crate) fn upgrade_in_background(&self) -> Option<Store> {
        let engine = self.engine.upgrade()?.as_ref().clone();
        let handle = Handle {
            engine,
            services: Arc::default(),
            passive_services: Arc::clone(&self.passive_services),
            election_timeout: Duration::ZERO,
            background: None,
            closes_on_drop: false,
            shutdown: Arc::default(),
        };
        Some(Store(Arc::new(handle)))
    }

    /// Whether the application still has a handle of the store.
    pub(crate) fn has_handles(&self) -> bool {
        self.handle.strong_count() > 0
    }
}

impl std::fmt::Debug for WeakStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WeakStore").finish_non_exhaustive()
    }
}

/// State that a higher layer attaches to a store, such as the thread that renews leases. All handles of the
/// store share it. A service starts on first use, and is dropped after the engine has closed.
pub(crate) trait Service: Any + Send + Sync {
    /// Gives the service a chance to submit its last writes, such as releasing locks. [`Store::close`] calls
    /// this before it closes the engine.
    fn close(&self) {}

    /// Like `close`, but for [`Store::shutdown`], which has its own thread, and can therefore wait for async tasks.
    fn shut_down(&self) {
        self.close();
    }

    /// Whether the last writes of this service need leases. It is then closed before the service that ends them.
    fn holds_leases(&self) -> bool {
        false
    }

    /// Whether writes of this service are still in progress. [`Store::shutdown`] waits briefly for them.
    fn is_writing(&self) -> bool {
        false
    }
}

/// Services of one store, at most one of each type.
#[derive(Default)]
struct Services(Mutex<ServiceRegistry>);

#[derive(Default)]
struct ServiceRegistry {
    running: Vec<Arc<dyn Service>>,
    is_closed: bool,
}

impl Services {
    /// Closes all running services with `close`. A service that starts after this call is closed at once.
    fn close_with(&self, close: fn(&dyn Service)) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let running = state.running.clone();
        // Unlock first: closing a service wakes tasks, which may call the store and need this lock.
        drop(state);
        let (first, last): (Vec<_>, Vec<_>) = running.iter().partition(|service| service.holds_leases());
        for service in first.into_iter().chain(last) {
            close(service.as_ref());
        }
    }

    /// Whether writes of any service are still in progress.
    fn is_writing(&self) -> bool {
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

/// Runs `work` on a new thread, and waits for its result. After `limit`, returns an error and lets `work`
/// continue. If `work` panics, the inner result contains the panic.
fn run_with_timeout<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<thread::Result<T>, Error> {
    let (sender, receiver) = crossbeam_channel::bounded(1);
    let thread = spawn("spinney-stop", move || drop(sender.send(catch_unwind(AssertUnwindSafe(work)))));
    let thread = thread.map_err(|source| Error::NoThread { source })?;

    let result = receiver.recv_timeout(limit).map_err(|_| Error::TimedOut)?;
    let _ = thread.join();
    Ok(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A service that calls its function when the store closes.
    struct OnClose(Box<dyn Fn() + Send + Sync>);

    impl Service for OnClose {
        fn close(&self) {
            (self.0)();
        }
    }

    #[test]
    #[ignore = "long"]
    fn a_shutdown_that_hangs_times_out_and_continues_in_the_background() {
        let store = Store::in_memory();
        let (proceed, permission) = crossbeam_channel::unbounded();
        store.service(|| Ok(OnClose(Box::new(move || permission.recv().unwrap())))).unwrap();
        assert!(matches!(store.shutdown().wait(), Err(Error::TimedOut)));

        proceed.send(()).unwrap();
        store.shutdown().wait().unwrap();
        assert!(store.set("/late", 1).is_err());
    }

    #[test]
    fn a_panic_during_a_shutdown_is_not_taken_for_a_timeout() {
        let store = Store::in_memory();
        store.service(|| Ok(OnClose(Box::new(|| panic!("on purpose"))))).unwrap();
        let panic = catch_unwind(AssertUnwindSafe(|| store.shutdown().wait())).unwrap_err();
        assert_eq!(panic.downcast_ref::<&str>(), Some(&"on purpose"));
    }
}
