//! Executes the reads and writes that a mirror sends, and holds their results until they are answered.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::timeout;

use super::rights::{self, Access};
use crate::base::model::codec;
use crate::base::model::edit::Author;
use crate::base::model::event::Change;
use crate::base::node::Node;
use crate::engine::Deadline;
use crate::engine::mirror::protocol::{
    Ask, CACHED_STATES_MAX, ConnectionId, FRAME_BYTES_MAX, Reply, SentEdit,
};
use crate::error::Error;
use crate::http::auth::KeyRights;
use crate::http::context::ApiContext;
use crate::settings;
use crate::state::tree::{Check, Command, Expect, Signed};
use crate::store::{Store, Waiter};

/// The member stops reading from a mirror's connection while this many of its requests are unanswered.
const REQUESTS_MAX: usize = 1_024;
/// The member stops reading from a mirror's connection while its running requests add up to this size.
const REQUEST_BYTES_MAX: usize = 8 << 20;

/// The requests that one mirror has sent and that have not been answered yet.
pub(super) struct MirrorRequests<'a> {
    context: &'a ApiContext,
    connection: ConnectionId,
    /// Name of the mirror.
    name: String,
    running: Vec<RunningRequest<'a>>,
    finished: Vec<FinishedRequest>,
    /// Total size of the frames in which the running requests arrived.
    bytes: usize,
}

type ReplyFuture<'a> = Pin<Box<dyn Future<Output = Result<Reply, Error>> + Send + 'a>>;

struct RunningRequest<'a> {
    number: u64,
    bytes: usize,
    is_write: bool,
    work: ReplyFuture<'a>,
}

/// A request that has completed, and whose result still has to be sent to the mirror.
pub(super) struct FinishedRequest {
    pub(super) number: u64,
    pub(super) is_write: bool,
    pub(super) result: Result<Reply, Error>,
}

/// The time limit of a request, both as a duration (for reads) and as a deadline (for writes).
#[derive(Clone, Copy)]
pub(super) struct TimeLimit {
    /// Time from the start of the request to its deadline.
    pub(super) left: Duration,
    /// The deadline that is passed to the store's engine when a write is submitted.
    pub(super) deadline: Deadline,
}

impl<'a> MirrorRequests<'a> {
    pub(super) fn new(context: &'a ApiContext, connection: ConnectionId, name: String) -> Self {
        Self { context, connection, name, running: Vec::new(), finished: Vec::new(), bytes: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.finished.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.running.len() + self.finished.len() >= REQUESTS_MAX || self.bytes >= REQUEST_BYTES_MAX
    }

    /// Whether a request that may change the tree has no answer yet.
    pub(super) fn has_writes(&self) -> bool {
        self.running.iter().any(|request| request.is_write)
            || self.finished.iter().any(|request| request.is_write)
    }

    /// Starts a request. `bytes` is the size of the frame in which it arrived. A write is submitted before
    /// this returns, so writes are applied in the order in which the mirror sent them.
    pub(super) fn start(
        &mut self,
        number: u64,
        ask: Ask,
        bytes: usize,
        timing: TimeLimit,
        rights: &KeyRights,
    ) {
        let is_write = matches!(ask, Ask::Write(_) | Ask::Revert(..));
        match self.prepare(ask, timing, rights) {
            Ok(work) => {
                self.running.push(RunningRequest { number, bytes, is_write, work });
                self.bytes += bytes;
            }
            Err(error) => self.finished.push(FinishedRequest { number, is_write: false, result: Err(error) }),
        }
    }

    /// Checks the rights and the deadline of a request, and returns the future that produces its reply.
    fn prepare(&self, ask: Ask, timing: TimeLimit, rights: &KeyRights) -> Result<ReplyFuture<'a>, Error> {
        rights::check_request(rights, &ask)?;
        if timing.left.is_zero() {
            return Err(not_applied(Error::TimedOut));
        }

        let context = self.context;
        let store = self.context.store();
        let author = rights.user().cloned().unwrap_or_else(|| Author::Mirror(self.name.clone()));
        let writer = FencedWriter {
            store: store.clone(),
            connection: self.connection,
            author,
            deadline: timing.deadline,
        };

        Ok(match ask {
            Ask::Write(command) => {
                store.limit_foreign(&command)?;
                reply_with_changes(context, writer.submit(command))
            }
            Ask::Revert(directory, index, note) => {
                let revert =
                    store.revert_with(Ok(directory), index, note, move |command| writer.submit(command));
                reply_with_changes(context, on_thread(context, move || revert.wait()))
            }
            Ask::Edits(key) => {
                let edits = store.edits(key);
                let reply = move || Ok(Reply::Edits(edits.wait()?.into_iter().map(SentEdit).collect()));
                within(timing, on_thread(context, reply))
            }
            Ask::NodeAt(key, index) => {
                let reply = move || Ok(writer.store.get_at(key, index)?.map_or(Reply::Done, Reply::Node));
                within(timing, on_thread(context, reply))
            }
            Ask::Fallback(mut question) => {
                question.cached.truncate(CACHED_STATES_MAX);
                let reply = move || Ok(Reply::Fallback(settings::plan_for_mirror(&writer.store, &question)));
                within(timing, on_thread(context, reply))
            }
            Ask::SavedState(directory, saved) => {
                let reply = move || settings::saved_state(&writer.store, &directory, &saved);
                within(timing, on_thread(context, reply))
            }
            Ask::Latest => within(timing, async { confirm(store).await.map(|()| Reply::Done) }),
            Ask::Node(key) => {
                // Reading a directory requires more rights, but only the read shows whether the key is one.
                let may_list = rights::check_key(rights, &key, Access::ReadAll);
                within(timing, async move {
                    confirm(store).await?;
                    let node = store.read(&key).node?;
                    if node.is_dir() { may_list.map(|()| Reply::Node(node)) } else { Ok(Reply::Node(node)) }
                })
            }
            Ask::Members(directory) => {
                within(timing, async move { Ok(Reply::Members(settings::member_states(store, &directory))) })
            }
            Ask::Applied(directory, index) => within(timing, async move {
                settings::applied(store.clone(), directory, index).await.map(|()| Reply::Done)
            }),
        })
    }

    /// Polls the running requests. Returns `Ready` if there are results to take.
    pub(super) fn poll_finished(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.running.retain_mut(|request| {
            let Poll::Ready(result) = request.work.as_mut().poll(context) else { return true };
            self.finished.push(FinishedRequest {
                number: request.number,
                is_write: request.is_write,
                result,
            });
            self.bytes -= request.bytes;
            false
        });
        if self.running.is_empty() {
            self.running.shrink_to_fit();
        }
        if self.finished.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Takes the results that [`MirrorRequests::poll_finished`] has found. The caller has to answer them.
    pub(super) fn take_finished(&mut self) -> Vec<FinishedRequest> {
        std::mem::take(&mut self.finished)
    }
}

impl FinishedRequest {
    /// Returns an upper bound on the size of the result. If the result might not fit into a frame, replaces
    /// it with an error and returns 0.
    pub(super) fn limit_size(&mut self) -> usize {
        let edits = if let Ok(Reply::Edits(edits)) = &self.result { &edits[..] } else { &[] };
        let mut bytes = edits.iter().map(|sent| codec::encoded_len(&(&sent.0.author, &sent.0.note))).sum();
        // Adds a node to the running total, and returns true if the total no longer fits into a frame.
        let mut exceeds = |node: &Node| {
            bytes += node.bytes();
            bytes > FRAME_BYTES_MAX
        };
        let is_too_large = match &self.result {
            Ok(Reply::Node(node)) => exceeds(node) || node.descendants_with_hidden().any(exceeds),
            Ok(Reply::Changes(changes)) => nodes(changes).any(exceeds),
            Ok(Reply::Edits(edits)) => edits.iter().flat_map(|sent| nodes(&sent.0.changes)).any(exceeds),
            Ok(Reply::Done | Reply::Members(_) | Reply::Fallback(_)) | Err(_) => false,
        };

        if !is_too_large {
            return bytes;
        }
        let cause = Error::InvalidRequest {
            reason: "the result is too large for a mirror: use fewer keys at a time",
        };
        self.result = if self.is_write {
            Err(Error::Unavailable { may_have_applied: true, cause: Arc::new(cause) })
        } else {
            Err(cause)
        };
        0
    }
}

fn nodes(changes: &[Arc<Change>]) -> impl Iterator<Item = &Node> {
    changes.iter().flat_map(|change| change.prev_node.iter().chain([&change.node]))
}

/// Submits the commands of one mirror request to the store, with the request's author and deadline.
struct FencedWriter {
    store: Store,
    connection: ConnectionId,
    author: Author,
    deadline: Deadline,
}

impl FencedWriter {
    /// Submits `command` with an added condition: the fence key of this connection must not exist. A mirror
    /// that has lost the connection uses that key to keep its unanswered writes from being applied late.
    fn submit(&self, command: Command) -> Waiter<Vec<Arc<Change>>> {
        let fence = self.connection.fence_key();
        let mut signed = Signed::from(command);
        signed.transaction.checks.insert(0, Check { key: fence.clone(), expect: Expect::Absent });
        let command = self.store.sign(signed.into(), Some(self.author.clone()), None);
        let pending = self.store.engine().submit_until(command, self.deadline);
        Waiter::new(async move {
            pending.await.map_err(|error| match error {
                // The fence exists, so the mirror has abandoned this connection. Report a timeout, because
                // the original error would reveal the internal key.
                Error::CompareFailed { key, .. } if key == fence => not_applied(Error::TimedOut),
                error => error,
            })
        })
    }
}

/// Runs `work` on a thread of its own, because going through the history can take long.
async fn on_thread<T: Send + 'static>(
    context: &ApiContext,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    context.threads().run(work).await.unwrap_or(Err(Error::Busy))
}

fn reply_with_changes<'a>(
    context: &'a ApiContext,
    write: impl Future<Output = Result<Vec<Arc<Change>>, Error>> + Send + 'a,
) -> ReplyFuture<'a> {
    let count = |error: &Error| context.stats().count_failed_proposal(error);
    Box::pin(async move { write.await.inspect_err(count).map(Reply::Changes) })
}

/// Wraps `read` so that it fails with a timeout when the request's time is up.
fn within<'a>(
    timing: TimeLimit,
    read: impl Future<Output = Result<Reply, Error>> + Send + 'a,
) -> ReplyFuture<'a> {
    Box::pin(
        async move { timeout(timing.left, read).await.unwrap_or_else(|_| Err(not_applied(Error::TimedOut))) },
    )
}

/// Performs a linearizable read: waits until this member has applied every write committed before the call.
pub(super) async fn confirm(store: &Store) -> Result<(), Error> {
    match store.linearizable_read() {
        Some(read) => read.await,
        None => Ok(()),
    }
}

fn not_applied(cause: Error) -> Error {
    Error::Unavailable { may_have_applied: false, cause: Arc::new(cause) }
}
