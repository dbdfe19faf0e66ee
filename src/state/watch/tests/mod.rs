//! Tests of the hub with its watches.

mod finish;
mod lifecycle;
mod matching;
#[cfg(all(feature = "http", feature = "connect"))]
mod position;
mod race;
mod slow;

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::testing::{file, filter, key, limits, set};
use super::{CatchUp, History, Hub, Watch, WatchRequest};
use crate::base::model::event::Event;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::node::Node;

/// Timeout that only a failure can reach, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Creates the hub of an empty tree.
fn hub(history: usize) -> Arc<Hub> {
    Hub::new(History::new(limits(history), Index::new(0)))
}

/// Creates a request for `path` itself, from now on.
fn watch(path: &str) -> WatchRequest {
    WatchRequest::new(key(path))
}

fn recursive(path: &str) -> WatchRequest {
    WatchRequest { recursive: true, ..watch(path) }
}

fn since(index: u64, request: WatchRequest) -> WatchRequest {
    WatchRequest { since: Some(Index::new(index)), ..request }
}

fn capacity(capacity: usize, request: WatchRequest) -> WatchRequest {
    WatchRequest { capacity, ..request }
}

/// Starts a watch and ignores whether the catch-up thread is needed.
fn begin(hub: &Arc<Hub>, request: WatchRequest) -> Watch {
    hub.watch(request).0
}

/// Publishes a change that sets the file at `path`.
fn publish(hub: &Hub, path: &str, index: u64) -> CatchUp {
    hub.publish(&set(path, index), None)
}

/// Starts a catch-up thread with a fake tree. `index` returns the tree's current index, which is also the
/// value of every file.
fn start_catch_up(hub: &Arc<Hub>, index: impl Fn() -> u64 + Send + 'static) -> JoinHandle<()> {
    let hub = Arc::clone(hub);
    thread::spawn(move || hub.run_catch_up(&|key| content(key, index())))
}

fn content(key: &Key, index: u64) -> (Index, Option<Node>) {
    (Index::new(index), Some(file(key, index)))
}

/// Waits for the next event.
fn next(watch: &Watch) -> Event {
    watch.recv_timeout(TIMEOUT).expect("an event arrives")
}

/// Returns the indexes of the queued events.
fn queued(watch: &Watch) -> Vec<u64> {
    watch.try_iter().map(|event| event.index().get()).collect()
}

/// Waits for `thread` to exit.
fn join(thread: JoinHandle<()>) {
    let (sender, ended) = crossbeam_channel::bounded(1);
    let waiter = thread::spawn(move || sender.send(thread.join().is_ok()));
    assert_eq!(ended.recv_timeout(TIMEOUT), Ok(true), "the thread ends without a panic");
    waiter.join().unwrap().unwrap();
}

/// Waits until `condition` returns true. Panics with the message `what` if that takes too long.
fn eventually(what: &str, condition: impl Fn() -> bool) {
    let pause = Duration::from_millis(2);
    let tries = TIMEOUT.as_millis() / pause.as_millis();
    for _ in 0..tries {
        if condition() {
            return;
        }
        thread::sleep(pause);
    }
    panic!("{what}");
}
