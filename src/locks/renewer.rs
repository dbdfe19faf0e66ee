//! [`Renewer`] connects the [`Ledger`] state machine to a store. It is shared between the callers' threads
//! and the background thread that renews leases.
//!
//! One mutex is held while the ledger takes a step and the resulting writes are submitted, so that the writes
//! reach the store in the ledger's order. A caller submits its own write, and runs it after unlocking if it can. Otherwise
//! the background thread collects the result. A lease therefore stays alive even if no task polls its futures.
//!
//! The wakers of callers are woken and dropped outside the mutex, because a waker may own a lease, and
//! dropping a lease locks the mutex.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::thread::ThreadId;
use std::time::Duration;

use foldhash::HashMap;

use super::ledger::{
    CallId, CallResult, Input, LeaseId, LeaseKind, LeaseStatus, Ledger, Now, Output, Target, Time, WriteId,
    WriteResult,
};
use super::sync_primitives::{Mutex, park, park_timeout};
use crate::base::model::key::Key;
use crate::state::tree::Transaction;

/// Enough for the outputs of a step for one lease. A step for all leases can have thousands.
const OUTPUTS_KEPT: usize = 8;

/// The store that a renewer writes to. All methods but `start_writes` run under the renewer's mutex, so they must neither wait
/// for a write nor call back into the renewer.
pub(super) trait Backend {
    /// A future that resolves to the result of a submitted write.
    type Write: Future<Output = WriteResult> + Unpin;

    /// Returns the current time and this process's copy of the keys.
    fn now(&self) -> Now;

    /// Returns the time alone, which takes no lock of the tree.
    fn time(&self) -> Time {
        self.now().time
    }

    /// Submits a write without waiting for it. Writes are applied in the order in which they are submitted.
    fn submit(&self, transaction: Transaction) -> Self::Write;

    /// Starts the submitted writes. If `may_run` is set, the calling thread may complete them itself.
    fn start_writes(&self, _may_run: bool) {}

    /// Shows `message` to the operator, without waiting until it is printed.
    fn print_notice(&self, _message: String) {}

    /// Adds the warning about a registration to the store's problems, or removes it.
    fn set_warning(&self, _lease: LeaseId, _warning: Option<String>) {}
}

/// Keeps the leases of one store alive, and wakes the callers that wait for a result or a loss.
pub(super) struct Renewer<B: Backend> {
    pub(super) backend: B,
    state: Mutex<RenewerState<B::Write>>,
}

struct RenewerState<W> {
    ledger: Ledger,
    /// The submitted writes whose results have not arrived yet.
    writes: Vec<(WriteId, W)>,
    /// Whether a write was submitted since the mutex was locked, and has yet to be started.
    has_new_writes: bool,
    /// When the background thread wakes by itself, on the monotonic clock.
    wakes_at: Option<Duration>,
    calls: HashMap<CallId, CallState>,
    /// The tasks that wait for a loss or a new key, indexed by the lease and the number of their
    /// [`LeaseListener`].
    listeners: BTreeMap<(LeaseId, u64), Waker>,
    /// The threads that run blocking work under a lock, except those that have closed the store.
    work_threads: HashMap<LeaseId, ThreadId>,
    /// The id that was assigned last. Leases, calls and listeners share this counter.
    last_id: u64,
    /// Wakes the background thread. It does nothing until that thread has started.
    thread: Waker,
    /// Wakers to wake when the mutex is released.
    to_wake: Vec<Waker>,
    /// Empty between steps, and kept only for its allocation.
    outputs: Vec<Output>,
    is_stopped: bool,
}

enum CallState {
    Waiting(Option<Waker>),
    Done(CallResult),
}

impl<B: Backend> Renewer<B> {
    pub(super) fn new(backend: B, transaction_bytes: usize) -> Arc<Self> {
        let state = RenewerState {
            ledger: Ledger::new(transaction_bytes),
            writes: Vec::new(),
            has_new_writes: false,
            wakes_at: None,
            calls: HashMap::default(),
            listeners: BTreeMap::new(),
            work_threads: HashMap::default(),
            last_id: 0,
            thread: Waker::noop().clone(),
            to_wake: Vec::new(),
            outputs: Vec::new(),
            is_stopped: false,
        };
        Arc::new(Self { backend, state: Mutex::new(state) })
    }

    /// The main loop of the background thread. It collects the results of writes and sends renewals, until
    /// [`Renewer::stop`] is called. `waker` must unpark the calling thread.
    pub(super) fn run(&self, waker: Waker) {
        self.with_state(|state| state.thread = waker);
        loop {
            let next = self.with_state(|state| {
                if state.is_stopped {
                    return ControlFlow::Break(());
                }
                ControlFlow::Continue(state.poll_writes_and_tick(&self.backend))
            });
            match next {
                ControlFlow::Continue(Some(time_left)) => park_timeout(time_left),
                ControlFlow::Continue(None) => park(),
                ControlFlow::Break(()) => return,
            }
        }
    }

    /// Makes [`Renewer::run`] return. Call it only after all lease handles are dropped, because nothing
    /// collects the results of writes afterwards.
    pub(super) fn stop(&self) {
        self.with_state(|state| {
            state.is_stopped = true;
            state.thread.wake_by_ref();
        });
    }

    /// Starts a lease without keys.
    pub(super) fn open(self: &Arc<Self>, kind: LeaseKind, ttl: Duration) -> Arc<RenewerHandle<B>> {
        self.with_state(|state| {
            let lease = LeaseId(state.next_id());
            state.step(&self.backend, Input::Open(lease, kind, ttl));
            Arc::new(RenewerHandle { renewer: Arc::clone(self), lease })
        })
    }

    /// Ends the leases because the store is closing: see [`Input::Close`].
    pub(super) fn close(&self) {
        let caller = std::thread::current().id();
        self.with_state(|state| {
            // Work cannot return while its thread is closing the store, so nobody should wait for it.
            state.work_threads.retain(|_, thread| *thread != caller);
            state.step(&self.backend, Input::Close);
        });
    }

    /// Returns the keys below `directory` whose deletion is in progress.
    pub(super) fn released_keys(&self, directory: &Key) -> Vec<Key> {
        self.with_state(|state| {
            state.ledger.released_keys().filter(|key| key.is_below(directory)).cloned().collect()
        })
    }

    pub(super) fn is_working(&self) -> bool {
        self.with_state(|state| state.ledger.is_working())
    }

    /// Returns true if blocking work runs on a thread that has not closed the store.
    pub(super) fn has_work_threads(&self) -> bool {
        self.with_state(|state| !state.work_threads.is_empty())
    }

    pub(super) fn is_writing(&self) -> bool {
        self.with_state(|state| state.ledger.is_writing())
    }

    fn step(&self, input: Input) {
        self.with_state(|state| state.step(&self.backend, input));
    }

    /// Runs `action` under the mutex. After unlocking, starts the writes of `action`, and wakes the tasks that it has queued
    /// for waking.
    fn with_state<T>(&self, action: impl FnOnce(&mut RenewerState<B::Write>) -> T) -> T {
        self.with_state_as(false, action)
    }

    /// Like [`Renewer::with_state`], but this thread may run the writes. That saves three thread switches, and can run the
    /// application's wakers.
    fn with_own_writes<T>(&self, action: impl FnOnce(&mut RenewerState<B::Write>) -> T) -> T {
        self.with_state_as(true, action)
    }

    fn with_state_as<T>(&self, may_run: bool, action: impl FnOnce(&mut RenewerState<B::Write>) -> T) -> T {
        let mut state = self.state.lock();
        let result = action(&mut state);
        let mut to_wake = std::mem::take(&mut state.to_wake);
        while std::mem::take(&mut state.has_new_writes) {
            drop(state);
            self.backend.start_writes(may_run);
            state = self.state.lock();
            state.poll_writes(&self.backend);
            to_wake.append(&mut state.to_wake);
        }
        drop(state);
        to_wake.into_iter().for_each(Waker::wake);
        result
    }
}

impl<W: Future<Output = WriteResult> + Unpin> RenewerState<W> {
    /// Passes the results of finished writes to the ledger. The others will wake the background thread.
    fn poll_writes(&mut self, backend: &impl Backend<Write = W>) {
        let mut responses = Vec::new();
        self.writes.retain_mut(|(id, write)| match poll(write, &self.thread) {
            Poll::Ready(response) => {
                responses.push(Input::Response(*id, response));
                false
            }
            Poll::Pending => true,
        });
        for response in responses {
            self.step(backend, response);
        }
    }

    /// Polls the writes, and ticks if that is due. Returns the time until the next tick, or `None` if none is scheduled.
    fn poll_writes_and_tick(&mut self, backend: &impl Backend<Write = W>) -> Option<Duration> {
        self.poll_writes(backend);
        if self.ledger.time_left(backend.now().time) == Some(Duration::ZERO) {
            self.step(backend, Input::Tick);
        }
        let time = backend.now().time;
        let time_left = self.ledger.time_left(time);
        self.wakes_at = time_left.map(|left| time.monotonic.saturating_add(left));
        time_left
    }

    /// Feeds `input` to the ledger and executes the outputs. If a write completes immediately, its result is
    /// fed back in as a further step. Returns the clock reading that was used for the last step.
    fn step(&mut self, backend: &impl Backend<Write = W>, mut input: Input) -> Time {
        let mut responses = VecDeque::new();
        let mut outputs = std::mem::take(&mut self.outputs);
        loop {
            let now = backend.now();
            let time = now.time;
            self.ledger.step(&now, input, &mut outputs);
            // The tree is copy-on-write. Drop our reference before writing, so that no nodes need to be
            // copied.
            drop(now);

            // If the step has brought the next tick forward, the background thread must shorten its sleep.
            let next_tick = self.ledger.time_left(time).map(|left| time.monotonic.saturating_add(left));
            if next_tick.is_some_and(|next| self.wakes_at.is_none_or(|wakes_at| next < wakes_at)) {
                self.wakes_at = next_tick;
                self.thread.wake_by_ref();
            }

            for output in outputs.drain(..) {
                if let Some(response) = self.execute(backend, output) {
                    responses.push_back(response);
                }
            }
            let Some(response) = responses.pop_front() else {
                outputs.shrink_to(OUTPUTS_KEPT);
                self.outputs = outputs;
                return time;
            };
            input = response;
        }
    }

    /// Executes `output`. If it is a write that completes immediately, returns its result as the next input
    /// for the ledger.
    fn execute(&mut self, backend: &impl Backend<Write = W>, output: Output) -> Option<Input> {
        match output {
            Output::Write(id, transaction) => {
                let mut write = backend.submit(transaction);
                if let Poll::Ready(response) = poll(&mut write, Waker::noop()) {
                    return Some(Input::Response(id, response));
                }
                self.writes.push((id, write));
                self.has_new_writes = true;
            }
            Output::Done(call, result) => {
                if let Some(call) = self.calls.get_mut(&call)
                    && let CallState::Waiting(waker) = std::mem::replace(call, CallState::Done(result))
                {
                    self.to_wake.extend(waker);
                }
            }
            Output::Notice(message) => backend.print_notice(message),
            Output::Warning(lease, warning) => backend.set_warning(lease, warning),
            Output::Changed(lease) => {
                let listeners = self.listeners.range((lease, 0)..=(lease, u64::MAX));
                let listeners: Vec<_> = listeners.map(|(listener, _)| *listener).collect();
                self.to_wake.extend(listeners.iter().filter_map(|listener| self.listeners.remove(listener)));
            }
        }
        None
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

fn poll<W: Future + Unpin>(write: &mut W, waker: &Waker) -> Poll<W::Output> {
    Pin::new(write).poll(&mut Context::from_waker(waker))
}

/// A handle for one lease of a [`Renewer`]. Dropping it releases the lease and lets the renewer forget it.
pub(super) struct RenewerHandle<B: Backend> {
    pub(super) renewer: Arc<Renewer<B>>,
    lease: LeaseId,
}

impl<B: Backend> RenewerHandle<B> {
    /// Writes a key of the lease, once the lease's earlier puts are done.
    pub(super) fn put(self: &Arc<Self>, target: Target, value: Vec<u8>) -> CallFuture<B> {
        self.call(|call| Input::Put(self.lease, call, target, value))
    }

    /// See [`Input::Join`].
    pub(super) fn join(
        self: &Arc<Self>,
        target: Target,
        value: Vec<u8>,
        claim: Transaction,
    ) -> CallFuture<B> {
        self.call(|call| Input::Join(self.lease, call, target, value, claim))
    }

    /// Writes the key of a new registration. The background thread retries until the store accepts it.
    pub(super) fn announce(&self, key: Key, value: Vec<u8>) {
        self.renewer.with_own_writes(|state| {
            state.step(&self.renewer.backend, Input::Announce(self.lease, key, value))
        });
    }

    /// Checks whether this registration has its `key`, and returns the reason if that is not certain.
    pub(super) fn problem(&self, key: &Key) -> Option<String> {
        self.renewer.with_state(|state| {
            let time = state.step(&self.renewer.backend, Input::Check(self.lease));
            state.ledger.problem(self.lease, key, time)
        })
    }

    /// Keeps a closing store from releasing this lock: see [`Input::Work`]. `thread` runs the work, and is `None`
    /// for async work.
    pub(super) fn begin_work(&self, thread: Option<ThreadId>) {
        self.renewer.with_state(|state| {
            if let Some(thread) = thread {
                state.work_threads.insert(self.lease, thread);
            }
            state.step(&self.renewer.backend, Input::Work(self.lease));
        });
    }

    /// Ends the lease, and submits the deletion of its keys.
    pub(super) fn release(&self) {
        self.renewer.with_state(|state| {
            state.work_threads.remove(&self.lease);
            state.step(&self.renewer.backend, Input::Release(self.lease, None));
        });
    }

    /// Like [`RenewerHandle::release`], but returns a future that completes when the keys are deleted.
    pub(super) fn revoke(self: &Arc<Self>) -> CallFuture<B> {
        self.call(|call| Input::Release(self.lease, Some(call)))
    }

    /// Ends the lease because the local store has stopped.
    pub(super) fn stop(&self) {
        self.renewer.step(Input::Stop(self.lease));
    }

    /// Checks whether the lease has expired or lost a key, and returns its status.
    pub(super) fn status(&self) -> LeaseStatus {
        self.renewer.with_state(|state| {
            let time = state.step(&self.renewer.backend, Input::Check(self.lease));
            state.ledger.status(self.lease, time)
        })
    }

    /// Returns the status by the clock and by what the ledger has seen so far, without a look at the keys.
    pub(super) fn known_status(&self) -> LeaseStatus {
        let time = self.renewer.backend.time();
        self.renewer.state.lock().ledger.status(self.lease, time)
    }

    /// Returns the keys of the lease in sorted order.
    pub(super) fn keys(&self) -> Vec<Key> {
        self.renewer.with_state(|state| state.ledger.keys(self.lease).cloned().collect())
    }

    pub(super) fn listen(self: &Arc<Self>) -> LeaseListener<B> {
        LeaseListener { handle: Arc::clone(self), number: self.renewer.with_state(RenewerState::next_id) }
    }

    fn call(self: &Arc<Self>, input: impl FnOnce(CallId) -> Input) -> CallFuture<B> {
        self.renewer.with_own_writes(|state| {
            let id = CallId(state.next_id());
            state.calls.insert(id, CallState::Waiting(None));
            state.step(&self.renewer.backend, input(id));
            CallFuture { handle: Arc::clone(self), id, is_done: false }
        })
    }
}

impl<B: Backend> Drop for RenewerHandle<B> {
    fn drop(&mut self) {
        self.renewer.with_state(|state| {
            state.work_threads.remove(&self.lease);
            state.step(&self.renewer.backend, Input::Forget(self.lease));
        });
    }
}

/// A future for the result of a put or release. Dropping it cancels a put that was not sent yet.
pub(super) struct CallFuture<B: Backend> {
    handle: Arc<RenewerHandle<B>>,
    id: CallId,
    /// Whether the result was returned, so that nothing is left to cancel.
    is_done: bool,
}

impl<B: Backend> Future for CallFuture<B> {
    type Output = CallResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CallResult> {
        let waker = context.waker().clone();
        let (former, _unused_waker) =
            self.handle.renewer.with_state(|state| match state.calls.get(&self.id) {
                Some(CallState::Waiting(_)) => {
                    (state.calls.insert(self.id, CallState::Waiting(Some(waker))), None)
                }
                _ => (state.calls.remove(&self.id), Some(waker)),
            });
        let Some(CallState::Done(result)) = former else { return Poll::Pending };
        self.is_done = true;
        Poll::Ready(result)
    }
}

impl<B: Backend> Drop for CallFuture<B> {
    fn drop(&mut self) {
        if self.is_done {
            return;
        }
        let RenewerHandle { renewer, lease } = &*self.handle;

        // The removed entry may contain a waker, which must be dropped outside the mutex.
        drop(renewer.with_state(|state| {
            state.step(&renewer.backend, Input::Cancel(*lease, self.id));
            state.calls.remove(&self.id)
        }));
    }
}

/// A subscription that wakes a task when a lease is lost, or loses or gains a key.
pub(super) struct LeaseListener<B: Backend> {
    pub(super) handle: Arc<RenewerHandle<B>>,
    number: u64,
}

impl<B: Backend> LeaseListener<B> {
    /// Arranges for `waker` to be woken once, at the next loss or new key. Read the lease's status after
    /// this call, because earlier changes do not cause a wakeup.
    pub(super) fn register(&self, waker: &Waker) {
        let listener = (self.handle.lease, self.number);
        let waker = waker.clone();
        drop(self.handle.renewer.with_state(|state| state.listeners.insert(listener, waker)));
    }
}

impl<B: Backend> Drop for LeaseListener<B> {
    fn drop(&mut self) {
        let listener = (self.handle.lease, self.number);
        drop(self.handle.renewer.with_state(|state| state.listeners.remove(&listener)));
    }
}
