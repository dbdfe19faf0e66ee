//! [`Layout`]: the stored form of a queue, and the writes that change it.
//!
//! ```text
//!   tasks/ID                       the task, as an entry of a table
//!   order/00000000000000000017     ID                      a *ticket*, created in order
//!   claims/00000000000000000017    1 2 21                  format, attempts, token of the latest claim
//!   workers/00000000000000000021   shared 5c9f…            a contender for each waiting call and each claim
//! ```
//! A claim counts only while its contender exists. So a task returns to the queue when that key is deleted or expires,
//! without any further write. The nodes record that they are in a queue, so that reverts and imports treat it as one thing.

use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::node::meaning::{CLAIMS_NAME, TASKS_NAME, TICKETS_NAME, WORKERS_NAME};
use crate::error::Error;
use crate::locks::queue::Contender;
use crate::state::tree::{Check, Expect, Facts, Operation, Purpose, PutCommand, Role, Transaction, Value};
use crate::typed::convert::content::below;

/// The directories of one queue.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) dir: Key,
    pub(super) tasks: Key,
    pub(super) order: Key,
    pub(super) claims: Key,
    pub(super) workers: Key,
}

/// The value of a file in `claims`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ClaimRecord {
    pub(super) attempts: u32,
    pub(super) token: Index,
}

/// A queue at one index.
pub(super) struct QueueView<'a> {
    tasks: Option<&'a Node>,
    order: Option<&'a Node>,
    claims: Option<&'a Node>,
    workers: Option<&'a Node>,
}

/// A task that nobody holds.
#[derive(Clone, Debug)]
pub(super) struct FreeTask {
    pub(super) ticket: Node,
    /// `None` if another writer has removed it.
    pub(super) entry: Option<Node>,
    last_claim: Option<Node>,
}

impl Layout {
    pub(super) fn new(dir: Key) -> Result<Self, Error> {
        let [tasks, order, claims, workers] =
            [TASKS_NAME, TICKETS_NAME, CLAIMS_NAME, WORKERS_NAME].map(|name| below(&dir, name));
        Ok(Self { dir, tasks: tasks?, order: order?, claims: claims?, workers: workers? })
    }

    pub(super) fn view<'a>(&self, root: &'a Node) -> QueueView<'a> {
        let dir = root.descendant(&self.dir);
        let [tasks, order, claims, workers] =
            [&self.tasks, &self.order, &self.claims, &self.workers].map(|key| dir?.child(key.name()));
        QueueView { tasks, order, claims, workers }
    }

    /// Returns the write by which the worker with `token` claims `task`. It fails unless the task is still free, and
    /// `is_alive` holds.
    pub(super) fn claim(
        &self,
        task: &FreeTask,
        token: Index,
        is_alive: Check,
    ) -> Result<(Transaction, ClaimRecord), Error> {
        let key = below(&self.claims, task.ticket.name())?;
        let attempts = task.last_claim.as_ref().and_then(ClaimRecord::read).unwrap_or_default().attempts;
        let record = ClaimRecord { attempts: attempts.saturating_add(1), token };

        let last_claim = task.last_claim.as_ref().map_or(Index::default(), Node::modified);
        let checks = vec![
            is_alive,
            Check { key: task.ticket.key().clone(), expect: Expect::Index(task.ticket.modified()) },
            Check { key: key.clone(), expect: Expect::Index(last_claim) },
        ];
        let value = Value::new(format!("1 {} {}", record.attempts, token.get()).as_bytes());
        let put = PutCommand { facts: Facts::of(Role::InQueue), ..PutCommand::set(key, value) };
        Ok((Transaction { checks, operations: vec![Operation::Put(put)], purpose: Purpose::Claim }, record))
    }
}

impl ClaimRecord {
    pub(super) fn read(file: &Node) -> Option<Self> {
        let (attempts, token) = file.text()?.strip_prefix("1 ")?.split_once(' ')?;

        // A worker is older than its claim. Any other token was copied from another store, and this one will issue it again.
        let token = Some(Index::new(token.parse().ok()?)).filter(|token| *token < file.modified());
        Some(Self { attempts: attempts.parse().ok()?, token: token.unwrap_or_default() })
    }
}

impl<'a> QueueView<'a> {
    /// The number of tasks that are not finished.
    pub(super) fn len(&self) -> usize {
        self.order.and_then(Node::entries).map_or(0, |tickets| tickets.len())
    }

    /// Iterates over the tokens of all waiting calls and claims, in ascending order.
    pub(super) fn workers(&self) -> impl Iterator<Item = Index> + use<'a> {
        children(self.workers).filter_map(Contender::read).map(|contender| contender.token)
    }

    /// Iterates over the latest claim of each task that had one, with the name of its ticket, in the order of the tickets.
    pub(super) fn claims(&self) -> impl Iterator<Item = (&'a str, ClaimRecord)> + use<'a> {
        children(self.claims).filter_map(|file| Some((file.name(), ClaimRecord::read(file)?)))
    }

    /// Whether the worker of `record` could finish the task with the ticket `name`.
    pub(super) fn has_claim(&self, name: &str, record: ClaimRecord) -> bool {
        self.ticket(name).is_some()
            && self.claims.and_then(|claims| ClaimRecord::read(claims.child(name)?)) == Some(record)
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = &'a Node> + use<'a> {
        children(self.order)
    }

    pub(super) fn entry(&self, ticket: &Node) -> Option<&'a Node> {
        self.tasks?.child(ticket.text()?)
    }

    pub(super) fn ticket(&self, name: &str) -> Option<&'a Node> {
        self.order?.child(name)
    }

    pub(super) fn free_task(&self, ticket: &Node) -> FreeTask {
        let last_claim = self.claims.and_then(|claims| claims.child(ticket.name())).cloned();
        FreeTask { ticket: ticket.clone(), entry: self.entry(ticket).cloned(), last_claim }
    }
}

fn children(dir: Option<&Node>) -> impl Iterator<Item = &Node> {
    dir.into_iter().flat_map(Node::children)
}
