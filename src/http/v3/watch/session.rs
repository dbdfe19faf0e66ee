//! State machine of one stream: requests and revisions go in, responses come out.
//!
//! Watches that have something to read take turns, one batch each. A report of progress is a *barrier* at the newest
//! revision: no watch reads beyond it and no request is taken, until all watches have reached it. So the report
//! neither overtakes an event nor follows a later one. Clients resume after the revision that they have seen last,
//! and would miss events or get them twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use super::ready::Ready;
use super::watcher::{Options, Watcher, response};
use crate::http::context::WatchPermit;
use crate::http::v3::wire::messages::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::http::v3::wire::{Code, Status};
use crate::state::replica::{Cursor, HistoryError, Revisions};
use crate::state::tree::v3::{KeyRange, Revision};

/// Maximum number of watches on a stream. Go's client puts all its watches on one.
pub(super) const WATCHES_MAX: usize = 10_000;

/// Maximum size of the keys and range ends of these watches together.
pub(super) const KEY_BYTES_MAX: usize = 4 << 20;

/// Maximum number of reads before other tasks of the thread get their turn. A read checks up to a thousand revisions.
const READS_PER_POLL_MAX: usize = 64;

/// Id in a response that is for all watches, or for none.
const NO_WATCH: i64 = -1;

/// Consent of the server to a new watch.
pub(super) struct Admitted {
    /// Revision of the last compaction. Later ones do not concern the watch.
    pub(super) compacted: Revision,
    pub(super) _permit: Option<WatchPermit>,
}

/// Report of progress that waits for the watches.
struct Barrier {
    revision: Revision,
    /// Watches that get a report each. `None` for one report to the whole stream.
    notified: Option<Vec<i64>>,
}

pub(super) struct Session {
    revisions: Arc<Revisions>,
    watchers: BTreeMap<i64, Watcher>,
    /// Sum of the `key_bytes` of the watchers.
    key_bytes: usize,
    /// Next id for a client that chooses none, unless it is in use.
    next_id: i64,
    /// Watches that have yet to read in this round.
    round: BTreeSet<i64>,
    /// Watches for the next round. Each watch is parked, or in one of the two.
    ready: Arc<Ready>,
    barrier: Option<Barrier>,
    responses: Vec<WatchResponse>,
}

impl Session {
    pub(super) fn new(revisions: Arc<Revisions>) -> Self {
        let (watchers, round, ready, responses) = Default::default();
        Self { revisions, watchers, key_bytes: 0, next_id: 0, round, ready, barrier: None, responses }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// Whether [`Session::handle`] or [`Session::notify_progress`] may be called.
    pub(super) fn takes_input(&self) -> bool {
        self.responses.is_empty() && self.barrier.is_none()
    }

    /// Handles a request. `admit` decides on a new watch.
    pub(super) fn handle(
        &mut self,
        request: WatchRequest,
        admit: impl FnOnce(&KeyRange) -> Result<Admitted, Status>,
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
                    self.responses.push(refusal);
                }
            }
            WatchRequest::Cancel(request) => self.cancel(response(request.watch_id, now)),
            WatchRequest::Progress(_) => {
                self.round.extend(self.watchers.keys());
                self.round.extend(self.ready.take(Waker::noop()));
                self.barrier = Some(Barrier { revision: now, notified: None });
            }
            WatchRequest::Empty => {}
        }
    }

    /// Reports progress to the watches that have asked for it, unless they have had events since the last call.
    pub(super) fn notify_progress(&mut self) {
        let is_due = |watcher: &mut Watcher| {
            (!std::mem::take(&mut watcher.had_events) && watcher.options.progress_notify)
                .then_some(watcher.id)
        };
        let notified: Vec<i64> = self.watchers.values_mut().filter_map(is_due).collect();
        self.round.extend(&notified);
        self.barrier = Some(Barrier { revision: self.revisions.last(), notified: Some(notified) });
    }

    /// Returns the next responses, whose headers have only their revisions. There are none if the session only takes
    /// input again. Fails if the store is closed.
    pub(super) fn poll_responses(
        &mut self,
        context: &Context<'_>,
    ) -> Poll<Result<Vec<WatchResponse>, Status>> {
        for _ in 0..READS_PER_POLL_MAX {
            if self.round.is_empty() {
                if let Some(barrier) = self.barrier.take() {
                    self.report(barrier);
                    return Poll::Ready(Ok(std::mem::take(&mut self.responses)));
                }
                self.round.extend(self.ready.take(context.waker()));
            }
            let id = self.round.pop_first();
            id.map_or(Ok(()), |id| self.read(id))?;
            if !self.responses.is_empty() {
                return Poll::Ready(Ok(std::mem::take(&mut self.responses)));
            }
            if id.is_none() {
                return Poll::Pending;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Adds a watch, or returns the reason for its refusal, in etcd's words if etcd has such a refusal.
    fn create(
        &mut self,
        request: &WatchCreateRequest,
        now: Revision,
        admit: impl FnOnce(&KeyRange) -> Result<Admitted, Status>,
    ) -> Result<(), String> {
        // No key is empty, so a zero byte is the least one.
        let range =
            KeyRange::new(if request.key.is_empty() { &[0] } else { &request.key[..] }, &*request.range_end);
        let key_bytes = range.key.len() + range.end.len();
        let admitted = admit(&range).map_err(as_go_error)?;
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
        self.responses.push(WatchResponse { created: true, ..response(id, now) });
        let start = if request.start_revision == 0 { now + 1 } else { request.start_revision };
        let floor = admitted.compacted.max(self.revisions.first());
        if request.start_revision != 0 && start < floor {
            self.responses.push(WatchResponse { canceled: true, compact_revision: floor, ..response(id, 0) });
            return Ok(());
        }
        let (cursor, waker) = (Cursor::new(&self.revisions, range, start), self.ready.waker(id));
        let options = Options::of(request);
        self.watchers.insert(
            id,
            Watcher { id, cursor, waker, admitted, start, key_bytes, options, had_events: false },
        );
        self.key_bytes += key_bytes;
        self.round.insert(id);
        Ok(())
    }

    /// Returns the id that the client has chosen, unless it is in use. For 0, returns the next free one.
    fn free_id(&mut self, chosen: i64) -> Option<i64> {
        if chosen != 0 {
            return (!self.watchers.contains_key(&chosen)).then_some(chosen);
        }
        let id = (self.next_id..).find(|id| !self.watchers.contains_key(id))?;
        self.next_id = id + 1;
        Some(id)
    }

    /// Ends the watch of `last`, with this response. As in etcd, an unknown watch gets none.
    fn cancel(&mut self, last: WatchResponse) {
        if let Some(watcher) = self.watchers.remove(&last.watch_id) {
            self.key_bytes -= watcher.key_bytes;
            self.responses.push(WatchResponse { canceled: true, ..last });
        }
    }

    /// Lets a watch read one batch, and schedules its next turn.
    fn read(&mut self, id: i64) -> Result<(), Status> {
        let Some(watcher) = self.watchers.get_mut(&id) else { return Ok(()) };
        let barrier = self.barrier.as_ref().map(|barrier| barrier.revision);
        match watcher.read(barrier.unwrap_or(Revision::MAX), &mut self.responses) {
            Ok(()) if watcher.cursor.is_parked() => {}
            Ok(()) if barrier.is_some_and(|barrier| watcher.cursor.position() < barrier) => {
                _ = self.round.insert(id)
            }
            Ok(()) => watcher.waker.wake_by_ref(),
            Err(HistoryError::Compacted { floor }) => {
                self.cancel(WatchResponse { compact_revision: floor, ..response(id, 0) })
            }
            Err(HistoryError::Closed | HistoryError::Future) => return Err(Status::STOPPED),
        }
        Ok(())
    }

    /// Reports the revision of a barrier that the watches have reached.
    fn report(&mut self, Barrier { revision, notified }: Barrier) {
        // A watch may come from a member that is ahead. The report would make its client go back.
        let has_begun = |watcher: &Watcher| watcher.start <= revision + 1;
        let ids = match notified {
            Some(ids) => ids.into_iter().filter(|id| self.watchers.get(id).is_some_and(has_begun)).collect(),
            None => Vec::from_iter(self.watchers.values().all(has_begun).then_some(NO_WATCH)),
        };
        self.responses.extend(ids.into_iter().map(|id| response(id, revision)));
    }
}

/// Returns the text of a status in Go. etcd's client compares it, to decide whether it should get a new token.
fn as_go_error(status: Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code, status.message)
}
