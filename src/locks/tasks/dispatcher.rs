//! [`Dispatcher`]: wakes the workers of this store when the [`Matcher`] has a task for them, and ends their void claims.
//!
//! One watch serves all workers of a queue. Its callback does not depend on any of them being polled, and the callbacks
//! of a store share their threads.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::Waker;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::layout::{ClaimRecord, FreeTask, Layout};
use super::matcher::Matcher;
use crate::base::model::ids::Index;
use crate::base::model::key::Key;
use crate::base::problem::{ProblemKind, ProblemSlot, notices};
use crate::engine::{SubmitMode, TimerHandle};
use crate::error::Error;
use crate::state::tree::Purpose;
use crate::state::watch::Subscription;
use crate::store::{Service, Store};

/// The interval between calls of [`Matcher::tick`], while a worker sleeps and another has a task.
const TICK: Duration = Duration::from_millis(500);

/// How a handle reads its tasks. Only handles with the same decoder agree on which tasks are unreadable.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Decoder {
    Type(&'static str),
    Custom(u64),
}

impl Decoder {
    /// Returns a decoder that equals no other.
    pub(super) fn custom() -> Self {
        static COUNT: AtomicU64 = AtomicU64::new(0);
        Self::Custom(COUNT.fetch_add(1, Ordering::Relaxed))
    }
}

/// The dispatchers of a store, by the directory and the decoder of the tasks.
#[derive(Default)]
struct Dispatchers(Mutex<HashMap<(Key, Decoder), Weak<Dispatcher>>>);

impl Service for Dispatchers {
    fn close(&self) {}
}

pub(super) struct Dispatcher {
    /// A handle that does not keep the store open.
    store: Store,
    layout: Layout,
    state: Mutex<DispatcherState>,
    subscription: OnceLock<Subscription>,
}

#[derive(Default)]
struct DispatcherState {
    matcher: Matcher,
    sleeping: BTreeMap<Index, Waker>,
    /// It is left to run out, because the timer thread would otherwise start for each task.
    next_tick: Option<TimerHandle>,
    unreadable_warning: Option<ProblemSlot>,
    /// The ticket and the record of each claim of this store, by the key of its worker.
    held: BTreeMap<Key, (Key, ClaimRecord)>,
}

impl Dispatcher {
    /// Returns the dispatcher of a queue. It is started if no handle of that queue has one.
    pub(super) fn of(store: &Store, layout: &Layout, decoder: Decoder) -> Result<Arc<Self>, Error> {
        store.engine().check_process()?;
        let service = store.service(|| Ok(Dispatchers::default()))?;
        let mut all = service.0.lock();
        let id = (layout.dir.clone(), decoder);
        if let Some(running) = all.get(&id).and_then(Weak::upgrade) {
            return Ok(running);
        }

        let watch = store.watch(&layout.dir).recursive().signal().start()?;
        let store = store.downgrade().upgrade_in_background().ok_or(Error::Closed)?;
        let dispatcher = Arc::new(Self {
            store,
            layout: layout.clone(),
            state: Mutex::default(),
            subscription: OnceLock::new(),
        });
        let weak = Arc::downgrade(&dispatcher);
        let on_change = move |_| {
            if let Some(dispatcher) = weak.upgrade() {
                dispatcher.end_void_claims();
                dispatcher.dispatch(dispatcher.state.lock());
            }
        };
        let subscription = watch.on_event(on_change).map_err(|source| Error::NoThread { source })?;
        dispatcher.subscription.get_or_init(|| subscription);

        all.retain(|_, other| other.strong_count() > 0);
        all.insert(id, Arc::downgrade(&dispatcher));
        Ok(dispatcher)
    }

    /// Returns the task that the worker with `token` should try. Otherwise `waker` is woken when it should ask again.
    pub(super) fn task_for(self: &Arc<Self>, token: Index, waker: &Waker) -> Option<FreeTask> {
        // The view is taken under the lock, so the callback of any later change finds the waker.
        let mut state = self.state.lock();
        let view = self.store.view();
        let queue = self.layout.view(view.root());
        let task = state.matcher.task_for(&queue, token);
        let replaced = match task {
            Some(_) => state.sleeping.remove(&token),
            None => state.sleeping.insert(token, waker.clone()),
        };
        if task.is_none() && state.next_tick.is_none() && state.matcher.pairs(&queue).next().is_some() {
            self.schedule_tick(&mut state);
        }
        drop(state);
        drop(replaced);
        task
    }

    /// Forgets a worker that no longer waits.
    pub(super) fn leave(&self, token: Index) {
        // A forked child may find the mutex locked forever.
        if self.store.engine().check_process().is_ok() {
            let _waker = self.state.lock().sleeping.remove(&token);
        }
    }

    /// Follows a claim that the local tree has applied, until [`Dispatcher::forget_claim`].
    pub(super) fn follow_claim(self: &Arc<Self>, worker: &Key, ticket: &Key, record: ClaimRecord) {
        let mut state = self.state.lock();
        state.held.insert(worker.clone(), (ticket.clone(), record));
        state.matcher.note_holder(record.token);
        drop(state);

        // The callback may have missed a change just after the claim.
        if !self.layout.view(self.store.view().root()).has_claim(ticket.name(), record) {
            self.end_void_claims();
        }
    }

    pub(super) fn forget_claim(&self, worker: &Key) {
        if self.store.engine().check_process().is_ok() {
            let mut state = self.state.lock();
            if let Some((_, record)) = state.held.remove(worker) {
                state.matcher.forget_holder(record.token);
            }
        }
    }

    /// Deletes the workers whose ticket or claim record another writer has removed, so that their locks report the loss.
    /// The next tick tries again, in case a deletion fails.
    fn end_void_claims(self: &Arc<Self>) {
        let mut state = self.state.lock();
        if state.held.is_empty() {
            return;
        }
        let view = self.store.view();
        let queue = self.layout.view(view.root());
        let is_void = |worker: &Key, (ticket, record): &(Key, ClaimRecord)| {
            !queue.has_claim(ticket.name(), *record) && view.root().descendant(worker).is_some()
        };
        let void = Vec::from_iter(
            state
                .held
                .iter()
                .filter(|(worker, claim)| is_void(worker, claim))
                .map(|(worker, _)| worker.clone()),
        );
        if !void.is_empty() && state.next_tick.is_none() {
            self.schedule_tick(&mut state);
        }
        drop(state);

        for worker in void {
            if let Ok(command) = self.store.txn().purpose(Purpose::Cleanup).delete(worker).into_command() {
                let engine = self.store.engine();
                drop(engine.submit_with::<()>(command, engine.deadline(), SubmitMode::Background));
            }
        }
    }

    /// Skips `task`, and reports that.
    pub(super) fn skip(self: &Arc<Self>, task: &FreeTask, error: &Error) {
        let mut state = self.state.lock();
        state.matcher.note_unreadable(task);
        if state.unreadable_warning.is_none() {
            let text = format!(
                "the queue {} skips the tasks that this program cannot read: {error}",
                self.layout.dir
            );
            notices::print(text.clone());
            state
                .unreadable_warning
                .insert(self.store.engine().problem_slot(ProblemKind::TasksUnreadable))
                .post(text);
        }
    }

    /// Wakes the sleeping workers that have a task, or have to show that they are not stalled.
    fn dispatch(self: &Arc<Self>, mut state: MutexGuard<'_, DispatcherState>) {
        if state.sleeping.is_empty() && state.unreadable_warning.is_none() {
            return;
        }
        let view = self.store.view();
        let queue = self.layout.view(view.root());
        let DispatcherState { matcher, sleeping, unreadable_warning, .. } = &mut *state;
        if matcher.count_unreadable(&queue) == 0 {
            *unreadable_warning = None;
        }

        let paired = Vec::from_iter(matcher.pairs(&queue).map(|(token, _)| token));
        let called = paired.iter().chain(matcher.stalled());
        let woken = Vec::from_iter(called.filter_map(|token| sleeping.remove(token)));
        if !paired.is_empty() && !sleeping.is_empty() && state.next_tick.is_none() {
            self.schedule_tick(&mut state);
        }

        // A waker runs the application's code.
        drop(state);
        woken.into_iter().for_each(Waker::wake);
    }

    /// If the timer thread cannot start, the next change tries again.
    fn schedule_tick(self: &Arc<Self>, state: &mut DispatcherState) {
        let weak = Arc::downgrade(self);
        state.next_tick =
            self.store.engine().timers().after(TICK, move || weak.upgrade().iter().for_each(Self::tick)).ok();
    }

    fn tick(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.next_tick = None;
        state.matcher.tick(&self.layout.view(self.store.view().root()));
        self.dispatch(state);
        self.end_void_claims();
    }
}
