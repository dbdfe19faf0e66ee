//! The state machine of one watch stream. It turns client requests and new revisions into responses.
//!
//! Watches with pending events are served round-robin: in each *round*, every such watch reads one batch.
//!
//! A *progress report* tells the client that it has received all events up to a revision. After a reconnect,
//! a client resumes from the last revision it has seen. So it would miss events if a report overtook them,
//! and would receive events twice if an older report followed them. A pending report therefore acts as a
//! *barrier*: until the watches have reached its revision, none reads beyond it and no request is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

use super::events::{EventFilter, QueuedResponse, ResponseEvents, response};
use crate::http::context::WatchPermit;
use crate::http::v3::wire::messages::{FilterType, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::http::v3::wire::{Code, Status};
use crate::state::replica::{BATCH_BYTES_MAX, Cursor, EventBatch, HistoryError, Revisions};
use crate::state::tree::v3::{KeyRange, Revision};

/// Maximum number of watches on a stream. It is high because etcd's Go client puts all its watches on one
/// stream.
pub(super) const WATCHES_MAX: usize = 10_000;

/// Maximum total size of the keys and range ends of all watches on a stream.
pub(super) const KEY_BYTES_MAX: usize = 4 << 20;

/// After this many reads from its watches, a stream yields to the other tasks on its thread. Each read scans
/// up to a thousand revisions.
const READS_PER_POLL_MAX: usize = 64;

/// The watch id in a response that concerns no particular watch: a progress report for the whole stream, or
/// the refusal to create a watch.
const NO_WATCH: i64 = -1;

/// Proof that a new watch has passed the server's permission check and is within its limits.
pub(super) struct WatchAdmission {
    /// The revision up to which the history was compacted when the watch was created. Later compactions do
    /// not affect the watch.
    pub(super) compacted: Revision,
    pub(super) _permit: Option<WatchPermit>,
    /// Counts the watch in the metrics.
    pub(super) _token: Arc<()>,
}

/// A progress report that is held back until the watches have sent all their events up to `revision`.
struct ProgressBarrier {
    revision: Revision,
    /// The ids of the watches that each receive a progress report, or `None` to send one for the whole
    /// stream.
    notified: Option<Vec<i64>>,
}

/// The watches of one stream, and the responses that are waiting to be sent.
pub(super) struct WatchSession {
    revisions: Arc<Revisions>,
    watchers: BTreeMap<i64, Watcher>,
    /// Sum of the `key_bytes` of the watchers.
    key_bytes: usize,
    /// Where the search for a free watch id starts when the client does not choose an id.
    next_id: i64,
    /// The ids of the watches that have yet to read events in the current round.
    round: BTreeSet<i64>,
    /// The watches that will read events in the next round. A watch that is neither here nor in `round` has
    /// read everything, and is waiting for a new event.
    ready: Arc<ReadyWatches>,
    barrier: Option<ProgressBarrier>,
    /// The scan of a large revision that has paused to let other tasks run. The stream does nothing else
    /// until the scan has finished, so that no other response overtakes the revision's events or separates
    /// its fragments.
    scan: Option<BatchScan>,
    responses: Vec<QueuedResponse>,
}

impl WatchSession {
    pub(super) fn new(revisions: Arc<Revisions>) -> Self {
        Self {
            revisions,
            watchers: BTreeMap::new(),
            key_bytes: 0,
            next_id: 0,
            round: BTreeSet::new(),
            ready: Arc::default(),
            barrier: None,
            scan: None,
            responses: Vec::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// Whether [`WatchSession::handle`] or [`WatchSession::notify_progress`] may be called.
    pub(super) fn accepts_input(&self) -> bool {
        self.responses.is_empty() && self.barrier.is_none() && self.scan.is_none()
    }

    /// Handles a client's request. If it creates a watch, `admit` decides whether the key range may be
    /// watched.
    pub(super) fn handle(
        &mut self,
        request: WatchRequest,
        admit: impl FnOnce(&KeyRange) -> Result<WatchAdmission, Status>,
    ) {
        let now = self.revisions.last();
        match request {
            WatchRequest::Create(request) => {
                if let Err(cancel_reason) = self.create(&request, now, admit) {
                    let refusal = WatchResponse {
                        created: true,
                        canceled: true,
                        cancel_reason,
                        ..response(NO_WATCH, now)
                    };
                    self.queue(refusal);
                }
            }
            WatchRequest::Cancel(request) => self.cancel(response(request.watch_id, now)),
            WatchRequest::Progress(_) => {
                self.round.extend(self.watchers.keys());
                self.round.extend(self.ready.take(Waker::noop()));
                self.barrier = Some(ProgressBarrier { revision: now, notified: None });
            }
            WatchRequest::Empty => {}
        }
    }

    /// Schedules a progress report for each watch that was created with `progress_notify` and has sent no
    /// events since the previous call.
    pub(super) fn notify_progress(&mut self) {
        let mut notified = Vec::new();
        for watcher in self.watchers.values_mut() {
            if watcher.options.progress_notify && !watcher.had_events {
                notified.push(watcher.id);
            }
            watcher.had_events = false;
        }

        self.round.extend(&notified);
        self.barrier = Some(ProgressBarrier { revision: self.revisions.last(), notified: Some(notified) });
    }

    /// Returns the next responses to send. In their headers, only the revision is set. An empty list means
    /// that there is nothing to send, but that the session accepts requests again. Fails if the store is
    /// closed.
    pub(super) fn poll_responses(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Result<Vec<QueuedResponse>, Status>> {
        for _ in 0..READS_PER_POLL_MAX {
            // When a round ends, its watches have reached the pending progress report, if there is one.
            if self.round.is_empty() && self.scan.is_none() {
                if let Some(barrier) = self.barrier.take() {
                    self.report(barrier);
                    return Poll::Ready(Ok(std::mem::take(&mut self.responses)));
                }
                self.round.extend(self.ready.take(context.waker()));
            }

            let is_idle = self.round.is_empty() && self.scan.is_none();
            if self.scan.is_none()
                && let Some(id) = self.round.pop_first()
            {
                self.read(id)?;
            }
            self.advance_scan();

            if self.scan.is_some() {
                break;
            }
            if !self.responses.is_empty() {
                return Poll::Ready(Ok(std::mem::take(&mut self.responses)));
            }
            if is_idle {
                return Poll::Pending;
            }
        }

        // There may be more to read, but let the thread's other tasks run first.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Cancels the watches whose ranges `check` refuses, and removes their events from `unsent`.
    pub(super) fn cancel_forbidden(
        &mut self,
        unsent: &mut Vec<QueuedResponse>,
        check: impl Fn(&KeyRange) -> Result<(), Status>,
    ) {
        let refusal_of = |watcher: &Watcher| Some((watcher.id, check(watcher.cursor.range()).err()?));
        let refusals: BTreeMap<_, _> = self.watchers.values().filter_map(refusal_of).collect();
        unsent.retain(|response| {
            response.events.is_none() || !refusals.contains_key(&response.fields.watch_id)
        });

        for (id, status) in refusals {
            self.cancel(WatchResponse { cancel_reason: as_go_error(status), ..response(id, 0) });
        }
    }

    /// Creates a watch. If it is refused, returns the reason, using etcd's text where etcd has the same
    /// error.
    fn create(
        &mut self,
        request: &WatchCreateRequest,
        now: Revision,
        admit: impl FnOnce(&KeyRange) -> Result<WatchAdmission, Status>,
    ) -> Result<(), String> {
        // Keys are never empty, so treat an empty start key as the smallest possible key, a single zero byte.
        let range =
            KeyRange::new(if request.key.is_empty() { &[0] } else { &request.key[..] }, &*request.range_end);
        let key_bytes = range.key.len() + range.end.len();

        let admission = admit(&range).map_err(as_go_error)?;
        if !range.contains(&range.key) {
            return Err("mvcc: watcher range is empty".to_owned());
        }
        if self.watchers.len() >= WATCHES_MAX || self.key_bytes + key_bytes > KEY_BYTES_MAX {
            let limits = format_args!(
                "a stream has at most {WATCHES_MAX} watches, with {KEY_BYTES_MAX} bytes of keys"
            );
            return Err(as_go_error(Status::new(
                Code::ResourceExhausted,
                format_args!("{limits}: open another stream"),
            )));
        }

        let id =
            self.free_id(request.watch_id).ok_or("mvcc: duplicate watch ID provided on the WatchStream")?;
        self.queue(WatchResponse { created: true, ..response(id, now) });

        // If the start revision is no longer available, the watch is canceled right after it was confirmed.
        let start = if request.start_revision == 0 { now + 1 } else { request.start_revision };
        let floor = admission.compacted.max(self.revisions.first());
        if request.start_revision != 0 && start < floor {
            self.queue(WatchResponse { canceled: true, compact_revision: floor, ..response(id, 0) });
            return Ok(());
        }

        let cursor = Cursor::new(&self.revisions, range, start);
        let waker = self.ready.waker(id);
        let options = WatcherOptions::of(request);
        self.watchers.insert(
            id,
            Watcher { id, cursor, waker, admission, start, key_bytes, options, had_events: false },
        );
        self.key_bytes += key_bytes;
        self.round.insert(id);
        Ok(())
    }

    /// Queues a response without events.
    fn queue(&mut self, response: WatchResponse) {
        self.responses.push(response.into());
    }

    /// Picks the id of a new watch: `chosen`, or the next free id if `chosen` is 0. Returns `None` if the
    /// chosen id is already in use.
    fn free_id(&mut self, chosen: i64) -> Option<i64> {
        if chosen != 0 {
            return if self.watchers.contains_key(&chosen) { None } else { Some(chosen) };
        }
        let id = (self.next_id..).find(|id| !self.watchers.contains_key(id))?;
        self.next_id = id + 1;
        Some(id)
    }

    /// Removes the watch `last.watch_id`, and queues `last` as its final response. As in etcd, nothing is
    /// sent if there is no such watch.
    fn cancel(&mut self, last: WatchResponse) {
        if let Some(watcher) = self.watchers.remove(&last.watch_id) {
            self.key_bytes -= watcher.key_bytes;
            self.queue(WatchResponse { canceled: true, ..last });
        }
    }

    /// Reads one batch of events for the watch `id`, and schedules another read if more remain.
    fn read(&mut self, id: i64) -> Result<(), Status> {
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        let barrier = self.barrier.as_ref().map(|barrier| barrier.revision);
        let scan = watcher.read(barrier.unwrap_or(Revision::MAX));
        match &scan {
            // The watch has read everything. Its next event will wake it.
            Ok(_) if watcher.cursor.is_parked() => {}
            // A progress report is waiting for this watch, so it stays in the current round.
            Ok(_) if barrier.is_some_and(|barrier| watcher.cursor.position() < barrier) => {
                self.round.insert(id);
            }
            // The watch continues reading in the next round.
            Ok(_) => watcher.waker.wake_by_ref(),
            Err(HistoryError::Compacted { floor }) => {
                self.cancel(WatchResponse { compact_revision: *floor, ..response(id, 0) })
            }
            Err(HistoryError::Closed | HistoryError::Future) => return Err(Status::STOPPED),
        }
        self.scan = scan.unwrap_or_default();
        Ok(())
    }

    /// Performs one step of the current scan, if there is one.
    fn advance_scan(&mut self) {
        let Some(scan) = self.scan.take() else { return };
        let Some(watcher) = self.watchers.get_mut(&scan.watch_id) else { return };

        let queued_before = self.responses.len();
        self.scan = scan.step(&mut self.responses);
        watcher.had_events |= self.responses.len() > queued_before;
    }

    /// Queues the progress reports that were held back until the watches had reached `revision`.
    fn report(&mut self, ProgressBarrier { revision, notified }: ProgressBarrier) {
        // A watch can start at a future revision, if its client comes from a member that is ahead of this
        // one. Do not report to such a watch, because the client would move its resume point backwards.
        let has_begun = |watcher: &Watcher| watcher.start <= revision + 1;
        if let Some(ids) = notified {
            for id in ids {
                if self.watchers.get(&id).is_some_and(has_begun) {
                    self.queue(response(id, revision));
                }
            }
        } else if self.watchers.values().all(has_begun) {
            self.queue(response(NO_WATCH, revision));
        }
    }
}

/// Formats `status` as Go's gRPC library would. etcd's client compares this text to decide whether to request
/// a new token.
fn as_go_error(status: Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code, status.message)
}

/// A single watch on a stream, which reads the events in its key range.
struct Watcher {
    id: i64,
    cursor: Cursor,
    /// Waking this tells the stream that this watch has events to read.
    waker: Waker,
    admission: WatchAdmission,
    /// First revision that the watch wants.
    start: Revision,
    /// Combined size of the start key and the end key of the watched range.
    key_bytes: usize,
    options: WatcherOptions,
    /// Whether this watch has sent events since the timer for progress reports last fired.
    had_events: bool,
}

impl Watcher {
    /// Reads one batch of events up to the revision `until`. Returns the scan that turns them into responses,
    /// or `None` if there are none.
    fn read(&mut self, until: Revision) -> Result<Option<BatchScan>, HistoryError> {
        let batch = self.cursor.read(until, &self.waker)?;
        let Some(first_revision) = batch.first_revision() else { return Ok(None) };
        Ok(Some(BatchScan {
            watch_id: self.id,
            revision: self.cursor.position(),
            batch,
            filter: self.filter(first_revision),
            allows_fragments: self.options.fragment,
            progress: ScanProgress::default(),
        }))
    }

    /// Returns the filter for a batch that begins at `first_revision`.
    fn filter(&self, first_revision: Revision) -> EventFilter {
        // Omit a previous value if it belongs to a revision that was compacted before the watch was created.
        // Compactions before the batch are ignored, so that watches of different ages can share its encoding.
        let previous_from = first_revision.max(self.admission.compacted + 1);
        let WatcherOptions { puts, deletions, prev_kv, .. } = self.options;
        EventFilter { puts, deletions, previous_from: prev_kv.then_some(previous_from) }
    }
}

/// Flags of a [`WatchCreateRequest`].
struct WatcherOptions {
    puts: bool,
    deletions: bool,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
}

impl WatcherOptions {
    fn of(request: &WatchCreateRequest) -> Self {
        Self {
            puts: !request.filters.contains(&FilterType::NoPut),
            deletions: !request.filters.contains(&FilterType::NoDelete),
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            progress_notify: request.progress_notify,
        }
    }
}

/// Maximum number of events of one revision in a step. Unit tests have few keys, so they use tiny steps.
const STEP_EVENTS_MAX: usize = if cfg!(test) { 2 } else { 8_192 };

/// A batch that a watch has read, but has not yet turned into responses.
///
/// A revision can contain millions of events. A watch that filters them out, or receives them in fragments,
/// has to examine each event. It does so in steps, because its thread also serves other connections.
struct BatchScan {
    watch_id: i64,
    /// The revision for the headers of the responses.
    revision: Revision,
    batch: EventBatch,
    filter: EventFilter,
    /// Whether a revision that exceeds the batch size is split across several responses.
    allows_fragments: bool,
    progress: ScanProgress,
}

/// How far a scan has come. The default is the beginning of the batch.
#[derive(Default)]
struct ScanProgress {
    /// The position of the event at which the next step begins.
    next: usize,
    /// The position of the event at which the current response begins.
    start: usize,
    /// The size of the events in the current response so far.
    bytes: usize,
}

impl BatchScan {
    /// Examines the next events, and appends the responses that are complete. Returns the scan if it needs
    /// another step.
    fn step(mut self, responses: &mut Vec<QueuedResponse>) -> Option<Self> {
        if !self.measure_events(responses) {
            return Some(self);
        }

        let ScanProgress { start, bytes, .. } = self.progress;
        if bytes > 0 {
            let positions = start..EventBatch::ALL.end;
            let events = ResponseEvents { batch: self.batch, filter: self.filter, positions, bytes };
            let fields = response(self.watch_id, self.revision);
            responses.push(QueuedResponse { fields, events: Some(events) });
        }
        None
    }

    /// Adds up the sizes of the next events, and appends each fragment that is full. Returns true once only
    /// the last response remains.
    fn measure_events(&mut self, responses: &mut Vec<QueuedResponse>) -> bool {
        // A batch exceeds the batch size only if it is a single revision, so steps and fragments are always
        // ranges of positions within that revision.
        let events = self.batch.events_at(self.progress.next..EventBatch::ALL.end);
        for (count, (_, position, event)) in events.enumerate() {
            if count == STEP_EVENTS_MAX && self.batch.is_single_revision() {
                self.progress.next = position;
                return false;
            }
            if !self.filter.accepts(event) {
                continue;
            }

            let ScanProgress { start, bytes, .. } = self.progress;
            if self.allows_fragments && bytes > 0 && bytes + event.bytes() > BATCH_BYTES_MAX {
                responses.push(self.fragment(start..position, bytes));
                self.progress.start = position;
                self.progress.bytes = 0;
            }
            self.progress.bytes += event.bytes();

            // Without fragments, it is enough to know that the response is large.
            if !self.allows_fragments && self.progress.bytes > BATCH_BYTES_MAX {
                break;
            }
        }
        true
    }

    fn fragment(&self, positions: Range<usize>, bytes: usize) -> QueuedResponse {
        let events = ResponseEvents { batch: self.batch.clone(), filter: self.filter, positions, bytes };
        let fields = WatchResponse { fragment: true, ..response(self.watch_id, self.revision) };
        QueuedResponse { fields, events: Some(events) }
    }
}

/// Collects the ids of the watches that have been woken, and wakes the task that serves their stream. The
/// stream therefore does not have to poll all its watches.
#[derive(Default)]
struct ReadyWatches(Mutex<WokenWatches>);

#[derive(Default)]
struct WokenWatches {
    ids: Vec<i64>,
    /// The stream's task, while it is waiting for a watch to become ready.
    task: Option<Waker>,
}

impl ReadyWatches {
    /// Returns a waker that marks the watch `id` as ready.
    fn waker(self: &Arc<Self>, id: i64) -> Waker {
        Arc::new(WatchWaker { ready: Arc::clone(self), id }).into()
    }

    /// Removes and returns the ids of all ready watches. If there are none, `task` is woken as soon as a
    /// watch becomes ready.
    fn take(&self, task: &Waker) -> Vec<i64> {
        let mut woken = self.0.lock();
        woken.task = if woken.ids.is_empty() { Some(task.clone()) } else { None };
        std::mem::take(&mut woken.ids)
    }
}

struct WatchWaker {
    ready: Arc<ReadyWatches>,
    id: i64,
}

impl Wake for WatchWaker {
    fn wake(self: Arc<Self>) {
        let mut woken = self.ready.0.lock();
        woken.ids.push(self.id);
        let task = woken.task.take();
        drop(woken);

        if let Some(task) = task {
            task.wake();
        }
    }
}
