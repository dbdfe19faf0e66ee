//! [`Service`]: sends each request to the next member in turn, as a load balancer would, until a member answers it.

use std::fmt;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};

use crate::cluster::Cluster;
use crate::http::{self, PATIENCE, Response};

/// The example's status when it has no leader, or does not know the outcome of a write.
const UNAVAILABLE: u16 = 503;

/// The wait after [`UNAVAILABLE`], so that clients do not spin during an election.
const BACKOFF: Duration = Duration::from_millis(50);

pub struct Service<'a> {
    cluster: &'a Cluster,
    attempts: AtomicUsize,
    open_requests: AtomicUsize,
    counts: Mutex<Counts>,
}

#[derive(Clone, Copy, Default)]
pub struct Counts {
    pub answered: u64,
    refused: u64,
    broken: u64,
    unavailable: u64,
    /// The longest time until a request was answered, over all of its attempts.
    longest_wait: Duration,
}

pub struct Answer {
    request: String,
    pub response: Response,
    /// The number of earlier attempts that have failed, but may have taken effect.
    pub unknown_outcomes: u64,
}

impl<'a> Service<'a> {
    pub fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            attempts: AtomicUsize::new(0),
            open_requests: AtomicUsize::new(0),
            counts: Mutex::default(),
        }
    }

    /// Repeats a request until it is answered. Fails if that takes too long, or if a member that is up drops the
    /// connection.
    pub fn call(&self, request: &str, body: &str) -> Result<Answer> {
        let members = &self.cluster.members;
        let start = Instant::now();
        let mut unknown_outcomes = 0;

        while start.elapsed() < PATIENCE {
            let member = &members[self.attempts.fetch_add(1, Ordering::Relaxed) % members.len()];
            let sent = Instant::now();
            self.open_requests.fetch_add(1, Ordering::Relaxed);
            let result = http::call(member.port, request, body);
            self.open_requests.fetch_sub(1, Ordering::Relaxed);

            match result {
                Ok(response) if response.status == UNAVAILABLE => {
                    self.lock_counts().unavailable += 1;
                    unknown_outcomes += 1;
                    thread::sleep(BACKOFF);
                }
                Ok(response) => {
                    let mut counts = self.lock_counts();
                    counts.answered += 1;
                    counts.longest_wait = counts.longest_wait.max(start.elapsed());
                    return Ok(Answer { request: request.to_owned(), response, unknown_outcomes });
                }
                Err(error) if member.has_been_up_since(sent) => {
                    bail!("member {} should be up, but has not answered `{request}`: {error}", member.name)
                }
                Err(error) if error.kind() == ErrorKind::ConnectionRefused => self.lock_counts().refused += 1,
                Err(_) => {
                    self.lock_counts().broken += 1;
                    unknown_outcomes += 1;
                }
            }
        }
        bail!("no member has answered `{request}` within {PATIENCE:?}")
    }

    /// Waits until a request is open, but at most for about a second. The clients are idle most of the time, so a
    /// disruption at a random moment would rarely hit a request.
    pub fn wait_until_busy(&self) {
        for _ in 0..1_000 {
            if self.open_requests.load(Ordering::Relaxed) > 0 {
                return;
            }
            thread::sleep(Duration::from_millis(1));
        }
    }

    pub fn counts(&self) -> Counts {
        *self.lock_counts()
    }

    fn lock_counts(&self) -> MutexGuard<'_, Counts> {
        self.counts.lock().expect("no holder of the lock panics")
    }
}

impl Answer {
    /// Checks the status, and returns the body.
    pub fn expect(&self, status: u16) -> Result<&str> {
        let Self { request, response, .. } = self;
        ensure!(response.status == status, "`{request}` should have status {status}, but got {response:?}");
        Ok(&response.body)
    }

    /// Checks the status of a write. It may be `if_repeated` only if an earlier attempt may have taken effect.
    pub fn expect_write(&self, status: u16, if_repeated: u16) -> Result<()> {
        if self.unknown_outcomes == 0 || self.response.status != if_repeated {
            self.expect(status)?;
        }
        Ok(())
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { answered, refused, broken, unavailable, longest_wait } = self;
        writeln!(formatter, "{answered} requests were answered, the slowest after {longest_wait:.1?}.")?;
        write!(
            formatter,
            "Repeated attempts: {refused} refused, {broken} broken, {unavailable} with status 503."
        )
    }
}
