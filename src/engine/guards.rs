//! Guards: checks of the content that a write would lead to.
//!
//! ```text
//!   write ──► is a guarded directory concerned? ──no──► engine
//!                      │ yes
//!                      └─► preview ─► check ─► transaction + "the directory is unchanged" ─► engine
//!                              ▲                                   │
//!                              └────── another write was faster ◄──┘
//! ```
//! The condition closes the gap between check and write: two edits that are good alone cannot store a bad
//! combination, also if they are made at different members. Members without the guard do not check their writes.
//!
//! Guarded writes of one member run one after the other, so they do not disturb each other. A lone caller runs
//! its write on its own thread. Submitted writes, and those that have to wait, run on the guard thread. So do writes
//! whose command depends on the current content, if other writers were faster: see [`Guards::submit_prepared`].
//!
//! In a cluster, the wait in the queue and all tries of a write count towards its one deadline.
//!
//! The renewal of a TTL changes no content, so it concerns no guard. Neither does the end of a lease of etcd's v3 API.

mod v3;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use parking_lot::{Mutex, ReentrantMutex, RwLock};

use super::Engine;
use super::admission::Ticket;
use super::dispatch::Preview;
use super::result::callbacks::Callbacks;
use super::result::pending::{self, Answer, Outcome, Pending, Queued, WriteResult};
use super::result::responder::Responder;
use super::shared::Deadline;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;
use crate::base::os::threads::spawn;
use crate::error::Error;
use crate::state::replica::StateMachine;
use crate::state::tree::v3::Action;
use crate::state::tree::{Check, Command, Expect, OperationRef, Signed, Transaction, newest_and_count};

/// Maximum number of tries, if other members change the directory at the same time.
const TRIES_MAX: usize = 100;

/// Maximum number of times that a write is prepared, if other members change what it depends on.
const PREPARATIONS_MAX: usize = 1_000;

/// First version of the protocol between members with [`Expect::Unchanged`].
pub(crate) const VERSION_WITH_UNCHANGED: u16 = 3;

/// Directory of the store's own data, which is no part of the users' tree.
pub(crate) const OWN_DIRECTORY: &str = "/_spinney";

/// Function that accepts or refuses a write. It gets the guarded directory before and after the write, or `None` if it
/// does not exist. It must not panic.
pub(crate) type GuardCheck = dyn Fn(Option<&Node>, Option<&Node>) -> Result<(), Refusal> + Send + Sync;

/// Reason why a check refuses a directory.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub(crate) key: Key,
    pub(crate) reason: String,
}

/// Guard of one directory.
pub(crate) struct GuardedDirectory {
    pub(crate) dir: Key,
    /// `None` if writes to the directory are only to run one after the other.
    pub(crate) check: Option<Box<GuardCheck>>,
}

/// Guards of a store, and the thread for queued writes.
#[derive(Default)]
pub(super) struct Guards {
    /// Whether there has been a guard. Most stores never have one, and need no lock to find that out.
    is_used: AtomicBool,
    directories: RwLock<Vec<Arc<GuardedDirectory>>>,
    worker: Mutex<Option<Worker>>,
    callbacks: Arc<Callbacks>,
}

/// Thread for queued writes. It starts with the first guard, and ends when the store is closed.
struct Worker {
    jobs: Sender<Job>,
    thread: JoinHandle<()>,
    /// Gets a message for each write that the store has decided, and is disconnected when the thread has ended.
    progress: Receiver<()>,
    writer: Arc<GuardedWriter>,
}

/// Runs guarded writes, one at a time.
struct GuardedWriter {
    /// The store without its guards.
    engine: Engine,
    /// Held during a write. A check that writes finds that its thread has the lock.
    turn: ReentrantMutex<()>,
    /// Number of queued writes that are not done yet.
    queued: AtomicUsize,
}

/// Guarded write.
struct Job {
    write: Box<dyn FnOnce(&Engine) -> Answer + Send>,
    responder: Responder<Answer>,
}

impl Guards {
    /// Adds a guard. `engine` must have no guards itself.
    pub(super) fn add(&self, engine: Engine, directory: Arc<GuardedDirectory>) -> Result<(), Error> {
        let mut worker = self.worker.lock();
        if worker.is_none() {
            let ((jobs, received), (done, progress)) = (unbounded(), bounded(1));
            let (turn, queued) = (ReentrantMutex::new(()), AtomicUsize::new(0));
            let writer = Arc::new(GuardedWriter { engine, turn, queued });
            let running = Arc::clone(&writer);
            let thread = spawn("spinney-guard", move || running.run(&received, &done));
            let thread = thread.map_err(|source| Error::NoThread { source })?;
            *worker = Some(Worker { jobs, thread, progress, writer });
        }
        drop(worker);
        self.directories.write().push(directory);
        self.is_used.store(true, Ordering::Release);
        Ok(())
    }

    pub(super) fn remove(&self, directory: &Arc<GuardedDirectory>) {
        self.directories.write().retain(|other| !Arc::ptr_eq(other, directory));
    }

    /// Returns the guards that `command` concerns. Usually there are none.
    pub(super) fn concerned(&self, command: &Command, state: &StateMachine) -> Vec<Arc<GuardedDirectory>> {
        if !self.is_used.load(Ordering::Acquire) {
            return Vec::new();
        }
        // Only renewals need a look at the tree.
        let root = command.operations().any(OperationRef::is_renewal).then(|| state.tree().root().clone());
        let is_concerned = |directory: &&Arc<GuardedDirectory>| match command.v3_action() {
            Some(Action::Txn(txn)) => txn.may_change(&directory.dir),
            _ => command.operations().any(|operation| edits(operation, &directory.dir, root.as_ref())),
        };
        self.directories.read().iter().filter(is_concerned).cloned().collect()
    }

    /// Whether a guard checks something at, above or below `key`.
    #[cfg(feature = "connect")]
    pub(super) fn are_near(&self, key: &Key) -> bool {
        self.directories
            .read()
            .iter()
            .any(|directory| directory.check.is_some() && is_near(key, &directory.dir))
    }

    /// Writes and waits for the result.
    pub(super) fn write(
        &self,
        command: Command,
        directories: Vec<Arc<GuardedDirectory>>,
        deadline: Deadline,
    ) -> Answer {
        let writer = self.worker.lock().as_ref().map(|worker| Arc::clone(&worker.writer));
        let writer = writer.ok_or(Error::Closed)?;
        // Behind the writes that this thread has submitted.
        if writer.queued.load(Ordering::Acquire) == 0
            && !writer.turn.is_owned_by_current_thread()
            && let Some(_turn) = writer.turn.try_lock()
        {
            return write(&writer.engine, command, &directories, deadline);
        }
        let write = move |engine: &Engine| write(engine, command, &directories, deadline);
        pending::wait(&*self.queue(write, Ticket::default())?)
    }

    /// Queues a write for the guard thread.
    pub(super) fn submit<T: Outcome>(
        &self,
        command: Command,
        directories: Vec<Arc<GuardedDirectory>>,
        ticket: Ticket,
        deadline: Deadline,
    ) -> Pending<T> {
        let write = move |engine: &Engine| write(engine, command, &directories, deadline);
        Pending::new(self.queue(write, ticket), &self.callbacks)
    }

    /// Queues a write whose command depends on the current content. No other write to a guarded directory runs at
    /// this member meanwhile. If another member is faster, `prepare` runs again. It returns `None` if there is
    /// nothing to write. If it panics, the write fails.
    pub(super) fn submit_prepared<T: Outcome>(
        self: &Arc<Self>,
        prepare: impl Fn() -> Result<Option<Command>, Error> + Send + 'static,
        deadline: Deadline,
    ) -> Pending<T> {
        let guards = Arc::clone(self);
        let panicked = |_| Error::InvalidRequest { reason: "the edit panicked: nothing was written" };
        let write = move |engine: &Engine| {
            for _ in 0..PREPARATIONS_MAX {
                let Some(command) = catch_unwind(AssertUnwindSafe(&prepare)).map_err(panicked)?? else {
                    return Ok(WriteResult::Many(Vec::new()));
                };
                let directories = guards.concerned(&command, engine.state());
                match write(engine, command, &directories, deadline) {
                    Err(Error::CompareFailed { .. }) => {}
                    result => return result,
                }
            }
            Err(Error::Busy)
        };
        Pending::new(self.queue(write, Ticket::default()), &self.callbacks)
    }

    fn queue(&self, write: impl FnOnce(&Engine) -> Answer + Send + 'static, ticket: Ticket) -> Queued {
        let worker = self.worker.lock();
        let Worker { jobs, writer, .. } = worker.as_ref().ok_or(Error::Closed)?;
        if writer.turn.is_owned_by_current_thread() {
            // The check would wait for itself.
            return Err(Error::InvalidRequest {
                reason: "the check of a guard cannot write to its directory",
            });
        }
        let (responder, result) = Responder::new();
        writer.queued.fetch_add(1, Ordering::Release);
        let job = Job { write: Box::new(write), responder: responder.holding(ticket) };
        jobs.send(job).map_err(|_| Error::Closed)?;
        Ok(result)
    }

    /// Completes the queued writes, calls `close_engine`, and ends the thread. If the store decides none within
    /// `patience`, closes the engine at once, so that the remaining writes fail.
    pub(super) fn close(&self, patience: Duration, close_engine: impl FnOnce()) {
        // The lock must be free: a check that still runs may try to write.
        let worker = self.worker.lock().take();
        let mut running = None;
        if let Some(Worker { jobs, thread, progress, writer }) = worker {
            drop(jobs);
            // A check may have closed the store. The thread cannot go on before that check returns.
            if thread.thread().id() != thread::current().id() && !writer.turn.is_owned_by_current_thread() {
                while progress.recv_timeout(patience).is_ok() {}
                running = Some(thread);
            }
        }
        close_engine();
        if let Some(thread) = running {
            let _ = thread.join();
        }
        self.callbacks.close();
    }
}

impl GuardedWriter {
    /// Runs the guard thread.
    fn run(&self, jobs: &Receiver<Job>, done: &Sender<()>) {
        for Job { write, responder } in jobs {
            let turn = self.turn.lock();
            // Dropping an edit and waking a task run code of the program, too. A panic there ends only this write.
            let answer = catch_unwind(AssertUnwindSafe(|| write(&self.engine)));
            drop(turn);
            self.queued.fetch_sub(1, Ordering::Release);
            let answer = answer.unwrap_or_else(|_| unknown());
            if !matches!(answer, Err(Error::Unavailable { .. })) {
                let _ = done.try_send(());
            }
            let _ = catch_unwind(AssertUnwindSafe(|| responder.send(answer)));
        }
    }
}

/// Result of a write that a panic has interrupted.
fn unknown() -> Answer {
    let cause = Arc::new(Error::InvalidRequest { reason: "code of the program panicked during the write" });
    Err(Error::Unavailable { may_have_applied: true, cause })
}

/// Writes `command` if the guards of `directories` agree.
fn write(
    engine: &Engine,
    command: Command,
    directories: &[Arc<GuardedDirectory>],
    deadline: Deadline,
) -> Answer {
    if engine.has_passed(deadline) {
        return Err(Error::Unavailable { may_have_applied: false, cause: Arc::new(Error::TimedOut) });
    }
    let directories: Vec<_> =
        directories.iter().filter(|directory| directory.check.is_some()).cloned().collect();
    if directories.is_empty() {
        return engine.write_until(command, deadline);
    }
    if let Command::V3(command) = &command
        && let Action::Txn(txn) = &command.action
    {
        return v3::write(engine, command, txn, &directories, deadline);
    }
    let Signed { transaction, advance_to, signature } = command.into();
    let mut is_latest = false;
    for _ in 0..TRIES_MAX {
        let view = match check(engine, transaction.clone(), &directories) {
            Ok(view) => view,
            // This member may lack writes that the caller has seen.
            Err(_) if !is_latest => {
                engine.wait_for_linearizable_read_until(deadline)?;
                is_latest = true;
                continue;
            }
            Err(error) => return Err(error),
        };
        // A mirror does not see renewals. They fail the added condition until its index has passed them.
        let may_miss_renewal = |key: &Key| {
            let is_callers = transaction.checks.iter().any(|check| check.key == *key);
            engine.is_mirror() && !is_callers && engine.tree().index() > view.index
        };
        let mut transaction = transaction.clone();
        if engine.knows_version(VERSION_WITH_UNCHANGED) {
            transaction.checks.extend(view.conditions(&directories));
        }
        let command = Signed { transaction, advance_to, signature: signature.clone() }.into();
        match engine.write_until(command, deadline) {
            // A condition of the caller can have the same key. The next try returns its error.
            Err(Error::CompareFailed { key, .. })
                if directories.iter().zip(&view.contents).any(|(directory, before)| {
                    let has_changed = || Content::of(engine.tree().root(), &key) != *before;
                    directory.dir == key && (has_changed() || may_miss_renewal(&key))
                }) => {}
            result => return result,
        }
    }
    Err(Error::Busy)
}

/// State that a write was checked against. It holds no nodes: the write would have to copy them.
pub(super) struct CheckedView {
    index: Index,
    /// By guarded directory.
    contents: Vec<Content>,
}

impl CheckedView {
    /// Iterates over the conditions that `directories` are still in this state.
    fn conditions(&self, directories: &[Arc<GuardedDirectory>]) -> impl Iterator<Item = Check> {
        directories.iter().zip(&self.contents).map(|(directory, content)| {
            let expect = Expect::Unchanged { since: self.index, nodes: content.nodes };
            Check { key: directory.dir.clone(), expect }
        })
    }
}

/// Content of a directory, as a condition compares it.
#[derive(PartialEq, Eq)]
struct Content {
    newest: Index,
    nodes: u64,
}

impl Content {
    fn of(root: &Node, dir: &Key) -> Self {
        let (newest, nodes) = root.descendant(dir).map_or_else(Default::default, newest_and_count);
        Self { newest, nodes }
    }
}

/// Previews `transaction` on the current tree, and runs the checks of `directories` on the result.
pub(super) fn check(
    engine: &Engine,
    transaction: Transaction,
    directories: &[Arc<GuardedDirectory>],
) -> Result<CheckedView, Error> {
    let root = engine.tree().root().clone();
    let expiring = expiring(&transaction, directories, &root).cloned();
    drop(root);
    // The error of the tree comes first: the renewal of a missing key gives no key a TTL.
    let Preview { before, after, index, .. } = &engine.preview(engine.mirrored_part(transaction))?;
    if let Some(key) = expiring {
        let reason = "a key in a guarded directory cannot have a TTL, because no guard can refuse its expiry";
        return Err(Error::Refused { key, reason: reason.to_owned() });
    }
    run_checks(before, after, *index, directories)
}

/// Runs the checks of `directories` on a write that turns the root `before`, which is at `index`, into `after`.
fn run_checks(
    before: &Node,
    after: &Node,
    index: Index,
    directories: &[Arc<GuardedDirectory>],
) -> Result<CheckedView, Error> {
    for GuardedDirectory { dir, check } in directories.iter().map(|directory| &**directory) {
        let Some(check) = check else { continue };
        check(before.descendant(dir), after.descendant(dir))
            .map_err(|Refusal { key, reason }| Error::Refused { key, reason })?;
    }
    let contents = directories.iter().map(|directory| Content::of(before, &directory.dir)).collect();
    Ok(CheckedView { index, contents })
}

/// Returns the first key that `transaction` lets expire, if that would change a guarded directory below `root`.
fn expiring<'a>(
    transaction: &'a Transaction,
    directories: &[Arc<GuardedDirectory>],
    root: &Node,
) -> Option<&'a Key> {
    transaction.iter().find_map(|operation| {
        let key = match operation {
            OperationRef::Put(put) => put.ttl_ms.and(Some(&put.key))?,
            OperationRef::CreateInOrder(create) => create.ttl_ms.and(Some(&create.directory))?,
            OperationRef::Delete(_) => return None,
        };
        let mut checked = directories.iter().filter(|guarded| guarded.check.is_some());
        checked.any(|guarded| edits(operation, &guarded.dir, Some(root))).then_some(key)
    })
}

/// Whether `operation` can change the directory `dir`. A renewal cannot, if its node below `root` has a TTL already.
fn edits(operation: OperationRef<'_>, dir: &Key, root: Option<&Node>) -> bool {
    let has_ttl = |key: &Key| root.and_then(|root| root.descendant(key)?.deadline()).is_some();
    match operation {
        OperationRef::Put(put) => is_near(&put.key, dir) && !(operation.is_renewal() && has_ttl(&put.key)),
        OperationRef::Delete(delete) => is_near(&delete.key, dir),
        OperationRef::CreateInOrder(create) => is_within(&create.directory, dir),
    }
}

/// Whether a change of `key` can change `dir`: it is there, below or above.
fn is_near(key: &Key, dir: &Key) -> bool {
    is_within(key, dir) || dir.is_below(key)
}

/// Whether `key` is `dir` or below it. The root does not include the store's own data.
fn is_within(key: &Key, dir: &Key) -> bool {
    let own = |key: &Key| key.parts().next() == Some(&OWN_DIRECTORY[1..]);
    (key == dir || key.is_below(dir)) && (!own(key) || own(dir))
}
