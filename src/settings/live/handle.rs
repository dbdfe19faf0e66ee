//! [`Live`]: settings that follow the store.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use arc_swap::ArcSwap;
use crossbeam_channel::RecvTimeoutError;
use parking_lot::Mutex;

use super::directory;
use super::reader::{Origin, Reader, Snapshot, Version};
use crate::base::model::event::{Change, Event};
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::engine::Pending;
use crate::error::Error;
use crate::settings::Problem;
use crate::settings::guard::Guard;
#[cfg(feature = "settings-file")]
use crate::settings::layers::file::{self, Reload};
#[cfg(feature = "settings-file")]
use crate::settings::layers::file_watcher::FileWatcher;
use crate::settings::reports::fleet;
use crate::settings::reports::keys::KeyReport;
use crate::settings::reports::record::{self, OwnKey};
use crate::state::watch::Subscription;
use crate::store::{Store, View, WeakStore, block_for, block_on};
#[cfg(feature = "connect")]
use {
    crate::base::model::settings_fallback::Standing,
    crate::engine::mirror::client::CachedSettings,
    crate::engine::mirror::protocol::{Followed, SentNode},
};

/// Settings that follow a directory of the store, from [`Store::settings`]. Clones share the value.
///
/// After each change, the whole directory is read and checked, and then replaces the active value at once. A
/// bad edit changes nothing: the old value stays active, also when the program starts again.
///
/// The settings follow the store while it is open. They do not keep it open.
///
/// ```
/// # use std::time::Duration;
/// let store = spinney::Store::in_memory();
/// store.set("/workers", 4)?;
/// let workers = store.settings::<u32>("/workers").start().wait()?;
/// let mut updates = workers.updates();
/// assert_eq!(*updates.recv().unwrap(), 4); // The current value comes first.
///
/// store.set("/workers", 8)?;
/// assert_eq!(*updates.recv().unwrap(), 8);
/// store.set("/workers", "many")?;
/// # while workers.problem().is_none() { std::thread::sleep(Duration::from_millis(1)) }
/// assert_eq!(*workers.load(), 8);
/// assert_eq!(workers.problem().unwrap().key, "/workers");
/// # Ok::<(), spinney::Error>(())
/// ```
pub struct Live<T>(pub(crate) Arc<Shared<T>>);

/// Value of settings at one moment, from [`Live::load`]. It dereferences to the type of the settings, holds no
/// lock, and can be kept across an `.await`.
pub struct Current<T>(arc_swap::Guard<Arc<Snapshot<T>>>);

/// Newest values of settings, from [`Live::updates`].
pub struct Updates<T> {
    shared: Arc<Shared<T>>,
    /// Version of the last value that was returned.
    seen: Option<Version>,
    /// Number of its waker in [`Progress`].
    number: u64,
}

/// Write of a record. A mirror has none: it sends a report, and repeats that itself on each connection.
type RecordWrite = Option<Pending<Arc<Change>>>;

/// The value that settings start with.
pub(crate) struct FirstValue<T> {
    pub(crate) snapshot: Snapshot<T>,
    /// Why `snapshot` was read from an earlier state, and not from `content`.
    pub(crate) problem: Option<Problem>,
    /// The directory at `index`, from where the settings follow its changes.
    pub(crate) content: Node,
    pub(crate) index: Index,
}

/// State that the handles share with the follower.
pub(crate) struct Shared<T> {
    pub(crate) dir: Key,
    pub(crate) store: WeakStore,
    pub(crate) reader: Arc<Reader<T>>,
    pub(crate) current: ArcSwap<Snapshot<T>>,
    /// The directory that `current` was read from. The guard shares it.
    active_content: Arc<Mutex<Node>>,
    progress: Mutex<Progress>,
    /// Number of changes of the file since the start.
    file_changes: AtomicU64,
    #[cfg(feature = "settings-file")]
    file_watcher: OnceLock<FileWatcher>,
    /// Refuses bad edits at this member, if the settings have a guard.
    guard: Option<Guard>,
    /// Key of the record that has the state of these settings.
    record_key: OwnKey,
    /// Thread that follows the store. It has no reference to `Shared` while it waits.
    follower: OnceLock<Subscription>,
}

struct Progress {
    /// Newest version that was read.
    seen: Version,
    /// The last index at which the directory is known to have contained the active values.
    active_until: Index,
    problem: Option<Problem>,
    /// Encoded [`KeyReport`].
    keys: Vec<u8>,
    /// Reason why the current text of the file is not active.
    #[cfg(feature = "settings-file")]
    file_problem: Option<Problem>,
    /// Tasks and threads that wait for the next value, by the number of their [`Updates`].
    wakers: BTreeMap<u64, Waker>,
    /// Number of the next `Updates`.
    next_updates: u64,
    /// Whether the store is closed, so that no value will follow.
    has_ended: bool,
}

impl Progress {
    /// The reason why an edit is not active: one in the store, or else one of the file.
    fn any_problem(&self) -> Option<Problem> {
        #[cfg(feature = "settings-file")]
        return self.problem.clone().or_else(|| self.file_problem.clone());
        #[cfg(not(feature = "settings-file"))]
        return self.problem.clone();
    }
}

impl<T: Send + Sync + 'static> Live<T> {
    /// Activates `first`, and starts to follow the directory. Also returns the write of the record.
    pub(crate) fn start(
        store: &Store,
        dir: Key,
        reader: Reader<T>,
        has_guard: bool,
        own: OwnKey,
        first: FirstValue<T>,
    ) -> Result<(Self, RecordWrite), Error> {
        let FirstValue { snapshot, problem, content, index } = first;
        #[cfg(feature = "tracing")]
        problem.iter().for_each(report_problem);

        let reader = Arc::new(reader);
        let active_content = Arc::new(Mutex::new(snapshot.node.clone()));
        let mut guard = None;
        if has_guard {
            guard = Some(Guard::for_settings(store, &dir, Arc::clone(&reader), Arc::clone(&active_content))?);
        }

        let progress = Progress {
            seen: (index, 0),
            active_until: snapshot.version.0,
            problem,
            keys: KeyReport::encode(&reader, &snapshot, &content),
            #[cfg(feature = "settings-file")]
            file_problem: None,
            wakers: BTreeMap::new(),
            next_updates: 0,
            has_ended: false,
        };
        #[cfg(feature = "tracing")]
        report_unknown(&progress.keys, &[]);
        let watch = store.watch(&dir).recursive().since(index.next()).start()?;
        let shared = Arc::new(Shared {
            dir,
            store: store.downgrade(),
            reader,
            current: ArcSwap::from_pointee(snapshot),
            active_content,
            progress: Mutex::new(progress),
            file_changes: AtomicU64::new(0),
            #[cfg(feature = "settings-file")]
            file_watcher: OnceLock::new(),
            guard,
            record_key: own,
            follower: OnceLock::new(),
        });
        let recorded = shared.publish(store, &shared.progress.lock());
        let follower = Follower(Arc::downgrade(&shared));
        let thread = watch.on_event(move |event| follower.follow(&event));
        let _ = shared.follower.set(thread.map_err(|source| Error::NoThread { source })?);
        #[cfg(feature = "settings-file")]
        if let Some(file) = &shared.reader.file {
            let weak = Arc::downgrade(&shared);
            let reload = move |text| {
                if let Some(shared) = weak.upgrade() {
                    shared.reload_file(text);
                }
            };
            let _ = shared.file_watcher.set(FileWatcher::start(&file.absolute, reload)?);
        }
        Ok((Self(shared), recorded))
    }

    /// Returns the active value. This takes no lock, and costs a few nanoseconds.
    #[must_use]
    pub fn load(&self) -> Current<T> {
        Current(self.0.current.load())
    }

    /// Returns the active value, and then the newest value after each change. Each `Updates` has its own
    /// position, so no change between two calls is lost.
    #[must_use]
    pub fn updates(&self) -> Updates<T> {
        let mut progress = self.0.progress.lock();
        progress.next_updates += 1;
        Updates { shared: Arc::clone(&self.0), seen: None, number: progress.next_updates }
    }

    /// Returns the reason why the newest edit is not active. `None` if it is.
    #[must_use]
    pub fn problem(&self) -> Option<Problem> {
        self.0.progress.lock().any_problem()
    }

    /// Returns the source of the value at a path such as `limits/rate`.
    ///
    /// ```
    /// # use spinney::Origin;
    /// let store = spinney::Store::in_memory();
    /// let index = store.set("/app/rate", 7)?.index();
    /// let app = store.settings::<std::collections::BTreeMap<String, u32>>("/app").start().wait()?;
    /// assert_eq!(app.origin("rate"), Origin::Store(index));
    /// assert_eq!(app.origin("limit"), Origin::Default);
    /// # Ok::<(), spinney::Error>(())
    /// ```
    #[must_use]
    pub fn origin(&self, path: &str) -> Origin {
        let Ok(key) = self.0.dir.join(path) else { return Origin::Default };
        let node = &self.load().0.node;
        self.0.reader.origin(node, &self.0.reader.with_file(node), &key)
    }

    /// Returns the keys that the type does not use, such as misspelt ones, from the store, the file and the
    /// environment. [`Live::origin`] tells where each is set. They are no error,
    /// because old replicas meet new keys during an upgrade. With `flatten`, serde does not report them.
    #[must_use]
    pub fn unknown(&self) -> Vec<Key> {
        self.load().0.unknown.clone()
    }
}

/// Reports an edit that is not active.
#[cfg(feature = "tracing")]
fn report_problem(problem: &Problem) {
    tracing::warn!(
        target: "spinney::settings",
        key = problem.key.as_str(),
        reason = problem.reason,
        "an edit of the settings is not applied"
    );
}

/// Logs the unknown keys of an encoded [`KeyReport`], except those that the report `before` already listed.
#[cfg(feature = "tracing")]
fn report_unknown(report: &[u8], before: &[u8]) {
    if report == before {
        return;
    }
    let report = KeyReport::decode_all(report).next().unwrap_or_default();
    let before = KeyReport::decode_all(before).next().unwrap_or_default();
    let warn = |key: &Key, source: &str, nearest: Option<Key>| {
        tracing::warn!(
            target: "spinney::settings",
            key = key.as_str(),
            source,
            nearest = nearest.as_deref(),
            "the settings do not use this key"
        );
    };

    for (key, nearest) in report.unknown {
        if !before.unknown.contains_key(&key) {
            warn(&key, "store", nearest);
        }
    }
    for (local, nearest) in report.unknown_local {
        if !before.unknown_local.contains_key(&local) {
            warn(&local.key, local.variable.as_deref().unwrap_or("file"), nearest);
        }
    }
}

impl<T: Send + Sync + 'static> Shared<T> {
    /// Reads the directory in `view`, and activates it if it is good. No lock is held while the type's
    /// functions run.
    pub(crate) fn apply(self: &Arc<Self>, store: &Store, view: &View) {
        #[cfg(feature = "settings-file")]
        if let Err(problem) = self.accept_file_edit(view) {
            self.progress.lock().file_problem = Some(problem);
        }
        let node = self.node(view.root());
        let (mut progress, version, result, keys) = loop {
            let version = (view.index(), self.file_changes.load(Ordering::Acquire));
            let result = self.reader.snapshot(node.clone(), view.index());
            let keys =
                KeyReport::encode(&self.reader, result.as_ref().unwrap_or(&self.current.load()), &node);
            let progress = self.progress.lock();
            // Otherwise, the file has changed meanwhile.
            if version.1 == self.file_changes.load(Ordering::Acquire) {
                break (progress, version, result, keys);
            }
        };
        if version <= progress.seen {
            return;
        }
        #[cfg(feature = "tracing")]
        report_unknown(&keys, &progress.keys);
        (progress.seen, progress.keys) = (version, keys);
        let has_changed = result.is_ok();
        progress.problem = match result {
            Ok(mut snapshot) => {
                snapshot.version = version;
                progress.active_until = view.index();
                *self.active_content.lock() = snapshot.node.clone();
                self.current.store(Arc::new(snapshot));
                None
            }
            Err(problem) => {
                #[cfg(feature = "tracing")]
                report_problem(&problem);
                Some(problem)
            }
        };
        let recorded = self.publish(store, &progress);
        let wakers = if has_changed { std::mem::take(&mut progress.wakers) } else { BTreeMap::new() };
        drop(progress);
        wakers.into_values().for_each(Waker::wake);
        self.retry_record(recorded);
    }

    /// Tells the other replicas the state of these settings. The caller holds the lock of `progress`, so the newest
    /// state arrives last.
    fn publish(&self, store: &Store, progress: &Progress) -> RecordWrite {
        let current = self.current.load();
        let has_guard = self.guard.is_some();
        let problem = progress.any_problem();

        #[cfg(feature = "connect")]
        if let Some(mirror) = store.engine().mirror() {
            let content = (!directory::is_missing(&current.node)).then(|| SentNode(current.node.clone()));
            mirror.remember_settings(CachedSettings {
                directory: self.dir.clone(),
                number: self.record_key.number,
                standing: Standing { active: progress.active_until, problem: progress.problem.clone() },
                content,
            });
            let state =
                Followed { index: current.version.0, problem, has_guard, keys: progress.keys.clone() };
            mirror.report(&self.record_key.key(store), &self.dir, Some(state));
            return None;
        }
        Some(current.record(problem, has_guard).submit(
            store,
            &self.dir,
            &self.record_key.key(store),
            &progress.keys,
        ))
    }

    /// Submits the record again if `recorded` fails for lack of a leader. Otherwise, the other members would not
    /// learn of the active value here until the next change. Once it is written, cleans up the copies of older states.
    pub(crate) fn retry_record(self: &Arc<Self>, recorded: RecordWrite) {
        let Some(recorded) = recorded else { return };
        let shared = Arc::downgrade(self);
        let store = self.store.clone();
        let dir = self.dir.clone();
        recorded.on_done(move |result| {
            let Some(store) = store.upgrade_in_background() else { return };
            if result.is_ok() {
                fleet::clean_up_copies(&store, &dir);
            }
            if !result.is_err_and(|error| record::had_no_leader(&error)) {
                return;
            }
            let Some(shared) = shared.upgrade() else { return };
            let recorded = shared.publish(&store, &shared.progress.lock());
            shared.retry_record(recorded);
        });
    }

    /// Applies a change of the file.
    #[cfg(feature = "settings-file")]
    fn reload_file(self: &Arc<Self>, text: Result<String, String>) {
        let (Some(file), Some(store)) = (&self.reader.file, self.store.upgrade_in_background()) else {
            return;
        };
        let reload = file.reload(text);
        let view = store.view();
        let problem = match &reload {
            Reload::Unchanged => return,
            Reload::Invalid(reason) => {
                let reason = format!("{}: {reason}", file.path.display());
                Problem { key: self.dir.clone(), index: view.index(), reason }
            }
            Reload::Changed => match self.accept_file_edit(&view) {
                Err(problem) => problem,
                Ok(()) => {
                    self.file_changes.fetch_add(1, Ordering::AcqRel);
                    self.apply(&store, &view);
                    return;
                }
            },
        };
        #[cfg(feature = "tracing")]
        report_problem(&problem);
        let mut progress = self.progress.lock();
        // With a later index than that of the active value, this would look like the refusal of an edit in the store.
        progress.file_problem = Some(Problem { index: self.current.load().version.0, ..problem });
        let recorded = self.publish(&store, &progress);
        drop(progress);
        self.retry_record(recorded);
    }

    /// Activates the newest edit of the file, if there is one and it is good with the store's values in
    /// `view`. Otherwise, the previous values stay active, and the next change of the store tries the
    /// edit again.
    #[cfg(feature = "settings-file")]
    fn accept_file_edit(&self, view: &View) -> Result<(), Problem> {
        let Some(file) = &self.reader.file else { return Ok(()) };
        let Some(edited) = file.edited() else { return Ok(()) };
        let node = self.node(view.root());
        let content = file::below(&edited, &node);
        self.reader.snapshot_of(node, &content, view.index()).map_err(|mut problem| {
            // The reason of a check does not tell where the values come from.
            if problem.key == self.dir {
                problem.reason += &format!(" (file {})", file.path.display());
            }
            problem
        })?;
        file.accept(edited);
        self.progress.lock().file_problem = None;
        Ok(())
    }
}

impl<T> Shared<T> {
    /// Returns the directory below `root`. A missing one is read as an empty one.
    pub(crate) fn node(&self, root: &Node) -> Node {
        directory::find(root, &self.dir)
    }
}

impl<T> Drop for Shared<T> {
    /// Tells the other members that this one does not follow the settings any more.
    fn drop(&mut self) {
        let Some(store) = self.store.upgrade_in_background() else { return };
        #[cfg(feature = "connect")]
        if let Some(mirror) = store.engine().mirror() {
            return mirror.report(&self.record_key.key(&store), &self.dir, None);
        }
        // The problem stays in the record, because it allows the next start to continue with the same values.
        let progress = self.progress.get_mut();
        let record = self.current.load().record(progress.problem.take(), false).ended();
        drop(record.submit(&store, &self.dir, &self.record_key.key(&store), &progress.keys));
    }
}

/// Callback of the watch. It is dropped when the watch ends.
struct Follower<T>(Weak<Shared<T>>);

impl<T: Send + Sync + 'static> Follower<T> {
    /// Applies the change in `event`. A transaction has several changes: the first one applies them all.
    fn follow(&self, event: &Event) {
        let Some(shared) = self.0.upgrade() else { return };
        let Some(store) = shared.store.upgrade_in_background() else { return };
        let mut progress = shared.progress.lock();
        if event.index() <= progress.seen.0 {
            return;
        }
        // The active values were current until this change. After a resync, the first change is not known.
        if progress.problem.is_none() && event.change().is_some() {
            progress.active_until = Index::new(event.index().get() - 1);
        }
        drop(progress);
        shared.apply(&store, &store.view());
    }
}

impl<T> Drop for Follower<T> {
    fn drop(&mut self) {
        if let Some(shared) = self.0.upgrade() {
            let mut progress = shared.progress.lock();
            progress.has_ended = true;
            let wakers = std::mem::take(&mut progress.wakers);
            drop(progress);
            wakers.into_values().for_each(Waker::wake);
        }
    }
}

impl<T: Send + Sync + 'static> Updates<T> {
    /// Waits for a value that this `Updates` has not returned yet. The first call returns the active value at
    /// once. Returns `None` when the store is closed.
    pub fn recv(&mut self) -> Option<Current<T>> {
        block_on(|context| self.poll_recv(context))
    }

    /// Waits as [`Updates::recv`], but no longer than `timeout`.
    ///
    /// # Errors
    ///
    /// [`RecvTimeoutError::Timeout`] after `timeout`; [`RecvTimeoutError::Disconnected`] if the store is closed.
    pub fn recv_timeout(&mut self, timeout: Duration) -> Result<Current<T>, RecvTimeoutError> {
        let next = block_for(timeout, |context| self.poll_recv(context)).ok_or(RecvTimeoutError::Timeout)?;
        next.ok_or(RecvTimeoutError::Disconnected)
    }

    /// Returns the next value for an async task, or wakes the task when there is one: see
    /// [`Updates::recv`].
    ///
    /// ```
    /// use std::future::poll_fn;
    ///
    /// async fn resize(mut updates: spinney::Updates<u32>) {
    ///     while let Some(workers) = poll_fn(|context| updates.poll_recv(context)).await {
    ///         println!("{} workers", *workers);
    ///     }
    /// }
    /// ```
    pub fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Option<Current<T>>> {
        let mut progress = self.shared.progress.lock();
        let current = self.shared.current.load();
        if Some(current.version) != self.seen {
            self.seen = Some(current.version);
            return Poll::Ready(Some(Current(current)));
        }
        if progress.has_ended {
            return Poll::Ready(None);
        }
        let previous = progress.wakers.insert(self.number, context.waker().clone());
        // Dropping a waker can drop a task, and with it another `Updates`.
        drop(progress);
        drop(previous);
        Poll::Pending
    }
}

impl<T> Drop for Updates<T> {
    fn drop(&mut self) {
        // Dropped without the lock, as above.
        let _waker = self.shared.progress.lock().wakers.remove(&self.number);
    }
}

impl<T> Current<T> {
    /// Index of the store when the value was read. All changes up to it are included.
    #[must_use]
    pub fn index(&self) -> Index {
        self.0.version.0
    }
}

impl<T> Deref for Current<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

impl<T> Clone for Live<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T: fmt::Debug> fmt::Debug for Current<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

impl<T> fmt::Debug for Live<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Live").field("dir", &self.0.dir).finish_non_exhaustive()
    }
}

impl<T> fmt::Debug for Updates<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Updates").field("dir", &self.shared.dir).finish_non_exhaustive()
    }
}

const _: () = {
    const fn shared<T: Send + Sync + 'static>() {}
    const fn send<T: Send>() {}
    shared::<Live<String>>();
    send::<Updates<String>>();
    send::<Current<String>>();
};
