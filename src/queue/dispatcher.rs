//! [`Dispatcher`]: runs the [`Matcher`] of one queue in one store, with a watch and two timers.
//!
//! The watch serves all workers of the queue. Its callback does not depend on any of them being polled. It pauses while
//! all workers are busy, because each change would wake a thread. The timers are set only while tasks are being claimed or ended,
//! or a worker waits for a delayed task, so an idle queue wakes no thread.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::layout::{Layout, QueueView, SentClaim, StoredTask};
use super::line::{Decoder, Line, Place};
use super::matcher::{Call, Matcher};
use super::returns::Returns;
use super::shared_contenders::{ContenderChoice, SharedContenders};
use crate::base::model::ids::Timestamp;
use crate::base::node::Node;
use crate::base::os::calls::host_name;
use crate::base::problem::{ProblemKind, ProblemSlot, notices};
use crate::engine::{SubmitMode, TimerHandle, wake_all};
use crate::error::Error;
use crate::locks::{Lock, Worker};
use crate::state::tree::Transaction;
use crate::state::watch::Subscription;
use crate::store::{Service, Store};

/// The interval between calls of [`Matcher::tick`].
const TICK: Duration = Duration::from_millis(500);

/// Times are rounded down to milliseconds. An alarm is this much later, so that no delay comes out too short.
const ROUNDING: Duration = Duration::from_millis(1);

/// The dispatchers of a store, by their directories.
///
/// A dispatcher outlives its handles as long as its queue has tasks. A worker that opens the queue for each claim would
/// otherwise index all tasks each time.
#[derive(Default)]
struct Dispatchers(Mutex<HashMap<String, Arc<Dispatcher>>>);

impl Service for Dispatchers {
    fn close(&self) {
        let all = Vec::from_iter(self.0.lock().values().cloned());
        all.iter().for_each(Dispatcher::close);
    }

    fn holds_leases(&self) -> bool {
        true
    }
}

pub(super) struct Dispatcher {
    /// A handle that does not keep the store open.
    store: Store,
    pub(super) layout: Layout,
    /// Tells operators who runs a task.
    pub(super) worker_name: String,
    pub(super) returns: Arc<Returns>,
    numbers: AtomicU64,
    handles: AtomicUsize,
    state: Mutex<DispatcherState>,
    /// It also keeps the line from holding on to the tickets of finished tasks.
    subscription: OnceLock<Subscription>,
}

struct DispatcherState {
    matcher: Matcher,
    is_closed: bool,
    alarm: Option<(Timestamp, TimerHandle)>,
    /// It is left to run out, because the timer thread would otherwise start for each task.
    next_tick: Option<TimerHandle>,
    unreadable_warning: Option<ProblemSlot>,
    contenders: SharedContenders,
}

/// The state of a dispatcher, after its line has followed `queue`.
struct Current<'a> {
    state: MutexGuard<'a, DispatcherState>,
    queue: QueueView,
    now: Timestamp,
}

/// A task that is reserved for a call. Dropping it takes back the call's claim.
pub(super) struct Reserved {
    dispatcher: Arc<Dispatcher>,
    call: Call,
    place: Place,
    /// The version of the queue in which the task was free.
    pub(super) queue: QueueView,
    pub(super) now: Timestamp,
    pub(super) contender: ContenderChoice,
    ttl: Duration,
    sent: Option<SentClaim>,
    is_ended: bool,
}

/// The callback of the watch. It is dropped when the store stops, and then closes the dispatcher.
struct Listener(Weak<Dispatcher>);

impl Dispatcher {
    pub(super) fn of(store: &Store, layout: &Layout) -> Result<Arc<Self>, Error> {
        store.engine().check_process()?;
        let service = store.service(|| Ok(Dispatchers::default()))?;
        let mut all = service.0.lock();
        if let Some(running) = all.get(layout.dir.as_str()) {
            return Ok(Arc::clone(running));
        }

        // Sweeping only when the map would grow keeps the cost per queue constant.
        let mut unused = Vec::new();
        if all.len() == all.capacity() {
            let view = store.view();
            let is_drained = |other: &Self| other.layout.view(view.root()).tasks_from(0).next().is_none();
            unused.extend(all.extract_if(|_, other| Arc::strong_count(other) == 1 && is_drained(other)));
            let count = all.len();
            all.reserve(count);
        }

        let dispatcher = Arc::new(Self {
            store: store.downgrade().upgrade_in_background().ok_or(Error::Closed)?,
            layout: layout.clone(),
            worker_name: worker_name(store),
            returns: Arc::default(),
            numbers: AtomicU64::new(0),
            handles: AtomicUsize::new(0),
            subscription: OnceLock::new(),
            state: Mutex::new(DispatcherState {
                matcher: Matcher::new(RandomState::new().hash_one(0)),
                is_closed: false,
                alarm: None,
                next_tick: None,
                unreadable_warning: None,
                contenders: SharedContenders::default(),
            }),
        });
        let listener = Listener(Arc::downgrade(&dispatcher));
        let watch = store.watch(&layout.dir).recursive().signal().start()?;
        let subscription = watch.on_event(move |_| listener.on_change());
        _ = dispatcher.subscription.set(subscription.map_err(|source| Error::NoThread { source })?);

        all.insert(layout.dir.to_string(), Arc::clone(&dispatcher));
        drop(all);
        Ok(dispatcher)
    }

    /// Calls `read` with the line and the queue, at the same index.
    pub(super) fn read<R>(&self, read: impl FnOnce(&Line, &QueueView) -> R) -> Result<R, Error> {
        self.store.engine().check_process()?;
        let current = self.current();
        Ok(read(&current.state.matcher.line, &current.queue))
    }

    pub(super) fn new_call(&self, decoder: Decoder) -> Result<Call, Error> {
        self.store.engine().check_process()?;
        Ok(Call { number: self.next_number(), decoder, stalls: 0 })
    }

    /// Returns a number that is greater than each earlier one.
    pub(super) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Reserves a task for `call`, whose claim will have this `ttl`. If there is none, `waker` is woken when the call should ask again.
    pub(super) fn reserve(
        self: &Arc<Self>,
        call: Call,
        ttl: Duration,
        waker: Option<&Waker>,
    ) -> Poll<Result<Reserved, Error>> {
        // The view is taken and the watch resumed under the lock, so the callback of any later change finds the waker.
        let mut current = self.current();
        if current.state.is_closed {
            return Poll::Ready(Err(Error::Closed));
        }
        let Current { state, queue, now } = &mut current;
        // A call that cannot wait must not report an empty queue.
        let may_claim = waker.is_none() || state.matcher.room() > 0;
        let place = if may_claim { state.matcher.reserve(call, *now) } else { None };
        let _former_waker = state.matcher.leave(call.number);
        if let (Some(waker), None) = (waker, place) {
            state.matcher.sleep(call, waker.clone());
        }
        let DispatcherState { matcher, contenders, .. } = &mut **state;
        let reserved = place.map(|place| Reserved {
            dispatcher: Arc::clone(self),
            call,
            place,
            queue: queue.clone(),
            now: *now,
            contender: contenders.choose(matcher, queue, place.1, ttl),
            ttl,
            sent: None,
            is_ended: false,
        });
        self.dispatch(current);
        reserved.map_or(Poll::Pending, |reserved| Poll::Ready(Ok(reserved)))
    }

    /// Forgets a call that no longer waits. If it was woken, the next one gets its task.
    pub(super) fn leave(self: &Arc<Self>, call: Call) {
        if self.is_usable() {
            let mut current = self.current();
            let _waker = current.state.matcher.leave(call.number);
            self.dispatch(current);
        }
    }

    /// Ends the claim that has written `ticket`, and stores what becomes of its task.
    pub(super) fn end_claim(self: &Arc<Self>, ticket: &Node, write: Option<Transaction>) {
        if !self.is_usable() {
            return;
        }
        self.state.lock().contenders.let_go(ticket);
        if write.is_some() {
            self.returns.send(&self.store, write, SubmitMode::Normal);
            // This sets the timer for a sweep, in case the write fails.
            self.dispatch(self.current());
        }
    }

    /// Counts the handle of a worker, until [`Dispatcher::forget_handle`].
    pub(super) fn note_handle(&self) {
        self.handles.fetch_add(1, Ordering::Relaxed);
    }

    /// Cleans up after a worker's handle and all its clones and claims are gone. `store` is the application's handle,
    /// because the dispatcher's own has no leases.
    pub(super) fn forget_handle(self: &Arc<Self>, store: &Store, decoder: Decoder) {
        if !self.is_usable() {
            return;
        }
        let released = Worker::released(store, &self.layout.workers);
        let mut current = self.current();
        if let Decoder::Closure(_) = decoder {
            current.state.matcher.line.forget(decoder);
        }
        let is_last = self.handles.fetch_sub(1, Ordering::Relaxed) == 1;
        let cleanup = is_last.then(|| current.queue.cleanup(&released)).flatten();
        self.dispatch(current);
        self.returns.send(&self.store, cleanup, SubmitMode::Normal);
    }

    /// A forked child may find the mutex locked forever, and must not write for its parent.
    fn is_usable(&self) -> bool {
        self.store.engine().check_process().is_ok()
    }

    fn current(&self) -> Current<'_> {
        let mut state = self.state.lock();
        let queue = self.layout.view(self.store.view().root());
        let now = self.store.now();
        state.matcher.line.follow(&queue, now);
        state.contenders.note_change();
        Current { state, queue, now }
    }

    /// Wakes the calls that have a task, and sets the timers. If their thread cannot start, the next change tries again.
    fn dispatch(self: &Arc<Self>, Current { mut state, now, .. }: Current<'_>) {
        let woken = state.matcher.wake(now);
        if !state.matcher.line.has_unreadable() {
            state.unreadable_warning = None;
        }

        let engine = self.store.engine();
        let next_wake = state.matcher.next_wake(now);
        if next_wake != state.alarm.as_ref().map(|(time, _)| *time) {
            let ring = self.action(Self::ring);
            state.alarm =
                next_wake.and_then(|time| Some((time, engine.timer_at(time + ROUNDING, ring).ok()?)));
        }
        if state.next_tick.is_none() && (state.matcher.needs_tick() || state.contenders.needs_sweep()) {
            state.next_tick = engine.timers().after(TICK, self.action(Self::tick)).ok();
        }
        // If no call waits for a change, the tick follows it soon enough.
        self.pause_watch(
            !state.is_closed && !state.matcher.has_sleeping_calls() && state.next_tick.is_some(),
        );

        // A waker runs the application's code.
        drop(state);
        wake_all(woken);
    }

    fn action(self: &Arc<Self>, action: fn(&Arc<Self>)) -> impl FnOnce() + Send + use<> {
        let weak = Arc::downgrade(self);
        move || weak.upgrade().iter().for_each(action)
    }

    fn ring(self: &Arc<Self>) {
        let mut current = self.current();
        current.state.alarm = None;
        self.dispatch(current);
    }

    fn tick(self: &Arc<Self>) {
        let mut current = self.current();
        let Current { state, queue, now } = &mut current;
        let DispatcherState { matcher, contenders, next_tick, .. } = &mut **state;
        *next_tick = None;
        let (woken, mut returns) = matcher.tick(*now);
        returns.extend(contenders.sweep(matcher, queue, *now));
        self.dispatch(current);
        self.returns.send(&self.store, returns, SubmitMode::Background);
        wake_all(woken);
    }

    /// Call this under the lock of the state, so that the last decision counts.
    fn pause_watch(&self, is_paused: bool) {
        self.subscription.get().iter().for_each(|subscription| subscription.set_paused(is_paused));
    }

    fn on_change(self: &Arc<Self>) {
        self.dispatch(self.current());
    }

    fn close(self: &Arc<Self>) {
        if self.is_usable() {
            let mut state = self.state.lock();
            state.is_closed = true;
            state.alarm = None;
            state.next_tick = None;
            self.pause_watch(false);
            let (woken, undone) = state.matcher.close();
            drop(state);
            self.returns.send(&self.store, undone, SubmitMode::Delayed);
            wake_all(woken);
        }
    }
}

fn worker_name(store: &Store) -> String {
    let pid = std::process::id().to_string();
    let process = format!("{}:{pid}", host_name().unwrap_or_default());

    // The default name of a mirror only repeats the process id.
    match store.engine().config().name.as_ref().filter(|name| !name.ends_with(&pid)) {
        Some(name) => format!("{name}@{process}"),
        None => process,
    }
}

impl Reserved {
    pub(super) fn ticket_number(&self) -> u64 {
        self.place.1
    }

    /// Hides the task from the call's decoder, and reports that.
    pub(super) fn refuse(self, error: &Error) {
        let dispatcher = &self.dispatcher;
        let Current { mut state, queue, .. } = dispatcher.current();

        // The entry may have been repaired while it was decoded.
        let entry = |queue: &QueueView| queue.entry(queue.task(self.place.1)?.ticket.id).cloned();
        if entry(&queue) == entry(&self.queue) {
            state.matcher.line.refuse(&queue, self.call.decoder, self.place);
        }
        if state.unreadable_warning.is_none() {
            let dir = &dispatcher.layout.dir;
            let text = format!("the queue {dir} skips the tasks that this program cannot read: {error}");
            let slot = dispatcher.store.engine().problem_slot(ProblemKind::TasksUnreadable);
            state.unreadable_warning.insert(slot).post(text.clone());
            drop(state);
            notices::print(text);
        }
    }

    /// See [`Matcher::note_sent`].
    pub(super) fn note_sent(&mut self, sent: SentClaim) -> bool {
        self.sent = Some(sent.clone());
        self.dispatcher.state.lock().matcher.note_sent(self.place, self.call, sent)
    }

    /// Ends the reservation after another store has won the task.
    pub(super) fn lose(mut self, is_repeated: bool) {
        let dispatcher = &self.dispatcher;
        let mut current = dispatcher.current();
        current.state.matcher.unreserve(self.place, self.call);

        // In a standalone store, the winner is an operator or another call of this store, and the order stays exact.
        let engine = dispatcher.store.engine();
        if engine.is_member() || engine.is_mirror() {
            current.state.matcher.races.note_loss(is_repeated, current.now);
        }
        self.is_ended = true;
        dispatcher.dispatch(current);
    }

    /// Ends the reservation after the shared `contender` has turned out to be unreliable.
    pub(super) fn retire(self, contender: &Lock) {
        self.dispatcher.state.lock().contenders.retire(contender);
    }

    /// Ends the reservation after its claim was applied under `contender`. Returns the file of the ticket, unless the claim has
    /// ended already, or is being taken back.
    pub(super) fn receive(mut self, contender: &Arc<Lock>) -> Option<Node> {
        let mut current = self.dispatcher.current();
        let Current { state, queue, .. } = &mut current;
        state.matcher.races.note_win();
        let is_own =
            |task: &StoredTask<'_>| self.sent.as_ref().is_some_and(|sent| sent.has_written(task.file));
        let task = queue.task(self.place.1).filter(|task| task.holder.is_some()).filter(is_own)?;
        let file = state.matcher.unreserve(self.place, self.call).then(|| task.file.clone())?;

        if matches!(self.contender, ContenderChoice::NewShared) {
            state.contenders.add(contender, self.ttl);
        }
        if self.contender.is_shared() {
            state.contenders.hold(&file);
        }
        self.is_ended = true;
        self.dispatcher.dispatch(current);
        Some(file)
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let dispatcher = &self.dispatcher;
        if !self.is_ended && dispatcher.is_usable() {
            // A tick or a close may have sent this write too, but that one may have failed, or come before the claim.
            let undo = self.sent.as_ref().map(SentClaim::undo);
            dispatcher.returns.send(&dispatcher.store, undo, SubmitMode::Normal);
            let mut current = dispatcher.current();
            current.state.matcher.unreserve(self.place, self.call);
            dispatcher.dispatch(current);
        }
    }
}

impl Listener {
    fn on_change(&self) {
        self.0.upgrade().iter().for_each(Dispatcher::on_change);
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.0.upgrade().iter().for_each(Dispatcher::close);
    }
}
