//! [`Store::shutdown`] and [`Store::close`], and the HTTP server that a store can own.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::{Handle, Service, Store, Waiter};
use crate::base::os::threads::spawn;
use crate::engine::Clock;
use crate::error::Error;

/// How long a shutdown waits until the keys of locks, leases and registrations are deleted. That is enough for
/// an election. In a longer outage, the keys are left to expire.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between checks of whether the keys of locks, leases and registrations are deleted.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// How long a store waits for its HTTP server to stop. The server itself gives its requests five seconds.
const SERVER_STOP_TIMEOUT: Duration = Duration::from_secs(6);

/// Limit for a whole shutdown, in case a disk or a callback hangs. It is longer than the default timeouts of all
/// steps together, and shorter than the 30 seconds after which Kubernetes kills a process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

/// What a store has to do at its end, besides closing its engine.
#[derive(Default)]
pub(super) struct ShutdownDuties {
    /// The HTTP server that was opened together with the store. Dropping the box stops the server.
    server: Mutex<Option<Box<dyn Send>>>,
    leaves_cluster: AtomicBool,
    /// Lets only the first shutdown take the steps, and makes concurrent ones wait for it.
    once: OnceLock<()>,
}

/// # Shut down
///
/// Dropping the last handle closes the store. A thread that waits on the store usually holds a handle, though, so a
/// service ends with [`Store::shutdown`], which makes such calls return.
impl Store {
    /// Shuts the store down cleanly, for all its handles. Call this last, when your program has finished the work
    /// that its locks protect. It takes these steps:
    ///
    /// 1. It releases all locks, leases and registrations, so that other replicas can take over at once. If the
    ///    cluster does not confirm that within two seconds, they are left to expire. A running
    ///    [job](Store::job) is told to stop, and keeps its lock until its work has returned. If that takes more
    ///    than three seconds, that lock is left to expire, too.
    /// 2. It stops the HTTP server, if the store's [URL](Store::open_url) has asked for one.
    /// 3. A member hands over its leadership. It stays a member, so that it can restart with its data, unless
    ///    its URL contains `leave_on_stop=true`. The last voter never leaves.
    /// 4. It [closes](Store::close) the store.
    ///
    /// Once started, the shutdown continues even if you drop the waiter. A further call waits for the first one,
    /// and succeeds. In a callback or a blocking job of this store, use [`Store::close`] instead, because a
    /// shutdown waits for them.
    ///
    /// # Errors
    ///
    /// - The errors of `Cluster::leave`, if the member should leave but cannot. The store is closed nevertheless.
    /// - [`Error::TimedOut`] after 25 seconds, for example because the disk hangs. It is safe to exit then.
    ///
    /// ```
    /// let store = spinney::Store::in_memory();
    /// let lock = store.lock("/jobs/reindex").acquire().wait()?;
    /// store.shutdown().wait()?;
    /// assert!(!lock.is_held() && store.get(lock.key()).is_err());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[doc(alias = "close_async")]
    pub fn shutdown(&self) -> Waiter<()> {
        let store = self.clone();
        Waiter::on_thread("spinney-stop", move || {
            store.engine().check_process()?;
            let outcome = run_within(SHUTDOWN_TIMEOUT, move || {
                let mut result = Ok(());
                store.0.duties.once.get_or_init(|| result = store.take_shutdown_steps());
                result
            })?;
            outcome.unwrap_or_else(|panic| resume_unwind(panic))
        })
    }

    /// Closes the store from one of its own callbacks or blocking jobs, which [`Store::shutdown`] would wait for.
    /// Anywhere else, prefer `shutdown`.
    ///
    /// This closes the store for all its handles, as dropping the last one does: it releases locks, leases and
    /// registrations, completes submitted writes, ends all watches, and closes the directory. A running
    /// [job](Store::job) gets up to three seconds to stop if it blocks another thread. Async work and the caller's
    /// own work may need this thread, so `close` does not wait for them, which can leave their locks to expire.
    ///
    /// Afterwards, waiting calls return, and further writes fail with [`Error::Closed`]. If a lock was just being
    /// acquired, its key can remain until its TTL ends.
    ///
    /// A member that cannot reach a majority waits at most two seconds for its writes, which then fail.
    ///
    /// ```
    /// use std::time::Duration;
    /// use spinney::locks::Schedule;
    ///
    /// let store = spinney::Store::in_memory();
    /// let job = store.job("/jobs/import", Schedule::every(Duration::from_secs(60)))?;
    /// job.run_blocking(|_| {
    ///     store.close();
    ///     Ok(())
    /// })?;
    /// assert!(store.set("/late", 1).is_err());
    /// # Ok::<(), spinney::Error>(())
    /// ```
    pub fn close(&self) {
        self.0.services.close_with(Service::close);
        self.0.stop_server();
        self.engine().close();
    }

    fn take_shutdown_steps(&self) -> Result<(), Error> {
        // Release first, because a member can no longer write after it has left.
        self.0.services.close_with(Service::shut_down);
        let deadline = Clock::deadline(RELEASE_TIMEOUT);
        while self.0.services.is_writing() && !Clock::until(deadline).is_zero() {
            thread::sleep(RELEASE_POLL_INTERVAL);
        }

        // The requests that the server still has to answer need the cluster, too.
        self.0.stop_server();
        let left = self.leave_if_asked();
        self.engine().close();
        left
    }

    fn leave_if_asked(&self) -> Result<(), Error> {
        #[cfg(feature = "cluster")]
        if self.0.duties.leaves_cluster.load(Ordering::Relaxed)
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
        self.0.duties.leaves_cluster.store(true, Ordering::Relaxed);
    }

    /// Returns a handle for the server that will be passed to [`Store::own_server`]. It works like a clone, but
    /// does not keep the store open. Otherwise the store and its server would keep each other alive forever.
    pub(crate) fn handle_for_own_server(&self) -> Self {
        Self(Arc::new(Handle {
            engine: self.0.engine.clone(),
            services: Arc::clone(&self.0.services),
            election_timeout: self.0.election_timeout,
            background: self.0.background.clone(),
            closes_on_drop: false,
            duties: ShutdownDuties::default(),
        }))
    }

    /// Keeps `server` until the store closes, and then drops it before the engine stops.
    pub(crate) fn own_server(&self, server: Box<dyn Send>) {
        *self.0.duties.server.lock() = Some(server);
    }
}

impl Handle {
    /// Stops the HTTP server that the store owns, if there is one.
    pub(super) fn stop_server(&self) {
        let Some(server) = self.duties.server.lock().take() else { return };
        if self.engine.check_process().is_err() {
            // In a forked child, the server's threads do not exist, and its sockets belong to the parent.
            return std::mem::forget(server);
        }

        // Dropping the server joins its threads. The current thread is one of them if a guard closes the store
        // while it validates a client's write. So join them on another thread, and give up after a while.
        let _ = run_within(SERVER_STOP_TIMEOUT, move || drop(server));
    }
}

/// Runs `work` on a new thread, and waits for its result. After `limit`, returns an error and lets it continue.
/// If `work` panics, the inner result contains the panic.
fn run_within<T: Send + 'static>(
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
