//! The background threads of a member: one for timer ticks, three for disk I/O, and one for slow watchers.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, unbounded};

use super::Driver;
use super::combiner::{Combiner, TurnResult};
use super::events::{DriverEvent, WakeSignal, Workers};
use crate::base::os::threads::spawn;
use crate::consensus::net::Endpoint;
use crate::engine::clock::Clock;
use crate::engine::cluster::config::TICK;
use crate::engine::cluster::local::message_codec;
use crate::state::replica::{BackgroundJob, StateMachine, SyncJob};

/// Number of threads for background jobs. With two, a new segment does not wait for a snapshot to be written.
const JOB_THREADS: usize = 2;

/// The queue of events for the member's event loop (the driver). That loop has no thread of its own, and is
/// run by whichever thread pushes an event: see [`Combiner`].
pub(crate) struct EventQueue {
    events: Sender<DriverEvent>,
    combiner: Combiner<Driver>,
    tick_thread: WakeSignal,
}

impl EventQueue {
    pub(crate) fn new(events: Sender<DriverEvent>, tick_thread: WakeSignal) -> Arc<Self> {
        Arc::new(Self { events, combiner: Combiner::new(), tick_thread })
    }

    /// Queues an event, and runs the member's event loop on this thread unless another thread is running it.
    /// Returns false if the member has shut down.
    pub(crate) fn push(&self, event: DriverEvent) -> bool {
        let is_open = self.events.send(event).is_ok();
        self.run_pending();
        is_open
    }

    /// Queues an event, and wakes the background tick thread to handle it, so that the calling thread does no
    /// further work. Returns false if the member has shut down.
    pub(crate) fn post(&self, event: DriverEvent) -> bool {
        let is_open = self.events.send(event).is_ok();
        self.tick_thread.wake();
        is_open
    }

    /// Queues an event, which then waits for the next call of [`EventQueue::run_pending`] or the next tick.
    /// Returns false if the member has shut down.
    #[cfg(feature = "http")]
    pub(crate) fn defer(&self, event: DriverEvent) -> bool {
        self.events.send(event).is_ok()
    }

    /// Handles the queued local and network events on this thread. If another thread is already running the
    /// event loop, leaves them to that thread.
    pub(crate) fn run_pending(&self) {
        if self.combiner.run(Driver::turn) == TurnResult::MoreEvents {
            self.tick_thread.wake();
        }
    }
}

/// Starts the thread for syncs and those for background jobs. Each pushes its results to `event_queue`.
pub(crate) fn start_workers(
    event_queue: &Arc<EventQueue>,
    endpoint: &Arc<Endpoint>,
    threads: &mut Vec<JoinHandle<()>>,
) -> io::Result<Workers> {
    let (syncs, receiver) = unbounded();
    let results = Arc::clone(event_queue);
    let endpoint = Arc::clone(endpoint);
    threads.push(spawn("spinney-disk", move || run_syncs(&receiver, &endpoint, &results))?);

    let (jobs, receiver) = unbounded();
    for _ in 0..JOB_THREADS {
        let receiver = receiver.clone();
        let results = Arc::clone(event_queue);
        threads.push(spawn("spinney-jobs", move || run_jobs(&receiver, &results))?);
    }
    Ok(Workers { syncs, jobs })
}

fn run_syncs(syncs: &Receiver<SyncJob>, endpoint: &Endpoint, results: &EventQueue) {
    for job in syncs {
        let result = job.run(|envelope| {
            message_codec::send(endpoint, &envelope, None);
        });
        // Report the finished sync to the event loop. This fails only if the member has shut down, and then
        // the result is not needed.
        results.push(DriverEvent::Synced(result));
    }
}

fn run_jobs(jobs: &Receiver<BackgroundJob>, results: &EventQueue) {
    for job in jobs {
        results.push(DriverEvent::JobDone(job.run()));
    }
}

/// The main function of the tick thread. It runs the member's event loop (the driver) at each tick, and
/// whenever another thread wakes it to handle leftover events. When the member shuts down, this thread closes
/// the driver.
pub(crate) fn run_ticks(driver: Box<Driver>, event_queue: &EventQueue, wake: &Receiver<()>) {
    event_queue.combiner.start(driver);
    // Handle the events that other threads queued before the event loop was started.
    event_queue.run_pending();

    let next_tick = Cell::new(Clock::deadline(TICK));
    let has_ended = Cell::new(false);
    while !has_ended.get() {
        let is_tick = match wake.recv_timeout(Clock::until(next_tick.get())) {
            Ok(()) => Clock::until(next_tick.get()).is_zero(),
            Err(RecvTimeoutError::Timeout) => true,
            Err(RecvTimeoutError::Disconnected) => break,
        };
        let ran = event_queue.combiner.wait_and_run(|driver| {
            if is_tick {
                // Schedule the next tick only now that we hold the lock, so that two ticks are never closer
                // than `TICK`. Leader leases rely on that.
                next_tick.set(Clock::deadline(TICK));
            }
            let has_more = if is_tick { driver.turn_and_tick() } else { driver.turn() };
            has_ended.set(driver.has_ended());
            has_more
        });
        if ran.is_none() {
            break;
        }
        event_queue.run_pending();
    }

    if let Some(driver) = event_queue.combiner.stop() {
        driver.close();
    }
}

/// Starts the thread that delivers missed events to watchers which have fallen behind. It runs until the
/// state machine is closed.
pub(crate) fn serve_slow_watchers(state: &Arc<StateMachine>) -> io::Result<JoinHandle<()>> {
    let state = Arc::clone(state);
    spawn("spinney-watch", move || state.run_catch_up())
}
