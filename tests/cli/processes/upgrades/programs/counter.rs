//! A mirror or a member that increments a counter by compare-and-swap, so a write that is lost or applied twice is found.
//! After each increment, it makes one of the library's other kinds of write. It uses only the API of the previous release.
//!
//! At the first line of its input, it stops counting and prints its last value. At the end of its input, it prints the
//! values of all counters, as it has them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use spinney::error::ErrorKind;
use spinney::locks::Claim;
use spinney::{Error, Store};

/// Environment variables with the [`Role`] as JSON, and with the name of the counter.
pub(crate) const ROLE_VARIABLE: &str = "SPINNEY_TEST_COUNTER_ROLE";
pub(crate) const NAME_VARIABLE: &str = "SPINNEY_TEST_COUNTER_NAME";

/// Text before each output, which tells it apart from the output of the test harness.
pub(crate) const OUTPUT_PREFIX: &str = "counted: ";

pub(crate) const COUNTERS: &str = "/counted";
pub(crate) const QUEUE: &str = "/work/queue";

/// A table that has each task that was pushed, with the number of times that it was finished.
pub(crate) const FINISHES: &str = "/work/finishes";

/// The writes beside the counter, which take turns. Each may be repeated if its outcome is unknown.
pub(crate) const WRITES: [Write; 6] = [set, insert, push, finish, lock, register];

type Write = fn(&Store, name: &str, round: u64) -> Result<(), Error>;

/// Long enough that the test's watcher keeps up with all writers.
const PAUSE: Duration = Duration::from_millis(100);

/// Enough to outlast the restart of the server on a busy machine.
const ATTEMPTS_MAX: usize = 100;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

const CLAIM_TIMEOUT: Duration = Duration::from_secs(3);

/// Short, so that the lock or the claim of a mirror whose server restarts holds up the others only briefly.
const TTL: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(crate) enum Role {
    /// A mirror that knows only the server at `url`.
    Mirror { url: String },
    /// A member without a vote, which joins through the peer address `join`.
    Member { data: PathBuf, listen: String, join: String },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Task {
    id: String,
}

/// An entry that is stored either as a file or as a directory.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    File,
    Directory { round: u64 },
}

pub(crate) fn main() {
    let [role, name] = [ROLE_VARIABLE, NAME_VARIABLE].map(|name| std::env::var(name).unwrap());
    let store = open(serde_json::from_str(&role).unwrap()).unwrap();
    let (sender, input) = mpsc::channel();
    std::thread::spawn(move || std::io::stdin().lines().try_for_each(|line| sender.send(line.unwrap())));

    // This registration is renewed at each stage of the upgrade.
    let registration = retry(&name, || store.announce(format!("/work/running/{name}"), "here", TTL));
    let mut count = 0;
    for (round, write) in (0..).flat_map(|round| WRITES.map(|write| (round, write))) {
        if input.recv_timeout(PAUSE) != Err(RecvTimeoutError::Timeout) {
            break;
        }
        retry(&name, || write(&store, &name, round));
        increment(&store, &format!("{COUNTERS}/{name}"), count);
        count += 1;
    }
    println!("{OUTPUT_PREFIX}{count}");

    let _ = input.recv();
    drop(registration);
    let counters = retry(&name, || store.latest().wait()).get(COUNTERS).unwrap();
    let values = counters.children().map(|node| (node.name().to_owned(), node.parse::<u64>().unwrap()));
    let values = serde_json::json!(BTreeMap::from_iter(values));
    store.close();
    println!("{OUTPUT_PREFIX}{values}");
}

fn open(role: Role) -> Result<Store, Error> {
    match role {
        Role::Mirror { url } => Store::connector([url]).request_timeout(REQUEST_TIMEOUT).connect(),
        Role::Member { data, listen, join } => {
            let member = Store::builder().member(data.file_name().unwrap().to_str().unwrap()).dir(&data);
            member.listen(listen).join(join).learner().request_timeout(REQUEST_TIMEOUT).open()
        }
    }
}

/// Repeats `attempt` while it fails as a restart of a server can make it fail.
fn retry<T>(name: &str, mut attempt: impl FnMut() -> Result<T, Error>) -> T {
    for _ in 0..ATTEMPTS_MAX {
        match attempt() {
            Ok(result) => return result,
            Err(error) => assert!(is_outage(&error), "{name}: {error:?}"),
        }
        std::thread::sleep(PAUSE);
    }
    panic!("{name} has failed {ATTEMPTS_MAX} times");
}

fn is_outage(error: &Error) -> bool {
    match error {
        Error::NotUpgraded { .. } => false,
        Error::Unavailable { cause, .. } => !matches!(**cause, Error::NotUpgraded { .. }),
        _ => matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::LeaseLost),
    }
}

fn increment(store: &Store, key: &str, count: u64) {
    let mut may_be_done = false;
    retry(key, || {
        let put = store.put(key).value(count + 1);
        let put = if count == 0 { put.if_absent() } else { put.if_value(count) };
        match put.send() {
            // The test checks the sequence of all values.
            Err(Error::CompareFailed { .. } | Error::KeyExists { .. }) if may_be_done => Ok(()),
            result => result.map(drop).inspect_err(|error| may_be_done |= error.may_have_applied()),
        }
    });
}

fn set(store: &Store, name: &str, round: u64) -> Result<(), Error> {
    store.set(format!("/work/plain/{name}"), round).map(drop)
}

/// Creates an entry that is a directory, replaces it by another, and then by a file.
fn insert(store: &Store, name: &str, round: u64) -> Result<(), Error> {
    let table = store.table("/work/shapes")?;
    for shape in [Shape::Directory { round: 0 }, Shape::Directory { round }, Shape::File] {
        table.insert(name, &shape).wait()?;
        assert_eq!(table.get(name)?, Some(shape));
    }
    Ok(())
}

fn push(store: &Store, name: &str, round: u64) -> Result<(), Error> {
    let (queue, finishes) = (store.queue(QUEUE)?, store.table::<u32>(FINISHES)?);
    let task = Task { id: format!("{name}-{round}") };
    let push_once = store.transact(|txn| {
        if txn.get(&finishes, &task.id)?.is_none() {
            txn.insert(&finishes, &task.id, &0)?;
            txn.push(&queue, &task)?;
        }
        Ok(())
    });
    push_once.wait()
}

fn finish(store: &Store, _: &str, _: u64) -> Result<(), Error> {
    // A worker of 0.11 skips each task that a newer one has claimed before, and those may be all that are left.
    let claim = store.queue(QUEUE)?.with_claim_ttl(TTL).claim().wait_timeout(CLAIM_TIMEOUT);
    let Some(claim) = claim.expect("a claim waits during an outage") else { return Ok(()) };
    match finish_task(store, &claim) {
        // The task is finished, or returns to the queue.
        Err(error) if is_outage(&error) => Ok(()),
        result => result,
    }
}

/// Finishes a claimed task, and counts that in [`FINISHES`].
pub(crate) fn finish_task(store: &Store, claim: &Claim<Task>) -> Result<(), Error> {
    let finishes = store.table::<u32>(FINISHES)?;
    let finish = store.transact(|txn| {
        txn.finish(claim)?;
        txn.update(&finishes, &claim.task().id, |count| *count = Some(count.unwrap_or(0) + 1))
    });
    finish.wait()
}

/// Takes the lock that all counters share, and checks that no holder writes after a later one.
fn lock(store: &Store, _: &str, _: u64) -> Result<(), Error> {
    let tokens = store.table::<u64>("/work/tokens")?;
    let lock = store.lock("/work/lock").ttl(TTL).acquire().wait()?;
    let token = lock.token().get();
    let write = store.transact(|txn| {
        txn.check_held(&lock)?;
        txn.update(&tokens, "last", |last| last.replace(token))
    });
    let previous = write.wait()?;
    assert!(previous < Some(token), "{token} follows {previous:?}");
    lock.release().wait()
}

fn register(store: &Store, name: &str, round: u64) -> Result<(), Error> {
    store.announce(format!("/work/services/{name}/{round}"), "here", TTL).map(drop)
}
