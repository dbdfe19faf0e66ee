//! Receives the settings reports that mirrors send to this member, and writes summaries of them to the store.
//!
//! Each connection passes its reports through a [`MirrorReporter`] into one [`Tally`] per settings directory.
//! The *writer thread* turns the tallies into [`MirrorWrites`], in rate-limited *rounds*. For each directory,
//! it writes the [`high_water_mark`] of the newest applied edit, [`copies`] of the last good settings, and
//! the mirrors' [`MirrorSummary`] and [`MirrorCounts`].
//!
//! The thread runs only while some mirror follows settings. Summaries are written with a TTL, so that they
//! disappear if the member crashes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::fleet::history::DirectoryHistory;
use super::fleet::{self, copies, high_water_mark};
use super::kept_secrets;
use super::keys::KeyReport;
use super::record::{self, REPORT_TTL};
use super::summary::{MirrorCounts, MirrorNames, MirrorSummary};
use super::tally::{self, MirrorReport, SummaryWrite, Tally};
use crate::base::model::event::Change;
use crate::base::model::ids::{Index, MemberId};
use crate::base::model::key::Key;
use crate::base::model::settings_problem::Problem;
use crate::base::os::threads::spawn;
use crate::base::problem::{ProblemKind, ProblemSlot};
use crate::engine::mirror::protocol::{Hello, Prefixes, Report, ReportedSettings};
use crate::engine::{Moment, Pending};
use crate::error::Error;
use crate::store::{Service, Store, block_on};

/// The minimum interval between two rounds. Without it, frequent reports could push all other changes out of
/// the watch history.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum number of summaries per round. Directories are served round-robin, so even a read-only user
/// who sends reports about many directories causes at most 75 writes per second, three for each summary.
const WRITES_PER_ROUND_MAX: usize = 5;

/// Names rarely change, so they are written with a summary only if they have, or have less than this time to live.
const NAMES_TTL_MIN: Duration = REPORT_TTL.saturating_sub(Duration::from_secs(5));

/// The maximum length of each text in a mirror's report: the directory's key, and the key and message of the
/// error if the mirror refuses an edit.
const TEXT_BYTES_MAX: usize = 1 << 10;

/// A mirror's name is truncated to this length, which fits a DNS name.
const NAME_BYTES_MAX: usize = 256;

/// The maximum number of tallies. The limit ensures that the TTLs of all summaries can be renewed in time.
/// Reports about further directories are ignored, which the member reports as a problem.
const DIRECTORIES_MAX: usize = 256;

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
        let name = name[..name.floor_char_boundary(NAME_BYTES_MAX)].into();
        Self { store, name, prefixes, writer: None, directories: BTreeSet::new() }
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
            *reason = reason[..reason.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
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
            if let Some(applied) = tally.unsaved_applied {
                drop(high_water_mark::submit(store, &dir, applied));
            }
            drop(delete_summary(store, &dir, store.engine().identity().member));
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
        let mut next_round = Duration::ZERO;

        // A directory that no mirror uses is removed only in the next round. Otherwise, a mirror that keeps
        // reconnecting would start a new thread each time.
        let due = |tally: &Tally| if tally.is_done() { Duration::ZERO } else { tally.due };
        while let Some(due) = table.tallies.values().map(due).min() {
            let now = self.now();
            let left = due.max(next_round).saturating_sub(now);
            if !left.is_zero() {
                self.changed.wait_for(&mut table, left);
                continue;
            }

            table.tallies.retain(|_, tally| !tally.is_done());
            if table.tallies.len() < DIRECTORIES_MAX {
                MutexGuard::unlocked(&mut table, || self.limit_reached.end());
            }
            let dirs = tally::due_directories(&table.tallies, now, WRITES_PER_ROUND_MAX);
            MutexGuard::unlocked(&mut table, || self.write(&dirs, now));
            next_round = self.now() + WRITE_INTERVAL;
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

/// The writes of one round for one directory. They are prepared while the [`Tally`] is locked, and performed
/// after unlocking, so that incoming reports never wait for a commit.
pub(crate) struct MirrorWrites {
    history: DirectoryHistory,
    /// The newest index that a mirror has applied, or `None` if the high-water mark already covers it.
    applied: Option<Index>,
    /// The indexes of the earlier states that mirrors still run with because they refuse an edit. A copy of
    /// each state is saved, so that a mirror that restarts can use it too.
    kept: Vec<Index>,
    summary: Option<SummaryWrite>,
}

/// [`MirrorWrites`] whose summary is still waiting to be committed.
pub(crate) struct SubmittedWrites {
    summary: Option<Pending<Vec<Arc<Change>>>>,
    outcome: WriteOutcome,
}

/// The outcome of [`MirrorWrites`], which determines what has to be retried.
pub(crate) struct WriteOutcome {
    /// The applied index, once the high-water mark covers it or the directory was found to get no high-water
    /// mark. `None` if there was no index to save, or if the write failed.
    marked: Option<Index>,
    /// False if the summary was deleted, because no mirror used the settings any more.
    had_mirrors: bool,
    has_failed: bool,
}

impl MirrorWrites {
    /// Returns the writes for `dir` that are due at `now`, and schedules the next writes in `tally`.
    pub(crate) fn prepare(store: &Store, dir: &Key, tally: &mut Tally, now: Duration) -> Self {
        let index = store.index();
        let history = DirectoryHistory::read(store, dir, tally.oldest_active().unwrap_or(index), index);
        let summary = tally.step(now, &history);
        Self { history, applied: tally.unsaved_applied, kept: tally.kept_states(), summary }
    }

    /// Submits the summary of `member`'s mirrors without waiting for it, so that the summaries of several
    /// directories can share a commit.
    ///
    /// The call occasionally blocks first, to raise the high-water mark and to save copies. It also blocks to
    /// delete the summary if no mirror is left.
    pub(crate) fn submit(self, store: &Store, dir: &Key, member: MemberId) -> SubmittedWrites {
        // Once a client has been told that mirrors have applied its edit, no starting replica may fall back
        // to before the edit. Clients are told through the summary, which expires if this member crashes. So
        // raise the high-water mark first. If raising fails, the summary is still written, and both writes
        // are retried.
        let mut marked = self.applied;
        if let Some(applied) = self.applied {
            let mut raise = std::pin::pin!(high_water_mark::raise(store, dir, applied));
            if block_on(|context| raise.as_mut().poll(context)).is_err() {
                marked = None;
            }
        }

        for kept in self.kept {
            // An error can be ignored, because the next round retries, and the edit log retains the state for
            // much longer than a round.
            let _ = copies::save(store, dir, &self.history, kept);
        }

        let had_mirrors = self.summary != Some(SummaryWrite::Delete);
        let summary = match self.summary {
            Some(SummaryWrite::Put(summary, counts)) => {
                Some(put_summary(store, dir, member, summary, counts))
            }
            Some(SummaryWrite::Renew) => Some(renew_summary(store, dir, member)),
            Some(SummaryWrite::OnlyCounts(counts)) => Some(put_only_counts(store, dir, member, counts)),
            Some(SummaryWrite::Delete) => {
                let _ = delete_summary(store, dir, member).wait();
                None
            }
            None => None,
        };
        SubmittedWrites {
            summary,
            outcome: WriteOutcome { marked, had_mirrors, has_failed: marked != self.applied },
        }
    }
}

impl SubmittedWrites {
    /// Blocks until the write of the summary has succeeded or failed.
    pub(crate) fn wait(mut self) -> WriteOutcome {
        self.outcome.has_failed |= self.summary.is_some_and(|summary| summary.wait().is_err());
        self.outcome
    }
}

impl WriteOutcome {
    /// Tells `tally` what has been written to the store, and schedules a retry if a write failed. Reports
    /// that arrived during the writes remain to be written.
    pub(crate) fn record_in(self, tally: &mut Tally, now: Duration) {
        if tally.unsaved_applied <= self.marked {
            tally.unsaved_applied = None;
        }
        if self.had_mirrors || tally.oldest_active().is_none() {
            tally.is_announced = true;
        }
        if self.has_failed {
            tally.mark_write_failed(now);
        }
    }
}

/// Submits one transaction that stores the summary, the counts and the names of `member`'s mirrors, all with a TTL.
/// Details are dropped if a value would be too large. A separate write permanently records which settings
/// keys are secret.
fn put_summary(
    store: &Store,
    dir: &Key,
    member: MemberId,
    mut summary: MirrorSummary,
    mut counts: MirrorCounts,
) -> Pending<Vec<Arc<Change>>> {
    let key = MirrorSummary::key(dir, member);
    keep_secrets(store, dir, &summary);

    // If the summary exceeds the size limit of a value, drop its key reports.
    let bytes_max = store.engine().config().value_bytes;
    if summary.encode().len() > bytes_max {
        summary.keys = vec![(summary.mirrors, Vec::new())];
        counts.names.by_keys.clear();
    }
    let names = counts.names.encode(bytes_max);
    let transaction = store
        .txn()
        .put(&key, |put| put.value(summary.encode()).ttl(REPORT_TTL))
        .put(MirrorCounts::key(&key), |put| put.value(counts.encode(bytes_max)).ttl(REPORT_TTL));

    let names_key = MirrorNames::key(&key);
    let view = store.view();
    let are_stored = view
        .get(&names_key)
        .is_ok_and(|stored| stored.value() == names && stored.ttl_at(store.now()) >= Some(NAMES_TTL_MIN));
    if are_stored {
        // An earlier write with an unknown outcome may still replace them.
        transaction.check_unchanged(&names_key, &view).submit()
    } else {
        transaction.put(names_key, |put| put.value(names).ttl(REPORT_TTL)).submit()
    }
}

fn renew_summary(store: &Store, dir: &Key, member: MemberId) -> Pending<Vec<Arc<Change>>> {
    let key = MirrorSummary::key(dir, member);
    let transaction = store
        .txn()
        .put(&key, |put| put.refresh().ttl(REPORT_TTL))
        .put(MirrorCounts::key(&key), |put| put.refresh().ttl(REPORT_TTL))
        .put(MirrorNames::key(&key), |put| put.refresh().ttl(REPORT_TTL));
    transaction.submit()
}

/// Performs [`SummaryWrite::OnlyCounts`]: deletes the summary, and writes or renews the `counts`.
fn put_only_counts(
    store: &Store,
    dir: &Key,
    member: MemberId,
    counts: MirrorCounts,
) -> Pending<Vec<Arc<Change>>> {
    let summary_key = MirrorSummary::key(dir, member);
    let mut transaction = store.txn();
    if store.get(&summary_key).is_ok() {
        transaction = transaction.delete(&summary_key);
    }

    let bytes_max = store.engine().config().value_bytes;
    let names = counts.names.encode(bytes_max);
    for (key, value) in
        [(MirrorCounts::key(&summary_key), counts.encode(bytes_max)), (MirrorNames::key(&summary_key), names)]
    {
        let is_unchanged = store.get(&key).is_ok_and(|stored| stored.value() == value);
        transaction = transaction.put(key, |put| {
            let put = if is_unchanged { put.refresh() } else { put.value(value) };
            put.ttl(REPORT_TTL)
        });
    }
    transaction.submit()
}

/// Submits the deletion of `member`'s summary, counts and names for `dir`. If the deletion fails, the keys expire.
pub(crate) fn delete_summary(store: &Store, dir: &Key, member: MemberId) -> Pending<Arc<Change>> {
    let key = MirrorSummary::key(dir, member);
    drop(store.remove(&key).submit());
    drop(store.remove(MirrorCounts::key(&key)).submit());
    drop(store.remove(MirrorNames::key(&key)).submit());
    // Also remove the parent directory. This fails harmlessly if the directory is not empty.
    store.remove(record::directory_of(dir)).dir().submit()
}

/// Keeps the secret keys in `summary`, so that their values stay masked when no mirror is running.
/// Such a list never expires, so it is written only for directories that exist, and for a limited number of them.
fn keep_secrets(store: &Store, dir: &Key, summary: &MirrorSummary) {
    let directories = store.get(record::RECORDS_DIR).map_or(0, |records| records.children().count());
    if directories <= DIRECTORIES_MAX && store.get(dir).is_ok() {
        let patterns = summary.keys.iter().flat_map(|(_, keys)| KeyReport::secrets(keys)).collect();
        kept_secrets::add(store, dir, &patterns);
    }
}
