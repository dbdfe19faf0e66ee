//! A process that pushes and works plain tasks, and the parts that it shares with the worker of this version.
//!
//! `.ci/run` also compiles this file as a program of the previous release. It must therefore use only the API of that
//! release, and nothing from the other test files.
//!
//! The process prints each [`Event`], and exits at a broken rule or an unexpected error. It stops pushing at the first line
//! of its input, and exits at the end of its input.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{io, panic, process, thread};

use serde::{Deserialize, Serialize};
use spinney::error::ErrorKind;
use spinney::http::Server;
use spinney::locks::{Claim, Queue};
use spinney::{Error, Store, Table, TableTransaction};

/// Environment variable that contains the [`Options`] as JSON.
pub(crate) const OPTIONS_VARIABLE: &str = "SPINNEY_TEST_WORKER";

pub(crate) const QUEUE: &str = "/queue";

/// Tables with the number of times that each task was finished, and was set aside as failed.
pub(crate) const FINISHES: &str = "/finishes";
pub(crate) const FAILURES: &str = "/failures";

/// The test waits for claims to expire, so their TTL is close to the minimum on a mirror.
pub(crate) const TTL: Duration = Duration::from_secs(5);

/// Shorter than a long fault, so that some writes have an unknown outcome.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Enough to outlast each fault on a busy machine.
const OPEN_ATTEMPTS_MAX: usize = 30;

const PUSH_INTERVAL: Duration = Duration::from_millis(40);

/// Pushes slow down at this length of the queue, so that a busy machine keeps up. They must not stop, because an old worker
/// may be unable to take any of the tasks.
const LONG_QUEUE: usize = 40;
const SLOW_PUSH_INTERVAL: Duration = Duration::from_secs(1);

const WORKER_THREADS: u64 = 3;

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Options {
    pub(crate) name: String,
    pub(crate) role: Role,
    /// It differs for each start of a process, and so keeps the names of the tasks unique.
    pub(crate) seed: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum Role {
    /// A member of the cluster of `peers`, which are names with addresses. It serves the HTTP API at `clients`.
    Member { data: PathBuf, listen: String, peers: Vec<(String, String)>, clients: SocketAddr },
    /// A member without a vote, which joins through the peer address `join`.
    Learner { data: PathBuf, listen: String, join: String },
    /// A mirror of the servers at `urls`.
    Mirror { urls: Vec<String> },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) name: String,
    pub(crate) kind: Kind,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Plain,
    /// It must not start before this time of the store.
    Delayed(u64),
    /// It belongs to this group.
    Grouped(String),
    /// Its name is its id.
    Named,
    /// All processes push it with the same id. It always fails, so that id stays taken.
    Hopeless,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Event {
    /// The cluster has acknowledged the push of `task`.
    Pushed {
        by: String,
        task: String,
    },
    /// The push has failed, with the promise that it is never applied.
    NotPushed {
        task: String,
    },
    StoppedPushing {
        by: String,
    },
    /// A worker has ended its claim. The cluster has acknowledged that, unless the claim was dropped.
    Ended {
        by: String,
        task: String,
        token: u64,
        attempts: u32,
        ending: Ending,
    },
    /// The test begins this step.
    Step(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Ending {
    Finished,
    Failed,
    Retried,
    Released,
    Dropped,
}

/// What the threads of one process share.
pub(crate) struct Worker {
    pub(crate) options: Options,
    pub(crate) store: Store,
    pub(crate) queue: Queue<Task>,
    /// The token of the claim that has begun last, for each task and each group.
    tokens: Table<u64>,
}

/// Runs the worker of the previous release.
#[allow(dead_code, reason = "only that release runs it")]
pub(crate) fn main() {
    run(push_plain, work_plain);
}

fn push_plain(worker: &Worker, number: u64) {
    let task = Task { name: worker.task_name(number), kind: Kind::Plain };
    worker.note_push(task.name.clone(), worker.queue.push(&task).wait());
}

fn work_plain(worker: &Worker, claim: Claim<Task>) -> Result<(), Error> {
    assert_eq!(claim.task().kind, Kind::Plain, "this release cannot keep the rules of {claim:?}");
    // Its tokens date from the moment at which a worker began to wait, so they can decrease.
    worker.begin(&claim)?;
    if claim.lock().token().get().is_multiple_of(5) {
        note(&worker.ended(&claim, Ending::Dropped));
        drop(claim);
        return Ok(());
    }
    worker.end(&claim, Ending::Finished, |txn| txn.finish(&claim))
}

/// Calls `push` with a running number, and `work` for each claim.
pub(crate) fn run(push: fn(&Worker, u64), work: fn(&Worker, Claim<Task>) -> Result<(), Error>) {
    let options: Options = serde_json::from_str(&std::env::var(OPTIONS_VARIABLE).unwrap()).unwrap();
    let name = options.name.clone();
    panic::set_hook(Box::new(move |panic| {
        eprintln!("{name}: {panic}");
        process::exit(1)
    }));
    let (sender, input) = mpsc::channel();
    thread::spawn(move || {
        io::stdin().lines().for_each(|_| _ = sender.send(()));
        process::exit(0)
    });

    let store = (0..OPEN_ATTEMPTS_MAX).find_map(|_| unless_outage(open(&options))).expect("the store opens");
    let mut _server = None;
    if let Role::Member { clients, .. } = options.role {
        _server =
            Some(Server::new(store.clone()).listen(TcpListener::bind(clients).unwrap()).start().unwrap());
    }
    let queue = store.queue(QUEUE).unwrap().with_claim_ttl(TTL);
    let worker = Worker { options, queue, tokens: store.table("/tokens").unwrap(), store };

    thread::scope(|scope| {
        for _ in 0..WORKER_THREADS {
            scope.spawn(|| {
                loop {
                    let claim = worker.queue.claim().wait().expect("a claim waits during an outage");
                    unless_outage(work(&worker, claim));
                }
            });
        }
        let interval = || if worker.queue.len() < LONG_QUEUE { PUSH_INTERVAL } else { SLOW_PUSH_INTERVAL };
        let is_pushing = |_: &u64| input.recv_timeout(interval()) == Err(RecvTimeoutError::Timeout);
        (0..u64::MAX).take_while(is_pushing).for_each(|number| push(&worker, number));
        note(&Event::StoppedPushing { by: worker.options.name.clone() });
    });
}

fn open(Options { name, role, .. }: &Options) -> Result<Store, Error> {
    let member = Store::builder().member(name).request_timeout(REQUEST_TIMEOUT);
    match role.clone() {
        Role::Member { data, listen, peers, .. } => member.dir(data).listen(listen).peers(peers).open(),
        Role::Learner { data, listen, join } => member.dir(data).listen(listen).join(join).learner().open(),
        Role::Mirror { urls } => Store::connector(urls).request_timeout(REQUEST_TIMEOUT).connect(),
    }
}

impl Worker {
    pub(crate) fn task_name(&self, number: u64) -> String {
        format!("{}-{:x}-{number}", self.options.name, self.options.seed)
    }

    pub(crate) fn note_push(&self, task: String, result: Result<(), Error>) {
        if result.as_ref().is_err_and(|error| !error.may_have_applied()) {
            note(&Event::NotPushed { task: task.clone() });
        }
        if unless_outage(result).is_some() {
            note(&Event::Pushed { by: self.options.name.clone(), task });
        }
    }

    /// Records that `claim` has its task and its group now. Returns the token of the task's previous claim.
    pub(crate) fn begin(&self, claim: &Claim<Task>) -> Result<Option<u64>, Error> {
        let begin = self.store.transact(|txn| {
            txn.check_held(claim.lock())?;
            let previous = txn.get(&self.tokens, &claim.task().name)?;
            for name in held_names(claim.task()) {
                txn.insert(&self.tokens, name, &claim.lock().token().get())?;
            }
            Ok(previous)
        });
        begin.wait()
    }

    /// Commits `writes`, which end `claim`. If that succeeds, the claim was live all the time since [`Worker::begin`], so no
    /// other claim may have begun with its task or its group.
    pub(crate) fn end(
        &self,
        claim: &Claim<Task>,
        ending: Ending,
        writes: impl Fn(&mut TableTransaction) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let counts = match ending {
            Ending::Finished => Some(self.store.table::<u32>(FINISHES)?),
            Ending::Failed => Some(self.store.table::<u32>(FAILURES)?),
            Ending::Retried | Ending::Released | Ending::Dropped => None,
        };
        let end = self.store.transact(|txn| {
            writes(txn)?;
            if let Some(counts) = &counts {
                txn.update(counts, &claim.task().name, |count| *count = Some(count.unwrap_or(0) + 1))?;
            }
            held_names(claim.task()).map(|name| txn.get(&self.tokens, name)).collect::<Result<Vec<_>, _>>()
        });
        for token in end.wait()? {
            assert_eq!(token, Some(claim.lock().token().get()), "two live claims for {:?}", claim.task());
        }
        note(&self.ended(claim, ending));
        Ok(())
    }

    pub(crate) fn ended(&self, claim: &Claim<Task>, ending: Ending) -> Event {
        let (by, task) = (self.options.name.clone(), claim.task().name.clone());
        Event::Ended { by, task, token: claim.lock().token().get(), attempts: claim.attempts(), ending }
    }
}

/// Iterates over the names of `task` and of its group.
fn held_names(task: &Task) -> impl Iterator<Item = &String> {
    let group = if let Kind::Grouped(group) = &task.kind { Some(group) } else { None };
    [&task.name].into_iter().chain(group)
}

/// Prints `event` as a line of the test's journal, by one system call.
pub(crate) fn note(event: &Event) {
    let line = format!("\n{}\n", serde_json::to_string(event).unwrap());
    io::stdout().write_all(line.as_bytes()).unwrap();
}

/// Returns `None` for the errors that a fault or a restart can cause, and panics at all others.
#[track_caller]
pub(crate) fn unless_outage<T>(result: Result<T, Error>) -> Option<T> {
    let is_outage = |error: &Error| match error {
        Error::NotUpgraded { .. } => false,
        Error::Unavailable { cause, .. } => !matches!(**cause, Error::NotUpgraded { .. }),
        _ => matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::LeaseLost),
    };
    match result {
        Err(error) if is_outage(&error) => None,
        result => Some(result.unwrap()),
    }
}
