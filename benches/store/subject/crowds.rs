//! Many jobs, settings, subscriptions or waiters in one store.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, unbounded};
use spinney::locks::{Lock, Schedule};
use spinney::settings::Live;
use spinney::{Subscription, Waiter};

use super::Store;
use crate::Result;

/// Number of handovers that are measured. The queue is longer by that much at first.
const HANDOVERS: usize = 100;

const PERMITS: usize = 4;

/// Futures count as idle when none of them was woken for this long.
const QUIET: Duration = Duration::from_millis(200);

/// What the waiters of a queue wait for.
#[derive(Clone, Copy)]
pub(crate) enum Queue {
    Lock,
    Semaphore,
    Election,
    Job,
}

type RunningJob = Pin<Box<dyn Future<Output = std::result::Result<(), spinney::Error>>>>;

impl Store {
    pub(crate) fn idle_jobs(&self, count: usize) -> Result<Vec<RunningJob>> {
        let mut jobs =
            (0..count).map(|number| self.job(&format!("/jobs/{number}"))).collect::<Result<Vec<_>>>()?;
        poll_until_idle(&mut jobs)?;
        Ok(jobs)
    }

    pub(crate) fn idle_settings(&self, count: usize) -> Result<Vec<Live<BTreeMap<String, u32>>>> {
        (0..count).map(|number| Ok(self.0.settings(format!("/tenants/{number}")).start().wait()?)).collect()
    }

    pub(crate) fn idle_subscriptions(&self, count: usize) -> Result<Vec<Subscription>> {
        (0..count)
            .map(|number| Ok(self.0.watch(format!("/keys/{number}")).start()?.on_event(drop)?))
            .collect()
    }

    fn job(&self, key: &str) -> Result<RunningJob> {
        let job = self.0.job(key, Schedule::every(Duration::from_secs(365 * 24 * 3600)))?;
        Ok(Box::pin(job.run(async |_| Ok(()))))
    }

    /// Returns the time from the release of one holder until the next one holds, with `waiters` in the queue.
    pub(crate) fn handover(&self, queue: Queue, waiters: usize) -> Result<Duration> {
        // No renewal falls into the measurement.
        let ttl = Duration::from_secs(3_600);
        let election = self.0.election("/queue").ttl(ttl);
        match queue {
            Queue::Lock => hand_over(1, waiters, || self.0.lock("/queue").ttl(ttl).acquire(), || {}),
            Queue::Semaphore => {
                let acquire = || self.0.semaphore("/queue", PERMITS as u32).ttl(ttl).acquire();
                hand_over(PERMITS, waiters, acquire, || {})
            }
            Queue::Election => {
                let mut leaders = election.leaders()?;
                hand_over(1, waiters, || election.campaign("candidate"), || drop(leaders.recv()))
            }
            Queue::Job => {
                // When a period begins, all replicas queue for its lock. The first works, and the others find it done.
                let mut replicas = (0..waiters).map(|_| self.job("/queue")).collect::<Result<Vec<_>>>()?;
                Ok(poll_until_idle(&mut replicas)? / waiters as u32)
            }
        }
    }
}

fn hand_over(
    holders: usize,
    waiters: usize,
    acquire: impl Fn() -> Waiter<Lock>,
    mut observe: impl FnMut(),
) -> Result<Duration> {
    let mut holders = (0..holders).map(|_| Ok(acquire().wait()?)).collect::<Result<VecDeque<_>>>()?;
    let mut waiters: Vec<_> = (0..waiters + HANDOVERS).map(|_| acquire()).collect();
    poll_until_idle(&mut waiters)?;

    let start = Instant::now();
    for next in waiters.drain(..HANDOVERS) {
        holders.pop_front();
        holders.push_back(next.wait()?);
        observe();
    }
    Ok(start.elapsed() / HANDOVERS as u32)
}

/// Tells [`poll_until_idle`] which future to poll.
struct WakeByNumber(usize, Sender<usize>);

impl Wake for WakeByNumber {
    fn wake(self: Arc<Self>) {
        let _ = self.1.send(self.0);
    }
}

/// Polls each future in order, and again whenever it is woken. Returns the time until the last poll.
fn poll_until_idle(futures: &mut [impl Future + Unpin]) -> Result<Duration> {
    let (sender, woken) = unbounded();
    let waker = |number| Waker::from(Arc::new(WakeByNumber(number, sender.clone())));
    let wakers: Vec<_> = (0..futures.len()).map(waker).collect();
    wakers.iter().for_each(Waker::wake_by_ref);

    let start = Instant::now();
    let mut busy = Duration::ZERO;
    while let Ok(number) = woken.recv_timeout(QUIET) {
        if Pin::new(&mut futures[number]).poll(&mut Context::from_waker(&wakers[number])).is_ready() {
            return Err("a job or a waiter has ended too early".into());
        }
        busy = start.elapsed();
    }
    Ok(busy)
}
