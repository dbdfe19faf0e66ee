//! [`Requests`]: the writes and questions of one mirror, from their start until they are answered.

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

/// Number and size of the requests in progress at which the member stops reading a connection.
const REQUESTS_MAX: usize = 1_024;
const REQUEST_BYTES_MAX: usize = 8 << 20;

/// Requests of one connection without an answer.
pub(super) struct Requests<'a> {
    context: &'a ApiContext,
    connection: ConnectionId,
    /// Name of the mirror.
    name: String,
    running: Vec<Running<'a>>,
    finished: Vec<Finished>,
    /// Size of the frames of the running requests.
    bytes: usize,
}

type Work<'a> = Pin<Box<dyn Future<Output = Result<Reply, Error>> + Send + 'a>>;

struct Running<'a> {
    number: u64,
    bytes: usize,
    is_write: bool,
    work: Work<'a>,
}

/// Request with its result.
pub(super) struct Finished {
    pub(super) number: u64,
    pub(super) is_write: bool,
    pub(super) result: Result<Reply, Error>,
}

/// End of a request.
#[derive(Clone, Copy)]
pub(super) struct Timing {
    /// Time from the start of the request to its deadline.
    pub(super) left: Duration,
    /// Deadline for the engine.
    pub(super) deadline: Deadline,
}

impl<'a> Requests<'a> {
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

    /// Starts a request whose frame had `bytes`. A write is submitted at once, so writes keep their order.
    pub(super) fn start(&mut self, number: u64, ask: Ask, bytes: usize, timing: Timing, rights: &KeyRights) {
        let is_write = matches!(ask, Ask::Write(_) | Ask::Revert(..));
        match self.prepare(ask, timing, rights) {
            Ok(work) => {
                self.running.push(Running { number, bytes, is_write, work });
                self.bytes += bytes;
            }
            Err(error) => self.finished.push(Finished { number, is_write: false, result: Err(error) }),
        }
    }

    fn prepare(&self, ask: Ask, timing: Timing, rights: &KeyRights) -> Result<Work<'a>, Error> {
        rights::check_request(rights, &ask)?;
        if timing.left.is_zero() {
            return Err(not_applied(Error::TimedOut));
        }
        let (context, store) = (self.context, self.context.store());
        let author = rights.user().cloned().unwrap_or_else(|| Author::Mirror(self.name.clone()));
        let writer =
            Writer { store: store.clone(), connection: self.connection, author, deadline: timing.deadline };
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
            self.finished.push(Finished { number: request.number, is_write: request.is_write, result });
            self.bytes -= request.bytes;
            false
        });
        if self.running.is_empty() {
            self.running.shrink_to_fit();
        }
        if self.finished.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }

    /// Takes the results that [`Requests::poll_finished`] has found. The caller has to answer them.
    pub(super) fn take_finished(&mut self) -> Vec<Finished> {
        std::mem::take(&mut self.finished)
    }
}

impl Finished {
    /// Replaces a result that may not fit into a frame by an error. Returns the maximum size of the result.
    pub(super) fn limit_size(&mut self) -> usize {
        let edits = if let Ok(Reply::Edits(edits)) = &self.result { &edits[..] } else { &[] };
        let mut bytes = edits.iter().map(|sent| codec::encoded_len(&(&sent.0.author, &sent.0.note))).sum();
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
        self.result = Err(match self.is_write {
            true => Error::Unavailable { may_have_applied: true, cause: Arc::new(cause) },
            false => cause,
        });
        0
    }
}

fn nodes(changes: &[Arc<Change>]) -> impl Iterator<Item = &Node> {
    changes.iter().flat_map(|change| change.prev_node.iter().chain([&change.node]))
}

/// Submits the commands of one request.
struct Writer {
    store: Store,
    connection: ConnectionId,
    author: Author,
    deadline: Deadline,
}

impl Writer {
    /// Submits `command`, under the condition that the connection has no fence.
    fn submit(&self, command: Command) -> Waiter<Vec<Arc<Change>>> {
        let fence = self.connection.fence_key();
        let mut signed = Signed::from(command);
        signed.transaction.checks.insert(0, Check { key: fence.clone(), expect: Expect::Absent });
        let command = self.store.sign(signed.into(), Some(self.author.clone()), None);
        let pending = self.store.engine().submit_until(command, self.deadline);
        Waiter::new(async move {
            pending.await.map_err(|error| match error {
                // The mirror has left. The error must not show the key.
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
) -> Work<'a> {
    let count = |error: &Error| context.stats().count_failed_proposal(error);
    Box::pin(async move { write.await.inspect_err(count).map(Reply::Changes) })
}

/// Ends a read at its deadline.
fn within<'a>(timing: Timing, read: impl Future<Output = Result<Reply, Error>> + Send + 'a) -> Work<'a> {
    Box::pin(
        async move { timeout(timing.left, read).await.unwrap_or_else(|_| Err(not_applied(Error::TimedOut))) },
    )
}

/// Makes a linearizable read.
pub(super) async fn confirm(store: &Store) -> Result<(), Error> {
    match store.linearizable_read() {
        Some(read) => read.await,
        None => Ok(()),
    }
}

fn not_applied(cause: Error) -> Error {
    Error::Unavailable { may_have_applied: false, cause: Arc::new(cause) }
}
