//! [`Renewer`]: the driver of a [`Ledger`], for callers on any thread and for the thread that renews.
//!
//! One mutex covers each step and the submission of its writes, so they reach the store in the ledger's order. A caller
//! submits its own write, and the thread takes the answer: no lease depends on a task being polled. Wakers of callers
//! are woken and dropped outside the mutex, because they may own a lease.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::ledger::{
    Answer, CallId, CallResult, Input, Kind, LeaseId, Ledger, Now, Output, Status, Target, Time, WriteId,
};
use super::sync_primitives::{Mutex, park, park_timeout};
use crate::base::model::key::Key;
use crate::state::tree::Transaction;

/// Store in which a renewer writes. Its functions neither wait for a write nor call the renewer.
pub(super) trait Backend {
    /// Write in progress.
    type Write: Future<Output = Answer> + Unpin;

    /// Reads the clocks and the local tree.
    fn now(&self) -> Now;

    /// Submits a write. Writes are applied in this order.
    fn submit(&self, transaction: Transaction) -> Self::Write;
}

/// Leases of one store, with the callers that wait for them.
pub(super) struct Renewer<B: Backend> {
    pub(super) backend: B,
    state: Mutex<State<B::Write>>,
}

struct State<W> {
    ledger: Ledger,
    writes: Vec<(WriteId, W)>,
    calls: BTreeMap<CallId, CallState>,
    /// Tasks that wait for news of a lease, by the number of their [`Listener`].
    listeners: BTreeMap<(LeaseId, u64), Waker>,
    /// Last number of a lease, call or listener.
    count: u64,
    /// Waker of the thread, once that runs.
    thread: Waker,
    /// Wakers to wake when the mutex is released.
    woken: Vec<Waker>,
    is_stopped: bool,
}

enum CallState {
    Waiting(Option<Waker>),
    Done(CallResult),
}

impl<B: Backend> Renewer<B> {
    pub(super) fn new(backend: B, transaction_bytes: usize) -> Arc<Self> {
        let state = State {
            ledger: Ledger::new(transaction_bytes),
            writes: Vec::new(),
            calls: BTreeMap::new(),
            listeners: BTreeMap::new(),
            count: 0,
            thread: Waker::noop().clone(),
            woken: Vec::new(),
            is_stopped: false,
        };
        Arc::new(Self { backend, state: Mutex::new(state) })
    }

    /// Takes answers and sends renewals until [`Renewer::stop`]. `waker` unparks the calling thread.
    pub(super) fn run(&self, waker: Waker) {
        self.with_state(|state| state.thread = waker);
        while let Some(time_left) =
            self.with_state(|state| (!state.is_stopped).then(|| state.turn(&self.backend)))
        {
            time_left.map_or_else(park, park_timeout);
        }
    }

    /// Ends [`Renewer::run`]. Call it when no lease has a handle any more: later calls would get no answer.
    pub(super) fn stop(&self) {
        self.with_state(|state| {
            state.is_stopped = true;
            state.thread.wake_by_ref();
        });
    }

    /// Starts a lease without keys.
    pub(super) fn open(self: &Arc<Self>, kind: Kind, ttl: Duration) -> Arc<Ticket<B>> {
        self.with_state(|state| {
            let lease = LeaseId(state.next_number());
            state.step(&self.backend, Input::Open(lease, kind, ttl));
            Arc::new(Ticket { renewer: Arc::clone(self), lease })
        })
    }

    /// Ends all leases, also later ones, and submits the deletion of their keys.
    pub(super) fn close(&self) {
        self.step(Input::Close);
    }

    /// Returns the keys below `directory` whose deletion is in progress.
    pub(super) fn released_keys(&self, directory: &Key) -> Vec<Key> {
        self.with_state(|state| {
            state.ledger.released_keys().filter(|key| key.is_below(directory)).cloned().collect()
        })
    }

    #[cfg(feature = "client")]
    pub(super) fn is_writing(&self) -> bool {
        self.with_state(|state| !state.writes.is_empty())
    }

    fn step(&self, input: Input) {
        self.with_state(|state| state.step(&self.backend, input));
    }

    /// Runs `action` under the mutex, then wakes the tasks that it concerns.
    fn with_state<T>(&self, action: impl FnOnce(&mut State<B::Write>) -> T) -> T {
        let mut state = self.state.lock();
        let result = action(&mut state);
        let woken = std::mem::take(&mut state.woken);
        drop(state);
        woken.into_iter().for_each(Waker::wake);
        result
    }
}

impl<W: Future<Output = Answer> + Unpin> State<W> {
    /// Handles the answers that have come, and a tick if one is due. Returns the time until the next tick.
    fn turn(&mut self, backend: &impl Backend<Write = W>) -> Option<Duration> {
        let mut answers = Vec::new();
        self.writes.retain_mut(|(id, write)| {
            poll(write, &self.thread).map(|answer| answers.push(Input::Answer(*id, answer))).is_pending()
        });
        for answer in answers {
            self.step(backend, answer);
        }
        if self.ledger.time_left(backend.now().time) == Some(Duration::ZERO) {
            self.step(backend, Input::Tick);
        }
        self.ledger.time_left(backend.now().time)
    }

    /// Steps the ledger, and executes its outputs. Returns the time of the last step.
    fn step(&mut self, backend: &impl Backend<Write = W>, mut input: Input) -> Time {
        let (mut answers, mut outputs) = (VecDeque::new(), Vec::new());
        loop {
            let now = backend.now();
            let (time, time_left) = (now.time, self.ledger.time_left(now.time));
            self.ledger.step(&now, input, &mut outputs);
            // A write would have to copy the nodes that this view shares.
            drop(now);
            if self.ledger.time_left(time).is_some_and(|left| time_left.is_none_or(|before| left < before)) {
                self.thread.wake_by_ref();
            }
            answers.extend(outputs.drain(..).filter_map(|output| self.execute(backend, output)));
            let Some(answer) = answers.pop_front() else { return time };
            input = answer;
        }
    }

    /// Executes `output`. Returns the answer of a write that has one at once.
    fn execute(&mut self, backend: &impl Backend<Write = W>, output: Output) -> Option<Input> {
        match output {
            Output::Write(id, transaction) => {
                let mut write = backend.submit(transaction);
                match poll(&mut write, &self.thread) {
                    Poll::Ready(answer) => return Some(Input::Answer(id, answer)),
                    Poll::Pending => self.writes.push((id, write)),
                }
            }
            Output::Done(call, result) => {
                if let Some(call) = self.calls.get_mut(&call)
                    && let CallState::Waiting(waker) = std::mem::replace(call, CallState::Done(result))
                {
                    self.woken.extend(waker);
                }
            }
            Output::Changed(lease) => {
                let listeners = self.listeners.range((lease, 0)..=(lease, u64::MAX));
                let listeners: Vec<_> = listeners.map(|(listener, _)| *listener).collect();
                self.woken.extend(listeners.iter().filter_map(|listener| self.listeners.remove(listener)));
            }
        }
        None
    }

    fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }
}

fn poll<W: Future + Unpin>(write: &mut W, waker: &Waker) -> Poll<W::Output> {
    Pin::new(write).poll(&mut Context::from_waker(waker))
}

/// Access to one lease. The ledger remembers the lease as long as its ticket exists.
pub(super) struct Ticket<B: Backend> {
    pub(super) renewer: Arc<Renewer<B>>,
    lease: LeaseId,
}

impl<B: Backend> Ticket<B> {
    /// Writes a key of the lease, after its earlier puts.
    pub(super) fn put(self: &Arc<Self>, target: Target, value: Vec<u8>) -> Call<B> {
        self.call(|call| Input::Put(self.lease, call, target, value))
    }

    /// Ends the lease, and submits the deletion of its keys.
    pub(super) fn release(&self) {
        self.renewer.step(Input::Release(self.lease, None));
    }

    /// Does the same as [`Ticket::release`]. The call is done when the keys are deleted.
    pub(super) fn revoke(self: &Arc<Self>) -> Call<B> {
        self.call(|call| Input::Release(self.lease, Some(call)))
    }

    /// Ends the lease because its member has stopped.
    pub(super) fn stop(&self) {
        self.renewer.step(Input::Stop(self.lease));
    }

    /// Returns the state of the lease, after a check of the clocks and the tree.
    pub(super) fn status(&self) -> Status {
        self.renewer.with_state(|state| {
            let time = state.step(&self.renewer.backend, Input::Check(self.lease));
            state.ledger.status(self.lease, time)
        })
    }

    /// Returns the keys of the lease, in order.
    pub(super) fn keys(&self) -> Vec<Key> {
        self.renewer.with_state(|state| state.ledger.keys(self.lease).cloned().collect())
    }

    pub(super) fn listen(self: &Arc<Self>) -> Listener<B> {
        Listener { ticket: Arc::clone(self), number: self.renewer.with_state(State::next_number) }
    }

    fn call(self: &Arc<Self>, input: impl FnOnce(CallId) -> Input) -> Call<B> {
        self.renewer.with_state(|state| {
            let id = CallId(state.next_number());
            state.calls.insert(id, CallState::Waiting(None));
            state.step(&self.renewer.backend, input(id));
            Call { ticket: Arc::clone(self), id }
        })
    }
}

impl<B: Backend> Drop for Ticket<B> {
    fn drop(&mut self) {
        self.renewer.step(Input::Forget(self.lease));
    }
}

/// Put or release in progress. Dropping it cancels a put that was not sent yet.
pub(super) struct Call<B: Backend> {
    ticket: Arc<Ticket<B>>,
    id: CallId,
}

impl<B: Backend> Future for Call<B> {
    type Output = CallResult;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CallResult> {
        let waiting = CallState::Waiting(Some(context.waker().clone()));
        match self.ticket.renewer.with_state(|state| state.calls.insert(self.id, waiting)) {
            Some(CallState::Done(result)) => Poll::Ready(result),
            _ => Poll::Pending,
        }
    }
}

impl<B: Backend> Drop for Call<B> {
    fn drop(&mut self) {
        let Ticket { renewer, lease } = &*self.ticket;
        drop(renewer.with_state(|state| {
            state.step(&renewer.backend, Input::Cancel(*lease, self.id));
            state.calls.remove(&self.id)
        }));
    }
}

/// Task that waits for a loss or a new key of a lease.
pub(super) struct Listener<B: Backend> {
    pub(super) ticket: Arc<Ticket<B>>,
    number: u64,
}

impl<B: Backend> Listener<B> {
    /// Wakes `waker` at the next news. Read the status afterwards, or earlier news are missed.
    pub(super) fn register(&self, waker: &Waker) {
        let (listener, waker) = ((self.ticket.lease, self.number), waker.clone());
        drop(self.ticket.renewer.with_state(|state| state.listeners.insert(listener, waker)));
    }
}

impl<B: Backend> Drop for Listener<B> {
    fn drop(&mut self) {
        let listener = (self.ticket.lease, self.number);
        drop(self.ticket.renewer.with_state(|state| state.listeners.remove(&listener)));
    }
}
