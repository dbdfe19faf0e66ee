//! Load on a cluster: clients that write through any member, and the state that they share with watchers.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::cluster::json;
use crate::support::http_client::{Client, Response};
use crate::support::{now, wait_until};

/// Pause between two requests of a client.
pub(crate) const PAUSE: Duration = Duration::from_millis(4);

/// Timeout of a request, after which the client uses another member.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum number of changes that a watcher may lag behind. Then the writers wait. The history of the members
/// is longer, so watchers miss no change.
const LAG_MAX: u64 = 400;

/// State that all clients share.
pub(crate) struct Load {
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) has_ended: AtomicBool,
    /// Whether a thread of the test has failed, so that the others stop.
    pub(crate) is_lost: AtomicBool,
    /// Number of acknowledged writes.
    pub(crate) acknowledged: AtomicUsize,
    /// Highest index of an acknowledged write.
    newest: AtomicU64,
    /// Index that each watcher has reached.
    pub(crate) watched: Vec<AtomicU64>,
    /// Whether the indexes that a watcher gets may have gaps.
    pub(crate) allows_gaps: bool,
    begun: Instant,
}

/// Stops the load when it is dropped, even if the test fails.
pub(crate) struct Ending<'a>(pub(crate) &'a Load);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.has_ended.store(true, Ordering::Release);
        drop(Alarm(self.0));
    }
}

/// Marks the load as failed if its thread panics.
pub(crate) struct Alarm<'a>(pub(crate) &'a Load);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        self.0.is_lost.fetch_or(std::thread::panicking(), Ordering::AcqRel);
    }
}

/// Acknowledged write of an in-order key.
pub(crate) struct Acknowledged {
    pub(crate) value: String,
    pub(crate) key: String,
    pub(crate) index: u64,
}

impl Load {
    pub(crate) fn new(addresses: Vec<SocketAddr>, watchers: usize) -> Self {
        Self {
            addresses,
            has_ended: AtomicBool::new(false),
            is_lost: AtomicBool::new(false),
            acknowledged: AtomicUsize::new(0),
            newest: AtomicU64::new(0),
            watched: (0..watchers).map(|_| AtomicU64::new(0)).collect(),
            allows_gaps: false,
            begun: now(),
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.has_ended.load(Ordering::Acquire)
    }

    /// Returns the time since the start, in nanoseconds. All clients use the same clock.
    pub(crate) fn moment(&self) -> u64 {
        self.begun.elapsed().as_nanos() as u64
    }

    /// Records an acknowledged write, and waits until no watcher is more than [`LAG_MAX`] changes behind.
    pub(crate) fn acknowledge(&self, index: u64) {
        self.acknowledged.fetch_add(1, Ordering::Relaxed);
        self.newest.fetch_max(index, Ordering::Relaxed);
        let is_behind = |watched: &AtomicU64| {
            watched.load(Ordering::Relaxed) + LAG_MAX < self.newest.load(Ordering::Relaxed)
        };
        while self.is_running() && self.watched.iter().any(is_behind) {
            std::thread::sleep(PAUSE);
        }
    }

    /// Waits until `writes` more writes are acknowledged.
    pub(crate) fn progress(&self, writes: usize, what: &str) {
        let wanted = self.acknowledged.load(Ordering::Relaxed) + writes;
        wait_until(format!("{writes} writes {what}"), || {
            assert!(!self.is_lost.load(Ordering::Acquire), "another thread has failed, {what}");
            self.acknowledged.load(Ordering::Relaxed) >= wanted
        });
    }

    /// Creates in-order keys, and returns the acknowledged ones. Each value is sent once. The client starts
    /// with the member `client`, and uses the next one if a request fails.
    pub(crate) fn write(&self, client: usize) -> Vec<Acknowledged> {
        let _alarm = Alarm(self);
        let mut acknowledged = Vec::new();
        let mut caller = Caller::new(self, client);
        for number in 0.. {
            if !self.is_running() {
                break;
            }
            let value = format!("{client}-{number}");
            match caller.call("POST", "/v2/keys/queue", Some(&format!("value={value}"))) {
                Outcome::Response(response) if response.head.status == 201 => {
                    let node = &json(&response)["node"];
                    let key = node["key"].as_str().unwrap().to_owned();
                    let index = node["createdIndex"].as_u64().unwrap();
                    acknowledged.push(Acknowledged { value, key, index });
                    self.acknowledge(index);
                }
                Outcome::Response(response) => panic!("{}: {}", response.head.status, response.text()),
                Outcome::Unknown | Outcome::NotSent => {}
            }
            std::thread::sleep(PAUSE);
        }
        acknowledged
    }
}

/// Result of a request.
pub(crate) enum Outcome {
    Response(Response),
    /// The request may have been applied.
    Unknown,
    /// No member accepted the request.
    NotSent,
}

/// A client that uses one member until a request fails there, and then the next one.
pub(crate) struct Caller<'a> {
    load: &'a Load,
    member: usize,
    client: Option<Client>,
}

impl<'a> Caller<'a> {
    pub(crate) fn new(load: &'a Load, member: usize) -> Self {
        Self { load, member: member % load.addresses.len(), client: None }
    }

    pub(crate) fn call(&mut self, method: &str, target: &str, form: Option<&str>) -> Outcome {
        let client = self.client.take().map_or_else(|| self.connect(), Ok);
        let Ok(mut client) = client else {
            self.change();
            return Outcome::NotSent;
        };
        match client.call(method, target, form) {
            // The member sheds its clients, and guarantees that it has written nothing.
            Ok(response)
                if response.head.status == 503 && response.head.header("X-Spinney-Left-Behind").is_some() =>
            {
                self.change();
                return Outcome::NotSent;
            }
            // The member has no quorum. The write may still be applied later.
            Ok(response) if response.head.status == 500 && json(&response)["errorCode"] == 300 => {
                self.change()
            }
            Ok(response) => {
                self.client = Some(client);
                return Outcome::Response(response);
            }
            Err(_) => self.change(),
        }
        Outcome::Unknown
    }

    fn connect(&self) -> io::Result<Client> {
        let client = Client::new(self.load.addresses[self.member])?;
        client.stream().set_read_timeout(Some(TIMEOUT))?;
        Ok(client)
    }

    fn change(&mut self) {
        self.member = (self.member + 1) % self.load.addresses.len();
        std::thread::sleep(PAUSE);
    }
}
