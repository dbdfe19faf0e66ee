//! [`MirrorReporter`]: takes the reports of a mirror on its member, and has the thread that writes their summaries.
//!
//! The thread runs only while a mirror follows settings. A summary has a TTL, so that of a crashed member disappears.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::keys::KeyReport;
use super::summary::Summary;
use super::tally::{self, State, Tally, Write};
use super::{Problem, members, record};
use crate::engine::{Moment, Pending};
use crate::error::Error;
use crate::mirror::{Followed, Hello, Prefixes, Report};
use crate::model::codec;
use crate::model::event::Change;
use crate::model::key::Key;
use crate::os::threads::spawn;
use crate::store::{Service, Store};

/// Minimum interval between two writes of a summary, so that reports cannot empty the history.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// Maximum number of summaries that are written together. The directories take turns, so a user who may only read, but
/// reports about many of them, causes 40 writes per second at most.
const WRITES_PER_ROUND_MAX: usize = 8;

/// Maximum number of directories with a summary: each still gets its turn long before its summary expires. Reports
/// about further directories are ignored. One that does not exist gets a summary only while half of them are free.
const DIRECTORIES_MAX: usize = 256;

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

    /// Records a report, and never waits for a write. One beyond the limits, or about a directory that is not mirrored,
    /// is ignored.
    pub(crate) fn report(&mut self, Report { directory, state }: Report) {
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
        if let Some(Problem { key, reason, .. }) = &mut problem {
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
        for dir in self.0.stop().keys() {
            drop(self.0.submit(dir, Write::Delete));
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
        let mut table = self.table.lock();
        let may_add = state.is_some() && !table.is_closed && table.tallies.len() < limit;
        if !may_add && !table.tallies.contains_key(&dir) {
            return;
        }
        if table.tallies.get(&dir).is_none_or(|tally| !tally.due.is_zero()) {
            self.changed.notify_one();
        }
        table.tallies.entry(dir).or_default().report(connection, state);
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
        let submit = |dir| {
            let edit = members::last_change(&self.store, dir, self.store.index());
            let write = self.table.lock().tallies.get_mut(dir)?.step(now, edit)?;
            Some((dir, write == Write::Delete, self.submit(dir, write)))
        };
        for (dir, is_delete, pending) in dirs.iter().filter_map(submit).collect::<Vec<_>>() {
            // A summary that cannot be deleted expires.
            if pending.wait().is_err()
                && !is_delete
                && let Some(tally) = self.table.lock().tallies.get_mut(dir)
            {
                tally.fail(self.now());
            }
        }
    }

    fn submit(&self, dir: &Key, write: Write) -> Pending<Arc<Change>> {
        let key = Summary::key(dir, self.store.engine().identity().member);
        match write {
            Write::Put(mut summary) => {
                self.keep_secrets(dir, &format!("{key}-secrets"), &summary);
                if summary.encode().len() > self.store.engine().config().value_bytes {
                    summary.keys = vec![(summary.mirrors, Vec::new())];
                }
                self.store.put(key).value(summary.encode()).ttl(record::EXPIRY).submit()
            }
            Write::Renew => self.store.put(key).refresh().ttl(record::EXPIRY).submit(),
            Write::Delete => {
                drop(self.store.remove(key).submit());
                // This fails if other members have records or summaries there.
                self.store.remove(record::directory_of(dir)).dir().submit()
            }
        }
    }

    /// Adds the secrets of `summary` to those at `key`, so that they stay masked while no mirror runs. That key has no TTL,
    /// so only few directories get one, and only those that exist.
    fn keep_secrets(&self, dir: &Key, key: &str, summary: &Summary) {
        let kept = self.store.get(key).map(|node| KeyReport::secrets(node.value())).unwrap_or_default();
        let all = &kept | &summary.keys.iter().flat_map(|(_, keys)| KeyReport::secrets(keys)).collect();
        let are_few =
            self.store.get(record::RECORDS).map_or(0, |all| all.children().count()) <= DIRECTORIES_MAX;
        if all != kept
            && are_few
            && self.store.get(dir).is_ok()
            && codec::encoded_len(&all) <= tally::KEYS_BYTES_MAX
        {
            drop(self.store.put(key).value(KeyReport::of_secrets(all)).submit());
        }
    }

    fn now(&self) -> Duration {
        self.store.engine().moment().readings(self.origin).0
    }
}
