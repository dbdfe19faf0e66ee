//! Opening and closing a mirror.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::bounded;
use parking_lot::{Condvar, Mutex};

use super::next_batch::NextBatch;
use super::remembered::RememberedSettings;
use super::{Cache, LONG_WAIT, MirrorConfig, MirrorEngine, MirrorState, Session, content_bytes_max};
use crate::base::model::ids::{ClusterId, Index, MemberId, Timestamp};
use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;
use crate::consensus::wal::Identity;
use crate::engine::admission::WriteReservations;
use crate::engine::clock::TIMEOUT_MAX;
use crate::engine::mirror::protocol::Ask;
use crate::engine::result::pending;
use crate::engine::shared::Shared;
use crate::engine::{Clock, StoreConfig};
use crate::error::Error;
use crate::state::replica::StateMachine;
use crate::state::tree::{EditLog, Tree};
use crate::state::watch::History;

/// If a mirror is closed while it is disconnected and writes are pending, it waits this long for a
/// connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

impl MirrorEngine {
    /// Starts a mirror, and waits until it has loaded its initial data from a member or from the cache file.
    pub(crate) fn connect(store: StoreConfig, config: MirrorConfig) -> Result<Arc<Self>, Error> {
        let engine = Arc::new(Self::new(store, config));
        let started = engine.start_threads().and_then(|()| engine.wait_for_content());
        if let Err(error) = started {
            engine.close();
            return Err(error);
        }
        Ok(engine)
    }

    fn new(mut store: StoreConfig, config: MirrorConfig) -> Self {
        let loaded = config.cache.as_ref().map_or(Ok(None), |path| {
            // Limit the size of the cache file to the mirrored data plus another `tree_bytes`, because the
            // file also contains separate copies of the last valid settings.
            let bytes_max = content_bytes_max(&store).saturating_add(store.tree_bytes);
            Cache::load(path, &config.cache_header(), bytes_max)
                .map_err(|why| format!("the cache {} was ignored: {why}", path.display()))
        });

        let clock = Clock::start(Timestamp::default());
        // Forked processes inherit the same `RandomState`, so mix in the process id and the time.
        let seed = RandomState::new().hash_one((std::process::id(), clock.monotonic()));
        let name = store.name.get_or_insert_with(|| format!("process {}", std::process::id())).clone();
        let mut session =
            Session::new(name, (*config.prefixes).clone(), config.addresses.clone(), clock.now(), seed);
        if let Some(address) = &config.preferred {
            session.prefer(address);
        }
        let mut settings = RememberedSettings::default();
        if let Ok(Some(cache)) = &loaded {
            settings = RememberedSettings::restore(cache);
            session.set_cache_position(cache.image.position, cache.lineage.clone());
        }

        // A mirror keeps no log of past edits, and asks its member for them. Its state machine still needs an
        // `EditLog`, so create one that starts at the highest possible index, and thus never claims to cover
        // any edit.
        let edits = EditLog::new(store.edits, Index::new(u64::MAX));
        let state =
            Arc::new(StateMachine::new(Tree::new(), History::new(store.history, Index::default()), edits));
        let identity = Identity { cluster: ClusterId::default(), member: MemberId::default() };

        Self {
            shared: Shared::new(identity, store, clock, &state),
            config,
            started: clock.monotonic(),
            inner: Mutex::new(MirrorState {
                session,
                socket: None,
                wake_at: None,
                next_batch: NextBatch::default(),
                accepted: None,
                dialers: Vec::new(),
                to_cache: None,
                settings,
                cache_failure: None,
            }),
            changed: Condvar::new(),
            wake_writer: Condvar::new(),
            content: Mutex::new(()),
            cache_warning: loaded.as_ref().err().cloned(),
            cached: loaded.unwrap_or_default(),
            process: Process::current(),
            #[cfg(feature = "tracing")]
            traced: Mutex::default(),
            threads: Mutex::default(),
        }
    }

    fn start_threads(self: &Arc<Self>) -> Result<(), Error> {
        if let Some(path) = self.config.cache.clone() {
            let (to_cache, changes) = bounded(1);
            self.inner.lock().to_cache = Some(to_cache);
            self.start_thread("spinney-cache", move |engine| engine.run_cache(&path, &changes))?;
        }
        self.start_thread("spinney-send", Self::run_writer)?;
        self.start_thread("spinney-mirror", Self::run_reader)
    }

    /// Waits until the mirror has received current data. If that does not happen within `request_timeout`,
    /// settles for the possibly stale data of a member without a leader, or else for the cache file.
    fn wait_for_content(self: &Arc<Self>) -> Result<(), Error> {
        let mut inner = self.inner.lock();
        let timeout = self.config.request_timeout.min(TIMEOUT_MAX);
        while !inner.session.is_ready() {
            let end = match inner.session.welcome() {
                // A member has accepted the mirror, so allow extra time for the download.
                Some(_) => timeout + LONG_WAIT,
                None if inner.session.search().is_hopeless() => break,
                None => timeout,
            };
            let Some(left) = end.checked_sub(self.running()) else { break };
            self.changed.wait_for(&mut inner, left);
        }

        // If the member had no leader, its data may be stale. Use the remaining time to try a linearizable
        // read.
        if inner.session.is_ready() {
            let is_confirmed = inner.session.welcome().is_some_and(|welcome| welcome.has_leader);
            drop(inner);
            if !is_confirmed
                && let Ok(read) =
                    self.queue(Ask::Latest, WriteReservations::default(), Some(self.started + timeout))
            {
                let _ = pending::wait(&read);
            }
            return Ok(());
        }
        drop(inner);
        self.fall_back_to_cache()
    }

    /// Loads the cached data, after no member has delivered any in time. Fails if there is no usable cache,
    /// or if a member has refused the mirror as unauthorized.
    fn fall_back_to_cache(self: &Arc<Self>) -> Result<(), Error> {
        let _content = self.content.lock();
        let inner = self.inner.lock();
        let has_content = inner.session.position().is_some();
        let problem = inner.session.problem();
        drop(inner);

        // A member's copy of the data may have arrived just before this thread took the lock. The cache is
        // not needed then.
        if has_content {
            return Ok(());
        }

        match (problem, &self.cached, &self.cache_warning) {
            (Some(refusal @ Error::Unauthorized { .. }), ..) => Err(refusal),
            (_, Some(cache), _) => {
                self.install(cache.image.clone(), None);
                Ok(())
            }
            (Some(Error::NotConnected { why }), _, Some(warning)) => {
                Err(Error::NotConnected { why: format!("{why}; {warning}") })
            }
            (problem, ..) => Err(problem.unwrap_or(Error::TimedOut)),
        }
    }

    /// Returns a warning if the cache file was unusable.
    pub(crate) fn start_warning(&self) -> Option<String> {
        self.cache_warning.clone()
    }

    pub(super) fn start_thread(
        self: &Arc<Self>,
        name: &str,
        run: impl FnOnce(&Arc<Self>) + Send + 'static,
    ) -> Result<(), Error> {
        let engine = Arc::clone(self);
        let thread = spawn(name, move || run(&engine)).map_err(|source| Error::NoThread { source })?;
        self.threads.lock().push(thread);
        Ok(())
    }

    /// Closes the mirror. Waits for pending writes as long as it is connected, then ends all watches and
    /// stops the threads.
    pub(in crate::engine) fn close(&self) {
        let mut threads = std::mem::take(&mut *self.threads.lock());

        // This can run on one of the mirror's own threads, if a waker drops the last handle of the store. In
        // that case, do not wait for writes or threads, because the thread would wait for itself.
        let is_current = |thread: &JoinHandle<()>| thread.thread().id() == thread::current().id();
        let mut inner = self.inner.lock();
        let is_own_thread =
            threads.iter().any(is_current) || inner.dialers.iter().any(|dialer| is_current(&dialer.thread));

        let give_up_at = self.running() + CLOSE_TIMEOUT;
        while !is_own_thread
            && inner.session.requests().has_writes()
            && (inner.session.is_ready() || self.running() < give_up_at)
        {
            self.changed.wait_for(&mut inner, CLOSE_TIMEOUT);
        }

        drop(inner);
        self.step(|inner, _| {
            inner.session.close();
            inner.to_cache = None;
            // Each connection attempt has its own thread. Join only those that are done, because the others
            // may be blocked on the network. They exit by themselves when their attempts end.
            threads.extend(inner.dialers.extract_if(.., |dialer| dialer.is_done).map(|dialer| dialer.thread));
        });
        self.shared.state.close();

        if !is_own_thread {
            for thread in threads {
                let _ = thread.join();
            }
        }
        self.shared.callbacks.close();
    }
}
