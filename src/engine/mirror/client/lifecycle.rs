//! Opening and closing a mirror.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::bounded;
use parking_lot::{Condvar, Mutex};

use super::remembered::Remembered;
use super::{Cache, Inner, LONG_WAIT, MirrorConfig, MirrorEngine, Session, content_bytes_max};
use crate::base::model::ids::{ClusterId, Index, MemberId, Timestamp};
use crate::base::os::calls::Process;
use crate::base::os::threads::spawn;
use crate::consensus::wal::Identity;
use crate::engine::admission::Ticket;
use crate::engine::clock::TIMEOUT_MAX;
use crate::engine::mirror::protocol::{Ask, check_succession};
use crate::engine::result::pending;
use crate::engine::shared::Shared;
use crate::engine::{Clock, StoreConfig};
use crate::error::Error;
use crate::state::replica::StateMachine;
use crate::state::tree::{EditLog, Tree};
use crate::state::watch::History;

/// Maximum time that closing waits for a connection, if writes are left.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

impl MirrorEngine {
    /// Starts a mirror, and waits for its content.
    pub(crate) fn connect(store: StoreConfig, config: MirrorConfig) -> Result<Arc<Self>, Error> {
        let engine = Arc::new(Self::new(store, config));
        let started = engine.start_threads().and_then(|()| engine.wait_for_content());
        started.inspect_err(|_| engine.close()).map(|()| engine)
    }

    fn new(store: StoreConfig, config: MirrorConfig) -> Self {
        let loaded = config.cache.as_ref().map_or(Ok(None), |path| {
            // The states of settings can repeat the content of the tree.
            let bytes_max = content_bytes_max(&store).saturating_add(store.tree_bytes);
            Cache::load(path, &config.cache_header(), bytes_max)
                .map_err(|why| format!("the cache {} was ignored: {why}", path.display()))
        });
        let clock = Clock::start(Timestamp::default());
        // The forks of a process share its `RandomState`.
        let seed = RandomState::new().hash_one((std::process::id(), clock.monotonic()));
        let name = store.name.clone().unwrap_or_else(|| format!("process {}", std::process::id()));
        let mut session =
            Session::new(name, (*config.prefixes).clone(), config.addresses.clone(), clock.now(), seed);
        let mut settings = Remembered::default();
        if let Ok(Some(cache)) = &loaded {
            settings = Remembered::restore(cache);
            session.set_cache_position(cache.image.position, cache.lineage.clone());
        }
        // The edits stay on the member: those of a mirror reach no index.
        let edits = EditLog::new(store.edits, Index::new(u64::MAX));
        let state =
            Arc::new(StateMachine::new(Tree::new(), History::new(store.history, Index::default()), edits));
        let identity = Identity { cluster: ClusterId::default(), member: MemberId::default() };
        Self {
            shared: Shared::new(identity, store, clock, &state),
            config,
            started: clock.monotonic(),
            inner: Mutex::new(Inner {
                session,
                socket: None,
                wake_at: None,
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
            reported: Mutex::default(),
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

    /// Waits for current content. After `request_timeout`, takes a member's old content, or else the cache.
    fn wait_for_content(self: &Arc<Self>) -> Result<(), Error> {
        let mut inner = self.inner.lock();
        let timeout = self.config.request_timeout.min(TIMEOUT_MAX);
        while !inner.session.is_ready() {
            let end = match inner.session.welcome() {
                Some(_) => timeout + LONG_WAIT,
                None if inner.session.search().is_hopeless() => break,
                None => timeout,
            };
            let Some(left) = end.checked_sub(self.running()) else { break };
            self.changed.wait_for(&mut inner, left);
        }
        if inner.session.is_ready() {
            let is_confirmed = inner.session.welcome().is_some_and(|welcome| welcome.has_leader);
            drop(inner);
            if !is_confirmed
                && let Ok(read) = self.queue(Ask::Latest, Ticket::default(), Some(self.started + timeout))
            {
                let _ = pending::wait(&read);
            }
            return Ok(());
        }
        drop(inner);
        let _content = self.content.lock();
        let inner = self.inner.lock();
        let (has_content, problem) = (inner.session.position().is_some(), inner.session.problem());
        drop(inner);
        match (problem, &self.cached, &self.cache_warning) {
            _ if has_content => Ok(()),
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

    /// Returns the reason why the cache was of no use at the start. Call this right after [`MirrorEngine::connect`].
    pub(crate) fn start_warning(&self) -> Option<String> {
        let (Some(cache), Some(path)) = (&self.cached, &self.config.cache) else {
            return self.cache_warning.clone();
        };
        let foreign = check_succession(cache.lineage.as_ref(), self.lineage().as_ref()).err()?;
        Some(format!(
            "the cache {} is replaced, because the cluster has {foreign}: if that is not intended, check the URLs or \
             restore a backup",
            path.display()
        ))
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

    /// Completes the writes while there is a connection, ends all watches, and stops the threads.
    pub(in crate::engine) fn close(&self) {
        let mut threads = std::mem::take(&mut *self.threads.lock());
        // A waker may have had the last handle of the store. Its thread cannot wait for the mirror.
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
            // A thread that is still connecting ends by itself when that attempt does.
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
