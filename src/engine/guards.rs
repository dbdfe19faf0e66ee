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
//! whose command depends on the present content, if other writers were faster: see [`Guards::submit_prepared`].

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, unbounded};
use parking_lot::{Mutex, ReentrantMutex, RwLock};

use super::Engine;
use super::callbacks::Callbacks;
use super::oneshot::Oneshot;
use super::pending::{self, Answer, Outcome, Pending, WriteResult};
use crate::error::Error;
use crate::key::Key;
use crate::node::Node;
use crate::threads::spawn;
use crate::tree::{AdvanceIndex, Check, Command, Expect, Operation, Transaction, newest_and_count};
use crate::types::Index;

/// Maximum number of tries, if other members change the directory at the same time.
const TRIES_MAX: usize = 100;

/// Maximum number of times that a write is prepared, if other members change what it depends on.
const PREPARATIONS_MAX: usize = 1_000;

/// First version of the protocol between members with [`Expect::Unchanged`].
pub(crate) const VERSION_WITH_UNCHANGED: u16 = 3;

/// Directory of the store's own data, which is no part of the users' tree.
pub(crate) const OWN_DIRECTORY: &str = "/_spinney";

/// Function that refuses the content of a directory. `None` stands for a missing one.
pub(crate) type GuardCheck = dyn Fn(Option<&Node>) -> Result<(), Refusal> + Send + Sync;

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
pub(crate) struct Guards {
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
    result: Arc<Oneshot<Answer>>,
}

impl Guards {
    /// Adds a guard. `engine` must have no guards itself.
    ///
    /// # Errors
    ///
    /// [`Error::NoThread`].
    pub(super) fn add(&self, engine: Engine, directory: Arc<GuardedDirectory>) -> Result<(), Error> {
        let mut worker = self.worker.lock();
        if worker.is_none() {
            let (jobs, received) = unbounded();
            let (turn, queued) = (ReentrantMutex::new(()), AtomicUsize::new(0));
            let writer = Arc::new(GuardedWriter { engine, turn, queued });
            let running = Arc::clone(&writer);
            let thread = spawn("spinney-guard", move || running.run(&received));
            let thread = thread.map_err(|source| Error::NoThread { source })?;
            *worker = Some(Worker { jobs, thread, writer });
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
    pub(super) fn concerned(&self, command: &Command) -> Vec<Arc<GuardedDirectory>> {
        if !self.is_used.load(Ordering::Acquire) {
            return Vec::new();
        }
        let directories = self.directories.read();
        directories.iter().filter(|directory| concerns(command, &directory.dir)).cloned().collect()
    }

    /// Writes and waits for the result.
    pub(super) fn write(&self, command: Command, directories: Vec<Arc<GuardedDirectory>>) -> Answer {
        let writer = self.worker.lock().as_ref().map(|worker| Arc::clone(&worker.writer));
        let writer = writer.ok_or(Error::Closed)?;
        // Behind the writes that this thread has submitted.
        if writer.queued.load(Ordering::Acquire) == 0
            && !writer.turn.is_owned_by_current_thread()
            && let Some(_turn) = writer.turn.try_lock()
        {
            return write(&writer.engine, command, &directories);
        }
        pending::wait(&*self.queue(move |engine| write(engine, command, &directories))?)
    }

    /// Queues a write for the guard thread.
    pub(super) fn submit<T: Outcome>(
        &self,
        command: Command,
        directories: Vec<Arc<GuardedDirectory>>,
    ) -> Pending<T> {
        self.submit_job(move |engine| write(engine, command, &directories))
    }

    /// Queues a write whose command depends on the present content. No other write to a guarded directory runs at
    /// this member meanwhile. If another member is faster, `prepare` runs again. It returns `None` if there is
    /// nothing to write.
    pub(super) fn submit_prepared<T: Outcome>(
        self: &Arc<Self>,
        prepare: impl Fn() -> Result<Option<Command>, Error> + Send + 'static,
    ) -> Pending<T> {
        let guards = Arc::clone(self);
        self.submit_job(move |engine| {
            for _ in 0..PREPARATIONS_MAX {
                let Some(command) = prepare()? else { return Ok(WriteResult::Many(Vec::new())) };
                let directories = guards.concerned(&command);
                match write(engine, command, &directories) {
                    Err(Error::CompareFailed { .. }) => {}
                    result => return result,
                }
            }
            Err(Error::Busy)
        })
    }

    fn submit_job<T: Outcome>(&self, write: impl FnOnce(&Engine) -> Answer + Send + 'static) -> Pending<T> {
        match self.queue(write) {
            Ok(result) => Pending::new(result, Some(Arc::clone(&self.callbacks))),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    fn queue(
        &self,
        write: impl FnOnce(&Engine) -> Answer + Send + 'static,
    ) -> Result<Arc<Oneshot<Answer>>, Error> {
        let worker = self.worker.lock();
        let Worker { jobs, writer, .. } = worker.as_ref().ok_or(Error::Closed)?;
        if writer.turn.is_owned_by_current_thread() {
            // The check would wait for itself.
            return Err(Error::InvalidRequest {
                reason: "the check of a guard cannot write to its directory",
            });
        }
        let result = Oneshot::new();
        writer.queued.fetch_add(1, Ordering::Release);
        jobs.send(Job { write: Box::new(write), result: Arc::clone(&result) }).map_err(|_| Error::Closed)?;
        Ok(result)
    }

    /// Completes the queued writes, and ends the thread.
    pub(super) fn close(&self) {
        // The lock must be free: a check that still runs may try to write.
        let worker = self.worker.lock().take();
        if let Some(Worker { jobs, thread, .. }) = worker {
            drop(jobs);
            // A check may have dropped the last handle of the store.
            if thread.thread().id() != thread::current().id() {
                let _ = thread.join();
            }
        }
        self.callbacks.close();
    }
}

impl GuardedWriter {
    /// Runs the guard thread.
    fn run(&self, jobs: &Receiver<Job>) {
        for Job { write, result } in jobs {
            let turn = self.turn.lock();
            let answer = write(&self.engine);
            drop(turn);
            self.queued.fetch_sub(1, Ordering::Release);
            result.send(answer);
        }
    }
}

/// Writes `command` if the guards of `directories` agree.
fn write(engine: &Engine, command: Command, directories: &[Arc<GuardedDirectory>]) -> Answer {
    let directories: Vec<_> =
        directories.iter().filter(|directory| directory.check.is_some()).cloned().collect();
    if directories.is_empty() {
        return engine.write(command);
    }
    let is_transaction = command.transaction().is_some();
    let (transaction, index) = match command {
        Command::Transaction(transaction) => (transaction, None),
        Command::AdvanceIndex(AdvanceIndex { transaction, to }) => (transaction, Some(to)),
        Command::Put(put) => (one(Operation::Put(put)), None),
        Command::Delete(delete) => (one(Operation::Delete(delete)), None),
        Command::CreateInOrder(create) => (one(Operation::CreateInOrder(create)), None),
        Command::Expire => return engine.write(Command::Expire),
    };
    let mut is_latest = false;
    for _ in 0..TRIES_MAX {
        let view = match check(engine, &transaction, &directories) {
            Ok(view) => view,
            // This member may lack writes that the caller has seen.
            Err(_) if !is_latest => {
                engine.wait_for_linearizable_read()?;
                is_latest = true;
                continue;
            }
            Err(error) => return Err(error),
        };
        let mut transaction = transaction.clone();
        if engine.knows_version(VERSION_WITH_UNCHANGED) {
            let unchanged = |(directory, content): (&Arc<GuardedDirectory>, &Content)| {
                let expect = Expect::Unchanged { since: view.index, nodes: content.nodes };
                Check { key: directory.dir.clone(), expect }
            };
            transaction.checks.extend(directories.iter().zip(&view.contents).map(unchanged));
        }
        let result = engine.write(match index {
            Some(to) => Command::AdvanceIndex(AdvanceIndex { transaction, to }),
            None => Command::Transaction(transaction),
        });
        match result {
            // A condition of the caller can have the same key. The next try returns its error.
            Err(Error::CompareFailed { key, .. })
                if directories.iter().zip(&view.contents).any(|(directory, before)| {
                    directory.dir == key && Content::of(engine.tree().root(), &key) != *before
                }) => {}
            Ok(WriteResult::Many(changes)) if !is_transaction => {
                let change = changes.into_iter().next().expect("the operation made a change");
                return Ok(WriteResult::One(change));
            }
            result => return result,
        }
    }
    Err(Error::Busy)
}

fn one(operation: Operation) -> Transaction {
    Transaction { checks: Vec::new(), operations: vec![operation] }
}

/// State that a write was checked against. It holds no nodes: the write would have to copy them.
pub(super) struct CheckedView {
    index: Index,
    /// By guarded directory.
    contents: Vec<Content>,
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

/// Checks the content that `transaction` would lead to at present.
///
/// # Errors
///
/// [`Error::Refused`], or the error of an operation.
pub(super) fn check(
    engine: &Engine,
    transaction: &Transaction,
    directories: &[Arc<GuardedDirectory>],
) -> Result<CheckedView, Error> {
    if let Some(key) = expiring(transaction, directories) {
        let reason = "a key in a guarded directory cannot have a TTL, because no guard can refuse its expiry";
        return Err(Error::Refused { key: key.clone(), reason: reason.to_owned() });
    }
    let tree = engine.tree();
    let (before, index) = (tree.root().clone(), tree.index());
    let after = tree.preview(transaction.clone());
    drop(tree);
    let after = after?;
    for GuardedDirectory { dir, check } in directories.iter().map(|directory| &**directory) {
        let Some(check) = check else { continue };
        let run = |root: &Node| {
            let panicked = |_| Refusal { key: dir.clone(), reason: "the check panicked".to_owned() };
            catch_unwind(AssertUnwindSafe(|| check(root.descendant(dir))))
                .unwrap_or_else(|panic| Err(panicked(panic)))
        };
        // If the directory is bad already, edits must be able to repair it step by step.
        if let Err(Refusal { key, reason }) = run(&after)
            && run(&before).is_ok()
        {
            return Err(Error::Refused { key, reason });
        }
    }
    let contents = directories.iter().map(|directory| Content::of(&before, &directory.dir)).collect();
    Ok(CheckedView { index, contents })
}

/// Returns the first key that `transaction` lets expire, if that would change a guarded directory.
fn expiring<'a>(transaction: &'a Transaction, directories: &[Arc<GuardedDirectory>]) -> Option<&'a Key> {
    transaction.operations.iter().find_map(|operation| {
        let (key, ttl_ms) = match operation {
            Operation::Put(put) => (&put.key, put.ttl_ms),
            Operation::CreateInOrder(create) => (&create.directory, create.ttl_ms),
            Operation::Delete(_) => return None,
        };
        let is_guarded =
            directories.iter().any(|guarded| guarded.check.is_some() && touches(operation, &guarded.dir));
        (ttl_ms.is_some() && is_guarded).then_some(key)
    })
}

/// Whether `command` can change the directory `dir`.
fn concerns(command: &Command, dir: &Key) -> bool {
    match command {
        Command::Put(put) => is_near(&put.key, dir),
        Command::Delete(delete) => is_near(&delete.key, dir),
        Command::CreateInOrder(create) => is_within(&create.directory, dir),
        Command::Transaction(transaction) | Command::AdvanceIndex(AdvanceIndex { transaction, .. }) => {
            transaction.operations.iter().any(|operation| touches(operation, dir))
        }
        Command::Expire => false,
    }
}

fn touches(operation: &Operation, dir: &Key) -> bool {
    match operation {
        Operation::Put(put) => is_near(&put.key, dir),
        Operation::Delete(delete) => is_near(&delete.key, dir),
        Operation::CreateInOrder(create) => is_within(&create.directory, dir),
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
