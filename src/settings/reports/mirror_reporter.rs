//! Receives the settings reports that mirrors send to this member, and writes summaries of them to the store.
//!
//! Each connection passes its reports through a [`MirrorReporter`] into one [`Tally`] per settings directory.
//! The *writer thread* turns the tallies into [`MirrorWrites`], in rate-limited *rounds*. For each directory,
//! it writes the [`mark`] of the newest applied edit, [`copies`] of the last good settings, and the mirrors'
//! [`Summary`] and [`Counts`].
//!
//! The thread runs only while some mirror follows settings. Summaries are written with a TTL, so that they
//! disappear if the member crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::fleet::{self, mark};
use super::mirror_writes::{self, DIRECTORIES_MAX, MirrorWrites};
use super::tally::{self, MirrorReport, Tally};
use crate::base::model::key::Key;
use crate::base::os::threads::spawn;
use crate::base::problem::{ProblemKind, ProblemSlot};
use crate::engine::Moment;
use crate::engine::mirror::protocol::{Hello, Prefixes, Report, ReportedSettings};
use crate::error::Error;
use crate::settings::Problem;
use crate::store::{Service, Store};

/// The minimum interval between two rounds. Without it, frequent reports could push all other changes out of
/// the watch history.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum number of summaries per round. Directories are served round-robin, so even a read-only user
/// who sends reports about many directories causes at most 40 summary writes per second.
const WRITES_PER_ROUND_MAX: usize = 8;

/// The maximum length of each text in a mirror's report: the directory's key, and the key and message of the
/// error if the mirror refuses an edit.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// Receives the reports from one mirror's connection. Dropping the reporter withdraws them.
pub(crate) struct MirrorReporter<'a> {
    store: &'a Store,
    name: Arc<str>,
    prefixes: &'a Prefixes,
    /// The writer, and the number that it assigned to this connection. `None` until the first report.
    writer: Option<(Arc<SummaryWriter>, u64)>,
    /// The directories whose settings the mirror currently follows.
    directories: BTreeSet<Key>,
}

impl<'a> MirrorReporter<'a> {
    pub(crate) fn new(store: &'a Store, Hello { name, prefixes, .. }: &'a Hello) -> Self {
        Self { store, name: name.as_str().into(), prefixes, writer: None, directories: BTreeSet::new() }
    }

    /// Adds a report to its directory's tally. A report is ignored if it is beyond the limits, is about a
    /// directory that is not mirrored, or claims an index that the store has not reached.
    pub(crate) fn report(&mut self, Report { directory, state }: Report) {
        if state.as_ref().is_some_and(|state| state.index > self.store.index()) {
            return;
        }

        // A mirror reports no state when it has stopped using the settings.
        let was_known = self.directories.remove(&directory);
        let is_allowed = self.prefixes.contains(&directory) && directory.len() <= TEXT_BYTES_MAX;
        if !was_known && (state.is_none() || !is_allowed) {
            return;
        }

        if self.writer.is_none() {
            let Ok(reports) = self.store.service(|| SummaryService::new(self.store)) else { return };
            self.writer = Some((Arc::clone(&reports.0), reports.0.next_connection()));
        }
        let Some((writer, connection)) = &self.writer else { return };
        let state = state.map(|state| self.shortened(state, &directory));
        let follows = state.is_some();
        if writer.report(directory.clone(), *connection, state) && follows {
            self.directories.insert(directory);
        }
    }

    /// Truncates a report to the size limits. If the report blames an invalid key whose name is too long,
    /// `directory` is blamed instead.
    fn shortened(
        &self,
        ReportedSettings { index, mut problem, has_guard, keys }: ReportedSettings,
        directory: &Key,
    ) -> MirrorReport {
        if let Some(Problem { key, index, reason }) = &mut problem {
            // The mirror says that it refuses the settings up to `index`. Cap `index` at the store's current
            // index. Otherwise, a single report could make all future edits appear refused.
            *index = self.store.index().min(*index);
            let end = (0..=TEXT_BYTES_MAX).rfind(|end| reason.is_char_boundary(*end));
            *reason = reason[..end.unwrap_or_default()].to_owned();
            if key.len() > TEXT_BYTES_MAX {
                *key = directory.clone();
            }
        }
        let keys = keys[..keys.len().min(tally::KEYS_BYTES_MAX)].into();
        MirrorReport { name: Arc::clone(&self.name), index, problem, has_guard, keys }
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

/// Returns the settings directories that mirrors of this member have just begun to follow. The status of
/// those mirrors is still only in memory, so readers of the store cannot see them yet.
pub(crate) fn pending_directories(store: &Store) -> BTreeSet<Key> {
    let Some(reports) = store.running_service::<SummaryService>() else { return BTreeSet::new() };
    let table = reports.0.table.lock();
    table.tallies.iter().filter(|(_, tally)| !tally.is_announced).map(|(dir, _)| dir.clone()).collect()
}

/// Ties the [`SummaryWriter`] to the lifetime of a store. All HTTP servers of the store share one writer,
/// because they would otherwise overwrite each other's summaries.
struct SummaryService(Arc<SummaryWriter>);

/// The state that the connections share with the writer thread.
struct SummaryWriter {
    /// A background handle to the store, which does not keep it open.
    store: Store,
    /// The moment at which this writer was created. All times in its schedule of writes are durations since
    /// then.
    origin: Moment,
    table: Mutex<TallyTable>,
    /// Wakes the writer thread when the time of the next write changes, or when it has to stop.
    changed: Condvar,
    limit_reached: ProblemSlot,
}

/// The tally of each settings directory.
#[derive(Default)]
struct TallyTable {
    tallies: BTreeMap<Key, Tally>,
    /// A counter that gives each reporting connection a unique number.
    connections: u64,
    /// The writer thread. `None` while no directory is tracked.
    thread: Option<JoinHandle<()>>,
    is_closed: bool,
}

impl SummaryService {
    fn new(store: &Store) -> Result<Self, Error> {
        let store = store.downgrade().upgrade_in_background().ok_or(Error::Closed)?;
        let origin = store.engine().moment();
        let limit_reached = store.engine().problem_slot(ProblemKind::TooManySettings);
        Ok(Self(Arc::new(SummaryWriter {
            store,
            origin,
            table: Mutex::default(),
            changed: Condvar::new(),
            limit_reached,
        })))
    }
}

impl Service for SummaryService {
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

impl Drop for SummaryService {
    fn drop(&mut self) {
        self.0.stop();
        let thread = self.0.table.lock().thread.take();

        // This destructor can run on the writer thread itself, if a task woken by that thread dropped the
        // last handle to the store. A thread cannot join itself.
        if let Some(thread) = thread
            && thread.thread().id() != std::thread::current().id()
        {
            let _ = thread.join();
        }
    }
}

impl SummaryWriter {
    fn next_connection(&self) -> u64 {
        let mut table = self.table.lock();
        table.connections += 1;
        table.connections
    }

    /// Passes the report of the mirror on `connection` to the tally of `dir`, and starts the writer thread if
    /// necessary. A `state` of `None` withdraws the mirror's report. Returns false if the report is ignored,
    /// because too many directories are tracked or the store is closing.
    fn report(self: &Arc<Self>, dir: Key, connection: u64, state: Option<MirrorReport>) -> bool {
        let now = self.now();
        let mut table = self.table.lock();
        if !table.tallies.contains_key(&dir) {
            if state.is_none() || table.is_closed {
                return false;
            }
            if table.tallies.len() >= DIRECTORIES_MAX {
                drop(table);
                self.limit_reached.post(format!(
                    "the mirrors of this member follow more than {DIRECTORIES_MAX} directories of settings, so a bad edit \
                     of the others goes unreported; follow fewer, or connect the mirrors to more members"
                ));
                return false;
            }
        }

        // Wake the writer thread only if this report changes when the tally is due.
        let was_due = table.tallies.get(&dir).map(|tally| tally.due);
        let tally = table.tallies.entry(dir).or_default();
        tally.report(now, connection, state);
        if was_due != Some(tally.due) {
            self.changed.notify_one();
        }

        if table.thread.is_none() {
            // If spawning fails, the next report retries.
            let writer = Arc::clone(self);
            table.thread = spawn("spinney-reports", move || writer.run()).ok();
        }
        true
    }

    /// Tells the writer thread to exit. Removes and returns the tallies, so that the caller can make the
    /// final writes.
    fn stop(&self) -> BTreeMap<Key, Tally> {
        let mut table = self.table.lock();
        table.is_closed = true;
        self.changed.notify_one();
        std::mem::take(&mut table.tallies)
    }

    /// The main loop of the writer thread, which exits when no directory is tracked any more.
    fn run(&self) {
        let mut table = self.table.lock();
        let mut pause_end = Duration::ZERO;

        // A directory that no mirror uses is removed only in the next round. Otherwise, a mirror that keeps
        // reconnecting would start a new thread each time.
        let due = |tally: &Tally| if tally.is_done() { Duration::ZERO } else { tally.due };
        while let Some(due) = table.tallies.values().map(due).min() {
            let now = self.now();
            let left = due.max(pause_end).saturating_sub(now);
            if !left.is_zero() {
                self.changed.wait_for(&mut table, left);
                continue;
            }

            table.tallies.retain(|_, tally| !tally.is_done());
            if table.tallies.len() < DIRECTORIES_MAX {
                MutexGuard::unlocked(&mut table, || self.limit_reached.end());
            }
            let dirs = tally::next_turns(&table.tallies, now, WRITES_PER_ROUND_MAX);
            MutexGuard::unlocked(&mut table, || self.write(&dirs, now));
            pause_end = self.now() + WRITE_INTERVAL;
        }
        if !table.is_closed {
            table.thread = None;
        }
    }

    /// Performs one round of writes for `dirs`, and waits for the writes to finish.
    fn write(&self, dirs: &[Key], now: Duration) {
        let member = self.store.engine().identity().member;
        let mut submitted = Vec::new();
        for dir in dirs {
            // `prepare` reads the directory's history, which must cover every edit that the mirrors' reports
            // mention. Hold the lock meanwhile, so that no report about a newer edit can arrive.
            let mut table = self.table.lock();
            let Some(tally) = table.tallies.get_mut(dir) else { continue };
            let writes = MirrorWrites::prepare(&self.store, dir, tally, now);
            drop(table);
            submitted.push((dir, writes.submit(&self.store, dir, member)));
        }

        // Wait for the writes only now that they are submitted for all directories, so that the store can
        // commit them together.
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
