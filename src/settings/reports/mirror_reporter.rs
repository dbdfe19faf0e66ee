//! [`MirrorReporter`]: takes the reports of a mirror on its member, and has the thread that writes their summaries.
//!
//! The thread runs only while a mirror follows settings. A summary has a TTL, so that of a crashed member disappears.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::fleet::{self, mark};
use super::mirror_writes::{self, DIRECTORIES_MAX, MirrorWrites};
use super::tally::{self, State, Tally};
use crate::base::model::key::Key;
use crate::base::os::threads::spawn;
use crate::engine::Moment;
use crate::engine::mirror::protocol::{Followed, Hello, Prefixes, Report};
use crate::error::Error;
use crate::settings::Problem;
use crate::store::{Service, Store};

/// Minimum interval between two writes of a summary, so that reports cannot empty the history.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of summaries that are written together. The directories take turns, so a user who may only read, but
/// reports about many of them, causes 40 summaries per second at most.
const WRITES_PER_ROUND_MAX: usize = 8;

/// Maximum number of directories about which one mirror reports.
const DIRECTORIES_PER_MIRROR_MAX: usize = 64;

/// Maximum length of such a directory's key, and of the key and the reason of a problem.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// Receiver of the reports on one connection. Dropping it withdraws them.
pub(crate) struct MirrorReporter<'a> {
    store: &'a Store,
    name: Arc<str>,
    prefixes: &'a Prefixes,
    /// The writer and the number of this connection, from the first report on.
    writer: Option<(Arc<Writer>, u64)>,
    directories: BTreeSet<Key>,
}

impl<'a> MirrorReporter<'a> {
    pub(crate) fn new(store: &'a Store, Hello { name, prefixes, .. }: &'a Hello) -> Self {
        Self { store, name: name.as_str().into(), prefixes, writer: None, directories: BTreeSet::new() }
    }

    /// Records a report, and never waits for a write. A report is ignored if it is beyond the limits, is about a directory
    /// that is not mirrored, or claims an index that the store has not reached.
    pub(crate) fn report(&mut self, Report { directory, state }: Report) {
        if state.as_ref().is_some_and(|state| state.index > self.store.index()) {
            return;
        }
        let was_known = self.directories.remove(&directory);
        let is_allowed = self.prefixes.contains(&directory)
            && directory.len() <= TEXT_BYTES_MAX
            && self.directories.len() < DIRECTORIES_PER_MIRROR_MAX;
        match state {
            Some(_) if is_allowed => _ = self.directories.insert(directory.clone()),
            None if was_known => {}
            _ => return,
        }
        if self.writer.is_none() {
            let Ok(reports) = self.store.service(|| Reports::new(self.store)) else { return };
            self.writer = Some((Arc::clone(&reports.0), reports.0.next_connection()));
        }
        let Some((writer, connection)) = &self.writer else { return };
        let state = state.map(|state| self.shortened(state, &directory));
        writer.report(directory, *connection, state);
    }

    /// Cuts what exceeds the limits. The directory stands for a key that is too long.
    fn shortened(
        &self,
        Followed { index, mut problem, has_guard, keys }: Followed,
        directory: &Key,
    ) -> State {
        if let Some(Problem { key, index, reason }) = &mut problem {
            // Otherwise, one report could refuse all future edits.
            *index = self.store.index().min(*index);
            let end = (0..=TEXT_BYTES_MAX).rfind(|end| reason.is_char_boundary(*end));
            *reason = reason[..end.unwrap_or_default()].to_owned();
            if key.len() > TEXT_BYTES_MAX {
                *key = directory.clone();
            }
        }
        let keys = keys[..keys.len().min(tally::KEYS_BYTES_MAX)].into();
        State { name: Arc::clone(&self.name), index, problem, has_guard, keys }
    }
}

impl Drop for MirrorReporter<'_> {
    fn drop(&mut self) {
        let Some((writer, connection)) = &self.writer else { return };
        for directory in std::mem::take(&mut self.directories) {
            writer.report(directory, *connection, None);
        }
    }
}

/// Returns the directories about which the first mirrors of this member have just reported, so that the store does not
/// show them yet.
pub(crate) fn pending_directories(store: &Store) -> BTreeSet<Key> {
    let Some(reports) = store.running_service::<Reports>() else { return BTreeSet::new() };
    let table = reports.0.table.lock();
    table.tallies.iter().filter(|(_, tally)| !tally.is_announced).map(|(dir, _)| dir.clone()).collect()
}

/// Owner of a store's [`Writer`]. All servers of the store share it, since their summaries have one key.
struct Reports(Arc<Writer>);

struct Writer {
    /// Handle that does not keep the store open.
    store: Store,
    origin: Moment,
    table: Mutex<Table>,
    changed: Condvar,
}

#[derive(Default)]
struct Table {
    tallies: BTreeMap<Key, Tally>,
    connections: u64,
    /// `None` while there are no tallies.
    thread: Option<JoinHandle<()>>,
    is_closed: bool,
}

impl Reports {
    fn new(store: &Store) -> Result<Self, Error> {
        let store = store.downgrade().upgrade_in_background().ok_or(Error::Closed)?;
        let origin = store.engine().moment();
        Ok(Self(Arc::new(Writer { store, origin, table: Mutex::default(), changed: Condvar::new() })))
    }
}

impl Service for Reports {
    fn close(&self) {
        let store = &self.0.store;
        for (dir, tally) in self.0.stop() {
            if let Some(applied) = tally.unmarked {
                drop(mark::submit(store, &dir, applied));
            }
            drop(mirror_writes::delete_summary(store, &dir, store.engine().identity().member));
        }
    }
}

impl Drop for Reports {
    fn drop(&mut self) {
        self.0.stop();
        let thread = self.0.table.lock().thread.take();
        // A task that the thread has woken may have had the last handle of the store. It cannot join itself.
        if let Some(thread) = thread.filter(|thread| thread.thread().id() != std::thread::current().id()) {
            let _ = thread.join();
        }
    }
}

impl Writer {
    fn next_connection(&self) -> u64 {
        let mut table = self.table.lock();
        table.connections += 1;
        table.connections
    }

    fn report(self: &Arc<Self>, dir: Key, connection: u64, state: Option<State>) {
        let limit = if self.store.get(&dir).is_ok() { DIRECTORIES_MAX } else { DIRECTORIES_MAX / 2 };
        let now = self.now();
        let mut table = self.table.lock();
        let may_add = state.is_some() && !table.is_closed && table.tallies.len() < limit;
        if !may_add && !table.tallies.contains_key(&dir) {
            return;
        }
        let was_due = table.tallies.get(&dir).map(|tally| tally.due);
        let tally = table.tallies.entry(dir).or_default();
        tally.report(now, connection, state);
        if was_due != Some(tally.due) {
            self.changed.notify_one();
        }
        if table.thread.is_none() {
            // If the system has no thread left, the next report tries again.
            let writer = Arc::clone(self);
            table.thread = spawn("spinney-reports", move || writer.run()).ok();
        }
    }

    /// Ends the thread, and returns the tallies that were left.
    fn stop(&self) -> BTreeMap<Key, Tally> {
        let mut table = self.table.lock();
        table.is_closed = true;
        self.changed.notify_one();
        std::mem::take(&mut table.tallies)
    }

    /// Writes summaries until no tally is left.
    fn run(&self) {
        let (mut table, mut pause_end) = (self.table.lock(), Duration::ZERO);
        // A tally that is done outlasts the pause, or a mirror that comes and goes would start a thread each time.
        let due = |tally: &Tally| if tally.is_done() { Duration::ZERO } else { tally.due };
        while let Some(due) = table.tallies.values().map(due).min() {
            let now = self.now();
            let left = due.max(pause_end).saturating_sub(now);
            if !left.is_zero() {
                self.changed.wait_for(&mut table, left);
                continue;
            }
            table.tallies.retain(|_, tally| !tally.is_done());
            let dirs = tally::next_turns(&table.tallies, now, WRITES_PER_ROUND_MAX);
            MutexGuard::unlocked(&mut table, || self.write(&dirs, now));
            pause_end = self.now() + WRITE_INTERVAL;
        }
        if !table.is_closed {
            table.thread = None;
        }
    }

    /// Writes the summaries of `dirs` that need it, and waits for the results.
    fn write(&self, dirs: &[Key], now: Duration) {
        let member = self.store.engine().identity().member;
        let mut submitted = Vec::new();
        for dir in dirs {
            // The edits are read under the lock, so that no report can refer to a newer one.
            let mut table = self.table.lock();
            let Some(tally) = table.tallies.get_mut(dir) else { continue };
            let writes = MirrorWrites::prepare(&self.store, dir, tally, now);
            drop(table);
            submitted.push((dir, writes.submit(&self.store, dir, member)));
        }

        for (dir, writes) in submitted {
            let outcome = writes.wait();
            if let Some(tally) = self.table.lock().tallies.get_mut(dir) {
                outcome.record_in(tally, self.now());
            }
            fleet::clean_up_copies(&self.store, dir);
        }
    }

    fn now(&self) -> Duration {
        self.store.engine().moment().readings(self.origin).0
    }
}
