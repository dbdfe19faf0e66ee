//! [`Layout`]: the stored form of a queue, and the writes that change it. This module uses no thread, clock or store.
//!
//! ```text
//!   tasks/ID                       the task, as an entry of a table
//!   order/00000000000000000017     its *ticket*, created in order, with all its state: see `base/node/ticket.rs`
//!   workers/00000000000000000021   the *contender* that keeps a claim alive, with the worker's name
//!   claims/_retried                rewritten whenever a task returns to its group
//!   claims/00000000000000000017    `1 ATTEMPTS TOKEN`: the latest claim by a worker of 0.11
//! ```
//! A claim creates its contender and rewrites the ticket in one write, so the contender is named after the index before the
//! ticket's. A claim that shares an earlier contender names it in the ticket instead: see `shared_contenders.rs`. A claim counts only
//! while its contender exists, and such a key never returns.
//!
//! Each write requires that the ticket is unchanged. That is why a plan from a stale view is safe.

use std::sync::Arc;

use crate::base::model::ids::{Index, Timestamp};
use crate::base::model::key::{InOrderName, Key};
use crate::base::node::Node;
use crate::base::node::contender::{contender_id, decode_contender};
use crate::base::node::meaning::{CLAIMS_NAME, RETRIED_NAME, TASKS_NAME, TICKETS_NAME, WORKERS_NAME};
use crate::base::node::ticket::{Status, Ticket};
use crate::error::Error;
use crate::state::tree::{
    Check, Delete, Expect, Facts, Operation, Purpose, PutCommand, Role, Transaction, Value,
};
use crate::typed::convert::content::below;

/// The keys of one queue.
#[derive(Clone, Debug)]
pub(super) struct Layout {
    pub(super) dir: Key,
    pub(super) tasks: Key,
    pub(super) order: Key,
    pub(super) workers: Key,
    claims: Key,
    retried: Key,
}

/// The directories of a queue at one index.
#[derive(Clone, Default)]
pub(super) struct QueueView {
    pub(super) tasks: Option<Node>,
    pub(super) order: Option<Node>,
    pub(super) claims: Option<Node>,
    pub(super) workers: Option<Node>,
}

/// A task in a [`QueueView`].
#[derive(Clone, Copy)]
pub(super) struct StoredTask<'a> {
    /// The file of the ticket.
    pub(super) file: &'a Node,
    pub(super) ticket: Ticket<'a>,
    /// The contender of the worker that runs the task.
    pub(super) holder: Option<&'a Node>,
    claim_of_0_11: Option<&'a Node>,
}

/// What a worker does with a task that nobody holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    /// Claims the task, which has this ticket once a lost claim is accounted for.
    Claim(Ticket<'a>),
    /// Stores this ticket instead, because the task has to pause, or has failed.
    SetAside(Ticket<'a>),
}

/// A claim that may have been applied.
#[derive(Clone)]
pub(super) struct SentClaim {
    key: Key,
    /// The ticket as the claim writes it.
    text: Arc<str>,
}

impl SentClaim {
    pub(super) fn has_written(&self, file: &Node) -> bool {
        file.value() == self.text.as_bytes()
    }

    /// Returns the write that takes the claim back.
    pub(super) fn undo(&self) -> Transaction {
        end_claim(&self.key, self.text.as_bytes(), Ticket::parse(&self.text).released())
    }
}

impl QueueView {
    /// Reads the queue whose directory is `dir`.
    pub(super) fn of(dir: Option<&Node>) -> Self {
        let part = |name| dir?.child(name).cloned();
        Self {
            tasks: part(TASKS_NAME),
            order: part(TICKETS_NAME),
            claims: part(CLAIMS_NAME),
            workers: part(WORKERS_NAME),
        }
    }

    /// Returns the task whose ticket is named after `number`.
    pub(super) fn task(&self, number: u64) -> Option<StoredTask<'_>> {
        self.read(self.ticket(number)?)
    }

    pub(super) fn ticket(&self, number: u64) -> Option<&Node> {
        self.order.as_ref()?.child(&InOrderName::of(number))
    }

    /// Iterates over the tasks in the order of their pushes, from the ticket `first` on.
    pub(super) fn tasks_from(&self, first: u64) -> impl Iterator<Item = StoredTask<'_>> {
        let tickets = self.order.as_ref().and_then(Node::entries);
        let files = tickets.map(|tickets| tickets.seek(InOrderName::of(first).as_bytes()));
        files.into_iter().flatten().filter_map(|file| self.read(file))
    }

    /// Returns `None` if another writer has removed the entry.
    pub(super) fn entry(&self, id: &str) -> Option<&Node> {
        self.tasks.as_ref()?.child(id)
    }

    /// Returns the contender that was created at `index`. A copy of a contender does not count.
    pub(super) fn worker(&self, index: Index) -> Option<&Node> {
        self.workers.as_ref()?.child(&InOrderName::of(index.get())).filter(|worker| worker.created() == index)
    }

    /// Returns the write that removes the directories of a drained queue. That of the tickets stays, because it records that
    /// this is a queue, and so keeps an import from bringing finished tasks back. The deletions of the `released` contenders come first.
    pub(super) fn cleanup(&self, released: &[Key]) -> Option<Transaction> {
        let is_empty = |dir: &&Node| {
            dir.entries().is_some_and(|all| all.iter().all(|child| released.contains(child.key())))
        };
        self.order.as_ref().filter(is_empty).filter(|order| order.facts().role() == Some(Role::QueuePart))?;
        let mut unused =
            Vec::from_iter([&self.tasks, &self.claims, &self.workers].into_iter().flatten().filter(is_empty));
        let mut checks = Vec::new();
        if let Some(claims) = self.claims.as_ref().filter(|claims| claims.children().next().is_none())
            && let Some(retried) = claims.child(RETRIED_NAME)
        {
            checks.push(is_unchanged(retried.key(), Some(retried)));
            unused.extend([retried, claims]);
        }

        // The write fails if a directory is no longer empty.
        let remove = |node: &Node| {
            Operation::Delete(Delete {
                key: node.key().clone(),
                dir: node.is_dir(),
                recursive: false,
                condition: None,
            })
        };
        let operations = unused.into_iter().map(remove).collect();
        let write = Transaction { checks, operations, purpose: Purpose::Cleanup };
        Some(write).filter(|write| !write.operations.is_empty())
    }

    /// Returns the task whose ticket is `file`, which must be from this view.
    pub(super) fn read<'a>(&'a self, file: &'a Node) -> Option<StoredTask<'a>> {
        number_of(file)?;
        let mut ticket = Ticket::of(file);
        let claim_of_0_11 = self.claims.as_ref().and_then(|claims| claims.child(file.name()));

        let holder = if let Status::Claimed { shares: Some(contender), .. } = ticket.status {
            self.worker(contender)
        } else if let Status::Claimed { id, .. } = ticket.status {
            let worker = self.worker(Index::new(file.modified().get().saturating_sub(1)));
            worker.filter(|worker| contender_id(worker.value()) == Some(id))
        } else if let Some(record) = claim_of_0_11
            && let Some(claimed) = ticket.with_claim_of_0_11(record.text().unwrap_or_default())
        {
            ticket = claimed;
            // A worker is older than its claim. Any other token was copied from another store.
            self.worker(ticket.token).filter(|worker| worker.created() < record.modified())
        } else {
            None
        };
        Some(StoredTask { file, ticket, holder, claim_of_0_11 })
    }
}

impl<'a> StoredTask<'a> {
    pub(super) fn number(&self) -> u64 {
        number_of(self.file).expect("a task is only read from a numbered ticket")
    }

    /// The name of the worker that runs the task.
    pub(super) fn worker_name(&self) -> Option<String> {
        let holder = self.holder?;
        let name = decode_contender(holder.name(), holder.value()).map(|(.., name)| name);
        Some(String::from_utf8_lossy(name.unwrap_or_default()).into_owned())
    }

    /// Decides what to do with this task, which is next in line.
    pub(super) fn step(&self, now: Timestamp, attempts_max: Option<u32>) -> Step<'a> {
        let is_lost = self.ticket.is_claimed();
        let ticket = if is_lost { self.ticket.lost(now) } else { self.ticket }.limited_to(attempts_max);
        if ticket.status == Status::Waiting && !ticket.is_delayed(now) {
            Step::Claim(ticket)
        } else {
            Step::SetAside(ticket)
        }
    }
}

impl Layout {
    pub(super) fn new(dir: Key) -> Result<Self, Error> {
        let [tasks, order, claims, workers] =
            [TASKS_NAME, TICKETS_NAME, CLAIMS_NAME, WORKERS_NAME].map(|name| below(&dir, name));
        let claims = claims?;
        let retried = below(&claims, RETRIED_NAME)?;
        Ok(Self { dir, tasks: tasks?, order: order?, workers: workers?, claims, retried })
    }

    pub(super) fn view(&self, root: &Node) -> QueueView {
        QueueView::of(root.descendant(&self.dir))
    }

    /// Returns the write of a claim, without the creation or the check of its contender.
    pub(super) fn claim(
        &self,
        queue: &QueueView,
        task: &StoredTask<'_>,
        claimed: Ticket<'_>,
    ) -> Result<(Transaction, SentClaim), Error> {
        let sent = SentClaim { key: task.file.key().clone(), text: claimed.text().into() };
        let mut write = self.replace_ticket(task, &sent.text, Purpose::Claim)?;

        // Only a retry, an undo or a revert puts a task ahead of the first one of its group. Two workers could otherwise each see another one first.
        if claimed.group.is_some() {
            let retried = queue.claims.as_ref().and_then(|claims| claims.child(RETRIED_NAME));
            write.checks.push(is_unchanged(&self.retried, retried));
        }
        Ok((write, sent))
    }

    /// Returns the write that gives `task` the state `ticket`.
    pub(super) fn rewrite(
        &self,
        task: &StoredTask<'_>,
        ticket: Ticket<'_>,
        purpose: Purpose,
    ) -> Result<Transaction, Error> {
        self.replace_ticket(task, &ticket.text(), purpose)
    }

    fn replace_ticket(
        &self,
        task: &StoredTask<'_>,
        text: &str,
        purpose: Purpose,
    ) -> Result<Transaction, Error> {
        let mut operations = vec![put(task.file.key(), text)];
        operations.extend(task.claim_of_0_11.map(delete));
        Ok(Transaction { checks: self.conditions(task)?, operations, purpose })
    }

    /// Returns the write that makes a failed or delayed `task` ready, or `None` for any other task.
    pub(super) fn retry(&self, task: &StoredTask<'_>, now: Timestamp) -> Result<Option<Transaction>, Error> {
        let has_failed = matches!(task.ticket.status, Status::Failed(_));
        if !has_failed && !task.ticket.is_delayed(now) {
            return Ok(None);
        }
        let mut write = self.rewrite(task, task.ticket.revived(now), Purpose::Edit)?;
        if has_failed && task.ticket.group.is_some() {
            write.operations.push(put(&self.retried, ""));
        }
        Ok(Some(write))
    }

    /// Returns the write that removes the task `id`, or `None` if nothing is left of it.
    pub(super) fn cancel(
        &self,
        queue: &QueueView,
        id: &str,
        task: Option<&StoredTask<'_>>,
    ) -> Result<Option<Transaction>, Error> {
        let mut write = Transaction::default();
        if let Some(task) = task {
            write.checks = self.conditions(task)?;
            write.operations.extend(task.claim_of_0_11.into_iter().chain([task.file]).map(delete));
            // A worker of 0.11 watches only its contender. Any other contender may keep further claims alive.
            if let Some(holder) = task.holder.filter(|_| task.claim_of_0_11.is_some()) {
                write.checks.push(Check { key: holder.key().clone(), expect: Expect::Present });
                write.operations.push(delete(holder));
            }
        }
        if let Some(entry) = queue.entry(id) {
            write.checks.push(is_unchanged(entry.key(), Some(entry)));
            write.operations.push(delete(entry));
        }
        Ok(Some(write).filter(|write| !write.operations.is_empty()))
    }

    fn conditions(&self, task: &StoredTask<'_>) -> Result<Vec<Check>, Error> {
        let ticket = is_unchanged(task.file.key(), Some(task.file));

        // A worker of 0.11 claims a ticket of form 1 without changing it.
        if task.file.value() == task.ticket.id.as_bytes() {
            let record = below(&self.claims, task.file.name())?;
            return Ok(vec![ticket, is_unchanged(&record, task.claim_of_0_11)]);
        }
        Ok(vec![ticket])
    }
}

/// Returns the write that ends the claim which has stored `claimed` at `key`. The worker need not know whether that claim was
/// applied, because the value is unique to the claim.
pub(super) fn end_claim(key: &Key, claimed: &[u8], next: Ticket<'_>) -> Transaction {
    Transaction {
        checks: vec![Check { key: key.clone(), expect: Expect::Value(Value::new(claimed)) }],
        operations: vec![put(key, &next.text())],
        purpose: Purpose::Claim,
    }
}

/// Returns the number of a ticket, or the index of a contender. Returns `None` for a key that no queue has written.
pub(super) fn number_of(file: &Node) -> Option<u64> {
    Some(file.name()).filter(|name| name.len() == InOrderName::DIGITS)?.parse().ok()
}

fn is_unchanged(key: &Key, node: Option<&Node>) -> Check {
    Check { key: key.clone(), expect: Expect::Index(node.map(Node::modified).unwrap_or_default()) }
}

fn put(key: &Key, text: &str) -> Operation {
    let put = PutCommand::set(key.clone(), Value::new(text.as_bytes()));
    Operation::Put(PutCommand { facts: Facts::of(Role::InQueue), ..put })
}

fn delete(node: &Node) -> Operation {
    Operation::Delete(Delete { key: node.key().clone(), dir: false, recursive: true, condition: None })
}
