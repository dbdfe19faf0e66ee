//! The driver's event queue, and the background threads of a member: one for timer ticks, three for disk I/O,
//! one for keepalives, and one for slow watchers.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use super::Driver;
use super::combiner::{Combiner, RunOutcome};
use super::keepalive::KeepaliveSender;
use crate::base::os::threads::spawn;
use crate::base::os::waiting;
use crate::consensus::net;
use crate::consensus::voters::Intent;
use crate::consensus::wal::WalError;
use crate::engine::clock::Clock;
use crate::engine::cluster::config::TICK;
use crate::engine::cluster::host::Network;
use crate::engine::cluster::local::message_codec;
use crate::engine::cluster::local::pending_requests::PendingRequest;
use crate::engine::result::latch::NextLatch;
use crate::engine::result::responder::Responder;
use crate::state::replica::{BackgroundJob, CapturedSnapshot, JobResult, StateMachine, SyncJob};

/// Number of threads for background jobs. With two, a new segment does not wait for a snapshot to be written.
const JOB_THREADS: usize = 2;

/// The queue of events for the driver. The driver has no thread of its own, and is run by whichever thread
/// pushes an event: see [`Combiner`].
pub(crate) struct EventQueue {
    events: Sender<DriverEvent>,
    pub(super) combiner: Combiner<Driver>,
    tick_thread: WakeSignal,
}

impl EventQueue {
    pub(crate) fn new(events: Sender<DriverEvent>, tick_thread: WakeSignal) -> Arc<Self> {
        Arc::new(Self { events, combiner: Combiner::new(), tick_thread })
    }

    /// Queues an event, and runs the driver on this thread unless another thread is running it. Returns false
    /// if the member has shut down.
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
    /// driver, leaves them to that thread.
    pub(crate) fn run_pending(&self) {
        if self.combiner.run(Driver::run_iteration) == RunOutcome::MoreEvents {
            self.tick_thread.wake();
        }
    }

    /// Lets `driver` handle the events from now on.
    pub(in crate::engine::cluster) fn start(&self, driver: Box<Driver>) {
        self.combiner.start(driver);
    }

    /// Waits for the lock, and runs one iteration. It includes a tick if `is_tick` says so by then. Returns
    /// how soon the next iteration is needed apart from ticks, or `None` if the member is ready to close.
    pub(super) fn run_iteration(&self, is_tick: impl Fn() -> bool) -> Option<Duration> {
        let idle_time_max = Cell::new(None);
        self.combiner.wait_and_run(|driver| {
            let has_more = if is_tick() { driver.run_iteration_with_tick() } else { driver.run_iteration() };
            if !driver.is_ready_to_close() {
                idle_time_max.set(Some(driver.idle_time_max()));
            }
            has_more
        });
        self.run_pending();
        idle_time_max.get()
    }

    /// Closes the driver. No events are handled afterwards.
    pub(crate) fn close(&self) {
        if let Some(driver) = self.combiner.stop() {
            driver.close();
        }
    }
}

/// A member that handles events, but still needs threads or a simulation for its ticks and disk I/O.
pub(crate) struct StartedMember {
    pub(in crate::engine::cluster) event_queue: Arc<EventQueue>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) state: Arc<StateMachine>,
    pub(crate) wake: Receiver<()>,
    pub(crate) syncs: Receiver<SyncJob>,
    pub(crate) jobs: Receiver<BackgroundJob>,
    pub(crate) keepalive: KeepaliveSender,
}

/// Keeps a member running, and returns the threads to join when it has closed.
pub(crate) type RunMember<'a> = dyn Fn(StartedMember) -> io::Result<Vec<JoinHandle<()>>> + 'a;

/// The [`RunMember`] of a real process.
pub(crate) fn start_threads(member: StartedMember) -> io::Result<Vec<JoinHandle<()>>> {
    let StartedMember { event_queue, network, state, wake, syncs, jobs, keepalive } = member;
    let mut threads = Vec::new();

    let queue = Arc::clone(&event_queue);
    let sender = Arc::clone(&network);
    threads.push(spawn("spinney-disk", move || {
        for job in waiting::iter(&syncs) {
            // This fails only if the member has shut down, and then the result is not needed.
            queue.push(run_sync(job, &*sender));
        }
    })?);
    for _ in 0..JOB_THREADS {
        let jobs = jobs.clone();
        let queue = Arc::clone(&event_queue);
        threads
            .push(spawn("spinney-jobs", move || waiting::iter(&jobs).for_each(|job| run_job(job, &queue)))?);
    }
    let watched = Arc::clone(&state);
    threads.push(spawn("spinney-watch", move || watched.run_catch_up())?);
    threads.push(spawn("spinney-pulse", move || keepalive.run(&*network, &state))?);
    threads.push(spawn("spinney-core", move || run_ticks(&event_queue, &wake))?);
    Ok(threads)
}

pub(super) fn run_sync(job: SyncJob, network: &dyn Network) -> DriverEvent {
    DriverEvent::Synced(job.run(|envelope| {
        message_codec::send(network, &envelope, None);
    }))
}

pub(super) fn run_job(job: BackgroundJob, results: &EventQueue) {
    results.push(DriverEvent::JobDone(job.run()));
}

/// The main function of the tick thread. It runs the driver at each tick, and whenever another thread wakes
/// it to handle leftover events. When the member shuts down, this thread closes the driver.
fn run_ticks(event_queue: &EventQueue, wake: &Receiver<()>) {
    // Handle the events that other threads queued before the driver was started.
    event_queue.run_pending();

    let next_tick = Cell::new(Clock::deadline(TICK));
    let mut next_iteration = Some(Duration::MAX);
    while let Some(idle_time_max) = next_iteration {
        let timeout = Clock::until(next_tick.get()).min(idle_time_max);
        if waiting::recv_timeout(wake, timeout) == Err(RecvTimeoutError::Disconnected) {
            break;
        }
        let is_tick = Clock::until(next_tick.get()).is_zero();
        next_iteration = event_queue.run_iteration(|| {
            if is_tick {
                // Schedule the next tick only now that we hold the lock, so that two ticks are never closer
                // than `TICK`. Leader leases rely on that.
                next_tick.set(Clock::deadline(TICK));
            }
            is_tick
        });
    }
    event_queue.close();
}

/// An event that another thread of this process sends to the driver. Network events use a separate channel.
pub(crate) enum DriverEvent {
    Request(HandleRequest),
    Synced(Result<u64, WalError>),
    JobDone(JobResult),
}

/// A request that a call on the store passes to the driver.
pub(crate) enum HandleRequest {
    Submit {
        request: PendingRequest,
        deadline: Instant,
    },
    Capture {
        responder: Responder<Option<CapturedSnapshot>>,
    },
    TakeSnapshot {
        responder: Responder<Result<(), String>>,
    },
    SetIntent(Intent),
    /// The application's writes fail once no write has completed for `write_timeout`.
    Close {
        write_timeout: Duration,
    },
}

/// The driver's ends of the channels to the other threads. The disk and job threads exit when this is dropped.
pub(in crate::engine::cluster) struct DriverChannels {
    pub(crate) events: Receiver<DriverEvent>,
    pub(crate) peer_events: Receiver<net::Event>,
    pub(crate) syncs: Sender<SyncJob>,
    pub(crate) jobs: Sender<BackgroundJob>,
    /// Wakes the tick thread when the driver is ready to shut down, because that thread performs the
    /// shutdown, and when the driver needs an iteration before the next tick.
    pub(crate) tick_thread: WakeSignal,
    /// The latch on which the callers of the next batch of writes wait for their results.
    pub(crate) next_latch: Arc<NextLatch>,
    /// Never sends. The channel disconnects when the driver is dropped.
    pub(crate) _is_running: Sender<!>,
}

/// Wakes the tick thread, so that it runs the driver now instead of at the next tick.
#[derive(Clone)]
pub(crate) struct WakeSignal(Sender<()>);

impl WakeSignal {
    pub(crate) fn new() -> (Self, Receiver<()>) {
        let (sender, receiver) = bounded(1);
        (Self(sender), receiver)
    }

    pub(crate) fn wake(&self) {
        // The channel holds one signal. If it is full, the thread is about to wake.
        let _ = self.0.try_send(());
    }
}
